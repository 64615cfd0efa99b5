"""`--isolation`: the latency of one client, idle and beside CPU-heavy requests, on the production path of production.py."""

import argparse
import base64
import contextlib
import functools
import json
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from clients import Request, Samples, Target, post, repeat, send_all
from cluster import Cluster, Node, wait_for, wrk
from production import READ, Deployment, deploy, key_value, start_strongrooms
from report import number, print_table

CLIENTS = 32
READ_CONNECTIONS = 64
BATCH_ITEMS = 2000
# The load runs this long before the first sample, and as long after the last one.
MARGIN_SECONDS = 1
IDLE_SECONDS = 2
# Between the requests of the client whose latency is measured.
PAUSE_SECONDS = 0.002

PASSWORD = {"password": "correct horse"}
LOGIN = post("auth/userpass/login/bench", PASSWORD)
PLAINTEXT = base64.b64encode(bytes(256)).decode()

Row = dict[str, Any]
# Both take the leader and a duration in seconds.
Probe = Callable[[Node, float], Samples]
Load = Callable[[Node, int], dict[str, Any]]


def heavy_loads(args: argparse.Namespace) -> dict[str, list[Request]]:
    return {
        "Issuing RSA-2048 certificates": [post("pki/issue/bench", {"common_name": "bench.example.org"})],
        "Generating RSA-4096 transit keys": [post("transit/keys/generated-{n}", {"type": "rsa-4096"})],
        "RSA-4096 signing": [post("transit/sign/rsa", {"input": PLAINTEXT})],
        "Password logins": [LOGIN],
        f"Transit batches of {BATCH_ITEMS:,} items": [post("transit/encrypt/aes", {"batch_input": [{"plaintext": PLAINTEXT}] * BATCH_ITEMS})],
        # A rotation only invalidates the CRL. The next fetch builds it.
        f"Rebuilding a CRL of {args.revocations:,} entries": [Request("GET", "revoked/crl/rotate"), Request("GET", "revoked/crl")],
    }


def prepare(args: argparse.Namespace, root: Target) -> None:
    """Creates what the loads use."""
    setup = [
        post("sys/mounts/transit", {"type": "transit"}),
        post("transit/keys/aes", {}),
        post("transit/keys/rsa", {"type": "rsa-4096"}),
        post("sys/auth/userpass", {"type": "userpass"}),
        post("auth/userpass/users/bench", PASSWORD),
    ]
    for mount, key_type in (("pki", "rsa"), ("revoked", "ec")):
        setup += [
            post(f"sys/mounts/{mount}", {"type": "pki"}),
            post(f"{mount}/root/generate/internal", {"common_name": "Root", "key_type": key_type, "ttl": "100h"}),
            post(f"{mount}/roles/bench", {"allow_any_name": True, "key_type": key_type, "ttl": "10h"}),
        ]
    send_all(root, setup, clients=1)
    issued = send_all(root, [post("revoked/issue/bench", {"common_name": "bench.example.org"})] * args.revocations)
    # One at a time: concurrent revocations can conflict.
    send_all(root, [post("revoked/revoke", {"serial_number": each["data"]["serial_number"]}) for each in issued], clients=1)


def raft_term(cluster: Cluster) -> int:
    """The highest term of a log entry. A new leader appends an entry at once."""
    terms: list[int] = []

    def read() -> bool:
        state = cluster.api.call("GET", f"{cluster.leader().url}/v1/sys/storage/raft/autopilot/state")["data"]
        terms.extend(server["last_term"] for server in state["servers"].values())
        return any(terms)

    wait_for("the Raft term", 60, read)
    return max(terms)


def heavy(deployment: Deployment, operation: list[Request], leader: Node, seconds: int) -> dict[str, Any]:
    target = deployment.target(leader, "" if operation == [LOGIN] else deployment.cluster.api.token)
    # In a process of its own, the load never holds the probe's interpreter lock.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(repeat, target, operation, CLIENTS, seconds).result().summary()


