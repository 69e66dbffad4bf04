"""Bar charts as SVG. They have a background of their own, so they are readable on light and dark pages."""

from dataclasses import dataclass
from html import escape

MARGIN, LABEL_WIDTH, PANEL_WIDTH, BAR_WIDTH_MAX = 16, 190, 165, 108
TOP, ROW_HEIGHT, BAR_HEIGHT = 106, 56, 12
STYLE = """
text { font: 12px system-ui, -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 15px } .title, .heading { font-weight: 600 } .note { fill: #59636e }
.page { fill: #ffffff } .rule { fill: #d1d9e0 } .series0 { fill: #0969da } .series1 { fill: #d4a72c }
.series2 { fill: #8c959f }
@media (prefers-color-scheme: dark) {
text { fill: #f0f6fc } .note { fill: #9198a1 }
.page { fill: #0d1117 } .rule { fill: #3d444d } .series0 { fill: #4493f8 }
}
"""


@dataclass(frozen=True)
class Row:
    label: str
    note: str
    # For each panel, the value of each series.
    values: list[list[float]]


def bar_chart(title: str, note: str, series: list[str], panels: list[str], rows: list[Row]) -> str:
    """Compares up to three series. Each panel has its own linear scale, which starts at zero."""
    width = 2 * MARGIN + LABEL_WIDTH + len(panels) * PANEL_WIDTH
    height = TOP + len(rows) * ROW_HEIGHT + MARGIN // 2
    parts = [box(0, 0, width, height, "page"), text(MARGIN, 26, title, "title"), text(MARGIN, 45, note, "note")]
    for number, name in enumerate(series):
        left = MARGIN + number * LABEL_WIDTH
        parts += [box(left, 58, BAR_HEIGHT, BAR_HEIGHT, f"series{number}"), text(left + 20, 69, name)]
    tops = range(TOP, TOP + len(rows) * ROW_HEIGHT, ROW_HEIGHT)
    for top, row in zip(tops, rows, strict=True):
        parts.append(box(MARGIN, top, width - 2 * MARGIN, 1, "rule"))
        parts += [text(MARGIN, top + 19, row.label, "heading"), text(MARGIN, top + 35, row.note, "note")]
    for panel, heading in enumerate(panels):
        left = MARGIN + LABEL_WIDTH + panel * PANEL_WIDTH
        largest = max(max(row.values[panel]) for row in rows) or 1
        parts.append(text(left, TOP - 9, heading, "heading"))
        for top, row in zip(tops, rows, strict=True):
            for number, value in enumerate(row.values[panel]):
                length, y = max(1, round(BAR_WIDTH_MAX * value / largest)), top + 8 + number * (BAR_HEIGHT + 2)
                parts.append(box(left, y, length, BAR_HEIGHT, f"series{number}"))
                parts.append(text(left + length + 5, y + 10, figure(value)))
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img"><title>{escape(title)}</title>'
    return "\n".join([head, f"<style>{STYLE}</style>", *parts, "</svg>\n"])


def figure(value: float) -> str:
    return f"{value:.1f}" if value < 9.95 and value % 1 else f"{value:,.0f}"


def box(x: int, y: int, width: int, height: int, style: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width}" height="{height}" class="{style}"/>'


def text(x: int, y: int, content: str, style: str = "") -> str:
    return f'<text x="{x}" y="{y}" class="{style}">{escape(content)}</text>'
