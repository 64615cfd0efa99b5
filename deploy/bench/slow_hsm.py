"""`--slow-hsm`: what an HSM's latency costs when every secret has its own data key, as it does if people write them one at a time."""

import argparse
import contextlib
import json
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clients import Client, Request, Samples, Target, post, send_all
from cluster import STRONGROOM_PORT, Cluster, build_fault_module, wait_for
from launcher import Site, make_certificates
from launcher import run as run_program
from report import number, print_table

DEFAULT_DELAY_MS = 5
# Longer than a data key is used for writing.
KEY_LIFETIME_SECONDS = 1.1
COLD_READS = 200
# 48 MB, and a `cache_size` of 512 MiB.
LARGE_SECRETS, LARGE_BYTES, CACHE_SIZE = 4000, 12_000, 1 << 20


class Bench:
    """One node with the default of four HSM sessions. The HSM has no delay until `set_delay`."""

    def __init__(self, args: argparse.Namespace, work: Path, stack: contextlib.ExitStack) -> None:
        self.work = work
        make_certificates(work / "tls")
        run_program(["cc", "-O2", "-shared", "-fPIC", "-o", work / "clock.so", args.repository / "deploy/bench/jumping_clock.c"])
        self.site = Site(args.binary.resolve(), work, STRONGROOM_PORT, [1])
        (self.node,) = self.site.nodes
        self.node.env |= build_fault_module(args, work) | {"CHAOS_LOG": str(work / "calls")}
        self.site.create()
        self.site.configure([], {"lib": str(work / "chaos.so")}, cache_size=CACHE_SIZE)
        self.cluster = Cluster("strongroom", self.site.nodes, [])
        stack.callback(self.cluster.stop)
        self.cluster.wait_ready()
        token = self.cluster.call("POST", "auth/token/create", {"policies": ["bench"]})["auth"]["client_token"]
        self.cluster.call("PUT", "sys/policies/acl/bench", {"policy": 'path "*" { capabilities = ["create", "read", "update"] }'})
        self.target = Target(self.node.url, self.cluster.api.ca, token)

    def set_delay(self, milliseconds: int) -> None:
        (self.work / "chaos.ctl").write_text(f"delay {milliseconds} operations")

    def decryptions(self) -> int:
        return (self.work / "calls").read_text().count("C_Decrypt\n")

    def restart(self, **env: str) -> None:
        """Empties the caches."""
        self.node.stop()
        own, self.node.env = self.node.env, self.node.env | env
        self.cluster.start()
        self.node.env = own
        self.cluster.wait_ready()

    def write_with_own_keys(self, paths: Sequence[str], size: int) -> None:
        """Moves the node's monotonic clock past the lifetime of a data key before each write."""
        offset = self.work / "offset"
        offset.write_bytes(bytes(8))
        self.restart(LD_PRELOAD=str(self.work / "clock.so"), CLOCK_OFFSET_FILE=str(offset))
        with contextlib.closing(Client(self.target, self.target.tls())) as client, offset.open("r+b", buffering=0) as file:
            for count, path in enumerate(paths, 1):
                file.seek(0)
                file.write(int(count * KEY_LIFETIME_SECONDS * 1e9).to_bytes(8, sys.byteorder))
                # The jumps also end the connection's timeouts.
                if all(client.send(post(path, {"value": "x" * size}))[0] for _ in range(10)):
                    sys.exit(f"the write of {path} failed")
        self.restart()

    def time_each(self, requests: Sequence[Request], pause: float = 0) -> float:
        """The median latency in milliseconds."""
        samples = Samples()
        with contextlib.closing(Client(self.target, self.target.tls())) as client:
            for request in requests:
                time.sleep(pause)
                started = time.monotonic()
                if cause := client.send(request)[0]:
                    sys.exit(f"{request.path} failed: {cause}")
                samples.latencies_ms.append((time.monotonic() - started) * 1000)
        return samples.percentile(50) or 0

    def time_background(self, path: str, body: object, status_path: str, is_running: str, reads: Sequence[Request]) -> tuple[float, float]:
        """Starts a job with a request. It runs while its status contains `is_running`. Returns its seconds, and the median of `reads` meanwhile."""
        self.restart()
        started = time.monotonic()
        self.cluster.call("POST", path, body)
        # An idle leader notices the job within a second.
        time.sleep(1)
        with ThreadPoolExecutor(1) as pool:
            reading = pool.submit(self.time_each, reads, 0.01)
            wait_for(path, 3600, lambda: is_running not in json.dumps(self.cluster.call("GET", status_path)["data"]))
            return time.monotonic() - started, reading.result()


def run(args: argparse.Namespace) -> None:
    delay = args.hsm_delay or DEFAULT_DELAY_MS
    rows: dict[str, str] = {}
    with contextlib.ExitStack() as stack:
        bench = Bench(args, Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strongroom-bench-"))), stack)
        bench.cluster.call("POST", "sys/mounts/kv", {"type": "kv", "seal_wrap": True})
        bench.cluster.call("POST", "sys/mounts/plain", {"type": "kv"})
        paths = [f"kv/{count}" for count in range(args.keys)]
        reads = [Request("GET", path) for path in paths]

        # Longer names are stored after shorter ones, so a job reaches these last.
        last_reads = reads[-COLD_READS:]

        def age_secrets() -> None:
            print(f"writing {args.keys:,} secrets with a data key each", file=sys.stderr)
            bench.set_delay(0)
            bench.write_with_own_keys(paths, args.size)
            bench.set_delay(delay)

        age_secrets()
        rows["A cold read, ms"] = number(bench.time_each(reads[:COLD_READS], 0.01), 1)
        bench.restart()
        for title in ("Cold", "Warm"):
            started = time.monotonic()
            send_all(bench.target, reads)
            rows[f"{title} reads a second, 16 clients"] = number(len(reads) / (time.monotonic() - started))
        for title, path in (("with", "kv/lone"), ("without", "plain/lone")):
            rows[f"A lone write {title} seal wrap, ms"] = number(bench.time_each([post(path, {"a": "b"})] * 7, KEY_LIFETIME_SECONDS), 1)

        seconds, beside = bench.time_background("sys/rotate", {}, "sys/sealwrap/rewrap", '"is_running": true', last_reads)
        rows |= {"Rewrap, values a second": number(args.keys / seconds), "A cold read beside it, ms": number(beside, 1)}
        age_secrets()
        tune = "sys/mounts/kv/tune"
        seconds, beside = bench.time_background(tune, {"seal_wrap": False}, "sys/mounts/kv", '"converting"', last_reads)
        rows |= {"Conversion, values a second": number(args.keys / seconds), "A cold read beside that, ms": number(beside, 1)}

        bench.cluster.call("POST", "sys/mounts/large", {"type": "kv", "seal_wrap": True})
        paths = [f"large/{count}" for count in range(LARGE_SECRETS)]
        bench.set_delay(0)
        bench.write_with_own_keys(paths, LARGE_BYTES)
        for _ in range(2):
            before = bench.decryptions()
            send_all(bench.target, [Request("GET", path) for path in paths])
        rows["HSM calls for each repeated read of 48 MB of secrets"] = number((bench.decryptions() - before) / len(paths), 2)

    print_table(f"An HSM that takes {delay} ms, {args.keys:,} secrets", ["Measure", "Result"], [list(row) for row in rows.items()])
    if args.json:
        args.json.write_text(json.dumps(rows, indent=1))
