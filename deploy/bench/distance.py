"""The second part of `--scale-out`: latency and failover time of three nodes that are far apart. The client is next to its node."""

import argparse
import contextlib
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from clients import Client, post, repeat
from cluster import Node, strongroom_cluster, wait_for
from paced import Row
from production import DATA, READ, Deployment, deploy
from relay import HOST, Relay, measure_round_trip
from report import number, print_table

FAILOVERS_PER_ROUND = 3
# Between two requests, so that each finds the cluster idle.
PAUSE_SECONDS = 0.01
FAULTS = {"killed": signal.SIGKILL, "hangs": signal.SIGSTOP}


def fail_over(deployment: Deployment, relays: dict[Node, Relay], fault: signal.Signals, turn: int) -> float:
    """Milliseconds from the leader's fault to the first write that a follower acknowledges. Restarts the leader afterwards."""
    cluster, write = deployment.cluster, post(f"{DATA}/failover", {"data": {"value": "x"}})
    leader = cluster.leader()
    # The follower that wins the election responds a round trip sooner, so they take turns.
    target = deployment.target([node for node in cluster.nodes if node is not leader][turn % 2], deployment.token)
    with contextlib.closing(Client(target, target.tls())) as client:
        wait_for("a write before the failover", 60, lambda: not client.send(write)[0])
        try:
            if fault == signal.SIGKILL:
                relays[leader].close()
            pid, started = leader.pid, time.monotonic()
            os.kill(pid, fault)
            # A signal is asynchronous: the leader must not serve the next write.
            os.waitid(os.P_PID, pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
            wait_for("a write after the failover", 60, lambda: not client.send(write)[0], 0.005)
            elapsed = time.monotonic() - started
        finally:
            leader.kill()
    if fault == signal.SIGKILL:
        relays[leader].open()
    leader.start()
    cluster.wait_ready()
    deployment.read_on_each_node()
    deployment.settle()
    return elapsed * 1000


def measure(args: argparse.Namespace, round_trip_ms: int) -> Row:
    print(f"a round trip of {round_trip_ms} ms", file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="strongroom-bench-") as work, contextlib.ExitStack() as stack:
        relays: dict[Node, Relay] = {}

        def put_behind_relay(node: Node) -> None:
            relays[node] = stack.enter_context(contextlib.closing(Relay(node.port + 2, node.port + 1, round_trip_ms)))
            node.env["STRONGROOM_CLUSTER_ADDR"] = f"https://{HOST}:{relays[node].port}"

        cluster, _ = strongroom_cluster(args, Path(work), prepare=put_behind_relay)
        stack.callback(cluster.stop)
        deployment = deploy(args, cluster, Path(work))
        servers = cluster.members()
        if {server["address"] for server in servers} != {f"{HOST}:{relay.port}" for relay in relays.values()}:
            sys.exit(f"the nodes do not use their relays: {servers}")
        deployment.read_on_each_node()
        roles = cluster.roles()
        latency = {
            f"{name} on {role}": repeat(deployment.target(node, deployment.token), [request], 1, args.seconds, pause=PAUSE_SECONDS).summary()
            for name, request in (("Read", READ), ("Write", post(READ.path, {"data": {"value": "x" * args.size}})))
            for role, node in roles.items()
        }
        if cluster.leader() is not roles["leader"]:
            sys.exit("the leader changed during the measurement")
        turns = range(FAILOVERS_PER_ROUND * args.rounds)
        return {
            "round_trip_ms": round_trip_ms,
            "measured_round_trip_ms": measure_round_trip(round_trip_ms),
            "latency": latency,
            "failover_ms": {name: [fail_over(deployment, relays, fault, turn) for turn in turns] for name, fault in FAULTS.items()},
        }


def run(args: argparse.Namespace) -> list[Row]:
    rows = [measure(args, round_trip_ms) for round_trip_ms in args.round_trips]

    def label(row: Row) -> str:
        return f"{row['round_trip_ms']} ms ({row['measured_round_trip_ms']:.1f})"

    def latency(result: Row) -> str:
        return f"{number(result['p50_ms'], 1)} / {number(result['p99_ms'], 1)} ({result['failed']})"

    print_table(
        "Latency of one KV 2 client, ms: p50 / p99 (failed)",
        ["Round trip between nodes (measured)", *rows[0]["latency"]],
        ([label(row), *map(latency, row["latency"].values())] for row in rows),
    )
    print_table(
        f"From the leader's fault to the first write that a follower acknowledges, ms: median of {FAILOVERS_PER_ROUND * args.rounds} (longest)",
        ["Round trip between nodes (measured)", *(f"Leader {name}" for name in FAULTS)],
        ([label(row), *(f"{statistics.median(times):,.0f} ({max(times):,.0f})" for times in row["failover_ms"].values())] for row in rows),
    )
    print("\nRelays delay all traffic between the three nodes, without loss or a bandwidth limit. The client's traffic is not delayed.")
    return rows
