#!/usr/bin/env python3
"""Measures direct seal wrap against a slow HSM, as three ratios: reads and writes against a plain
PKCS#11 client, and another mount's median write beside direct writes against alone.

Starts one node on 127.0.0.1, in a temporary directory, with SoftHSM behind seal/tests/chaos.c, which delays every PKCS#11 call.
In each round, this program first calls the same module itself, with as many sessions as the node has. Needs wrk, cc, softhsm2 and opensc.
"""

import argparse
import concurrent.futures
import ctypes
import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from ctypes import byref, c_char_p, c_ulong, c_void_p
from pathlib import Path

from cluster import SOFTHSM, STRONGROOM_PORT, Cluster, Node, SoftHsm, build_fault_module, telling_steal, wrk

PIN = "12345678"
KEYS = 200
SIZE = 256
MIN_THROUGHPUT = 0.9
MAX_SLOWDOWN = 1.5

Result = dict[str, float]


class GcmParameters(ctypes.Structure):
    _fields_ = (("iv", c_char_p), ("iv_len", c_ulong), ("iv_bits", c_ulong), ("aad", c_char_p), ("aad_len", c_ulong), ("tag_bits", c_ulong))


class Typed(ctypes.Structure):
    """CK_MECHANISM and CK_ATTRIBUTE."""

    _fields_ = (("type", c_ulong), ("value", c_void_p), ("len", c_ulong))


class Hsm:
    """A PKCS#11 client that does nothing but encrypt or decrypt, without a query for the length of the output."""

    # Positions in CK_FUNCTION_LIST, after the version.
    INITIALIZE, GET_SLOT_LIST, OPEN_SESSION, LOGIN, FIND_INIT, FIND, FIND_FINAL, ENCRYPT_INIT, DECRYPT_INIT = 0, 4, 12, 18, 26, 27, 28, 29, 33
    OS_LOCKING_OK, SERIAL_SESSION, USER, LABEL, AES_GCM = 2, 4, 1, 3, 0x1087

    def __init__(self, module: Path, sessions: int) -> None:
        table = ctypes.POINTER(c_void_p)()
        if ctypes.CDLL(str(module)).C_GetFunctionList(byref(table)):
            sys.exit(f"{module} cannot load SoftHSM")
        self.functions = [ctypes.CFUNCTYPE(c_ulong)(table[1 + position]) for position in range(self.DECRYPT_INIT + 2)]
        self.call(self.INITIALIZE, (c_ulong * 6)(0, 0, 0, 0, self.OS_LOCKING_OK, 0))
        slots, count = (c_ulong * 8)(), c_ulong(8)
        self.call(self.GET_SLOT_LIST, 1, slots, byref(count))
        self.sessions = [c_ulong() for _ in range(sessions)]
        for session in self.sessions:
            self.call(self.OPEN_SESSION, slots[0], self.SERIAL_SESSION, None, None, byref(session))
        first, label, self.key = self.sessions[0], ctypes.create_string_buffer(b"bench"), c_ulong()
        self.call(self.LOGIN, first, self.USER, PIN.encode(), len(PIN))
        self.call(self.FIND_INIT, first, byref(Typed(self.LABEL, ctypes.addressof(label), len(label.value))), 1)
        self.call(self.FIND, first, byref(self.key), 1, byref(count))
        self.call(self.FIND_FINAL, first)
        self.ciphertext = self.operate(first, self.ENCRYPT_INIT, bytes(SIZE))

    def call(self, position: int, *arguments: object) -> None:
        code = self.functions[position](*(c_ulong(each) if isinstance(each, int) else each for each in arguments))
        if code:
            sys.exit(f"PKCS#11 function {position} returned {code:#x}")

    def operate(self, session: c_ulong, init: int, data: bytes) -> bytes:
        parameters = GcmParameters(bytes(12), 12, 96, b"path", 4, 128)
        mechanism = Typed(self.AES_GCM, ctypes.addressof(parameters), ctypes.sizeof(parameters))
        output = ctypes.create_string_buffer(len(data) + 16)
        length = c_ulong(len(output))
        self.call(init, session, byref(mechanism), self.key)
        self.call(init + 1, session, data, len(data), output, byref(length))
        return output.raw[: length.value]

    def per_second(self, operation: str, seconds: float) -> float:
        """Operations that all sessions together complete."""
        init, data = (self.ENCRYPT_INIT, bytes(SIZE)) if operation == "put" else (self.DECRYPT_INIT, self.ciphertext)

        def repeat(session: c_ulong) -> float:
            started, count = time.monotonic(), 0
            while (elapsed := time.monotonic() - started) < seconds:
                self.operate(session, init, data)
                count += 1
            return count / elapsed

        with concurrent.futures.ThreadPoolExecutor(len(self.sessions)) as pool:
            return sum(pool.map(repeat, self.sessions))


def prepare(args: argparse.Namespace, work: Path) -> Node:
    """Builds the module, and creates one token for this process and a copy for the node."""
    own, copy = (SoftHsm(work / name, work / f"{name}.conf") for name in ("own", "copy"))
    own.create("bench", PIN, "bench", args.softhsm)
    copy.copy_from(own)
    os.environ.update(build_fault_module(args, work, args.softhsm) | own.env)
    node = Node(args.binary.resolve(), work / "bench", STRONGROOM_PORT, None, os.environ | copy.env)
    seal = {"lib": f"{work}/chaos.so", "token_label": "bench", "pin": PIN, "key_label": "bench", "max_parallel": args.sessions, "isolation": args.isolation}
    node.configure(seal={"pkcs11": seal})
    return node


