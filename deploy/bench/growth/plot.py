"""Draws the ratios against their limits as one SVG file."""

from html import escape

from .report import Row
from .step import CONSTANT, LINEAR, PAGING

WIDTH, MARGIN, LINE = 820, 16, 17
# Where the bars begin, and the length of a bar at the limit.
LEFT, AT_LIMIT = 400, 240
# A longer bar is cut off.
LONGEST = 300
PANELS = {
    LINEAR: ("Bulk work: cost with 10 times the records", 10, "linear"),
    CONSTANT: ("Single items and fixed work: cost with 10 times the records", 1, "constant"),
    PAGING: ("Paging through a folder: CPU time in full listings", 1, "one listing"),
}
# The image has its own background, so it is readable even if the page's theme differs from the system's.
STYLE = """
svg { --paper: #fff; --ink: #1f2328; --faint: #59636e; --ok: #3d7fc4; --over: #b3400a; font: 12px system-ui, sans-serif }
@media (prefers-color-scheme: dark) { svg { --paper: #161b22; --ink: #e6edf3; --faint: #9da7b3; --ok: #4f94d8; --over: #ffa066 } }
text { fill: var(--ink) }
.paper { fill: var(--paper) }
.stripe { fill: var(--ink); opacity: 0.05 }
.heading { font-size: 14px; font-weight: 600 }
.note { fill: var(--faint) }
.ok { fill: var(--ok) }
.over { fill: var(--over); font-weight: 600 }
.limit { stroke: var(--ink); stroke-width: 1.5 }
.ideal { stroke: var(--faint); stroke-dasharray: 2 3 }
"""


def text(x: float, y: float, content: str, style: str = "", anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}" text-anchor="{anchor}">{escape(content)}</text>'


def outcome(row: Row) -> str:
    if row.ratio is None:
        return row.verdict
    return f"{row.ratio:.{1 if row.limit == LINEAR else 2}f}×" + ("" if row.verdict == "ok" else f" {row.verdict}")


def panel(limit: float, rows: list[Row], top: int) -> list[str]:
    heading, ideal, ideal_name = PANELS[limit]
    first, bottom = top + 26, top + 26 + LINE * len(rows)
    parts = [text(MARGIN, top + 4, heading, "heading")]
    for number, row in enumerate(rows):
        y, is_ok = first + LINE * number, row.verdict == "ok"
        if number % 2 == 0:
            parts.append(f'<rect x="{MARGIN / 2}" y="{y}" width="{WIDTH - MARGIN}" height="{LINE}" class="stripe"/>')
        parts.append(text(LEFT - 8, y + 12, row.title, anchor="end"))
        if row.ratio is not None:
            length = min(AT_LIMIT * row.ratio / limit, LONGEST)
            # A pointed end marks a bar that is cut off.
            end = "l7 5.5l-7 5.5" if length == LONGEST else "v11"
            parts.append(f'<path d="M{LEFT} {y + 3}h{length:.1f}{end}H{LEFT}z" class="{"ok" if is_ok else "over"}"/>')
        parts.append(text(WIDTH - MARGIN, y + 12, outcome(row), "" if is_ok else "over", "end"))
    for value, style in ((ideal, "ideal"), (limit, "limit")):
        x = LEFT + AT_LIMIT * value / limit
        parts.append(f'<path d="M{x:.0f} {first - 14}V{bottom + 2}" class="{style}"/>')
    parts.append(text(LEFT + AT_LIMIT * ideal / limit - 5, first - 4, f"{ideal_name} {ideal}×", "note", "end"))
    parts.append(text(LEFT + AT_LIMIT + 5, first - 4, f"limit {limit:g}×"))
    return parts


def svg(rows: list[Row]) -> str:
    parts, top = [], 28
    for limit in PANELS:
        if own := [row for row in rows if row.limit == limit]:
            parts += panel(limit, own, top)
            top += LINE * len(own) + 58
    parts.append(text(MARGIN, top - 6, "Shorter is better. Each ratio is the larger of those of wall time and CPU time; for paging, that of CPU time.", "note"))
    problems = [f"{row.title}: {outcome(row)}." for row in rows if row.verdict != "ok"]
    summary = " ".join([f"Bar chart. {len(rows) - len(problems)} of {len(rows)} operations are within their limits.", *problems])
    height = top + 10
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" aria-labelledby="title desc">',
        '<title id="title">How the cost of each operation grows with 10 times the records</title>',
        f'<desc id="desc">{escape(summary)}</desc>',
        f"<style>{STYLE}</style>",
        f'<rect width="{WIDTH}" height="{height}" rx="6" class="paper"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])
