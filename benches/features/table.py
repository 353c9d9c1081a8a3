"""Formats the results as one Markdown table."""

from collections.abc import Callable

from scene import Result

# The heading of each column with figures, and its figure.
COLUMNS: dict[str, Callable[[Result], float]] = {
    "÷ baseline": lambda result: result.ratio,
    "nodes, ms": lambda result: result.cost.node_seconds * 1000,
    "command, ms": lambda result: result.cost.command_seconds * 1000,
    "new connections": lambda result: result.cost.connections,
    "sent, kB": lambda result: result.cost.sent_bytes / 1000,
    "written, kB": lambda result: result.cost.written_bytes / 1000,
    "wall time, ms": lambda result: result.cost.wall_seconds * 1000,
}


def rounded(figure: float) -> str:
    if figure < 0.005:
        return "0"
    return f"{figure:,.{2 if figure < 1 else 1 if figure < 10 else 0}f}"


def cells(sizes: list[Result]) -> list[str]:
    """`sizes` has the results of one feature, from the small input to the large one."""
    first = sizes[0]
    inputs = " → ".join(f"{result.size:,}" for result in sizes)
    columns = ([rounded(figure(result)) for result in sizes] for figure in COLUMNS.values())
    return [first.feature, f"{inputs} {first.unit}", first.baseline, *("0" if set(texts) == {"0"} else " → ".join(texts) for texts in columns)]


def table(results: list[Result]) -> str:
    features: dict[str, list[Result]] = {}
    for result in results:
        features.setdefault(result.feature, []).append(result)
    headings = ["feature", "input", "baseline", *COLUMNS]
    rows = [headings, ["---"] * len(headings), *map(cells, features.values())]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
