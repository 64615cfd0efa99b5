"""Measures a block of a step: wall time, the nodes' CPU time and their peak memory, including work that the leader continues in the background."""

import contextlib
import itertools
import statistics
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .client import require
from .site import Site

POLL = 0.01
# The leader looks for background work every second, so a longer time without a commit suggests that none is left.
QUIET = 1.3
# A single commit that is at least this many seconds away from the others is housekeeping, such as saving the barrier's encryption count.
STRAY = 0.25
# For one bulk operation.
DEADLINE = 600


class Reading(NamedTuple):
    wall: float
    cpu: float


class Commits(NamedTuple):
    """Commits that appeared between two polls."""

    number: int
    # When the nodes were last idle, or the commits before appeared: the work on these began then.
    before: Reading
    after: Reading


def without_strays(commits: list[Commits]) -> list[Commits]:
    """Drops housekeeping at either end. A job that pauses between all its steps, as rewrap does, keeps them."""
    gaps = [later.before.wall - earlier.after.wall for earlier, later in itertools.pairwise(commits)]
    if not gaps:
        return commits
    follows_request = commits[0].number == 0
    far = STRAY if follows_request and len(gaps) == 1 else max(STRAY, 3 * statistics.median(gaps))
    first, last = commits[0].number == 1 and gaps[0] > far, commits[-1].number == 1 and gaps[-1] > far
    return commits[first : len(commits) - last]


class Meter:
    """Each measured block adds a sample."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.samples: list[Reading] = []
        self.reset_memory()

    def reset_memory(self) -> None:
        """Leaves what has happened so far out of the peak memory."""
        self.start_mib = self.site.peak_mib() if self.site.reset_peak_memory() else None

    def _read(self) -> Reading:
        return Reading(time.perf_counter(), self.site.cpu_seconds())

    def _add(self, start: Reading, end: Reading) -> None:
        self.samples.append(Reading(end.wall - start.wall, end.cpu - start.cpu))
        # Read here, because checking the outcome, such as by a listing, takes memory too.
        self.peak_mib = self.site.peak_mib()

    @contextlib.contextmanager
    def timed(self) -> Iterator[None]:
        """Measures the block."""
        start = self._read()
        yield
        self._add(start, self._read())

    @contextlib.contextmanager
    def until_done(self, is_done: Callable[[], bool]) -> Iterator[None]:
        """Measures the block and the background work that follows it, up to the last commit."""
        start = self._read()
        yield
        end = self._read()
        commits = self._watch(is_done)
        self._add(start, without_strays([Commits(0, start, end), *commits])[-1].after)

    def background(self, is_done: Callable[[], bool]) -> None:
        """Measures work that the leader is about to start on a timer, from the beginning of its first commit to its last."""
        commits = self._watch(is_done)
        require(commits, "the leader committed nothing")
        commits = without_strays(commits)
        self._add(commits[0].before, commits[-1].after)

    def _watch(self, is_done: Callable[[], bool]) -> list[Commits]:
        """Polls the commit index. `is_done` may be expensive, so it is called only while nothing is committed."""
        commits: list[Commits] = []
        index, last = self.site.committed_index(), self._read()
        started = active_at = last.wall
        began = last
        while True:
            time.sleep(POLL)
            new_index, now = self.site.committed_index(), self._read()
            require(now.wall - started < DEADLINE, f"the background work is not done after {DEADLINE} s")
            if new_index != index:
                commits.append(Commits(new_index - index, began, now))
                began, active_at = now, now.wall
            elif self.site.is_idle((now.cpu - last.cpu) / (now.wall - last.wall)):
                began = now
            if now.wall - active_at > QUIET:
                if is_done() and self.site.committed_index() == index:
                    break
                active_at = time.perf_counter()
            index, last = new_index, now
        return commits
