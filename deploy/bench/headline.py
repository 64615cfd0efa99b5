"""The default benchmark: the production path on Strongroom, Vault and OpenBao.

The clusters run at the same time, but only one is under load at any moment. They take turns, so that a disturbance of the machine hits all.
"""

import argparse
import contextlib
import json
import statistics
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from chart import comparison
from clients import repeat
from cluster import Node, login_body, memory_mib, wrk
from production import READ, Deployment, deploy, key_value, start_peers, start_strongrooms
from report import number, print_table

CONNECTIONS = 64
# Fewer, because a handshake costs the client as much as the server.
NEW_CONNECTION_CLIENTS = 16
# wrk abandons the requests in flight, whose CPU time is charged to the others. Below this number, that can exceed 5%.
FEW_REQUESTS = 20 * CONNECTIONS
PEERS = ("Vault", "OpenBao")
ENCRYPT = "transit/encrypt/bench"
# The loads after which the leader's memory is reported.
MEMORY_ROWS = {"Transit encrypt": "Equal data, before the writes", "AppRole login": "Unequal data, after the writes"}


@dataclass
class Turn:
    """One round of one load on one cluster."""

    served: int
    failed: int
    seconds: float
    p50_ms: float | None
    p99_ms: float | None
    cpu_seconds: float = 0
    # The leader's, after the turn. Anonymous memory excludes mapped files, such as the program and the peers' database.
    resident_mib: float = 0
    anonymous_mib: float = 0

    def cpu_us(self) -> float | None:
        return self.cpu_seconds * 1e6 / self.served if self.served else None


Load = Callable[[argparse.Namespace, Deployment, Node], Turn]


def keep_alive(args: argparse.Namespace, leader: Node, what: list[str]) -> Turn:
    result = wrk(args, leader, CONNECTIONS, "2", what)
    served = int(result["served"])
    p50, p99 = (result[name] / 1000 if served else None for name in ("p50_us", "p99_us"))
    return Turn(served, int(result["failed"]), result["microseconds"] / 1e6, p50, p99)


def new_connections(args: argparse.Namespace, deployment: Deployment, leader: Node) -> Turn:
    """Not with wrk, which resumes its TLS sessions if the server lets it."""
    target = replace(deployment.target(leader, deployment.token), key_exchange=args.key_exchange)
    samples = repeat(target, [READ], NEW_CONNECTION_CLIENTS, args.seconds, keep_alive=False)
    return Turn(len(samples.latencies_ms), samples.failures.total(), samples.seconds, samples.percentile(50), samples.percentile(99))


def enable_transit(args: argparse.Namespace, deployment: Deployment) -> list[str]:
    """Returns the arguments of kv.lua for encrypting --size bytes with AES-256-GCM and a policy token."""
    call = deployment.cluster.call
    call("POST", "sys/mounts/transit", {"type": "transit", "seal_wrap": "wrapped" in deployment.cluster.mounts})
    call("POST", "transit/keys/bench", {"type": "aes256-gcm96"})
    call("PUT", "sys/policies/acl/encrypt", {"policy": f'path "{ENCRYPT}" {{ capabilities = ["update"] }}'})
    token = call("POST", "auth/token/create", {"policies": ["encrypt"]})["auth"]["client_token"]
    return [token, ENCRYPT, "encrypt", str(args.size)]


def loads(logins: dict[str, str], encryptions: dict[str, list[str]]) -> dict[str, Load]:
    """Writes come last: the clusters hold the same data until then, whereas a faster one ends up with more versions and tokens."""
    return {
        "KV 2 read": lambda args, deployment, leader: keep_alive(args, leader, key_value(args, deployment, "get")),
        "KV 2 read, new TLS connection": new_connections,
        "Transit encrypt": lambda args, deployment, leader: keep_alive(args, leader, encryptions[deployment.cluster.name]),
        "KV 2 write": lambda args, deployment, leader: keep_alive(args, leader, key_value(args, deployment, "put")),
        "AppRole login": lambda args, deployment, leader: keep_alive(args, leader, ["", "auth/approle/login", "post", logins[deployment.cluster.name]]),
    }


