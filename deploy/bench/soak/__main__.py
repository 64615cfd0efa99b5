"""Sends a mixed load through HAProxy to a cluster with continuous backup and a DR secondary, replaces all nodes, and rotates the keys.

Exits with 1 if a request or a check failed or something keeps growing, and with 3 if the run was too short to judge.
"""

import argparse
import contextlib
import json
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from launcher import Error
from report import number, print_table

from . import checks
from .load import CLIENTS, Application, prepare
from .sampler import DISK, FILES, LOG_INDEX, MEMORY, THREADS, Sample, watch
from .testbed import Testbed
from .trend import MIN_SECONDS, Point, Verdict, exit_status, judge

NOISE = {MEMORY: 2, DISK: 1, FILES: 4, THREADS: 2}
# Responses stay on disk for this many log entries (docs/reference/limits.md).
RETAINED_ENTRIES = 900_000


@dataclass
class Results:
    seconds: float
    rate: int
    requests: int = 0
    failed_requests: int = 0
    slowest_seconds: float = 0
    failures: list[str] = field(default_factory=list)
    # Reported, but not judged.
    replaced: list[str] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)

    def attempt(self, what: str, action: Callable[[], object]) -> bool:
        print(f"{time.strftime('%T')} {what}", flush=True)
        try:
            action()
        # The helpers of the other benchmarks exit on a failure.
        except (Error, OSError, SystemExit) as error:
            self.failures.append(f"{what}: {error}")
            return False
        print(f"{time.strftime('%T')} finished {what}", flush=True)
        return True


def apply_load(testbed: Testbed, applications: Sequence[Application], results: Results) -> bool:
    """Nodes are replaced early, so that their successors have time to leak. Every quarter has the same rotations, so that they compare."""
    schedule = [(0.04, "replacing the primary's nodes", testbed.replace_primary), (0.05, "replacing the secondary's nodes", testbed.replace_secondary)]
    for quarter in (0, 0.25, 0.5, 0.75):
        schedule.append((quarter + 0.02, "rotating the barrier, root and transit keys and the cluster CA", testbed.rotate_other_keys))
        schedule.append((quarter + 0.15, "rotating the HSM keys", testbed.rotate_seal_keys))
    stop, started = threading.Event(), time.monotonic()
    with ThreadPoolExecutor(CLIENTS + 2) as pool:
        tasks: list[Future[Any]] = [pool.submit(application.run, results.rate / CLIENTS, stop) for application in applications]
        tasks.append(pool.submit(watch, testbed, started, stop, results.samples))
        # Ends the load on time, even during a slow operation.
        tasks.append(pool.submit(stop.wait, results.seconds))
        for task in tasks:
            task.add_done_callback(lambda _: stop.set())
        try:
            for share, what, action in sorted(schedule):
                if stop.wait(started + share * results.seconds - time.monotonic()):
                    results.failures.append(f"the load ended before {what}")
                if results.failures or not results.attempt(what, action):
                    break
                if stop.is_set():
                    results.failures.append(f"the load ended while {what}")
                    break
            else:
                stop.wait()
        finally:
            stop.set()
        results.seconds = min(results.seconds, time.monotonic() - started)
        for task in tasks:
            task.result()
    results.requests = sum(application.requests for application in applications)
    results.failed_requests = sum(application.failures for application in applications)
    results.slowest_seconds = max(application.slowest for application in applications)
    return not results.failures


def soak(binary: Path, work: Path, results: Results) -> None:
    with contextlib.ExitStack() as stack:
        testbed = Testbed(binary, work, stack)
        results.replaced = [name for name, node in testbed.nodes.items() if node in testbed.primary.nodes]
        credentials = prepare(testbed)
        applications = [Application(n, testbed.target, credentials) for n in range(CLIENTS)]
        if apply_load(testbed, applications, results):
            results.attempt("checking that no node has exited", lambda: [node.pid for node in (*testbed.primary.nodes, *testbed.secondary.nodes)])
            results.attempt("waiting for tokens and leases to expire", lambda: checks.expiry(testbed))
            results.attempt("restoring and reading the backup", lambda: checks.backup(testbed, applications))
            results.attempt("comparing, promoting and reading the secondary", lambda: checks.secondary(testbed, applications))
    if results.requests < 0.95 * results.rate * results.seconds:
        results.failures.append("the rate was not reached")


def report(results: Results) -> int:
    """Returns the exit status."""
    entries = max((sample.values.get(LOG_INDEX, 0) for sample in results.samples if sample.seconds <= results.seconds / 2), default=0)
    verdicts = []
    for resource, noise in NOISE.items():
        rows, samples = [], [sample for sample in results.samples if resource in sample.values]
        for name in sorted({sample.name for sample in samples}):
            points = [Point(sample.seconds, sample.pid, sample.values[resource]) for sample in samples if sample.name == name]
            rise, outcome = None, "replaced"
            if name not in results.replaced:
                verdict, rise = judge(points, results.seconds, noise, resource == DISK and entries < RETAINED_ENTRIES)
                verdicts.append(verdict)
                outcome = verdict.value
            halfway = next((point.value for point in points if point.seconds >= results.seconds / 2), None)
            figures = (points[0].value, halfway, points[-1].value, max(point.value for point in points))
            rows.append([name, *map(number, figures), number(rise, 1), outcome])
        if rows:
            print_table(resource, ["", "First", "Halfway", "Last", "Peak", "Rise in the last quarter", "Verdict"], rows)
    print(f"\n{results.requests:,} requests in {results.seconds / 60:.1f} minutes, {results.failed_requests:,} failed, slowest {results.slowest_seconds:.2f} s")
    if Verdict.FILLING in verdicts:
        print(f"Disk use grows by design for {RETAINED_ENTRIES:,} log entries, and the first half wrote {entries:,.0f}. Raise --rate or --minutes.")
    for failure in results.failures:
        print(f"FAILED {failure}")
    status = exit_status(verdicts, bool(results.failures or results.failed_requests))
    print({0: "Passed.", 1: "FAILED.", 3: "NOT PASSED: the run was too short to judge."}[status])
    return status


def main() -> int:
    parser = argparse.ArgumentParser(prog="deploy/bench/run --soak", description=__doc__)
    parser.add_argument("--soak", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--binary", type=Path, required=True, metavar="FILE", help="the server (default: a new release build)")
    parser.add_argument("--minutes", type=int, default=60, help=f"length of the load; growth is judged from {MIN_SECONDS // 60} (default: %(default)s)")
    parser.add_argument("--rate", type=int, default=800, help="requests per second (default: %(default)s)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results and every sample")
    args = parser.parse_args()
    # Slower clients would do little but log in.
    if args.minutes < 1 or args.rate < 10:
        parser.error("--minutes must be at least 1, and --rate at least 10")
    if not args.binary.is_file():
        parser.error(f"{args.binary} is not a file")
    if args.json and not args.json.parent.is_dir():
        parser.error(f"{args.json.parent} is not a directory")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    work, results = Path(tempfile.mkdtemp(prefix="strongroom-soak-")), Results(60 * args.minutes, args.rate)
    results.attempt(f"running in {work}", lambda: soak(args.binary.resolve(), work, results))
    status = report(results)
    if args.json:
        args.json.write_text(json.dumps(asdict(results)))
    if status:
        print(f"The logs and data remain in {work}.")
    else:
        shutil.rmtree(work)
    return status


if __name__ == "__main__":
    sys.exit(main())
