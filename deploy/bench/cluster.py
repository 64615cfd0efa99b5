"""What the benchmarks share: their clusters, and wrk."""

import argparse
import contextlib
import json
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "launcher"))

import launcher
from launcher import SOFTHSM as SOFTHSM
from launcher import Node as Node
from launcher import SoftHsm as SoftHsm
from launcher import wait_for as wait_for

BAO_PORT = 18300
STRONGROOM_PORT = 18200
VAULT_PORT = 18400


class Cluster(launcher.Cluster):
    """Starts and initializes the nodes. `mounts` are those that are measured."""

    def __init__(self, name: str, nodes: Sequence[Node], mounts: list[str]) -> None:
        super().__init__(nodes)
        self.name, self.mounts = name, mounts
        try:
            self.start()
            self.initialize()
        except BaseException:
            self.stop()
            raise

    def processor_seconds(self) -> float:
        return sum(node.processor_seconds() for node in self.nodes)

    def members(self) -> list[dict[str, Any]]:
        return list(self.call("GET", "sys/storage/raft/configuration")["data"]["config"]["servers"])

    def roles(self) -> dict[str, Node]:
        leader = self.leader()
        return {"leader": leader, "follower": next(node for node in self.nodes if node is not leader)}


def memory_mib(node: Node, field: str) -> float:
    """A field of /proc/PID/status, summed over the node and its children, such as the HSM helper. Pages that they share count twice."""
    pid, total = node.pid, 0
    for path in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError, KeyError):
            status = dict(line.partition(":")[::2] for line in path.read_text(errors="replace").splitlines())
            if pid in (int(status["Pid"]), int(status["PPid"])):
                total += int(status[field].split()[0])
    return total / 1024


def build_fault_module(args: argparse.Namespace, work: Path, module: str = SOFTHSM) -> dict[str, str]:
    """Builds chaos.so, which calls `module` as chaos.ctl instructs. Returns its environment."""
    launcher.run(["cc", "-O2", "-shared", "-fPIC", "-o", work / "chaos.so", args.repository / "seal/tests/chaos.c", "-ldl", "-lpthread"])
    return {"CHAOS_MODULE": module, "CHAOS_CTL": str(work / "chaos.ctl")}


def strongroom_cluster(
    args: argparse.Namespace, work: Path, port: int = STRONGROOM_PORT, size: int = 3, prepare: Callable[[Node], None] = lambda _: None
) -> tuple[Cluster, Path]:
    """Configured as in deploy/try-it; `prepare` gets each node before it starts. Also returns the directory of its certificates."""
    home = work / "strongroom"
    launcher.make_certificates(home / "tls")
    site = launcher.Site(args.binary.resolve(), home, port, range(1, size + 1))
    if args.hsm_delay:
        env = build_fault_module(args, home)
        (home / "chaos.ctl").write_text(f"delay {args.hsm_delay} all")
        for node in site.nodes:
            node.env |= env
        site.create(lib=str(home / "chaos.so"), max_parallel=16)
    else:
        site.create()
    for node in site.nodes:
        prepare(node)
    return Cluster("strongroom", site.nodes, ["plain", "wrapped"]), home / "tls"


@contextlib.contextmanager
def running_cluster(args: argparse.Namespace, prepare: Callable[[Node], None] = lambda _: None) -> Iterator[tuple[Cluster, Path]]:
    """A `strongroom_cluster` whose nodes all vote, and its temporary directory."""
    with tempfile.TemporaryDirectory(prefix="strongroom-bench-") as work:
        cluster, _ = strongroom_cluster(args, Path(work), prepare=prepare)
        try:
            cluster.wait_ready()
            yield cluster, Path(work)
        finally:
            cluster.stop()


def peer_cluster(name: str, binary: Path, home: Path, tls: Path, port: int, size: int = 3, **settings: Any) -> Cluster:
    """Vault or OpenBao. Without a seal in `settings`, a node that is restarted stays sealed."""
    env = os.environ | {"HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}
    nodes = [Node(binary, home / f"node-{n}", port + 10 * n, tls, env) for n in range(1, size + 1)]
    for node in nodes:
        node.configure(nodes, {"performance_multiplier": 1}, log_level="warn", **settings)
    return Cluster(name, nodes, ["plain"])


def bao_cluster(args: argparse.Namespace, work: Path, tls: Path) -> Cluster:
    seal = {"static": {"current_key_id": "bench", "current_key": secrets.token_hex(32)}}
    return peer_cluster("openbao", args.bao, work / "bao", tls, BAO_PORT, seal=seal, disable_mlock=None, unsafe_allow_api_audit_creation=True)


def vault_cluster(args: argparse.Namespace, work: Path, tls: Path) -> Cluster:
    return peer_cluster("vault", args.vault, work / "vault", tls, VAULT_PORT)


def wrk(args: argparse.Namespace, node: Node, connections: int, threads: str, what: list[str]) -> dict[str, float]:
    """Requests per second and latencies. `requests` and `per_second` include error responses; `served` does not."""
    lua = args.repository / "deploy" / "bench" / "kv.lua"
    command = ["wrk", "-t", threads, "-c", str(connections), "-d", f"{args.seconds}s", "--timeout", "10s", "-s", str(lua)]
    command += [node.url, "--", *what]
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    line = next(line for line in output.splitlines() if line.startswith("RESULT "))
    result: dict[str, float] = json.loads(line.removeprefix("RESULT "))
    result["per_second"] = result["requests"] / (result["microseconds"] / 1e6)
    result["served"] = max(result["requests"] - result["failed"], 0)
    return result


def login_body(cluster: Cluster, url: str) -> str:
    """What an application logs in with."""
    call = cluster.api.call
    call("POST", f"{url}/v1/sys/auth/approle", {"type": "approle"})
    call("POST", f"{url}/v1/auth/approle/role/bench", {"token_ttl": "1h", "token_policies": "default"})
    role_id = call("GET", f"{url}/v1/auth/approle/role/bench/role-id")["data"]["role_id"]
    secret_id = call("POST", f"{url}/v1/auth/approle/role/bench/secret-id", {})["data"]["secret_id"]
    return json.dumps({"role_id": role_id, "secret_id": secret_id})


def median(results: Iterable[Mapping[str, float]], field: str) -> float:
    return statistics.median(result[field] for result in results)


def ticks() -> tuple[int, int]:
    """Processor time since boot that this machine has used, and that it wanted and its host gave to others (`steal` in proc(5))."""
    user, nice, system, _idle, _waiting, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return user + nice + system + irq + softirq, steal


@contextlib.contextmanager
def telling_steal() -> Iterator[None]:
    before = ticks()
    yield
    used, stolen = (now - then for now, then in zip(ticks(), before, strict=True))
    share = 100 * stolen / max(used + stolen, 1)
    advice = ": too much for these figures to be compared with others" if share > 5 else ""
    print(f"\nThe host withheld {share:.0f} % of the processor time that this machine wanted{advice}.")
