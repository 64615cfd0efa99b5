"""`--recover-mount`: the time and memory of `secrets recover`, beside a restore of the same secrets."""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

from clients import Target, post, send_all
from cluster import Cluster, running_cluster
from report import number, print_table

TARGET_RATIO = 2
RESTORE, FROM_FILE, FROM_BACKUP = "snapshot restore FILE", "secrets recover -snapshot=FILE", "secrets recover, from the continuous backup"


class Operator:
    """Runs commands against the leader, and measures some."""

    def __init__(self, binary: Path, cluster: Cluster) -> None:
        self.binary, self.cluster = binary, cluster
        self.seconds: dict[str, list[float]] = {}
        self.growth_mib: dict[str, float] = {}

    def run(self, *arguments: str) -> str:
        api = self.cluster.api
        env = os.environ | {"VAULT_ADDR": self.cluster.leader().url, "VAULT_CACERT": str(api.ca), "VAULT_TOKEN": api.token, "VAULT_CLIENT_TIMEOUT": "1h"}
        result = subprocess.run([self.binary, *arguments], env=env, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            sys.exit(f"{' '.join(arguments)} failed: {result.stderr}")
        return result.stdout

    def measure(self, title: str, secrets: int, *arguments: str) -> None:
        """Runs a command after which `kv/` has all secrets."""
        leader = self.cluster.leader()
        leader.reset_peak()
        before, started = leader.resident_mib(), time.monotonic()
        self.run(*arguments)
        self.run("kv", "get", f"kv/app/{secrets - 1}")
        self.seconds.setdefault(title, []).append(time.monotonic() - started)
        self.growth_mib[title] = max(self.growth_mib.get(title, 0), leader.resident_mib("VmHWM") - before)
        found = len(json.loads(self.run("kv", "list", "-format=json", "kv/app")))
        if found != secrets:
            sys.exit(f"after {title}, the mount has {found:,} secrets instead of {secrets:,}")


def run(args: argparse.Namespace) -> None:
    with running_cluster(args) as (cluster, work):
        operator = Operator(args.binary.resolve(), cluster)
        print(f"writing {args.secrets:,} secrets", file=sys.stderr)
        operator.run("secrets", "enable", "-seal-wrap", "-version=2", "kv")
        target = Target(cluster.leader().url, cluster.api.ca, cluster.api.token)
        send_all(target, [post(f"kv/data/app/{n}", {"data": {"value": "x" * args.size}}) for n in range(args.secrets)], clients=32)
        file = str(work / "cluster.snap")
        operator.run("operator", "raft", "snapshot", "save", file)

        for _ in range(args.rounds):
            operator.run("secrets", "disable", "kv")
            operator.measure(RESTORE, args.secrets, "operator", "raft", "snapshot", "restore", file)
            operator.run("secrets", "disable", "kv")
            operator.measure(FROM_FILE, args.secrets, "secrets", "recover", f"-snapshot={file}", "kv")
        (work / "backup").mkdir()
        operator.run("write", "-wait", "sys/storage/raft/backup/config", "storage_type=local", f"path_prefix={work / 'backup'}")
        operator.run("secrets", "disable", "kv")
        operator.measure(FROM_BACKUP, args.secrets, "secrets", "recover", "kv")

    medians = {title: statistics.median(seconds) for title, seconds in operator.seconds.items()}
    rows = [[title, number(median, 1), number(median / medians[RESTORE], 2), number(operator.growth_mib[title])] for title, median in medians.items()]
    print_table(f"{args.secrets:,} secrets", ["Command", "Median, s", "Against the restore", "Growth of the leader, MiB"], rows)
    if args.json:
        args.json.write_text(json.dumps({"secrets": args.secrets, "seconds": operator.seconds, "growth_mib": operator.growth_mib}, indent=1))
    if max(medians.values()) > TARGET_RATIO * medians[RESTORE]:
        sys.exit(f"a recovery took more than {TARGET_RATIO} times as long as the restore")
