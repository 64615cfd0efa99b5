"""What the benchmarks share: three-node clusters on 127.0.0.1, a small API client, and wrk."""

import argparse
import contextlib
import functools
import json
import os
import re
import secrets
import signal
import ssl
import statistics
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

BAO_PORT = 18300
STRONGROOM_PORT = 18200
VAULT_PORT = 18400


class Api:
    """A few requests of the Vault API; every other status than those expected is an error."""

    def __init__(self, ca: Path | None, token: str = "") -> None:
        self.tls = ssl.create_default_context(cafile=ca)
        self.ca, self.token = ca, token

    def call(self, method: str, url: str, body: object = None, timeout: float = 10) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(url, data=data, method=method)
        if self.token:
            request.add_header("X-Vault-Token", self.token)
        with urllib.request.urlopen(request, timeout=timeout, context=self.tls) as response:
            text = response.read()
            return json.loads(text) if text else {}

    def healthy(self, url: str) -> bool:
        """Whether the node is unsealed, leader or not."""
        try:
            self.call("GET", f"{url}/v1/sys/health?standbyok=true&perfstandbyok=true", timeout=2)
            return True
        except (urllib.error.URLError, OSError):
            return False

    def is_leader(self, url: str) -> bool:
        return bool(self.call("GET", f"{url}/v1/sys/leader").get("is_self"))

    def voters(self, url: str) -> int:
        config = self.call("GET", f"{url}/v1/sys/storage/raft/configuration")["data"]["config"]
        return sum(1 for server in config["servers"] if server["voter"])


def wait_for(what: str, seconds: float, condition: Callable[[], object], pause: float = 0.2) -> None:
    """Polls until the condition holds."""
    deadline = time.monotonic() + seconds
    while True:
        with contextlib.suppress(urllib.error.URLError, OSError, KeyError):
            if condition():
                return
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting for {what}")
        time.sleep(pause)


