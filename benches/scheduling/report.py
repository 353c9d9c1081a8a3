"""The results of all trials as Markdown."""

import math
import statistics
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from trial import Result, Trial
from workloads import WORKLOADS, Workload

MAIA = "Maia"

# A trial whose clients could not run for more of its time is not reliable.
MAX_STALLED_PERCENT = 5

# The label of a product, and the name of its settings.
Contender = tuple[str, str]


@dataclass
class Results:
    """The results of a run. A figure is the mean of all seeds."""

    trials: list[tuple[Trial, Result]]

    def __post_init__(self) -> None:
        self.contenders = list(dict.fromkeys((trial.label, trial.setting) for trial, _ in self.trials))
        self.labels = list(dict.fromkeys(label for label, _ in self.contenders))
        self.workloads = list(dict.fromkeys(trial.workload for trial, _ in self.trials))
        self.gateways = sorted({trial.gateways for trial, _ in self.trials})

    def figure(self, contender: Contender, workload: str, gateways: int, key: str = "") -> float:
        """The figure with this key, or else the one that counts for the workload."""
        return statistics.fmean(self.figures_by_seed(contender, workload, gateways, key))

    def figures_by_seed(self, contender: Contender, workload: str, gateways: int, key: str = "") -> list[float]:
        return [
            result.figures[key or WORKLOADS[workload].figure.key]
            for trial, result in self.trials
            if ((trial.label, trial.setting), trial.workload, trial.gateways) == (contender, workload, gateways)
        ]

    def best(self, label: str, workload: str, gateways: int) -> tuple[float, str]:
        """The best figure of a product, and the settings that gave it."""
        choose = max if WORKLOADS[workload].figure.more_is_better else min
        return choose((self.figure(it, workload, gateways), it[1]) for it in self.contenders if it[0] == label)


def advantage(workload: Workload, figure: float, other: float) -> float:
    """By how much `figure` is better than `other`."""
    return figure - other if workload.figure.more_is_better else other - figure


def number(workload: Workload, figure: float) -> str:
    return f"{figure:,.{workload.figure.decimals}f}"


def name(contender: Contender) -> str:
    label, setting = contender
    return label if setting == "defaults" else f"{label}, {setting}"


def table(head: list[str], rows: Iterable[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, ["---"] * len(head), *rows])


def cell(workload: str, figures: Iterable[float]) -> str:
    return " / ".join(number(WORKLOADS[workload], figure) for figure in figures)


def goal(results: Results, key: str) -> str:
    workload = WORKLOADS[key]
    if workload.goal is None or MAIA not in results.labels:
        return ""
    missed = [str(count) for count in results.gateways if advantage(workload, results.best(MAIA, key, count)[0], workload.goal) <= 0]
    verdict = f"**missed** with {', '.join(missed)}" if missed else "met"
    return f"{'over' if workload.figure.more_is_better else 'under'} {workload.goal}: {verdict}"


def best_settings(results: Results) -> str:
    rows = (
        [
            f"{WORKLOADS[key].title}: {WORKLOADS[key].figure.title}",
            *(cell(key, (results.best(label, key, count)[0] for count in results.gateways)) for label in results.labels),
            goal(results, key),
        ]
        for key in results.workloads
    )
    return table(["workload", *results.labels, "goal"], rows)


def all_settings(results: Results) -> str:
    rows = (
        [name(contender), *(cell(key, (results.figure(contender, key, count) for count in results.gateways)) for key in results.workloads)]
        for contender in results.contenders
    )
    return table(["settings", *(WORKLOADS[key].title for key in results.workloads)], rows)


def ranges(results: Results) -> str:
    def text(contender: Contender, key: str, gateways: int) -> str:
        figures = results.figures_by_seed(contender, key, gateways)
        return f"{number(WORKLOADS[key], min(figures))} to {number(WORKLOADS[key], max(figures))}"

    rows = (
        [name(contender), *(" / ".join(text(contender, key, count) for count in results.gateways) for key in results.workloads)]
        for contender in results.contenders
    )
    return table(["settings", *(WORKLOADS[key].title for key in results.workloads)], rows)


def wins_of_others(results: Results) -> str:
    lines = []
    for key in results.workloads:
        workload = WORKLOADS[key]
        for label in results.labels:
            wins = []
            for count in results.gateways:
                (figure, setting), (own, _) = results.best(label, key, count), results.best(MAIA, key, count)
                if advantage(workload, figure, own) > workload.figure.tolerance:
                    wins.append(f"{number(workload, figure)} against {number(workload, own)} with {count} ({setting})")
            if wins:
                lines.append(f"- {label} wins in {workload.title}: {'; '.join(wins)}.")
    return "\n".join(lines) or "No other load balancer wins in any workload."


def times(results: Results, workload: str) -> str:
    columns = {
        "cached_percent": "% of the prompt tokens cached",
        "first_token_mean_ms": "first token: mean, ms",
        "first_token_median_ms": "median",
        "first_token_p95_ms": "p95",
        "total_mean_ms": "whole answer: mean, ms",
    }
    if WORKLOADS[workload].real_server:
        columns |= {"wrong_estimate_percent": "% of the expected hits too high", "overflows": "ended by a full context", "failed": "failed"}
    else:
        columns["processor_ms"] = "processor time for each request, ms"

    def text(figure: float) -> str:
        return "–" if math.isnan(figure) else f"{figure:,.{0 if figure >= 10 else 1}f}"

    rows = [
        [name(it), *(" / ".join(text(results.figure(it, workload, count, key)) for count in results.gateways) for key in columns)]
        for it in results.contenders
    ]
    if WORKLOADS[workload].is_accelerated:
        trials = [result.figures for trial, result in results.trials if trial.workload == workload]
        limits = (statistics.fmean(figures.get(f"limit_{key}", math.nan) for figures in trials) for key in columns)
        rows.append(["the limit: one shared cache, and no waiting", *map(text, limits)])
    return table(["settings", *columns.values()], rows)


def report(results: Results) -> str:
    parts = [f"Gateways in each cell: {' / '.join(map(str, results.gateways))}."]
    parts += ["Each figure is that of the product's best settings for it.", best_settings(results)]
    if len(results.contenders) > len(results.labels):
        parts += ["The figures of all settings:", all_settings(results)]
    if len({trial.seed for trial, _ in results.trials}) > 1:
        parts += ["Their ranges over the seeds:", ranges(results)]
    for key in results.workloads:
        if WORKLOADS[key].is_accelerated or WORKLOADS[key].real_server:
            parts += [f"The times of the workload {key}:", times(results, key)]
    if MAIA in results.labels and len(results.labels) > 1:
        parts.append(wins_of_others(results))
    requests = sum(result.requests for _, result in results.trials)
    errors = Counter(name((trial.label, trial.setting)) for trial, result in results.trials for _ in result.errors)
    failed = "; ".join(f"{count} through {contender}" for contender, count in errors.items()) or "none"
    parts.append(f"Of {requests:,} requests, {failed} failed or ran twice.")
    stalled = sum(result.figures["stalled_percent"] > MAX_STALLED_PERCENT for _, result in results.trials)
    if stalled:
        parts.append(f"**The machine was too busy for {stalled} of {len(results.trials)} trials.** Try again with fewer --jobs.")
    return "\n\n".join(parts)
