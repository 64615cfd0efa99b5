"""Time and peak memory of `strongroom operator import`, from a real Vault or OpenBao or its snapshot into three new SoftHSM nodes."""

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
# As many as the import uses.
SOURCE_CONNECTIONS = 8
# The import does not read these.
UNREAD = ("core/", "sys/token/accessor/", "sys/token/parent/")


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
    # For a running source, the time in which it serves two passes to a client that discards them.
    source_seconds: float | None = None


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


@contextlib.contextmanager
def filled_source(args: argparse.Namespace, tls: Path, records: int) -> Iterator[tuple[Cluster, Estate]]:
    """A single node whose storage is in memory."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        settings = {"disable_mlock": True if args.vault else None, "raw_storage_endpoint": True}
        cluster = peer_cluster("the source", args.vault or args.bao, Path(directory), tls, VAULT_PORT, 1, **settings)
        try:
            cluster.wait_ready()
            with connected(cluster, cluster.leader(), CONNECTIONS) as connections:
                samples = fill(connections, records)
            yield cluster, Estate(cluster.unseal_keys[0], cluster.api.token, samples)
        finally:
            cluster.nodes[0].kill()


def make_snapshot(args: argparse.Namespace, tls: Path, records: int, snapshot: Path) -> Estate:
    with filled_source(args, tls, records) as (cluster, estate), connected(cluster, cluster.leader(), 1) as (connection,):
        snapshot.write_bytes(call(connection, Request("GET", "sys/storage/raft/snapshot")).body)
    return estate


def serve_two_passes(source: Cluster) -> float:
    """Sends the import's requests, and returns the seconds that they take."""
    started = time.monotonic()
    with connected(source, source.leader(), SOURCE_CONNECTIONS) as connections:
        for _ in range(2):
            folders, paths = [""], []
            while folders:
                listings = pipeline(connections, (Request("GET", f"sys/raw/{folder}?list=true") for folder in folders))
                found = [folder + name for folder, listing in zip(folders, listings, strict=True) for name in listing.data["keys"]]
                folders = [path for path in found if path.endswith("/")]
                paths += [path for path in found if not path.endswith("/") and not path.startswith(UNREAD)]
            for _ in pipeline(connections, (Request("GET", f"sys/raw/{path}?encoding=base64&compressed=false") for path in paths)):
                pass
    return time.monotonic() - started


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


def run_import(args: argparse.Namespace, cluster: Cluster, source: list[str], secret_input: str) -> Result:
    """`source` has the argument and its flags. `secret_input` is its unseal key or its token."""
    environment = {"VAULT_ADDR": cluster.leader().url, "VAULT_TOKEN": cluster.api.token, "VAULT_CACERT": str(cluster.api.ca)}
    environment["TMPDIR"] = tempfile.gettempdir()
    with tempfile.NamedTemporaryFile("r") as peak:
        # A direct child would inherit this process's peak memory, which includes a whole snapshot.
        command = ["/usr/bin/time", "--format=%M", f"--output={peak.name}", str(args.binary)]
        command += ["operator", "import", "-activate", "-format=json", *source]
        started = time.monotonic()
        done = subprocess.run(command, input=f"{secret_input}\n", env=environment, capture_output=True, text=True, check=False)
        seconds = time.monotonic() - started
        require(done.returncode == 0, f"the import exited with {done.returncode}: {done.stderr[-2000:]}{done.stdout[:2000]}")
        node_mib = max(node.resident_mib("VmHWM") for node in cluster.nodes)
        return Result(sum(json.loads(done.stdout)["total"].values()), seconds, int(peak.read()) / 1024, node_mib)


def measure(args: argparse.Namespace, records: int) -> Result:
    with tempfile.TemporaryDirectory() as work:
        cluster, tls = strongroom_cluster(args, Path(work))
        try:
            cluster.wait_ready()
            if args.running:
                with filled_source(args, tls, records) as (source, estate):
                    result = run_import(args, cluster, [f"-from-ca-cert={source.api.ca}", source.leader().url], estate.root_token)
                    result.source_seconds = serve_two_passes(source)
            else:
                snapshot, estate = cached_snapshot(args, tls, records)
                result = run_import(args, cluster, [str(snapshot)], estate.share)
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
    parser.add_argument("--running", action="store_true", help="read the running source, instead of its snapshot")
    parser.set_defaults(hsm_delay=0)
    args = parser.parse_args()
    with telling_steal():
        results = [measure(args, records) for records in args.records]
        print("| Records | Seconds | Records, ratio | Time, ratio | Peak of the CLI, MiB | Peak of a node, MiB |\n|---|---|---|---|---|---|")
        for result in results:
            ratios = f"{result.records / results[0].records:.1f} | {result.seconds / results[0].seconds:.1f}"
            print(f"| {result.records:,} | {result.seconds:.1f} | {ratios} | {result.cli_mib:.0f} | {result.node_mib:.0f} |")
        for result in results:
            if result.source_seconds:
                ratio = result.seconds / result.source_seconds
                print(f"{result.records:,} records: the source serves two passes in {result.source_seconds:.1f} s; the import takes {ratio:.2f} times that")


if __name__ == "__main__":
    main()
