"""Decides whether a series has leveled off. Pure."""

import enum
import statistics
from collections.abc import Sequence
from typing import NamedTuple

# A quarter must be longer than the four minutes that can pass between checks for a Raft snapshot.
MIN_SECONDS = 20 * 60
MIN_POINTS_IN_QUARTER = 20
TOLERANCE = 0.05


class Point(NamedTuple):
    seconds: float
    pid: int
    value: float


class Verdict(enum.Enum):
    LEVEL = "level"
    GROWS = "GROWS"
    TOO_SHORT = "too short to judge"
    RESTARTED = "started too late to judge"
    FILLING = "grows, too few writes to judge"


def judge(points: Sequence[Point], seconds: float, noise: float, may_be_filling: bool = False) -> tuple[Verdict, float | None]:
    """Compares the last quarter of a run of `seconds` with the third. Also returns the rise.

    The rise is the median of those of the mean and the second lowest and second highest values: a leak lifts all three, unlike one outlier or
    the phase of a sawtooth. It may be `noise` or TOLERANCE, whichever is more. A restart frees what has leaked, so one process must span both quarters.
    """
    if seconds < MIN_SECONDS:
        return Verdict.TOO_SHORT, None
    started = next((point.seconds for point in points if point.pid == points[-1].pid), 0)
    if started > seconds / 2:
        return Verdict.RESTARTED, None
    third = [point.value for point in points if 0.5 <= point.seconds / seconds < 0.75]
    last = [point.value for point in points if 0.75 <= point.seconds / seconds <= 1]
    if min(len(third), len(last)) < MIN_POINTS_IN_QUARTER:
        return Verdict.TOO_SHORT, None
    mean = statistics.fmean(third)
    before, after = sorted(third)[1:-1], sorted(last)[1:-1]
    rise = statistics.median([after[0] - before[0], statistics.fmean(last) - mean, after[-1] - before[-1]])
    if rise <= max(noise, TOLERANCE * mean):
        return Verdict.LEVEL, rise
    return Verdict.FILLING if may_be_filling else Verdict.GROWS, rise


def exit_status(verdicts: Sequence[Verdict], has_failures: bool) -> int:
    if has_failures or Verdict.GROWS in verdicts:
        return 1
    return 0 if set(verdicts) == {Verdict.LEVEL} else 3
