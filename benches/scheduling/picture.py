"""The results as an SVG picture: a row for each load balancer, a column for each workload, and a bar for each number of gateways."""

from html import escape

from report import MAIA, Results, name, number
from workloads import WORKLOADS

MARGIN, LABEL_WIDTH, COLUMN_WIDTH, BAR_WIDTH = 16, 176, 182, 124
HEAD_HEIGHT, BAR_HEIGHT, ROW_GAP = 108, 12, 14
COLORS = {MAIA: "#0969da", "HAProxy": "#bf8700", "SMG": "#8250df"}
INK, GREY = "#1f2328", "#59636e"


def text(x: float, y: float, content: str, size: int = 12, color: str = INK, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" font-size="{size}" fill="{color}" {style}>{escape(content)}</text>'


def box(x: float, y: float, width: float, height: float, color: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{width:.1f}" height="{height:.0f}" fill="{color}"/>'


def column(results: Results, key: str, x: int, row_height: int) -> list[str]:
    workload, figure = WORKLOADS[key], WORKLOADS[key].figure
    rows = [[results.figure(contender, key, count) for count in results.gateways] for contender in results.contenders]
    full = 100 if figure.key.endswith("percent") else max(map(max, rows))
    shapes = [
        text(x, HEAD_HEIGHT - 42, workload.title, style='font-weight="bold"'),
        text(x, HEAD_HEIGHT - 27, figure.title, 10, GREY),
        text(x, HEAD_HEIGHT - 14, "more is better" if figure.more_is_better else "less is better", 10, GREY),
    ]
    for row, ((label, _), values) in enumerate(zip(results.contenders, rows, strict=True)):
        for bar, value in enumerate(values):
            y, width = HEAD_HEIGHT + row * row_height + bar * BAR_HEIGHT, max(1, BAR_WIDTH * value / full)
            shapes += [box(x, y, width, BAR_HEIGHT - 2, COLORS.get(label, GREY)), text(x + width + 4, y + 9, number(workload, value), 10)]
    return shapes


def draw(results: Results) -> str:
    row_height = len(results.gateways) * BAR_HEIGHT + ROW_GAP
    left = MARGIN + LABEL_WIDTH
    width, height = left + max(3, len(results.workloads)) * COLUMN_WIDTH, HEAD_HEIGHT + len(results.contenders) * row_height
    title = "Prompt caches and waiting requests, by the number of gateways"
    shapes = [box(0, 0, width, height, "#ffffff"), text(MARGIN, 30, title, 16, style='font-weight="bold"')]
    shapes.append(text(left - 10, HEAD_HEIGHT - 14, "gateways", 10, GREY, 'text-anchor="end"'))
    for row, contender in enumerate(results.contenders):
        y = HEAD_HEIGHT + row * row_height
        if row % 2 == 0:
            shapes.append(box(0, y - ROW_GAP / 2 - 1, width, row_height, "#f3f5f7"))
        shapes.append(text(MARGIN, y + (row_height - ROW_GAP) / 2 + 3, name(contender), color=COLORS.get(contender[0], GREY)))
        for bar, count in enumerate(results.gateways):
            shapes.append(text(left - 10, y + bar * BAR_HEIGHT + 9, str(count), 10, GREY, 'text-anchor="end"'))
    for index, key in enumerate(results.workloads):
        shapes += column(results, key, left + index * COLUMN_WIDTH, row_height)
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="Helvetica, Arial, sans-serif" role="img">'
    return "\n".join([head, f"<title>{title}</title>", *shapes, "</svg>\n"])
