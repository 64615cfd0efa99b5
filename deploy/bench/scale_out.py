"""`--scale-out`: what consistent reads on other nodes cost the leader. The second part is in distance.py.

All nodes share this machine's processors, so throughput cannot grow with their number. The leader's CPU time shows how far it could.
"""

import argparse
import contextlib
import json
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import distance
from cluster import Node, median, strongroom_cluster, wait_for, wrk
from paced import Row
from production import Deployment, deploy, key_value
from report import number, print_table

READERS = (2, 4, 8)
# To each node. Concurrent reads share a request to the leader, so one connection is the worst case.
CONNECTIONS = (1, 16)


class CpuMeter:
    def __init__(self, nodes: Sequence[Node]) -> None:
        self.start = {node: (node.processor_seconds(), time.monotonic()) for node in nodes}

    def cores(self) -> dict[Node, float]:
        return {node: (node.processor_seconds() - cpu) / (time.monotonic() - wall) for node, (cpu, wall) in self.start.items()}

    def seconds_above(self, idle_cores: dict[Node, float]) -> dict[Node, float]:
        return {node: node.processor_seconds() - cpu - idle_cores[node] * (time.monotonic() - wall) for node, (cpu, wall) in self.start.items()}


def read(args: argparse.Namespace, deployment: Deployment, readers: Sequence[Node], connections: int) -> int:
    """Loads the nodes at the same time. Returns the number of reads."""
    with ThreadPoolExecutor(len(readers)) as pool:
        results = list(pool.map(lambda node: wrk(args, node, connections, "1", key_value(args, deployment, "get")), readers))
    for node, result in zip(readers, results, strict=True):
        if result["failed"]:
            sys.exit(f"{node.name} served {result['served']} reads, and {result['failed']} failed; its log ends with:\n{node.tail(20)}")
        if not result["served"]:
            sys.exit(f"{node.name} served no read in {args.seconds} s: raise --seconds")
    return sum(int(result["served"]) for result in results)


def measure(args: argparse.Namespace, deployment: Deployment, leader: Node, readers: Sequence[Node], name: str) -> Iterator[Row]:
    print(f"reads on {name}", file=sys.stderr)
    cluster = deployment.cluster
    deployment.settle()
    meter = CpuMeter(cluster.nodes)
    time.sleep(args.seconds)
    idle = meter.cores()
    for connections in CONNECTIONS:
        rounds = []
        for _ in range(args.rounds):
            meter = CpuMeter(cluster.nodes)
            served = read(args, deployment, readers, connections)
            costs = {node: seconds * 1e6 / served for node, seconds in meter.seconds_above(idle).items()}
            rounds.append({"leader_us": costs.pop(leader), "others_us": sum(costs.values()), "per_second": served / args.seconds})
            deployment.discard_audit()
            if cluster.leader() is not leader:
                sys.exit("the leader changed during the measurement")
        medians = {field: median(rounds, field) for field in rounds[0]}
        yield {"served_by": name, "connections": connections, "idle_leader_cores": idle[leader], **medians, "rounds": rounds}


def measure_cluster(args: argparse.Namespace, readers: int) -> Iterator[Row]:
    """First all nodes vote, and then only three."""
    with tempfile.TemporaryDirectory(prefix="strongroom-bench-") as work, contextlib.ExitStack() as stack:
        cluster, _ = strongroom_cluster(args, Path(work), size=readers + 1)
        stack.callback(cluster.stop)
        deployment = deploy(args, cluster, Path(work))
        deployment.read_on_each_node()
        leader = cluster.leader()
        others = [node for node in cluster.nodes if node is not leader]
        read(argparse.Namespace(**{**vars(args), "seconds": min(args.seconds, 4)}), deployment, cluster.nodes, 1)
        if readers == 2:
            yield from measure(args, deployment, leader, [leader], "the leader of 3 nodes")
        yield from measure(args, deployment, leader, others, f"{readers} followers")
        if readers > 2:
            for node in others[2:]:
                cluster.call("POST", "sys/storage/raft/demote", {"server_id": node.name})
            wait_for("three voters", 60, lambda: sum(server["voter"] for server in cluster.members()) == 3)
            yield from measure(args, deployment, leader, others, f"2 followers and {readers - 2} non-voters")


def measure_reads(args: argparse.Namespace) -> list[Row]:
    rows = sorted((row for readers in READERS for row in measure_cluster(args, readers)), key=lambda row: row["connections"])

    def cells(row: Row) -> list[str]:
        figures = (number(row[field]) for field in ("connections", "per_second", "others_us"))
        return [row["served_by"], *figures, number(row["leader_us"], 1), number(100 * row["idle_leader_cores"], 1)]

    print_table(
        f"CPU time for each consistent KV 2 read, with idle use subtracted; median of {args.rounds} rounds of {args.seconds} s",
        ["Served by", "Connections to each", "Reads per second", "Other nodes together, µs", "Leader, µs", "Idle leader, % of a core"],
        map(cells, rows),
    )
    print("\nSeal wrap, a policy token, a file audit device. The nodes share this machine's processors, which limit the reads per second.")
    return rows


def run(args: argparse.Namespace) -> None:
    document: Row = {"settings": {name: getattr(args, name) for name in ("seconds", "rounds", "keys", "size", "hsm_delay")}}
    for name, part in (("reads", measure_reads), ("distance", distance.run)):
        if args.only in (None, name):
            document[name] = part(args)
            if args.json:
                args.json.write_text(json.dumps(document, indent=1))
