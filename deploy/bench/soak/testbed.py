"""A primary behind HAProxy with continuous backup and a DR secondary, and what an operator does to them."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import launcher
from backup import BACKUP
from clients import Target
from cluster import STRONGROOM_PORT, Cluster
from launcher import Error, Node, wait_for
from sites import OPERATOR_POLICY, SECONDARY_PORT, Sites

AUTOPILOT = "sys/storage/raft/autopilot/state"
REWRAP = "sys/sealwrap/rewrap"
KEYS = "sys/sealwrap/keys"
REDIS_PORT = STRONGROOM_PORT + 1
SEAL_KEYS = [f"seal-{n}" for n in range(1, 5)]
WAIT_SECONDS = 180
# Values that change all the time are rewrapped with one command each.
REWRAP_SECONDS = 600


def edit(file: Path, pattern: str, replacement: str) -> None:
    text, count = re.subn(pattern, replacement, file.read_text())
    if not count:
        raise Error(f"{file} has no match for {pattern}")
    file.write_text(text)


def create_nodes(binary: Path, home: Path, port: int, count: int) -> list[Node]:
    """Their tokens already hold SEAL_KEYS, because a token cannot be copied over one that is in use."""
    launcher.make_certificates(home / "tls")
    site = launcher.Site(binary, home, port, range(1, count + 1))
    site.create()
    for n, label in enumerate(SEAL_KEYS, 1):
        site.golden.generate_key("strongroom-demo", site.pin.read_text(), label, launcher.SOFTHSM, f"{n:02x}")
    for node, hsm in zip(site.nodes, site.hsms, strict=True):
        hsm.copy_from(site.golden)
        edit(node.config, r'listener "tcp" \{', r"\g<0>\n  telemetry { unauthenticated_metrics_access = true }")
    return list(site.nodes)


class Testbed:
    def __init__(self, binary: Path, work: Path, stack: contextlib.ExitStack) -> None:
        self.binary, self.work, self.backup, self.audit = binary, work, work / "backup", work / "audit.log"
        own = create_nodes(binary, work / "primary", STRONGROOM_PORT, 7)
        other = create_nodes(binary, work / "secondary", SECONDARY_PORT, 3)
        self.nodes = {f"{node.home.parent.name}/{node.name}": node for node in own + other}
        for node in self.nodes.values():
            stack.callback(node.kill)
        # The spare is for the restore at the end.
        self.successors, self.spare = own[3:6], own[6]
        edit(self.spare.config, r"retry_join \{[^}]*\}", "")
        self.seal_keys = iter(SEAL_KEYS)
        self.primary, self.secondary = Cluster("primary", own[:3], []), Cluster("secondary", other, [])
        self.primary.wait_ready()
        self.secondary.wait_ready()

        call = self.primary.call
        call("PUT", "sys/audit/file", {"type": "file", "options": {"file_path": str(self.audit)}})
        policy = OPERATOR_POLICY + "".join(f'\npath "{path}" {{ capabilities = ["read", "sudo"] }}' for path in (AUTOPILOT, REWRAP, KEYS))
        call("PUT", "sys/policies/acl/dr-operator", {"policy": policy})
        token = call("POST", "auth/token/create-orphan", {"type": "batch", "policies": ["dr-operator"]})["auth"]["client_token"]
        self.sites = Sites(self.primary, self.secondary, work, token)
        self.sites.attach()
        self.secondary.api.token = token
        self.backup.mkdir()
        # Short chains, so that retention is at work for most of the run.
        call("PUT", f"{BACKUP}/config", {"storage_type": "local", "path_prefix": str(self.backup), "base_interval": "2m", "retain": 2})

        config = Path(shutil.copy(launcher.HAPROXY_CONFIG, work))
        edit(config, r"( +server node-)3(.*_NODE_)3(.*\n)", "".join(rf"\g<1>{n}\g<2>{n}\g<3>" for n in range(3, 7)))
        haproxy = launcher.haproxy(config, STRONGROOM_PORT, work / "primary/tls", [node.host_port for node in own[:6]], work / "haproxy.log")
        stack.callback(haproxy.stop)
        haproxy.start()
        # HAProxy takes a server to be up until its first check.
        haproxy.wait_until("check its servers", lambda: all(f"{node.name} is DOWN" in haproxy.tail(100) for node in self.successors))
        self.target = Target(f"https://127.0.0.1:{STRONGROOM_PORT}", self.primary.api.ca, "")

        # Each lease is an account in Redis.
        self.redis_password = os.urandom(16).hex()
        (work / "redis.conf").write_text(f'bind 127.0.0.1\nport {REDIS_PORT}\ndir "{work}"\nsave ""\nrequirepass {self.redis_password}\n')
        redis = launcher.Process(["redis-server", work / "redis.conf"], REDIS_PORT, work / "redis.log", os.environ)
        stack.callback(redis.stop)
        redis.start()
        redis.wait_until("listen", lambda: launcher.listens(REDIS_PORT))

    def redis_users(self) -> list[str]:
        return launcher.run(["redis-cli", "-p", str(REDIS_PORT), "acl", "users"], REDISCLI_AUTH=self.redis_password).split()

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Through HAProxy, with the root token."""
        return self.primary.api.call(method, f"{self.target.url}/v1/{path}", body, timeout=100)

    def cli(self, *words: str, url: str = "", meanwhile: Callable[[], None] = lambda: None) -> None:
        env = {"PATH": os.environ["PATH"], "VAULT_ADDR": url or self.target.url, "VAULT_CACERT": str(self.target.ca), "VAULT_TOKEN": self.primary.api.token}
        log = self.work / "cli.log"
        with log.open("w") as out:
            process = subprocess.Popen([self.binary, *words], env=env, cwd=self.work, stdin=subprocess.DEVNULL, stdout=out, stderr=out, process_group=0)

        def has_exited() -> bool:
            meanwhile()
            return process.poll() is not None

        try:
            launcher.poll(has_exited, 900)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
        if process.wait():
            raise Error(f"`{' '.join(words)}` exited with {process.returncode}: {log.read_text()}")

    def replace_primary(self) -> None:
        """With `operator replace`. Its hooks ask for each step with a file, so that the nodes remain children of this process."""

        def serve_hooks() -> None:
            for node in (*self.primary.nodes, *self.successors):
                for name, action in (("start", node.start), ("stop", node.stop)):
                    if (request := self.work / f"{node.name}.{name}").exists():
                        action()
                        request.unlink()

        hooks = (f"-{name}=touch $NODE.{name}; while [ -e $NODE.{name} ]; do sleep 0.1; done" for name in ("start", "stop"))
        pairs = (f"{old.name}={new.name}" for old, new in zip(self.primary.nodes, self.successors, strict=True))
        self.cli("operator", "replace", *hooks, *pairs, meanwhile=serve_hooks)
        self.primary.nodes = self.successors
        self.primary.wait_ready()

    def replace_secondary(self) -> None:
        """The manual's other way: the same name with an empty disk."""

        def is_whole() -> bool:
            state = self.secondary.call("GET", AUTOPILOT)["data"]
            return bool(state["healthy"] and state["failure_tolerance"])

        for node in self.secondary.nodes:
            node.stop()
            shutil.rmtree(node.home / "data")
            (node.home / "data").mkdir(0o700)
            node.start()
            self.secondary.wait_unsealed()
            wait_for(f"the vote of the secondary's {node.name}", WAIT_SECONDS, is_whole, 1)

    def rotate_seal_keys(self) -> None:
        label = next(self.seal_keys)
        for node in self.nodes.values():
            edit(node.config, r"\bkey_label *=.*", f'key_label = "{label}"')
            if pid := node.live_pid():
                os.kill(pid, signal.SIGHUP)

        def is_rewrapped(cluster: Cluster) -> bool:
            active = [key["label"] for key in cluster.call("GET", KEYS)["data"]["keys"] if key["state"] == "active"]
            return active == [label] and bool(cluster.call("GET", REWRAP)["data"]["fully_wrapped"])

        wait_for(f"the rewrap under {label}", REWRAP_SECONDS, lambda: is_rewrapped(self.primary) and is_rewrapped(self.secondary), 1)

    def rotate_other_keys(self) -> None:
        for path in ("sys/rotate", "sys/rotate/root", "sys/rotate/cluster-ca", "transit/keys/soak/rotate"):
            self.call("POST", path, {})
