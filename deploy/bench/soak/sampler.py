"""What each node uses, together with its HSM helper processes."""

import contextlib
import glob
import os
import threading
import time
from pathlib import Path
from typing import NamedTuple

from clients import Client, Request, Target
from launcher import Node

from .testbed import Testbed

SAMPLE_SECONDS = 5
MEMORY, DISK, FILES, THREADS = "Memory, MiB", "Disk, MiB", "Open files, except table files", "Threads"
LOG_INDEX = "strongroom_raft_last_log_index"
# Not judged: they explain what grows.
TABLES = "Table files"
GAUGES = (LOG_INDEX, "strongroom_log_file_bytes", "strongroom_rocksdb_file_bytes", "strongroom_rocksdb_memory_bytes", "vault_expire_num_leases")


class Sample(NamedTuple):
    name: str
    seconds: float
    pid: int
    values: dict[str, float]


def disk_mib(directory: Path) -> float:
    """Counts a file once, although Raft snapshots link to it."""
    blocks = {}
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                stat = Path(folder, name).stat()
                blocks[stat.st_ino] = stat.st_blocks
    return sum(blocks.values()) / 2048


def usage(pid: int) -> dict[str, float]:
    total = {MEMORY: 0.0, FILES: 0.0, THREADS: 0.0}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            fields = (process / "stat").read_bytes().rpartition(b")")[2].split()
            if pid in (int(process.name), int(fields[1])):
                total[MEMORY] += int(fields[21]) * os.sysconf("SC_PAGESIZE") / 2**20
                total[THREADS] += int(fields[17])
                # Only root may list the files of a process that forbids core dumps, but Linux 6.2 gives anyone their number.
                total[FILES] += (process / "fd").stat().st_size or len(os.listdir(process / "fd"))
    return total


def gauges(node: Node) -> dict[str, float]:
    """Empty while the node starts or stops."""
    target = Target(node.url, node.tls and node.tls / "ca.pem", "")
    with contextlib.closing(Client(target, target.tls())) as client:
        lines = client.send(Request("GET", "sys/metrics?format=prometheus"))[1].decode().splitlines()
    return {name: float(line.split()[-1]) for line in lines if (name := line.partition(" ")[0].partition("{")[0]) in GAUGES}


def watch(testbed: Testbed, started: float, stop: threading.Event, samples: list[Sample]) -> None:
    """Also empties the audit log, whose rotation is the operator's job."""
    while not stop.wait(SAMPLE_SECONDS):
        seconds = time.monotonic() - started
        for name, node in testbed.nodes.items():
            # The main thread may stop the node at any time.
            if (process := node.process) and process.poll() is None:
                values = usage(process.pid) | {DISK: disk_mib(node.home / "data")} | gauges(node)
                # RocksDB keeps them all open, and their number swings by two dozen between compactions. A deleted one still counts.
                values[TABLES] = len(glob.glob("data/state/*/*.sst", root_dir=node.home))
                values[FILES] -= values[TABLES]
                if process.poll() is None:
                    samples.append(Sample(name, seconds, process.pid, values))
        samples.append(Sample("backup", seconds, 0, {DISK: disk_mib(testbed.backup)}))
        os.truncate(testbed.audit, 0)