def take_turn(args: argparse.Namespace, deployment: Deployment, load: Load) -> Turn:
    cluster = deployment.cluster
    leader = cluster.leader()
    before = cluster.processor_seconds()
    turn = load(args, deployment, leader)
    # Includes the work that the load has left behind, such as flushes.
    deployment.settle()
    turn.cpu_seconds = cluster.processor_seconds() - before
    if cluster.leader() is not leader:
        # A former leader may respond with redirects, which wrk counts as successes.
        print(f"{cluster.name} changed its leader: all requests of this turn count as failed", file=sys.stderr)
        turn = Turn(0, turn.served + turn.failed, turn.seconds, None, None, turn.cpu_seconds)
    turn.resident_mib, turn.anonymous_mib = memory_mib(leader, "VmRSS"), memory_mib(leader, "RssAnon")
    deployment.discard_audit()
    return turn


def measure(args: argparse.Namespace, deployments: list[Deployment]) -> dict[str, dict[str, list[Turn]]]:
    logins = {each.cluster.name: login_body(each.cluster, each.cluster.leader().url) for each in deployments}
    encryptions = {each.cluster.name: enable_transit(args, each) for each in deployments}
    warm_up = argparse.Namespace(**{**vars(args), "seconds": 1})
    rows: dict[str, dict[str, list[Turn]]] = {}
    for name, load in loads(logins, encryptions).items():
        rows[name] = {each.cluster.name: [] for each in deployments}
        for deployment in deployments:
            take_turn(warm_up, deployment, load)
        for done in range(args.rounds):
            first = done % len(deployments)
            for deployment in deployments[first:] + deployments[:first]:
                turn = take_turn(args, deployment, load)
                rows[name][deployment.cluster.name].append(turn)
                print(f"round {done + 1}: {name}, {deployment.cluster.name}: {turn.served / turn.seconds:.0f}/s, {turn.failed} failed", file=sys.stderr)
    return rows


@dataclass
class Result:
    """The medians of the rounds that served a request, and the failures of all rounds."""

    cpu_us: float | None
    per_second: float | None
    p50_ms: float | None
    p99_ms: float | None
    resident_mib: float | None
    anonymous_mib: float | None
    failed: int
    rounds: list[Turn]

    @classmethod
    def of(cls, turns: list[Turn]) -> "Result":
        def median(figure: Callable[[Turn], float | None]) -> float | None:
            values = [value for turn in turns if turn.served and (value := figure(turn)) is not None]
            return statistics.median(values) if values else None

        return cls(
            median(Turn.cpu_us),
            median(lambda turn: turn.served / turn.seconds),
            median(lambda turn: turn.p50_ms),
            median(lambda turn: turn.p99_ms),
            median(lambda turn: turn.resident_mib),
            median(lambda turn: turn.anonymous_mib),
            sum(turn.failed for turn in turns),
            turns,
        )


def ratio(results: dict[str, Result], others: Sequence[str], figure: str = "cpu_us") -> float | None:
    """The figure of the best of the others, as a multiple of Strongroom's."""
    theirs = [cost for name, result in results.items() if name in others and (cost := getattr(result, figure))]
    ours = getattr(results["Strongroom"], figure)
    return min(theirs) / ours if theirs and ours else None


