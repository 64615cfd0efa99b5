"""`--backup`: the CPU cost of continuous backup at a fixed write rate, the backup's age, and the time of a restore."""

import argparse
import contextlib
import json
import math
import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clients import Samples
from cluster import wait_for
from paced import Row, cost, warm_up, warn_if_slow, write_at_rate
from production import DATA, Deployment, deploy, start_strongrooms
from report import number, print_table

BACKUP = "sys/storage/raft/backup"
SAMPLE_SECONDS = 0.05
LAST = f"{DATA}/last"


def newest_change(directory: Path) -> float:
    """The time of the last change in the backup, from the file names (node/DESIGN.md)."""
    return max((int(file.name.split("-")[-3]) / 1000 for file in directory.glob("*.changes")), default=0)


def measure(args: argparse.Namespace, deployment: Deployment, directory: Path | None) -> tuple[Samples, float, list[float]]:
    """The writes, the CPU seconds of all nodes, and samples of the age of the backup in `directory`."""
    deployment.discard_audit()
    before, started, ages = deployment.cluster.processor_seconds(), time.time(), []
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(write_at_rate, args, deployment)
        while directory and not load.done():
            # Nothing is missing from the idle time before the load.
            newest = max(newest_change(directory), started)
            ages.append(time.time() - newest)
            time.sleep(SAMPLE_SECONDS)
    return load.result(), deployment.cluster.processor_seconds() - before, ages


def restore_seconds(args: argparse.Namespace, deployment: Deployment, directory: Path) -> float:
    cluster = deployment.cluster
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("VAULT_", "BAO_", "STRONGROOM_"))}
    environment |= {"VAULT_ADDR": cluster.leader().url, "VAULT_CACERT": str(cluster.api.ca), "VAULT_TOKEN": cluster.api.token}
    command = [str(args.binary.resolve()), "operator", "raft", "snapshot", "restore", f"-from={directory}"]
    started = time.monotonic()
    subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL, timeout=600)
    return time.monotonic() - started


def compare(args: argparse.Namespace, deployment: Deployment, directory: Path) -> Row:
    """Measures without the backup before and after, for half the time each, so that a drift affects both sides alike."""
    half = argparse.Namespace(**{**vars(args), "seconds": math.ceil(args.seconds / 2)})
    warm_up(args, deployment)
    without = [measure(half, deployment, None)]
    deployment.cluster.call("PUT", f"{BACKUP}/config", {"storage_type": "local", "path_prefix": str(directory)})
    wait_for("the base snapshot", 60, lambda: deployment.cluster.call("GET", f"{BACKUP}/status")["data"]["chain"])
    enabled = measure(args, deployment, directory)
    last = time.time()
    deployment.cluster.call("POST", LAST, {"data": {"in": "the backup"}})
    wait_for("the last change file", 60, lambda: newest_change(directory) >= math.floor(last * 1000) / 1000)
    deployment.cluster.call("DELETE", f"{BACKUP}/config")
    without.append(measure(half, deployment, None))
    ages = sorted(enabled[2])
    result: Row = {"without": cost([part[:2] for part in without]), "with": cost([enabled[:2]])}
    return result | {
        "cpu_ratio": result["with"]["cpu_us"] / result["without"]["cpu_us"],
        "age_p99_seconds": ages[math.ceil(len(ages) * 0.99) - 1],
        "age_max_seconds": ages[-1],
        "backup_bytes": sum(file.stat().st_size for file in directory.iterdir()),
    }


def print_result(args: argparse.Namespace, result: Row) -> None:
    columns = {"CPU per write, µs": "cpu_us", "Writes per second": "per_second", "p99, ms": "p99_ms", "Failed": "failed"}
    rows = ([side.capitalize(), *(number(result[side][name]) for name in columns.values())] for side in ("without", "with"))
    print_table(f"KV 2 writes at {args.rate:,} per second, on three nodes", ["Continuous backup", *columns], rows)
    print(f"\nCPU per write with / without the backup: {result['cpu_ratio']:.2f}")
    print(f"Age of the backup: p99 {result['age_p99_seconds']:.1f} s, maximum {result['age_max_seconds']:.1f} s")
    warn_if_slow(args, [result["without"], result["with"]])


def run(args: argparse.Namespace) -> None:
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strongroom-bench-")))
        directory = work / "backup"
        directory.mkdir()
        [cluster] = start_strongrooms(args, work, stack)
        deployment = deploy(args, cluster, work)
        result = compare(args, deployment, directory)
        print_result(args, result)
        if not args.no_restore:
            deployment.cluster.call("POST", LAST, {"data": {"in": "no backup"}})
            result["restore_seconds"] = restore_seconds(args, deployment, directory)
            wait_for("the restored data", 30, lambda: deployment.cluster.call("GET", LAST)["data"]["data"] == {"in": "the backup"})
            print(f"Restore of {result['with']['served']:,} writes ({result['backup_bytes'] / 2**20:.1f} MiB): {result['restore_seconds']:.1f} s")
    if args.json:
        settings = {name: getattr(args, name) for name in ("seconds", "rate", "keys", "size", "hsm_delay")}
        args.json.write_text(json.dumps({"settings": settings, "results": result}, indent=1))