class Node:
    """One server process that this program starts and ends."""

    def __init__(self, command: list[str], environment: dict[str, str], url: str, log: Path) -> None:
        self.command, self.environment, self.url, self.log = command, environment, url, log
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        assert self.process, f"{self.url} is not running"
        return self.process.pid

    def start(self) -> None:
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                self.command, env={**os.environ, **self.environment}, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill(self) -> None:
        """As a power cut would."""
        assert self.process, f"{self.url} is not running"
        self.process.kill()
        self.process.wait()
        self.process = None

    def stop(self) -> None:
        if self.process is None:
            return
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(60)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.process = None

    def processor_seconds(self) -> float:
        """User and system time so far, with that of its children: Strongroom calls the HSM in a helper process."""
        pid, total = self.pid, 0
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                fields = stat.read_bytes().rpartition(b")")[2].split()
                if pid in (int(stat.parent.name), int(fields[1])):
                    total += sum(map(int, fields[11:15]))
        return total / os.sysconf("SC_CLK_TCK")

    def resident_mib(self, field: str = "VmRSS") -> float:
        """`VmHWM` is the peak."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith(f"{field}:"):
                return int(line.split()[1]) / 1024
        raise ValueError(f"no {field}")


class Cluster:
    """Three nodes, their API and the mounts that are measured."""

    def __init__(self, name: str, nodes: list[Node], api: Api, mounts: list[str]) -> None:
        self.name, self.nodes, self.api, self.mounts = name, nodes, api, mounts

    def wait_ready(self) -> None:
        for node in self.nodes:
            wait_for(f"{node.url} to unseal", 90, functools.partial(self.api.healthy, node.url))
        wait_for("three voters", 90, lambda: self.api.voters(self.nodes[0].url) == 3)
        wait_for("a leader", 30, self.find_leader)

    def find_leader(self) -> Node | None:
        for node in self.nodes:
            if self.api.is_leader(node.url):
                return node
        return None

    def leader(self) -> Node:
        """Waits for a leader if there is none."""
        for _ in range(3):
            wait_for("a leader", 30, self.find_leader)
            if node := self.find_leader():
                return node
        sys.exit(f"{self.name} keeps losing its leader")

    def call(self, method: str, path: str, body: object = None) -> Any:
        """A request to the leader, for a path below /v1/."""
        return self.api.call(method, f"{self.leader().url}/v1/{path}", body, timeout=60)

    def processor_seconds(self) -> float:
        return sum(node.processor_seconds() for node in self.nodes)

    def voters_in_touch(self) -> bool:
        """Whether all three nodes serve and vote: a failover before that measures something else."""
        leader = self.find_leader()
        return leader is not None and all(self.api.healthy(node.url) for node in self.nodes) and self.api.voters(leader.url) == 3

    def roles(self) -> dict[str, Node]:
        leader = self.leader()
        return {"leader": leader, "follower": next(node for node in self.nodes if node is not leader)}

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()


def slow_hsm(args: argparse.Namespace, directory: Path) -> dict[str, str]:
    """Puts the tests' fault module in front of each node's HSM, with 16 sessions; gives the variables that delay every call."""
    module, order = directory / "chaos.so", directory / "chaos.ctl"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", module, args.repository / "seal/tests/chaos.c", "-ldl", "-lpthread"], check=True)
    order.write_text(f"delay {args.hsm_delay} all")
    for config in directory.glob("node-*/strongroom.hcl"):
        text = config.read_text()
        lib = re.search(r'lib += "(.*)"', text)
        assert lib, f"{config} names no PKCS#11 library"
        config.write_text(text.replace(lib[0], f'lib = "{module}"\n  max_parallel = 16'))
        real = lib[1]
    return {"CHAOS_MODULE": real, "CHAOS_CTL": str(order)}


def strongroom_cluster(args: argparse.Namespace, work: Path, port: int = STRONGROOM_PORT) -> tuple[Cluster, Path]:
    """Made by deploy/try-it, then taken over, so that both clusters are started in the same way."""
    directory = work / "strongroom"
    try_it = [str(args.repository / "deploy" / "try-it")]
    environment = {**os.environ, "STRONGROOM_DEMO_DIR": str(directory), "STRONGROOM_DEMO_PORT": str(port)}
    environment["STRONGROOM_DEMO_BINARY"] = str(args.binary.resolve())
    environment["STRONGROOM_DEMO_EMPTY"] = "1"
    try:
        subprocess.run(try_it, check=True, env=environment, stdout=subprocess.DEVNULL)
    finally:
        subprocess.run([*try_it, "stop", "--keep"], check=True, env=environment, stdout=subprocess.DEVNULL)
    slow = slow_hsm(args, directory) if args.hsm_delay else {}
    nodes = [
        Node(
            [str(args.binary), "server", f"-config={directory}/node-{n}/strongroom.hcl"],
            {"SOFTHSM2_CONF": f"{directory}/hsm/node-{n}.conf", **slow},
            f"https://127.0.0.1:{port + 10 * n}",
            directory / f"node-{n}" / "log",
        )
        for n in (1, 2, 3)
    ]
    token = json.loads((directory / "init.json").read_text())["root_token"]
    cluster = Cluster("strongroom", nodes, Api(directory / "tls" / "ca.pem", token), ["plain", "wrapped"])
    for node in nodes:
        node.start()
    return cluster, directory / "tls"


PEER_CONFIG = """
api_addr     = "https://127.0.0.1:{port}"
cluster_addr = "https://127.0.0.1:{cluster_port}"
log_level    = "warn"
{settings}
listener "tcp" {{
  address       = "127.0.0.1:{port}"
  tls_cert_file = "{tls}/server.pem"
  tls_key_file  = "{tls}/server-key.pem"
}}
storage "raft" {{
  path    = "{path}"
  node_id = "node-{n}"
  performance_multiplier = 1
{joins}
}}
"""

BAO_SETTINGS = """
unsafe_allow_api_audit_creation = true
seal "static" {{
  current_key_id = "bench"
  current_key    = "file://{key}"
}}
"""


@contextlib.contextmanager
def starting_peer(name: str, binary: Path, directory: Path, tls: Path, first_port: int, settings: str) -> Iterator[Cluster]:
    """Starts three uninitialized nodes of Vault or OpenBao, and stops them if the block fails."""
    nodes = []
    for n in (1, 2, 3):
        port = first_port + 10 * n
        path = directory / f"node-{n}"
        path.mkdir(parents=True)
        joins = "\n".join(
            f'  retry_join {{\n    leader_api_addr = "https://127.0.0.1:{first_port + 10 * other}"\n    leader_ca_cert_file = "{tls}/ca.pem"\n  }}'
            for other in (1, 2, 3)
            if other != n
        )
        config = directory / f"node-{n}.hcl"
        config.write_text(PEER_CONFIG.format(port=port, cluster_port=port + 1, settings=settings, tls=tls, path=path, n=n, joins=joins))
        environment = {"HOME": str(directory), "AWS_EC2_METADATA_DISABLED": "true"}
        nodes.append(Node([str(binary), "server", f"-config={config}"], environment, f"https://127.0.0.1:{port}", directory / f"log-{n}"))
    cluster = Cluster(name, nodes, Api(tls / "ca.pem"), ["plain"])
    try:
        for node in nodes:
            node.start()
        wait_for(f"{name} to respond", 30, lambda: "initialized" in cluster.api.call("GET", f"{nodes[0].url}/v1/sys/init"))
        yield cluster
    except BaseException:
        cluster.stop()
        raise


def bao_cluster(args: argparse.Namespace, work: Path, tls: Path) -> Cluster:
    key = work / "bao-key"
    key.write_bytes(secrets.token_bytes(32))
    with starting_peer("openbao", args.bao, work / "bao", tls, BAO_PORT, BAO_SETTINGS.format(key=key)) as cluster:
        response = cluster.api.call("PUT", f"{cluster.nodes[0].url}/v1/sys/init", {"recovery_shares": 1, "recovery_threshold": 1}, timeout=60)
        cluster.api.token = response["root_token"]
    return cluster


def vault_cluster(args: argparse.Namespace, work: Path, tls: Path) -> Cluster:
    """With a Shamir seal, so a node that is restarted stays sealed."""
    with starting_peer("vault", args.vault, work / "vault", tls, VAULT_PORT, "disable_mlock = true") as cluster:
        response = cluster.api.call("PUT", f"{cluster.nodes[0].url}/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1}, timeout=60)
        cluster.api.token = response["root_token"]

        def unseal(node: Node) -> bool:
            return not cluster.api.call("PUT", f"{node.url}/v1/sys/unseal", {"key": response["keys"][0]}, timeout=60)["sealed"]

        for node in cluster.nodes:
            wait_for(f"{node.url} to unseal", 90, functools.partial(unseal, node), pause=1)
    return cluster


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