def saturating_reads(args: argparse.Namespace, deployment: Deployment, leader: Node, seconds: int) -> dict[str, Any]:
    result = wrk(argparse.Namespace(**{**vars(args), "seconds": seconds}), leader, READ_CONNECTIONS, "2", key_value(args, deployment, "get"))
    served = int(result["served"])
    return {"served": served, "failed": int(result["failed"]), "failures": {}, "per_second": served / (result["microseconds"] / 1e6)}


def beside(args: argparse.Namespace, deployment: Deployment, probe: Probe, load: Load) -> Row:
    """Runs the probe before, beside and after the load."""
    cluster = deployment.cluster

    def idle() -> Samples:
        deployment.settle()
        deployment.discard_audit()
        return probe(cluster.leader(), min(IDLE_SECONDS, args.seconds))

    before = idle()
    term, leader = raft_term(cluster), cluster.leader()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(load, leader, args.seconds + 2 * MARGIN_SECONDS)
        time.sleep(MARGIN_SECONDS)
        during = probe(leader, args.seconds)
    after = idle()
    idle_p99, p99 = (before + after).percentile(99), during.percentile(99)
    return {
        "idle": (before + after).summary(),
        "idle_before": before.summary(),
        "idle_after": after.summary(),
        "beside": during.summary(),
        "p99_ratio": p99 / idle_p99 if p99 and idle_p99 else None,
        "load": running.result(),
        "elections": raft_term(cluster) - term,
    }


def measure(args: argparse.Namespace, deployment: Deployment) -> dict[str, dict[str, Row]]:
    cluster = deployment.cluster
    prepare(args, deployment.target(cluster.leader(), cluster.api.token))

    def row(name: str, token: str, request: Request, load: Load) -> Row:
        print(f"{cluster.name}: {name}", file=sys.stderr)
        return beside(args, deployment, lambda leader, seconds: repeat(deployment.target(leader, token), [request], 1, seconds, pause=PAUSE_SECONDS), load)

    reads = {name: row(name, deployment.token, READ, functools.partial(heavy, deployment, operation)) for name, operation in heavy_loads(args).items()}
    name = f"KV reads on {READ_CONNECTIONS} connections"
    return {"reads": reads, "logins": {name: row(name, "", LOGIN, functools.partial(saturating_reads, args, deployment))}}


def print_rows(title: str, rows: dict[str, Row]) -> None:
    def latency(summary: dict[str, Any]) -> str:
        return f"{number(summary['p50_ms'], 1)} / {number(summary['p99_ms'], 1)}"

    def failed(summary: dict[str, Any]) -> str:
        return ", ".join(f"{count:,} ({cause})" for cause, count in summary["failures"].items()) or f"{summary['failed']:,}"

    columns: dict[str, Callable[[Row], str]] = {
        "Idle, p50 / p99": lambda row: latency(row["idle"]),
        "Beside the load": lambda row: latency(row["beside"]),
        "Maximum": lambda row: number(row["beside"]["max_ms"], 1),
        "p99 / idle p99": lambda row: number(row["p99_ratio"], 1),
        "Samples": lambda row: number(row["beside"]["served"]),
        "Failed": lambda row: failed(row["beside"]) + (f"; idle: {failed(row['idle'])}" if row["idle"]["failed"] else ""),
        "Load, served per second": lambda row: number(row["load"]["per_second"], 1),
        "Load, failed": lambda row: failed(row["load"]),
        "Leader changes (Raft terms)": lambda row: number(row["elections"]),
    }
    print_table(title, ["Load", *columns], ([name, *(cell(row) for cell in columns.values())] for name, row in rows.items()))


def run(args: argparse.Namespace) -> None:
    results = {}
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strongroom-bench-")))
        for cluster in start_strongrooms(args, work, stack):
            tables = results[cluster.name] = measure(args, deploy(args, cluster, work))
            cluster.stop()
            print_rows(f"{cluster.name}: latency of a KV 2 read in ms, beside {CLIENTS} clients for {args.seconds} s", tables["reads"])
            print_rows(f"{cluster.name}: latency of a password login in ms", tables["logins"])
    print("\nAll requests go to the leader and are audited. The idle samples are taken before and after each load.")
    if args.json:
        settings = {name: getattr(args, name) for name in ("seconds", "keys", "size", "revocations", "hsm_delay")}
        args.json.write_text(json.dumps({"settings": settings, "results": results}, indent=1))
