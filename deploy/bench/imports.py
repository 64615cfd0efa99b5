"""Time and peak memory of `strongroom operator import`, from snapshots of a real Vault or OpenBao into three new SoftHSM nodes."""

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from cluster import VAULT_PORT, Cluster, Node, peer_cluster, strongroom_cluster, telling_steal, wait_for
from growth.client import Connection, Request, Response, pipeline, require

CONNECTIONS = 64
SAMPLES = 20
# A KV secret has two records, a token three and a secret ID two. Entities share the buckets among the fixed records.
RECORDS_PER_SET = 7
FIXED_RECORDS = 290
# So that the credentials in a cached snapshot stay valid.
TTL = "87600h"
ROLE_ID = "bench"


@dataclass
class Sample:
    number: int
    token: str
    entity_id: str
    secret_id: str


@dataclass
class Estate:
    """What opens a snapshot, and some of what its clients hold."""

    share: str
    root_token: str
    samples: list[Sample]


@dataclass
class Result:
    records: int
    seconds: float
    cli_mib: float
    node_mib: float


def secret(number: int) -> dict[str, str]:
    return {"value": f"{number:0256}"}


@contextlib.contextmanager
def connected(cluster: Cluster, node: Node, count: int) -> Iterator[list[Connection]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(contextlib.closing(Connection(node.url, cluster.api.tls, cluster.api.token))) for _ in range(count)]


def call(connection: Connection, request: Request) -> Response:
    connection.send(request)
    return connection.receive()


