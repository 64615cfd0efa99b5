"""The servers' CPU time for requests to a plugin, beside Vault's, and what mounted plugins add to a KV request."""

import argparse
import contextlib
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import VAULT_PORT, Cluster, Node, peer_cluster, strongroom_cluster, telling_steal, wrk
from hosts import install, plugin_settings
from report import number, print_table

KEYS = 100
VALUE_BYTES = 256
WARM_UP_SECONDS = 1
# The path and the operation of kv.lua.
PLUGIN_ROWS = {
    "Read without storage": ("plugin/echo", "get"),
    "Read of a stored value": ("plugin/kv", "get"),
    "Write": ("plugin/kv", "put"),
    "Credentials with a lease": ("plugin/creds", "get"),
}
KV_ROWS = {"KV 2 read": ("kv/data", "get"), "KV 2 write": ("kv/data", "put")}
WITHOUT, WITH = "without plugins", "with plugins"

# For each row and each column, the microseconds of every round.
Samples = dict[str, dict[str, list[float]]]


def processor_seconds(cluster: Cluster) -> float:
    """Of the nodes and their children, such as the HSM helper, except the plugins."""
    pids, nanoseconds = {node.pid for node in cluster.nodes}, 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            pid, parent = int(process.name), int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
            if pid in pids or (parent in pids and not (process / "cmdline").read_bytes().startswith(os.fsencode(sys.executable))):
                # The clock of clock_getcpuclockid(3), which is finer than the ticks in /proc.
                nanoseconds += time.clock_gettime_ns(~pid << 3 | 2)
    return nanoseconds / 1e9


def settle(cluster: Cluster) -> None:
    """Waits up to a minute until the nodes use less than a fifth of a core."""
    for _ in range(300):
        before = processor_seconds(cluster)
        time.sleep(0.2)
        if processor_seconds(cluster) - before < 0.04:
            return


class Target:
    """A cluster with a file audit device, the test plugin in its catalog, and a token with a policy."""

    def __init__(self, args: argparse.Namespace, cluster: Cluster, work: Path, entry: dict[str, str]) -> None:
        self.args, self.cluster = args, cluster
        cluster.wait_ready()
        self.leader = cluster.leader()
        cluster.call("PUT", "sys/audit/file", {"type": "file", "options": {"file_path": str(work / f"{cluster.name}-audit.log")}})
        cluster.call("PUT", "sys/plugins/catalog/secret/test", entry)
        rules = {path: {"capabilities": ["create", "read", "update"]} for path in ("plugin/*", "kv/*")}
        cluster.call("PUT", "sys/policies/acl/bench", {"policy": json.dumps({"path": rules})})
        self.token: str = cluster.call("POST", "auth/token/create", {"policies": ["bench"]})["auth"]["client_token"]

    def fill(self, path: str) -> None:
        for key in range(1, KEYS + 1):
            self.cluster.call("PUT", f"{path}/key-{key:07}", {"data": {"value": "x" * VALUE_BYTES}})

    def microseconds_per_request(self, path: str, operation: str, seconds: int) -> float:
        """Counts until the nodes are idle again. A failed request or another leader ends the run."""
        settle(self.cluster)
        before, args = processor_seconds(self.cluster), argparse.Namespace(repository=self.args.repository, seconds=seconds)
        result = wrk(args, self.leader, self.args.clients, "1", [self.token, path, operation, str(KEYS), str(VALUE_BYTES)])
        settle(self.cluster)
        used = processor_seconds(self.cluster) - before
        if result["failed"] or not result["requests"] or self.cluster.leader() is not self.leader:
            sys.exit(f"{self.cluster.name}: {result['failed']} of {result['requests']} requests to {path} failed, or the leader changed")
        return used / result["requests"] * 1e6


@contextlib.contextmanager
def start_targets(args: argparse.Namespace) -> Iterator[list[Target]]:
    """Strongroom, with SoftHSM, and Vault if it is installed."""
    with tempfile.TemporaryDirectory(prefix="strongroom-bench-") as directory, contextlib.ExitStack() as stack:
        work = Path(directory).resolve()
        plugins = work / "plugins"
        plugins.mkdir()
        entry = install(plugins, "secrets_plugin")

        def allow_plugins(node: Node) -> None:
            node.config.write_text(node.config.read_text() + plugin_settings(plugins))

        ours, tls = strongroom_cluster(args, work, prepare=allow_plugins)
        stack.callback(ours.stop)
        clusters = [ours]
        if args.vault and args.only != "kv":
            clusters.append(peer_cluster("vault", args.vault, work / "vault", tls, VAULT_PORT, plugin_directory=str(plugins)))
            stack.callback(clusters[-1].stop)
        yield [Target(args, cluster, work, entry) for cluster in clusters]


