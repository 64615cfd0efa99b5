"""`--who-can`: the time of `policy who-can` on a cluster with many policies and entities."""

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

TARGET_SECONDS = 2
TEAMS = 100


def fill(target: Target, policies: int, entities: int) -> dict[str, int]:
    """Each entity has one application's policy and is in a team. All teams are in one group. Returns paths, each with the number of its readers."""
    rules = {
        "shared": 'path "kv/data/shared/*" { policy = "read" }',
        "home": 'path "kv/data/home/{{identity.entity.name}}/*" { policy = "write" }',
    }
    for app in range(policies):
        rules[f"app{app}"] = "\n".join(f'path "kv/{folder}/app{app}/*" {{ policy = "read" }}' for folder in ("data", "metadata", "subkeys"))
    send_all(target, [post("sys/mounts/kv", {"type": "kv-v2"})])
    send_all(target, [post(f"sys/policies/acl/{name}", {"policy": policy}) for name, policy in rules.items()])

    def create(requests: list[Request]) -> list[str]:
        return [response["data"]["id"] for response in send_all(target, requests, clients=32)]

    members = create([post("identity/entity", {"name": f"user{n}", "policies": [f"app{n % policies}"]}) for n in range(entities)])
    teams = create([post("identity/group", {"name": f"team{n}", "member_entity_ids": members[n::TEAMS]}) for n in range(TEAMS)])
    create([post("identity/group", {"name": "staff", "member_group_ids": teams, "policies": ["shared", "home"]})])
    return {"kv/app0/db": len(range(0, entities, policies)), "kv/home/user0/key": 1, "kv/shared/key": entities}


def time_report(binary: Path, target: Target, path: str, readers: int) -> float:
    env = os.environ | {"VAULT_ADDR": target.url, "VAULT_CACERT": str(target.ca), "VAULT_TOKEN": target.token}
    started = time.monotonic()
    result = subprocess.run([binary, "policy", "who-can", "-format=json", path], env=env, capture_output=True, text=True, check=False)
    seconds = time.monotonic() - started
    if result.returncode != 0:
        sys.exit(f"the report on {path} failed or is incomplete: {result.stderr}{result.stdout[-2000:]}")
    found = [entry["kind"] for entry in json.loads(result.stdout)["granted"]].count("entity")
    if found != readers:
        sys.exit(f"the report on {path} has {found} entities instead of {readers}")
    return seconds


def run(args: argparse.Namespace) -> None:
    with running_cluster(args) as (cluster, _):
        target = Target(cluster.leader().url, cluster.api.ca, cluster.api.token)
        print(f"creating {args.policies:,} policies and {args.entities:,} entities", file=sys.stderr)
        readers = fill(target, args.policies, args.entities)
        times = {path: [time_report(args.binary.resolve(), target, path, count) for _ in range(args.rounds)] for path, count in readers.items()}
    rows = [[path, number(readers[path]), number(statistics.median(seconds), 2), number(max(seconds), 2)] for path, seconds in times.items()]
    print_table("policy who-can", ["Path", "Entities with access", "Median, s", "Maximum, s"], rows)
    if args.json:
        args.json.write_text(json.dumps({"policies": args.policies, "entities": args.entities, "seconds": times}, indent=1))
    if max(map(max, times.values())) > TARGET_SECONDS:
        sys.exit(f"a report took more than {TARGET_SECONDS} s")