def print_report(args: argparse.Namespace, rows: dict[str, dict[str, Result]], versions: dict[str, str], skipped: dict[str, str]) -> None:
    columns = [*versions, *skipped]
    header = ["", *(f"{name} {versions[name]}" if name in PEERS and name in versions else name for name in columns)]
    ratios = {"Better peer / Strongroom": PEERS, **({"Compared / Strongroom": ("Compared",)} if args.compare else {})}

    def cells(results: dict[str, Result], text: Callable[[Result], str]) -> list[str]:
        return [text(results[name]) if name in results else "skipped" for name in columns]

    def memory(result: Result) -> str:
        return f"{number(result.resident_mib)} ({number(result.anonymous_mib)})"

    def memory_ratios(results: dict[str, Result], others: Sequence[str]) -> str:
        return f"{number(ratio(results, others, 'resident_mib'), 2)} ({number(ratio(results, others, 'anonymous_mib'), 2)})"

    def speed(result: Result) -> str:
        return f"{number(result.per_second)} ({number(result.p50_ms, 1)} / {number(result.p99_ms, 1)}; {result.failed:,})"

    print_table(
        f"CPU time of all three nodes for each served request, µs; median of {args.rounds} rounds of {args.seconds} s",
        [*header, *ratios],
        (
            [name, *cells(results, lambda result: number(result.cpu_us)), *(number(ratio(results, others), 2) for others in ratios.values())]
            for name, results in rows.items()
        ),
    )
    print_table("Served requests per second (p50 / p99 in ms; failed)", header, ([name, *cells(results, speed)] for name, results in rows.items()))
    print_table(
        "Resident memory of the leader and its HSM helper, MiB (without mapped files)",
        [*header, *ratios],
        (
            [name, *cells(rows[load], memory), *(memory_ratios(rows[load], others) for others in ratios.values())]
            for load, name in MEMORY_ROWS.items()
        ),
    )
    print(f"\n{CONNECTIONS} connections to the leader, a policy token, a file audit device, {args.keys:,} secrets of {args.size:,} bytes.")
    print("After the writes, a faster cluster holds more versions and tokens.")
    print("Only Strongroom's mounts are seal-wrapped: the peers have no seal wrap.")
    print(f"New TLS connections: {NEW_CONNECTION_CLIENTS} clients, full {args.key_exchange} handshakes. The client limits that row's throughput.")
    for name, reason in skipped.items():
        print(f"{name} is skipped: {reason}.")
    if any(turn.served < FEW_REQUESTS for results in rows.values() for result in results.values() for turn in result.rounds):
        print(f"A round served fewer than {FEW_REQUESTS:,} requests, which can overstate the CPU time of each: raise --seconds.")
    if any(result.failed for results in rows.values() for result in results.values()):
        print("Requests failed: the CPU time spent on them is charged to the served ones, and wrk's latencies include them.")


def plot(args: argparse.Namespace, rows: dict[str, dict[str, Result]], versions: dict[str, str]) -> str:
    labels = {name: f"{name} {version}" if name in PEERS else name for name, version in versions.items()}
    cpu = {load: {labels[name]: result.cpu_us for name, result in results.items()} for load, results in rows.items()}
    memory = {f"With {args.keys:,} secrets": {labels[name]: result.resident_mib for name, result in rows["Transit encrypt"].items()}}
    notes = [f"Shorter is better. TLS, a policy token and a file audit device; seal wrap on Strongroom only. New connections use {args.key_exchange}."]
    if failed := sum(result.failed for results in rows.values() for result in results.values()):
        notes.append(f"{failed:,} requests failed: their CPU time is charged to the others.")
    return comparison([("CPU time of three nodes for each request", "µs", cpu), ("Resident memory of the leader", "MiB", memory)], notes)


def run(args: argparse.Namespace) -> None:
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strongroom-bench-")))
        clusters = start_strongrooms(args, work, stack)
        peers, skipped = start_peers(args, clusters[0], work, stack)
        clusters += peers
        deployments = [deploy(args, cluster, work) for cluster in clusters]
        versions = {cluster.name: cluster.api.call("GET", f"{cluster.leader().url}/v1/sys/health")["version"] for cluster in clusters}
        rows = {load: {name: Result.of(turns) for name, turns in columns.items()} for load, columns in measure(args, deployments).items()}
        print_report(args, rows, versions, skipped)
        if args.json:
            document = {
                "settings": {name: getattr(args, name) for name in ("seconds", "rounds", "keys", "size", "hsm_delay", "key_exchange")},
                "versions": versions,
                "skipped": skipped,
                "loads": [
                    {"load": load, "better_peer_cpu_ratio": ratio(results, PEERS), "results": {name: asdict(each) for name, each in results.items()}}
                    for load, results in rows.items()
                ],
            }
            args.json.write_text(json.dumps(document, indent=1))
        if args.plot:
            args.plot.write_text(plot(args, rows, versions), encoding="utf-8")