def rounds(args: argparse.Namespace) -> Iterator[tuple[int, int]]:
    """The number and the seconds of each round. Round 0 is the warm-up."""
    return enumerate([WARM_UP_SECONDS, *[args.seconds] * args.rounds])


def report(title: str, header: list[str], samples: Samples) -> Samples:
    """Omits the warm-up. The last column is the median of each round's ratio, which changes less with the machine's load."""
    samples = {row: {column: costs[1:] for column, costs in columns.items()} for row, columns in samples.items()}
    lines = []
    for row, columns in samples.items():
        first, second = [*columns.values(), []][:2]
        ratios = [one / other for one, other in zip(first, second, strict=False)]
        medians = [statistics.median(values) if values else None for values in (first, second, ratios)]
        lines.append([row, number(medians[0]), number(medians[1]), number(medians[2], 3)])
    print_table(title, ["Request", *header], lines)
    return samples


def measure_requests(args: argparse.Namespace, targets: list[Target]) -> Samples:
    samples: Samples = {row: {target.cluster.name: [] for target in targets} for row in PLUGIN_ROWS}
    for target in targets:
        target.cluster.call("POST", "sys/mounts/plugin", {"type": "test"})
        target.fill("plugin/kv")
    for round_number, seconds in rounds(args):
        for row, (path, operation) in PLUGIN_ROWS.items():
            for target in reversed(targets) if round_number % 2 else targets:
                samples[row][target.cluster.name].append(target.microseconds_per_request(path, operation, seconds))
    title = f"Requests to the test plugin with {args.clients} connections: CPU time of three nodes, without the plugin's"
    return report(title, ["Strongroom, µs", "Vault, µs", "Strongroom / Vault"], samples)


def measure_kv(args: argparse.Namespace, targets: list[Target]) -> Samples:
    samples: Samples = {row: {WITH: [], WITHOUT: []} for row in KV_ROWS}
    target, call = targets[0], targets[0].cluster.call
    call("POST", "sys/mounts/kv", {"type": "kv", "options": {"version": "2"}, "seal_wrap": True})
    target.fill("kv/data")
    for round_number, seconds in rounds(args):
        for column in (WITHOUT, WITH) if round_number % 2 else (WITH, WITHOUT):
            mounts = [f"idle-{index}" for index in range(args.mounts if column == WITH else 0)]
            for mount in mounts:
                call("POST", f"sys/mounts/{mount}", {"type": "test"})
                # Waits until the plugin has started.
                call("GET", f"{mount}/process")
            for row, (path, operation) in KV_ROWS.items():
                samples[row][column].append(target.microseconds_per_request(path, operation, seconds))
            for mount in mounts:
                call("DELETE", f"sys/mounts/{mount}")
    title = f"A KV mount beside {args.mounts} idle plugin mounts: CPU time of three nodes"
    return report(title, ["With plugins, µs", "Without, µs", "With / without"], samples)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main() -> None:
    # KV comes first, while no plugin is mounted.
    parts = {"kv": measure_kv, "requests": measure_requests}
    parser = argparse.ArgumentParser(prog="deploy/bench/run --plugins", description=__doc__)
    parser.add_argument("--plugins", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--binary", type=Path, required=True, help="the Strongroom binary; default: a new release build")
    parser.add_argument("--only", choices=parts, help="one of the two parts")
    parser.add_argument("--mounts", type=positive, default=10, metavar="N", help="plugin mounts beside the KV mount; default: 10")
    parser.add_argument("--seconds", type=positive, default=3, help="of one measurement; default: 3")
    parser.add_argument("--rounds", type=positive, default=5, help="measurements whose median is reported; default: 5")
    parser.add_argument("--clients", type=positive, default=16, metavar="N", help="connections, each with one request at a time; default: 16")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the microseconds of every round")
    parser.set_defaults(hsm_delay=0, repository=Path(__file__).resolve().parents[2], vault=os.environ.get("STRONGROOM_TEST_VAULT"))
    args = parser.parse_args()
    samples: Samples = {}
    with telling_steal(), start_targets(args) as targets:
        for name, measure in parts.items():
            if args.only in (None, name):
                samples |= measure(args, targets)
    if args.json:
        args.json.write_text(json.dumps(samples, indent=1))


if __name__ == "__main__":
    main()
