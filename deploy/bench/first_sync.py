"""Part of `--dr`: the time of a secondary's first sync, and the memory that it takes on both leaders."""

import argparse
import contextlib
import json
import re
import sys
import time
from pathlib import Path

from clients import Request, post
from cluster import Cluster, wrk
from paced import Row
from report import number, print_table
from sites import Sites, connect, is_streaming, send, status, two_sites

MOUNT = "wrapped"
CONNECTIONS = 64
SAMPLE_SECONDS = 0.2
TIMEOUT_SECONDS = 3600
CHECKED_KEYS = 1000
# `BLOCK_CACHE_BYTES` in raft/src/disk/rocks.rs. No metric tells how full it is.
BLOCK_CACHE_MIB = 8
LISTENER = 'listener "tcp" {\n'
OPEN_METRICS = "  telemetry {\n    unauthenticated_metrics_access = true\n  }\n"


def fill(args: argparse.Namespace, cluster: Cluster, keys: int) -> None:
    """With KV 1, a key is one record and one write."""
    cluster.call("POST", f"sys/mounts/{MOUNT}", {"type": "kv", "seal_wrap": True, "options": {"version": "1"}})
    done, run = 0, argparse.Namespace(**{**vars(args), "seconds": 5})
    while done < keys:
        result = wrk(run, cluster.leader(), CONNECTIONS, "1", [cluster.api.token, MOUNT, "fill", str(keys), str(args.size), str(done)])
        if result["failed"] or not result["requests"]:
            sys.exit(f"loading the keys failed after {done:,}: {result}")
        # wrk makes one request that it never sends, and does not wait for the last ones.
        cluster.call("POST", f"{MOUNT}/key-{done + 1:07d}", {"value": "x" * args.size})
        done += max(int(result["requests"]) - CONNECTIONS, 1)


def restart(sites: Sites) -> None:
    """Memory that the load has left allocated would hide what the sync needs. No token is valid throughout a sync, so metrics need none."""
    for config in sites.work.glob("*/strongroom/node-*/strongroom.hcl"):
        config.write_text(config.read_text().replace(LISTENER, LISTENER + OPEN_METRICS))
    for cluster in (sites.primary, sites.secondary):
        cluster.stop()
        cluster.start()
        cluster.wait_ready()


class Memory:
    """The memory of a cluster's leader, from now on."""

    def __init__(self, cluster: Cluster, stack: contextlib.ExitStack) -> None:
        self.cluster, self.node, self.client = cluster, cluster.leader(), stack.enter_context(connect(cluster))
        # Resident memory and memtables, in MiB.
        self.samples: list[tuple[float, float]] = []
        self.sample()
        # Resets the peak: see proc(5).
        Path(f"/proc/{self.node.pid}/clear_refs").write_text("5")

    def sample(self) -> None:
        metrics = send(self.client, Request("GET", "sys/metrics?format=prometheus"))
        memtables = re.search(rb"^strongroom_rocksdb_memory_bytes\S* (\S+)$", metrics, re.MULTILINE)
        if not memtables:
            sys.exit(f"the {self.cluster.name} does not report strongroom_rocksdb_memory_bytes")
        self.samples.append((self.node.resident_mib(), float(memtables[1]) / 2**20))

    def summary(self) -> Row:
        if self.cluster.leader() is not self.node:
            sys.exit(f"the leader of the {self.cluster.name} changed during the sync")
        resident, memtables = zip(*self.samples, strict=True)
        peak = max(self.node.resident_mib("VmHWM"), *resident)
        growth, buffers = peak - resident[0], max(memtables) - memtables[0]
        return {
            "before_mib": resident[0],
            "peak_mib": peak,
            "growth_mib": growth,
            "memtables_mib": buffers,
            "other_mib": max(growth - buffers - BLOCK_CACHE_MIB, 0),
            "quarters_mib": [max(resident[: 1 + len(resident) * quarter // 4]) for quarter in (1, 2, 3, 4)],
            "samples": self.samples,
        }


def synchronize(sites: Sites) -> Row:
    token = sites.activation_token()
    with contextlib.ExitStack() as stack:
        leaders = {cluster.name: Memory(cluster, stack) for cluster in (sites.primary, sites.secondary)}
        started = time.monotonic()
        sites.activate(token)
        while not is_streaming(current := status(leaders["secondary"].client)):
            if time.monotonic() - started > TIMEOUT_SECONDS:
                sys.exit(f"gave up waiting for the first sync: {current}")
            for leader in leaders.values():
                leader.sample()
            time.sleep(SAMPLE_SECONDS)
        seconds = time.monotonic() - started
        for leader in leaders.values():
            leader.sample()
        return {"seconds": seconds} | {name: leader.summary() for name, leader in leaders.items()}


def read_some(cluster: Cluster, keys: int) -> dict[int, object]:
    """The values of evenly spaced keys. A key is missing if wrk abandoned its request."""
    with connect(cluster, cluster.api.token) as client:
        responses = {n: client.send(Request("GET", f"{MOUNT}/key-{n:07d}")) for n in range(keys, 0, -max(keys // CHECKED_KEYS, 1))}
    values = {n: json.loads(body)["data"] for n, (cause, body) in responses.items() if not cause}
    if len(values) < 0.99 * len(responses):
        sys.exit(f"the {cluster.name} returned only {len(values):,} of {len(responses):,} keys")
    return values


def measure(args: argparse.Namespace, keys: int) -> Row:
    with two_sites(args) as sites:
        print(f"loading {keys:,} keys", file=sys.stderr)
        fill(args, sites.primary, keys)
        expected = read_some(sites.primary, keys)
        restart(sites)
        print(f"copying {keys:,} keys", file=sys.stderr)
        result = {"keys": keys} | synchronize(sites)
        result["promotion_seconds"] = sites.fail_over(post(f"{MOUNT}/promoted", {"value": "x"}), sites.primary.api.token)
        if read_some(sites.secondary, keys) != expected:
            sys.exit("the promoted cluster's keys differ from the primary's")
        return result


def print_results(results: list[Row]) -> None:
    times = ([number(row["keys"]), number(row["seconds"], 1), number(row["promotion_seconds"], 2)] for row in results)
    print_table("First sync of seal-wrapped KV 1 keys", ["Keys", "Sync, s", "Promotion until the first write, s"], times)
    columns = {
        "Before": "before_mib",
        "Peak": "peak_mib",
        "Growth": "growth_mib",
        "Growth of the memtables": "memtables_mib",
        f"Growth beyond them and the block cache ({BLOCK_CACHE_MIB})": "other_mib",
    }
    memory = (
        [site.capitalize(), number(row["keys"]), *(number(row[site][name]) for name in columns.values()), ", ".join(map(number, row[site]["quarters_mib"]))]
        for site in ("primary", "secondary")
        for row in results
    )
    print_table("Resident memory during the sync, MiB", ["Leader", "Keys", *columns, "Highest sample by each quarter of the time"], memory)
