"""Part of `--dr`: the time and memory of comparing the two sites' data, and the lag of replication meanwhile."""

import argparse
import contextlib
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from clients import Samples
from cluster import Cluster
from first_sync import SAMPLE_SECONDS, TIMEOUT_SECONDS, Memory, fill, restart
from paced import Row, warm_up, warn_if_slow
from production import DATA, Deployment, deploy
from report import number, print_table
from sites import Sites, connect, status, two_sites

# Writes for --seconds, and returns the writes and the lag of each in milliseconds.
WriteAndWatch = Callable[[argparse.Namespace, Deployment, str, Cluster], tuple[Samples, list[float]]]


def verify(sites: Sites) -> Row:
    """Requests a comparison, and samples the memory of both leaders until it has ended."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        leaders = {cluster.name: Memory(cluster, stack) for cluster in (sites.primary, sites.secondary)}
        client = stack.enter_context(connect(sites.secondary))
        before, started = status(client), time.monotonic()
        request = pool.submit(sites.primary.call, "POST", "sys/replication/merkle-check", {})
        while (current := status(client))["last_verified"] == before["last_verified"]:
            if request.done():
                request.result()
            if current["last_mismatch"] or current["verification_error"] or time.monotonic() - started > TIMEOUT_SECONDS:
                sys.exit(f"the data was not verified: {current}")
            for leader in leaders.values():
                leader.sample()
            time.sleep(SAMPLE_SECONDS)
        if current["last_mismatch"]:
            sys.exit(f"the data differed: {current}")
        return {"seconds": time.monotonic() - started} | {name: leader.summary() for name, leader in leaders.items()}


def measure(args: argparse.Namespace, keys: int, write_and_watch: WriteAndWatch) -> Row:
    with two_sites(args) as sites:
        print(f"loading {keys:,} keys", file=sys.stderr)
        fill(args, sites.primary, keys)
        deployment = deploy(args, sites.primary, sites.work)
        restart(sites)
        sites.attach(TIMEOUT_SECONDS)
        warm_up(args, deployment)
        # Also brings the memory to the level that the load alone needs.
        _, lags_before = write_and_watch(args, deployment, DATA, sites.secondary)
        print(f"comparing {keys:,} keys", file=sys.stderr)
        writes, lags = Samples(), []
        with ThreadPoolExecutor(1) as pool:
            comparison = pool.submit(verify, sites)
            while not comparison.done():
                more_writes, more_lags = write_and_watch(args, deployment, DATA, sites.secondary)
                writes += more_writes
                lags += more_lags
                deployment.discard_audit()
        during = Samples(lags)
        return comparison.result() | {
            "keys": keys,
            "writes": writes.summary(),
            "lag_before_ms": {"p99": Samples(lags_before).percentile(99)},
            "lag_ms": {"p99": during.percentile(99), "max": during.percentile(100)},
        }


def print_results(args: argparse.Namespace, results: list[Row]) -> None:
    times = (
        [number(row["keys"]), number(row["seconds"], 1), *map(number, (row["writes"]["per_second"], row["lag_before_ms"]["p99"], *row["lag_ms"].values()))]
        for row in results
    )
    header = ["Keys", "Comparison, s", "Writes per second", "Lag p99 before, ms", "Lag p99 meanwhile", "Maximum"]
    print_table("Comparing seal-wrapped KV 1 keys under KV 2 writes", header, times)
    columns = {"Before": "before_mib", "Peak": "peak_mib", "Growth": "growth_mib", "Growth of the memtables": "memtables_mib"}
    memory = (
        [site.capitalize(), number(row["keys"]), *(number(row[site][name]) for name in columns.values())]
        for site in ("primary", "secondary")
        for row in results
    )
    print_table("Resident memory during the comparison, MiB", ["Leader", "Keys", *columns], memory)
    warn_if_slow(args, (row["writes"] for row in results))