def initialize(node: Node) -> str:
    """Starts the node, and enables and fills a KV mount for each mode. Returns the root token."""
    cluster = Cluster("strongroom", [node], ["envelope", "direct-uncached"])
    api, url = cluster.api, f"{node.url}/v1"
    for mode in cluster.mounts:
        api.call("POST", f"{url}/sys/mounts/{mode}", {"type": "kv", "seal_wrap": True, "seal_wrap_mode": mode})
        for number in range(1, KEYS + 1):
            api.call("PUT", f"{url}/{mode}/key-{number:07d}", {"value": "x" * SIZE})
    if api.call("GET", f"{url}/sys/mounts/direct-uncached")["data"].get("seal_wrap_mode") != "direct-uncached":
        sys.exit("this binary does not support direct seal wrap")
    return str(api.token)


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def measure(args: argparse.Namespace, node: Node, token: str, hsm: Hsm) -> None:
    def load(mount: str, operation: str, connections: int) -> Result:
        result: Result = wrk(args, node, connections, "1", [token, mount, operation, str(KEYS), str(SIZE), "0"])
        if result["failed"] or not result["requests"]:
            sys.exit(f"requests to {mount}/ failed: {result}")
        return result

    def envelope(beside: str | None) -> list[Result]:
        with concurrent.futures.ThreadPoolExecutor() as pool:
            runs = [pool.submit(load, "envelope", operation, 1) for operation in ("get", "put")]
            if beside:
                load("direct-uncached", beside, args.connections)
            return [run.result() for run in runs]

    names = {"get": "direct reads", "put": "direct writes"}
    rates: dict[str, list[tuple[float, float]]] = {operation: [] for operation in names}
    latencies: dict[str | None, list[list[Result]]] = {beside: [] for beside in (None, *names)}
    for _ in range(args.rounds):
        for operation, rounds in rates.items():
            plain = hsm.per_second(operation, args.seconds)
            rounds.append((load("direct-uncached", operation, args.connections)["per_second"], plain))
        for beside, runs in latencies.items():
            runs.append(envelope(beside))

    def row(name: str, pairs: list[tuple[float, float]], digits: int, target: str, is_met: Callable[[float], bool]) -> None:
        ours, base = (statistics.median(column) for column in zip(*pairs, strict=True))
        ratios = [measured / baseline for measured, baseline in pairs]
        verdict = "met" if is_met(statistics.median(ratios)) else "missed"
        print(f"| {name} | {ours:.{digits}f} | {base:.{digits}f} | {spread(ratios)} | {target}: {verdict} |")

    print(f"{args.sessions} sessions, {args.delay} ms for each call, {args.connections} connections, {SIZE} bytes, median of {args.rounds} rounds\n")
    print("| Measure | Measured | Baseline | Ratio (range) | Target |\n|---|---|---|---|---|")
    for operation, rounds in rates.items():
        row(f"{names[operation]} a second, against the plain client", rounds, 0, f"at least {MIN_THROUGHPUT}", lambda ratio: ratio >= MIN_THROUGHPUT)
    writes = [(busy["p50_us"] / 1000, idle["p50_us"] / 1000) for (_, busy), (_, idle) in zip(latencies["put"], latencies[None], strict=True)]
    row("envelope mount's median write in ms, beside direct writes against alone", writes, 2, f"below {MAX_SLOWDOWN}", lambda ratio: ratio < MAX_SLOWDOWN)
    print("\n| Envelope mount, ms | Read, median | Read, 99th percentile | Write, median | Write, 99th percentile |\n|---|---|---|---|---|")
    for beside, runs in latencies.items():
        cells = [f"{statistics.median(run[field] for run in column) / 1000:.2f}" for column in zip(*runs, strict=True) for field in ("p50_us", "p99_us")]
        print(f"| {f'beside {names[beside]}' if beside else 'alone'} | {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--delay", type=int, default=1, metavar="MS", help="added to each PKCS#11 call")
    parser.add_argument("--sessions", type=int, default=4, help="max_parallel of the seal")
    parser.add_argument("--isolation", choices=("none", "process"), default="none")
    parser.add_argument("--connections", type=int, default=32, help="of the load on the direct mount")
    parser.add_argument("--seconds", type=int, default=2, help="of each run")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--softhsm", default=SOFTHSM, metavar="FILE")
    parser.set_defaults(repository=Path(__file__).resolve().parents[2])
    args = parser.parse_args()
    if missing := [name for name in ("wrk", "cc", "softhsm2-util", "pkcs11-tool") if not shutil.which(name)]:
        parser.error(f"not installed: {', '.join(missing)}")
    with tempfile.TemporaryDirectory(prefix="strongroom-bench-") as directory:
        work = Path(directory)
        node = prepare(args, work)
        try:
            token, hsm = initialize(node), Hsm(work / "chaos.so", args.sessions)
            (work / "chaos.ctl").write_text(f"delay {args.delay} all")
            with telling_steal():
                measure(args, node, token, hsm)
        finally:
            node.stop()


if __name__ == "__main__":
    main()
