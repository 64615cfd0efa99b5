"""SVG charts: what all plots share, and the bars of the default run."""

from html import escape

WIDTH, MARGIN, LINE = 820, 16, 17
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


def document(title: str, summary: str, height: int, parts: list[str]) -> str:
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" aria-labelledby="title desc">',
        f'<title id="title">{escape(title)}</title>',
        f'<desc id="desc">{escape(summary)}</desc>',
        f"<style>{STYLE}</style>",
        f'<rect width="{WIDTH}" height="{height}" rx="6" class="paper"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def comparison(panels: list[tuple[str, str, dict[str, dict[str, float | None]]]], notes: list[str]) -> str:
    """Each panel has a heading, a unit, and groups of named values on one scale. The first bar of a group is highlighted."""
    left, longest = 330, 400
    parts, sentences, y = [], ["Bar chart."], 16
    for heading, unit, groups in panels:
        parts.append(text(MARGIN, y + 16, heading, "heading"))
        sentences.append(f"{heading}.")
        y += 32
        largest = max(value or 0 for values in groups.values() for value in values.values())
        for group, values in groups.items():
            parts.append(f'<rect x="{MARGIN / 2}" y="{y - 3}" width="{WIDTH - MARGIN}" height="{LINE * len(values) + 6}" class="stripe"/>')
            parts.append(text(MARGIN, y + 12, group))
            for position, (name, value) in enumerate(values.items()):
                length, label = (longest * value / largest, f"{value:,.0f} {unit}") if value else (0, "no result")
                parts.append(text(left - 8, y + 12, name, "note" if position else "", "end"))
                parts.append(f'<rect x="{left}" y="{y + 3}" width="{length:.1f}" height="11" class="{"note" if position else "ok"}"/>')
                parts.append(text(left + length + 6, y + 12, label))
                sentences.append(f"{group}, {name}: {label}.")
                y += LINE
            y += 12
    for note in notes:
        y += LINE
        parts.append(text(MARGIN, y, note, "note"))
    return document("Strongroom beside its peers", " ".join(sentences), y + MARGIN, parts)
