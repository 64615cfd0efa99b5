"""`--lone-client`: what one client waits for, beside the peers, and what Strongroom costs with little load."""

import argparse
import contextlib
import functools
import json
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from clients import Request, post, repeat, send_all
from cluster import Node, login_body, wait_for
from production import DATA, READ, Deployment, deploy, start_peers, start_strongrooms
from report import number, print_table

RSA_CLIENTS = 32
CLI_CALLS = 20
TOKENS = 10_000
# Longer than it takes to log in that often.
TOKEN_TTL_SECONDS = 20


def measure_requests(args: argparse.Namespace, deployment: Deployment) -> dict[str, float | None]:
    cluster, roles = deployment.cluster, deployment.cluster.roles()
    deployment.read_on_each_node()
    cluster.call("POST", "sys/mounts/pki", {"type": "pki"})
    cluster.call("POST", "pki/root/generate/internal", {"common_name": "Root", "key_type": "ec", "ttl": "700h"})
    for key_type in ("ec", "rsa"):
        cluster.call("POST", f"pki/roles/{key_type}", {"allow_any_name": True, "key_type": key_type, "ttl": "1h"})
    cluster.call("PUT", "sys/policies/acl/issue", {"policy": 'path "pki/issue/*" { capabilities = ["update"] }'})
    token = cluster.call("POST", "auth/token/create", {"policies": ["application", "issue"]})["auth"]["client_token"]
    login = Request("POST", "auth/approle/login", login_body(cluster, roles["leader"].url).encode())
    cases = {
        "Read on the leader": ("leader", READ),
        "Read on a follower": ("follower", READ),
        "Write": ("leader", post(f"{DATA}/lone", {"data": {"value": "x" * args.size}})),
        "AppRole login": ("leader", login),
        "EC certificate": ("leader", post("pki/issue/ec", {"common_name": "example.com"})),
    }
    results = {}
    for title, (role, request) in cases.items():
        samples = repeat(deployment.target(roles[role], token), [request], 1, args.seconds, pause=0.002)
        results[f"{title}, median ms"] = None if samples.failures else samples.percentile(50)
    issued = repeat(deployment.target(roles["leader"], token), [post("pki/issue/rsa", {"common_name": "example.com"})], RSA_CLIENTS, 8 * args.seconds)
    return results | {f"RSA certificates a second, {RSA_CLIENTS} clients": issued.summary()["per_second"]}


class Wakeups:
    """Counts a node's wake-ups. A thread that exits keeps the count of the last call."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.by_thread: dict[Path, int] = {}
        self.start = self.total()

    def total(self) -> int:
        for status in Path(f"/proc/{self.node.pid}/task").glob("*/status"):
            with contextlib.suppress(OSError):
                self.by_thread[status] = int(status.read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0])
        return sum(self.by_thread.values())

    def count(self) -> int:
        return self.total() - self.start


def time_cli(args: argparse.Namespace, deployment: Deployment, *arguments: str) -> float:
    cluster, times = deployment.cluster, []
    env = os.environ | {"VAULT_ADDR": cluster.leader().url, "VAULT_CACERT": str(cluster.api.ca), "VAULT_TOKEN": deployment.token}
    for _ in range(CLI_CALLS):
        started = time.monotonic()
        subprocess.run([args.binary, *arguments], env=env, capture_output=True, check=True)
        times.append((time.monotonic() - started) * 1000)
    return statistics.median(times)


def measure_background(args: argparse.Namespace, deployment: Deployment) -> dict[str, float]:
    cluster, leader = deployment.cluster, deployment.cluster.leader()
    time.sleep(args.seconds)
    counts, seconds = [Wakeups(node) for node in cluster.nodes], cluster.processor_seconds()
    time.sleep(args.seconds)
    idle_cpu = (cluster.processor_seconds() - seconds) / args.seconds
    idle = {each.node: each.count() / args.seconds for each in counts}
    results = {f"Wake-ups a second of an idle {role}": idle[node] for role, node in cluster.roles().items()}
    results["CPU time of three idle nodes, % of a core"] = 100 * idle_cpu
    results["`version`, ms"] = time_cli(args, deployment, "version")
    results["`kv get` over TLS, ms"] = time_cli(args, deployment, "kv", "get", "secret/key-0000001")

    cluster.call("POST", "sys/auth/short", {"type": "approle"})
    cluster.call("POST", "auth/short/role/app", {"token_ttl": TOKEN_TTL_SECONDS, "bind_secret_id": False, "token_bound_cidrs": "127.0.0.1/32"})
    login = post("auth/short/login", {"role_id": cluster.call("GET", "auth/short/role/app/role-id")["data"]["role_id"]})
    seconds, first_login = cluster.processor_seconds(), time.monotonic()
    send_all(deployment.target(leader, ""), [login] * TOKENS, clients=64)
    deployment.settle()
    results["CPU time of a login, µs"] = (cluster.processor_seconds() - seconds) * 1e6 / TOKENS
    last_login = time.monotonic()
    time.sleep(max(0, first_login + TOKEN_TTL_SECONDS - last_login))

    seconds, wakeups, started = cluster.processor_seconds(), Wakeups(leader), time.monotonic()
    # A listing would cost more than the expiry, so it waits until the last token's bucket is due.
    while time.monotonic() < last_login + TOKEN_TTL_SECONDS + 9:
        time.sleep(0.2)
        wakeups.total()
    deployment.settle()
    elapsed = time.monotonic() - started
    results["CPU time of its token's expiry, µs"] = (cluster.processor_seconds() - seconds - idle_cpu * elapsed) * 1e6 / TOKENS
    results["The leader's wake-ups for that expiry"] = (wakeups.count() - idle[leader] * elapsed) / TOKENS
    accessors = functools.partial(cluster.call, "LIST", "auth/token/accessors")
    wait_for("the tokens to be removed within the measurement", 0, lambda: len(accessors()["data"]["keys"]) < 10)
    return results


def run(args: argparse.Namespace) -> None:
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strongroom-bench-")))
        (cluster,) = start_strongrooms(args, work, stack)
        own = deploy(args, cluster, work)
        background = measure_background(args, own)
        peers, skipped = start_peers(args, cluster, work, stack)
        deployments = [own, *(deploy(args, peer, work) for peer in peers)]
        columns = {each.cluster.name: measure_requests(args, each) for each in deployments}
    rows = ([title, *(number(column[title], 1) for column in columns.values())] for title in columns[cluster.name])
    print_table("Three nodes with TLS and an audit device", ["", *columns], rows)
    print_table("Strongroom with little load", ["Measure", "Result"], ([title, number(value, 1)] for title, value in background.items()))
    for name, reason in skipped.items():
        print(f"{name} was skipped: {reason}")
    if args.json:
        args.json.write_text(json.dumps({"requests": columns, "background": background, "skipped": skipped}, indent=1))
