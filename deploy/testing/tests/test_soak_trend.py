"""The soak run's verdict on growth."""

import math
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[2] / "bench"))

from soak.trend import Point, Verdict, exit_status, judge


def verdict(value, seconds=3600, pid=lambda t: 1, until=None, **options):
    return judge([Point(t, pid(t), value(t)) for t in range(0, until or seconds, 5)], seconds, 2, **options)[0]


LEVEL = {
    "constant": lambda t: 100,
    "warm-up": lambda t: 100 - 80 * math.exp(-t / 400),
    "sawtooth": lambda t: 100 + t % 700,
    "spike": lambda t: 900 if t == 3500 else 100,
    "a dip, then a spike": lambda t: {2500: 90, 3200: 150}.get(t, 100),
    "one more thread": lambda t: 8 + (t > 2700),
}
GROWING = {
    "steady": lambda t: 100 + t / 100,
    "under a sawtooth": lambda t: 100 + t % 70 + t / 60,
    "after a spike": lambda t: 300 if t == 2000 else 100 + t / 60,
    "rare peaks": lambda t: 100 + (t if t % 150 == 0 else 0),
    "in the last seconds": lambda t: 1000 if t > 3564 else 100,
    "late": lambda t: max(100, t - 3200),
}


@pytest.mark.parametrize("name", LEVEL)
def test_bounded_use_is_level(name):
    assert verdict(LEVEL[name]) is Verdict.LEVEL


@pytest.mark.parametrize("name", GROWING)
def test_a_leak_grows(name):
    assert verdict(GROWING[name]) is Verdict.GROWS
    assert verdict(GROWING[name], may_be_filling=True) is Verdict.FILLING


def test_replacement_hides_no_leak():
    assert verdict(lambda t: t % 900, pid=lambda t: t // 900) is Verdict.RESTARTED
    assert verdict(lambda t: 500 if t < 600 else t / 60, pid=lambda t: int(t < 600)) is Verdict.GROWS


def test_too_little_data_is_not_level():
    assert verdict(LEVEL["constant"], seconds=1199) is Verdict.TOO_SHORT
    assert verdict(LEVEL["constant"], until=2710) is Verdict.TOO_SHORT
    assert judge([], 3600, 2) == (Verdict.TOO_SHORT, None)


def test_only_a_level_run_without_failures_passes():
    assert [other for other in Verdict if exit_status([Verdict.LEVEL, other], False) == 0] == [Verdict.LEVEL]
    assert exit_status([Verdict.LEVEL], True) == 1
    assert exit_status([Verdict.TOO_SHORT, Verdict.GROWS], False) == 1
    assert exit_status([], False) == 3
