"""`--check`: the time of `operator check` on a cluster with many mounts, policies and tokens."""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

from clients import Request, Target, post, send_all
from cluster import running_cluster
from report import number, print_table

TARGET_SECONDS = 3
ROLES_PER_MOUNT = 5
# The mounts take turns among these types. Each has a folder of roles or secrets, and the fields of one.
MOUNT_TYPES: list[tuple[str, str, dict[str, object]]] = [
    ("mounts/kv-v2", "data", {"data": {"password": "example"}}),
    ("mounts/pki", "roles", {"allowed_domains": "example.com", "not_before_bound": "duration"}),
    ("auth/jwt", "role", {"role_type": "jwt", "user_claim": "sub", "bound_subject": "app"}),
    ("auth/approle", "role", {"token_ttl": "1h"}),
]


def fill(target: Target, mounts: int, tokens: int) -> None:
    """Each mount gets its roles and a policy with a deny rule. One further policy has a mistake, which the check must find."""
    enable: list[Request] = []
    contents = [post("sys/policies/acl/mistake", {"policy": 'path "m0/shop/*" { policy = "deny" }'})]
    for index in range(mounts):
        mount_type, folder, fields = MOUNT_TYPES[index % len(MOUNT_TYPES)]
        table, kind = mount_type.split("/")
        path = f"auth/m{index}" if table == "auth" else f"m{index}"
        enable.append(post(f"sys/{table}/m{index}", {"type": kind}))
        if kind == "pki":
            contents.append(post(f"{path}/root/generate/internal", {"common_name": "Root", "key_type": "ec", "ttl": "760h"}))
        contents += [post(f"{path}/{folder}/r{role}", fields) for role in range(ROLES_PER_MOUNT)]
        policy = f'path "{path}/*" {{ policy = "read" }}\npath "{path}/{folder}/r0" {{ policy = "deny" }}'
        contents.append(post(f"sys/policies/acl/m{index}", {"policy": policy}))
    send_all(target, enable)
    send_all(target, contents)
    send_all(target, [post("auth/token/create-orphan", {"policies": ["m0"], "ttl": "24h"})] * tokens, clients=64)


def time_check(binary: Path, target: Target) -> float:
    env = os.environ | {"VAULT_ADDR": target.url, "VAULT_CACERT": str(target.ca), "VAULT_TOKEN": target.token}
    started = time.monotonic()
    result = subprocess.run([binary, "operator", "check", "-format=json"], env=env, capture_output=True, text=True, check=False)
    seconds = time.monotonic() - started
    if not result.stdout:
        sys.exit(f"the check failed: {result.stderr}")
    report = json.loads(result.stdout)
    # Hundreds of auth methods without a quota are more findings than a rule lists.
    not_checked = [entry for entry in report["not_checked"] if not entry["reason"].startswith("only the first")]
    if not_checked or [finding["id"] for finding in report["findings"]].count("deny-unmatched") != 1:
        sys.exit(f"the check was incomplete or wrong: {result.stdout}")
    return seconds


def run(args: argparse.Namespace) -> None:
    with running_cluster(args) as (cluster, _):
        target = Target(cluster.leader().url, cluster.api.ca, cluster.api.token)
        print(f"creating {args.mounts:,} mounts and {args.tokens:,} tokens", file=sys.stderr)
        fill(target, args.mounts, args.tokens)
        leader = cluster.leader()
        leader.reset_peak()
        before = leader.resident_mib()
        times = [time_check(args.binary.resolve(), target) for _ in range(args.rounds)]
        growth = leader.resident_mib("VmHWM") - before
    row = [number(args.mounts), number(args.tokens), number(times[0], 2), number(statistics.median(times), 2), number(growth)]
    print_table("operator check", ["Mounts and policies", "Tokens", "First run, s", "Median, s", "Growth of the leader, MiB"], [row])
    if args.json:
        args.json.write_text(json.dumps({"mounts": args.mounts, "tokens": args.tokens, "seconds": times, "growth_mib": growth}, indent=1))
    if max(times) > TARGET_SECONDS:
        sys.exit(f"the check took more than {TARGET_SECONDS} s")
