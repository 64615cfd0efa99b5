"""Runs a scenario on two clusters, one with N records and one with 10 N.

The clusters run at the same time and take turns, so that a disturbance of the machine affects both. Only one is under load at any moment.
"""

import concurrent.futures
import gc
import statistics
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from .client import Failure
from .meter import Meter
from .report import Cost, Row
from .site import Site
from .step import LINEAR, PAGING, Kind, Scenario, Step

# The shared helpers report a timeout with `sys.exit`.
ERRORS = (Exception, SystemExit)
WARM_UP = 5
# A node flushes its memtables after at most this many seconds without writes. Without that wait, the small cluster would read from memory
# what the large one reads from files.
FLUSH_SECONDS = 5.5
# Samples of a single-item operation in one turn. CPU time is averaged over a turn, because followers finish their part after the response.
TURN = 10
# Sampling ends early after this many seconds, once it has had `MIN_TURNS` turns.
SINGLE_SECONDS = 3
MIN_TURNS = 3
BULK_SECONDS = 8
BULK_ROUNDS = 9


def describe(error: BaseException) -> str:
    return str(error) if isinstance(error, Failure | SystemExit) else f"{type(error).__name__}: {error}"


@dataclass
class Tally:
    """The samples of one step at one size."""

    wall: list[float] = field(default_factory=list)
    cpu: list[float] = field(default_factory=list)
    peaks: list[float] = field(default_factory=list)
    rises: list[float] = field(default_factory=list)
    leader_changes: int = 0
    runs: int = 0
    error: str | None = None

    def turn(self, site: Site, step: Step, samples: int = 1, keep: bool = True) -> None:
        if step.kind is not Kind.SINGLE:
            site.settle()
        # Reopens an idle connection outside the measurement.
        site.committed_index()
        meter = Meter(site)
        # The client's own pauses would grow with the number of records that it holds.
        gc.disable()
        try:
            for _ in range(samples):
                self.runs += 1
                step.run(meter, self.runs)
        except ERRORS as error:
            raise Failure(f"at size {step.size:,}: {describe(error)}") from error
        finally:
            gc.enable()
        if meter.start_mib:
            self.peaks += meter.peak_mib
            self.rises += [max(0, peak - start) for peak, start in zip(meter.peak_mib, meter.start_mib, strict=True)]
        if keep:
            self.wall += [sample.wall for sample in meter.samples]
            self.cpu.append(statistics.mean(sample.cpu for sample in meter.samples))

    def cost(self, size: int) -> Cost:
        wall, cpu = statistics.median(self.wall), statistics.median(self.cpu)
        return Cost(size, len(self.wall), wall, cpu, max(self.peaks, default=None), max(self.rises, default=None))


Side = tuple[Site, Step, Tally]


def sample_single(small: Side, large: Side) -> None:
    started = time.monotonic()
    for site, step, tally in (small, large):
        tally.turn(site, step, WARM_UP, keep=False)
    most = small[1].max_samples
    # Shorter turns for an operation that is slow or has few samples.
    samples = max(1, min(TURN, most // 10, int(WARM_UP * 0.2 / (time.monotonic() - started))))
    started = time.monotonic()
    for turn in range(most // samples):
        if turn >= MIN_TURNS and time.monotonic() - started > SINGLE_SECONDS:
            break
        for site, step, tally in (small, large) if turn % 2 else (large, small):
            tally.turn(site, step, samples)


def sample_bulk(small: Side, large: Side, rounds: int) -> None:
    """A long run averages out noise by itself, so only the small size is sure to get all `rounds`."""
    started = time.monotonic()
    for turn in range(max(rounds, BULK_ROUNDS)):
        has_time = time.monotonic() - started < BULK_SECONDS
        for (site, step, tally), least in ((small, rounds), (large, rounds if large[1].is_constant else 1)):
            if has_time or turn < least:
                tally.turn(site, step)


@dataclass
class Runner:
    small: Site
    large: Site
    records: int
    rounds: int
    areas: Collection[str]

    def run(self, scenario: Scenario) -> Iterator[Row]:
        """Yields a row for each step. If a fill fails, one failed row stands for the remaining steps."""
        try:
            yield from self._rows(scenario)
        except ERRORS as error:
            yield Row(scenario.areas[0], f"Scenario {', '.join(scenario.areas)}", LINEAR, error=describe(error))
        finally:
            self.small.stop()
            self.large.stop()

    def _rows(self, scenario: Scenario) -> Iterator[Row]:
        size = max(1, round(self.records * scenario.scale))
        earlier = self._extra_rounds(scenario, size) if any(area in self.areas for area in scenario.once) else {}
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(Site.reset, (self.small, self.large)))
        rows: dict[str, Row] = {}
        for small, large in zip(scenario.steps(self.small, size), scenario.steps(self.large, 10 * size), strict=True):
            if small.area not in self.areas:
                continue
            row = rows[small.title] = self._measure((self.small, small, earlier.get(small.title, Tally())), (self.large, large, Tally()))
            yield row
            if small.full_listing:
                listing = rows[small.full_listing]
                yield Row(row.area, f"{row.title}, against one full listing", PAGING, listing.large, row.large, True, error=row.error or listing.error)

    def _extra_rounds(self, scenario: Scenario, size: int) -> dict[str, Tally]:
        """Samples the steps that cannot be repeated in place, at the small size, where one short run would be too noisy."""
        tallies: dict[str, Tally] = {}
        for _ in range(self.rounds - 1):
            self.small.reset()
            for step in scenario.steps(self.small, size):
                if step.kind is Kind.ONCE:
                    time.sleep(FLUSH_SECONDS)
                    tally = tallies.setdefault(step.title, Tally())
                    try:
                        tally.turn(self.small, step)
                    except ERRORS as error:
                        tally.error = describe(error)
                        return tallies
                    tally.leader_changes += self.small.take_leader_changes()
        return tallies

    def _measure(self, small: Side, large: Side) -> Row:
        step, error, changes = small[1], small[2].error, 0
        try:
            if step.kind is Kind.SINGLE:
                self.small.settle()
                self.large.settle()
                sample_single(small, large)
            elif step.kind is Kind.BULK:
                sample_bulk(small, large, self.rounds)
            elif not error:
                time.sleep(FLUSH_SECONDS)
                for site, own, tally in (small, large):
                    tally.turn(site, own)
        except ERRORS as caught:
            error = describe(caught)
        try:
            changes = sum(tally.leader_changes + site.take_leader_changes() for site, _, tally in (small, large))
        except ERRORS as caught:
            error = error or f"reading the Raft term: {describe(caught)}"
        if error:
            return Row(step.area, step.title, step.limit, leader_changes=changes, error=error)
        small_cost, large_cost = (tally.cost(own.size) for _, own, tally in (small, large))
        return Row(step.area, step.title, step.limit, small_cost, large_cost, step.full_listing is not None, changes)
