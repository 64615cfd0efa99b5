"""The result of a stage, and the closing table.

A stage appends lines `KIND<tab>TEXT` to its report file:

    skip      the stage cannot run, and why        passed    a test that passed
    summary   its remark in the table              failed    a test that failed
    skipped   a test that cannot run, and why      flaky     a test that passed only when retried
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal
from xml.etree import ElementTree

Status = Literal["passed", "flaky", "skipped", "FAILED"]
COLOUR = re.compile(r"\x1b\[[0-9;]*m")
LISTED_TESTS = 20
SLOWEST_STAGES = 5
SLOWEST_TESTS = 15


@dataclass
class Result:
    name: str
    # `None` until the stage has finished.
    status: Status | None = None
    remark: str = ""
    setup_seconds: float = 0
    run_seconds: float = 0
    records: dict[str, list[str]] = field(default_factory=dict)

    def of(self, kind: str) -> list[str]:
        return self.records.get(kind, [])

    def counts(self) -> tuple[int, int, int]:
        """Passed, failed and skipped tests. A stage that reports no single tests counts as one."""
        passed, failed, skipped, flaky = (len(self.of(kind)) for kind in ("passed", "failed", "skipped", "flaky"))
        if self.status == "FAILED":
            return passed, max(failed + flaky, 1), skipped
        if self.status == "skipped":
            return passed, 0, max(skipped, 1)
        return max(passed + flaky, 1), 0, skipped


def read_records(path: Path) -> dict[str, list[str]]:
    records: dict[str, list[str]] = {}
    for line in read_lines(path):
        kind, _, text = line.partition("\t")
        records.setdefault(kind, []).append(text)
    return records


def read_lines(path: Path) -> list[str]:
    """The lines that are not blank, without colours."""
    text = path.read_text(errors="replace") if path.exists() else ""
    return [line for line in COLOUR.sub("", text).splitlines() if line.strip()]


def say(text: str) -> None:
    # If the terminal or the pipe is gone, the run must still stop its servers and write its summary.
    with suppress(OSError):
        print(text, flush=True)


def duration(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))


def slowest(results: Sequence[Result], logs: Path) -> list[str]:
    """The stages and the tests that ran longest. A retried test appears with its first attempt."""
    stages = [(result.run_seconds, result.name) for result in results if result.run_seconds]
    tests = []
    for result in results:
        # Not every stage writes a JUnit file, and one that was killed may have left a part of it.
        with suppress(FileNotFoundError, ElementTree.ParseError):
            for case in ElementTree.parse(logs / f"{result.name}.xml").iter("testcase"):
                tests.append((float(case.get("time", 0)), f"{result.name}: {case.get('classname')} {case.get('name')}"))
    lines = []
    for title, times, count in (("Slowest stages", stages, SLOWEST_STAGES), ("Slowest tests", tests, SLOWEST_TESTS)):
        if times:
            lines += [title, *(f"{duration(seconds):>7}  {name}" for seconds, name in sorted(times, reverse=True)[:count]), ""]
    return lines


def summary(results: Sequence[Result], notes: Sequence[str]) -> str:
    lines = [f"{'STAGE':18}{'RESULT':8}{'SETUP':>7}{'RUN':>7}"]
    for result in results:
        lines.append(f"{result.name:18}{result.status:8}{duration(result.setup_seconds):>7}{duration(result.run_seconds):>7}  {result.remark}".rstrip())
        for kind in ("failed", "flaky", "skipped"):
            tests = result.of(kind)
            lines += [f"    {kind}: {test}" for test in tests[:LISTED_TESTS]]
            if len(tests) > LISTED_TESTS:
                lines.append(f"    {kind}: {len(tests) - LISTED_TESTS} more")
    passed, failed, skipped = (sum(column) for column in zip(*(result.counts() for result in results), strict=True))
    return "\n".join([*lines, "", *notes, f"{passed} passed, {failed} failed, {skipped} skipped"])
