"""A cluster configured as in production: KV 2 with seal wrap, a policy token and a file audit device."""

import argparse
import contextlib
import os
import shutil
import time
from dataclasses import dataclass
from pathlib import Path

from clients import Request, Target, post, send_all
from cluster import STRONGROOM_PORT, Cluster, Node, bao_cluster, strongroom_cluster, vault_cluster, wait_for

COMPARE_PORT = 18500
DATA = "secret/data"
READ = Request("GET", f"{DATA}/key-0000001")
# Short on purpose: what large policies cost is measured by --layers.
POLICY = f'path "{DATA}/*" {{ capabilities = ["create", "read", "update"] }}'


@dataclass
class Deployment:
    cluster: Cluster
    # Has the policies `default` and POLICY.
    token: str
    # All nodes append to it: they share this machine.
    audit_file: Path

    def target(self, node: Node, token: str) -> Target:
        return Target(node.url, self.cluster.api.ca, token)

    def settle(self) -> None:
        """Waits up to 5 s until the cluster uses less than a fifth of a core, so that abandoned requests do not slow down the next measurement."""
        for _ in range(25):
            before = self.cluster.processor_seconds()
            time.sleep(0.2)
            if self.cluster.processor_seconds() - before < 0.04:
                return

    def read_on_each_node(self) -> None:
        """A node's first audited request waits a second for the lock of the shared audit file, which must not be measured."""
        self.cluster.wait_for_each("serve a read", lambda url: self.cluster.api.call("GET", f"{url}/v1/{READ.path}"))

    def discard_audit(self) -> None:
        """Frees the disk, and spares the next measurement the writeback."""
        os.truncate(self.audit_file, 0)


def start_strongrooms(args: argparse.Namespace, work: Path, stack: contextlib.ExitStack) -> list[Cluster]:
    """A cluster of --binary, and one of --compare if that is given."""
    clusters = []
    for name, binary, port in (("Strongroom", args.binary, STRONGROOM_PORT), ("Compared", args.compare, COMPARE_PORT)):
        if binary:
            (work / name).mkdir()
            cluster, _ = strongroom_cluster(argparse.Namespace(**{**vars(args), "binary": binary.resolve()}), work / name, port)
            stack.callback(cluster.stop)
            cluster.name = name
            clusters.append(cluster)
    return clusters


def start_peers(args: argparse.Namespace, strongroom: Cluster, work: Path, stack: contextlib.ExitStack) -> tuple[list[Cluster], dict[str, str]]:
    """Clusters of Vault and OpenBao with the certificates of `strongroom`, and why one was skipped."""
    ca = strongroom.api.ca
    assert ca, "the cluster has no CA"
    clusters, skipped = [], {}
    for name, binary, start, hint in (
        ("Vault", args.vault, vault_cluster, "neither --vault nor STRONGROOM_TEST_VAULT is set; deploy/bench/run installs it with micromamba"),
        ("OpenBao", args.bao, bao_cluster, "--bao is not set"),
    ):
        if not binary or not shutil.which(binary):
            skipped[name] = f"{binary} is not an executable file" if binary else hint
            continue
        cluster = start(args, work, ca.parent)
        stack.callback(cluster.stop)
        cluster.name = name
        clusters.append(cluster)
    return clusters, skipped


def deploy(args: argparse.Namespace, cluster: Cluster, work: Path) -> Deployment:
    """Writes --keys secrets, named as kv.lua expects them. The mount has seal wrap if the server supports it."""
    cluster.wait_ready()
    url, call = cluster.leader().url, cluster.api.call
    call("POST", f"{url}/v1/sys/mounts/secret", {"type": "kv", "seal_wrap": "wrapped" in cluster.mounts, "options": {"version": "2"}})
    call("PUT", f"{url}/v1/sys/policies/acl/application", {"policy": POLICY})
    token = call("POST", f"{url}/v1/auth/token/create", {"policies": ["application"]})["auth"]["client_token"]
    # Vault and OpenBao refuse requests while they initialize a KV 2 mount.
    wait_for(f"the KV mount of {cluster.name}", 30, lambda: call("GET", f"{url}/v1/secret/config"))
    secret = {"data": {"value": "x" * args.size}}
    send_all(Target(url, cluster.api.ca, token), [post(f"{DATA}/key-{n:07d}", secret) for n in range(1, args.keys + 1)])
    audit_file = work / f"{cluster.name}.audit"
    call("PUT", f"{url}/v1/sys/audit/file", {"type": "file", "options": {"file_path": str(audit_file)}})
    call("GET", f"{url}/v1/{READ.path}")
    wait_for(f"an audit record of {cluster.name}", 10, lambda: READ.path in audit_file.read_text())
    return Deployment(cluster, token, audit_file)


def key_value(args: argparse.Namespace, deployment: Deployment, operation: str) -> list[str]:
    """The arguments of kv.lua for "get" or "put"."""
    return [deployment.token, DATA, operation, str(args.keys), str(args.size), "0"]
