"""Draws the ratios against their limits as one SVG file."""

from chart import LINE, MARGIN, WIDTH, document, text

from .report import Row
from .step import CONSTANT, LINEAR, PAGING

# Where the bars begin, and the length of a bar at the limit.
LEFT, AT_LIMIT = 400, 240
# A longer bar is cut off.
LONGEST = 300
PANELS = {
    LINEAR: ("Bulk work: cost with 10 times the records", 10, "linear"),
    CONSTANT: ("Single items and fixed work: cost with 10 times the records", 1, "constant"),
    PAGING: ("Paging through a folder: CPU time in full listings", 1, "one listing"),
}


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
    return document("How the cost of each operation grows with 10 times the records", summary, top + 10, parts)
