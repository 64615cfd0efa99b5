"""The results: rows, their verdicts, the Markdown table and the JSON file."""

import dataclasses
import json
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Cost:
    """Medians at one size."""

    size: int
    samples: int
    wall_seconds: float
    cpu_seconds: float
    # The highest resident memory of a node, and the most that a node's grew during the step. None without the right to reset the peak.
    peak_mib: float | None
    rise_mib: float | None


@dataclass(frozen=True)
class Row:
    area: str
    title: str
    limit: float
    # The ratio is `large` to `small`. In a row that compares paging with a full listing, `small` is the listing.
    small: Cost | None = None
    large: Cost | None = None
    # For paging, whose wall time is mostly the client's round trips.
    cpu_only: bool = False
    # On both clusters, including the fill before the step.
    leader_changes: int = 0
    error: str | None = None

    @property
    def ratio(self) -> float | None:
        """The ratio that is judged: the larger of those of wall time and CPU time."""
        if not (self.small and self.large):
            return None
        cpu = self.large.cpu_seconds / self.small.cpu_seconds
        return cpu if self.cpu_only else max(cpu, self.large.wall_seconds / self.small.wall_seconds)

    @property
    def verdict(self) -> str:
        if self.ratio is None:
            return "failed"
        if self.leader_changes:
            return "leader changed"
        return "ok" if round(self.ratio, 2) <= self.limit else "over"


HEADER = """\
Each cell has the value at N, then at 10 N. CPU time is that of all three nodes. Memory is the highest of any node, with its rise during
the operation. The ratio is the larger of those of wall time and CPU time; for paging it is that of CPU time.

| Operation | Size | Wall time | CPU time | Peak memory, MiB | Leader changes | Ratio | Limit | Verdict |
|---|---|---|---|---|---|---|---|---|"""


def duration(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:.2f} s"
    return f"{seconds * 1000:.{0 if seconds >= 0.1 else 1 if seconds >= 0.01 else 2}f} ms"


def _cells(cost: Cost) -> list[str]:
    memory = "unknown" if cost.peak_mib is None else f"{cost.peak_mib:.0f} (+{cost.rise_mib:.0f})"
    return [f"{cost.size:,}", duration(cost.wall_seconds), duration(cost.cpu_seconds), memory]


def markdown(row: Row) -> str:
    if row.small and row.large:
        costs = [f"{small} → {large}" for small, large in zip(_cells(row.small), _cells(row.large), strict=True)]
        ratio, verdict = f"{row.ratio:.2f}", row.verdict if row.verdict == "ok" else f"**{row.verdict}**"
    else:
        costs, ratio, verdict = [""] * 4, "", "**failed**: " + " ".join(str(row.error).split()).replace("|", "\\|")
    return "| " + " | ".join([row.title, *costs, str(row.leader_changes), ratio, f"{row.limit:g}", verdict]) + " |"


def save(rows: list[Row], path: Path) -> None:
    entries = [{**dataclasses.asdict(row), "ratio": row.ratio, "verdict": row.verdict} for row in rows]
    path.write_text(json.dumps({"rows": entries}, indent=1) + "\n")


def load(path: Path) -> list[Row]:
    rows = []
    for entry in json.loads(path.read_text())["rows"]:
        fields = {field.name: entry[field.name] for field in dataclasses.fields(Row)}
        for size in ("small", "large"):
            fields[size] = fields[size] and Cost(**fields[size])
        rows.append(Row(**fields))
    return rows