def fill(connections: list[Connection], records: int) -> list[Sample]:
    for path, body in {
        "sys/mounts/kv": {"type": "kv-v2"},
        "sys/mounts/auth/token/tune": {"max_lease_ttl": TTL},
        "sys/auth/approle": {"type": "approle"},
        "auth/approle/role/bench": {"role_id": ROLE_ID},
    }.items():
        call(connections[0], Request("POST", path, body))
    wait_for("the KV mount", 30, lambda: call(connections[0], Request("GET", "kv/config", tolerate=400)).status == 200)
    numbers = range(max((records - FIXED_RECORDS) // RECORDS_PER_SET, 1))
    sampled = numbers[:: max(len(numbers) // SAMPLES, 1)]

    def create(request: Callable[[int], Request]) -> list[Response]:
        return [response for number, response in enumerate(pipeline(connections, map(request, numbers))) if number in sampled]

    create(lambda n: Request("POST", f"kv/data/app-{n % 100}/{n}", {"data": secret(n)}))
    tokens = create(lambda n: Request("POST", "auth/token/create-orphan", {"ttl": TTL, "policies": ["default"], "meta": {"n": str(n)}}))
    entities = create(lambda n: Request("POST", "identity/entity", {"name": f"entity-{n}"}))
    secret_ids = create(lambda _: Request("POST", "auth/approle/role/bench/secret-id", {}))
    return [
        Sample(number, token.token, entity.data["id"], secret_id.data["secret_id"])
        for number, token, entity, secret_id in zip(sampled, tokens, entities, secret_ids, strict=True)
    ]


def make_snapshot(args: argparse.Namespace, tls: Path, records: int, snapshot: Path) -> Estate:
    """Fills a single node whose storage is in memory."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        cluster = peer_cluster("the source", args.vault or args.bao, Path(directory), tls, VAULT_PORT, 1, disable_mlock=True if args.vault else None)
        try:
            cluster.wait_ready()
            with connected(cluster, cluster.leader(), CONNECTIONS) as connections:
                samples = fill(connections, records)
                snapshot.write_bytes(call(connections[0], Request("GET", "sys/storage/raft/snapshot")).body)
        finally:
            cluster.nodes[0].kill()
    return Estate(cluster.unseal_keys[0], cluster.api.token, samples)


def cached_snapshot(args: argparse.Namespace, tls: Path, records: int) -> tuple[Path, Estate]:
    snapshot = args.cache / f"{'vault' if args.vault else 'openbao'}-{records}.snap"
    facts = snapshot.with_suffix(".json")
    if not (snapshot.exists() and facts.exists()):
        print(f"filling {snapshot}", file=sys.stderr)
        args.cache.mkdir(parents=True, exist_ok=True)
        facts.unlink(missing_ok=True)
        facts.write_text(json.dumps(asdict(make_snapshot(args, tls, records, snapshot))))
    stored = json.loads(facts.read_text())
    return snapshot, Estate(stored["share"], stored["root_token"], [Sample(**sample) for sample in stored["samples"]])


def check(connection: Connection, sample: Sample) -> None:
    n = sample.number
    require(call(connection, Request("GET", f"kv/data/app-{n % 100}/{n}")).data["data"] == secret(n), f"secret {n} differs")
    require(call(connection, Request("GET", "auth/token/lookup-self", token=sample.token)).data["meta"] == {"n": str(n)}, f"token {n} differs")
    require(call(connection, Request("GET", f"identity/entity/name/entity-{n}")).data["id"] == sample.entity_id, f"entity {n} differs")
    call(connection, Request("POST", "auth/approle/login", {"role_id": ROLE_ID, "secret_id": sample.secret_id}, token=""))


def run_import(args: argparse.Namespace, cluster: Cluster, snapshot: Path, share: str) -> Result:
    environment = {"VAULT_ADDR": cluster.leader().url, "VAULT_TOKEN": cluster.api.token, "VAULT_CACERT": str(cluster.api.ca)}
    environment["TMPDIR"] = tempfile.gettempdir()
    with tempfile.NamedTemporaryFile("r") as peak:
        # A direct child would inherit this process's peak memory, which includes a whole snapshot.
        command = ["/usr/bin/time", "--format=%M", f"--output={peak.name}", str(args.binary)]
        command += ["operator", "import", "-activate", "-format=json", str(snapshot)]
        started = time.monotonic()
        done = subprocess.run(command, input=f"{share}\n", env=environment, capture_output=True, text=True, check=False)
        seconds = time.monotonic() - started
        require(done.returncode == 0, f"the import exited with {done.returncode}: {done.stderr[-2000:]}{done.stdout[:2000]}")
        node_mib = max(node.resident_mib("VmHWM") for node in cluster.nodes)
        return Result(sum(json.loads(done.stdout)["total"].values()), seconds, int(peak.read()) / 1024, node_mib)


def measure(args: argparse.Namespace, records: int) -> Result:
    with tempfile.TemporaryDirectory() as work:
        cluster, tls = strongroom_cluster(args, Path(work))
        try:
            cluster.wait_ready()
            snapshot, estate = cached_snapshot(args, tls, records)
            result = run_import(args, cluster, snapshot, estate.share)
            cluster.api.token = estate.root_token
            with connected(cluster, cluster.leader(), 1) as (connection,):
                for sample in estate.samples:
                    check(connection, sample)
            return result
        finally:
            cluster.stop()


def main() -> None:
    parser = argparse.ArgumentParser(prog="deploy/bench/run --import", description=__doc__)
    parser.add_argument("--import", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--repository", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--bao", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--binary", type=Path, required=True, help="the Strongroom binary; default: a new release build")
    parser.add_argument("--vault", type=Path, default=os.environ.get("STRONGROOM_TEST_VAULT") or None, help="default: $STRONGROOM_TEST_VAULT")
    parser.add_argument("--records", type=int, nargs="+", default=[10_000, 100_000], metavar="N", help="default: 10000 100000")
    parser.add_argument("--cache", type=Path, required=True, metavar="DIR", help="keeps the snapshots; default: in the cache of deploy/")
    parser.set_defaults(hsm_delay=0)
    args = parser.parse_args()
    with telling_steal():
        results = [measure(args, records) for records in args.records]
        print("| Records | Seconds | Records, ratio | Time, ratio | Peak of the CLI, MiB | Peak of a node, MiB |\n|---|---|---|---|---|---|")
        for result in results:
            ratios = f"{result.records / results[0].records:.1f} | {result.seconds / results[0].seconds:.1f}"
            print(f"| {result.records:,} | {result.seconds:.1f} | {ratios} | {result.cli_mib:.0f} | {result.node_mib:.0f} |")


if __name__ == "__main__":
    main()
