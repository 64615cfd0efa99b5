"""Three nodes with SoftHSM and KMIP listeners behind the sample HAProxy, which also has slots for three more: their replacements, or a DR site."""

import os
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kmip_client import Credential, create_scope, enable_engine
from servers import free_port, launcher

DR = "sys/replication/dr"
# The clients and other stages compete for the processors.
RAFT = {"performance_multiplier": 3}


class Site(launcher.Cluster):
    """Three nodes, each with its own copy of one SoftHSM token."""

    def __init__(self, home: Path, name: str) -> None:
        self.tokens = [launcher.SoftHsm(home / f"{name}-{n}-tokens", home / f"{name}-{n}.conf") for n in (1, 2, 3)]
        program = os.environ["STRONGROOM_BIN"]
        super().__init__([launcher.Node(program, home / f"{name}-{n}", free_port(), home, token.env) for n, token in enumerate(self.tokens, 1)])
        for node in self.nodes:
            node.kmip_port = free_port()

    def configure(self, hsm: launcher.SoftHsm, peers: Sequence[launcher.Node]) -> None:
        seal = {"lib": launcher.SOFTHSM, "token_label": "tests", "pin": "12345678", "key_label": "seal"}
        for node, token in zip(self.nodes, self.tokens, strict=True):
            token.copy_from(hsm)
            node.configure(peers, RAFT, seal={"pkcs11": seal})

    def create(self, hsm: launcher.SoftHsm) -> None:
        hsm.create("tests", "12345678", "seal")
        self.configure(hsm, self.nodes)
        self.start()
        self.initialize()
        self.call("POST", "sys/storage/raft/autopilot/configuration", {"server_stabilization_time": "1s"})
        self.wait_ready()

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()


class Deployment:
    def __init__(self, home: Path, check_interval: str | None) -> None:
        """`check_interval` replaces the sample's, which is also the time limit of a health check."""
        launcher.make_certificates(home)
        self.home, self.port, self.first, self.second = home, free_port(), Site(home, "first"), Site(home, "second")
        self.hsm = launcher.SoftHsm(home / "tokens", home / "hsm.conf")
        self.nodes = [*self.first.nodes, *self.second.nodes]
        sample, config = launcher.HAPROXY_CONFIG.read_text(), home / "haproxy.cfg"
        config.write_text(re.sub(r" inter \w+", f" inter {check_interval}", sample) if check_interval else sample)
        self.balancer = launcher.haproxy(config, free_port(), home, [node.host_port for node in self.nodes], home / "haproxy.log")
        self.balancer.env |= launcher.kmip_balancer_env(self.port, self.nodes)

    def start(self) -> None:
        self.first.create(self.hsm)
        enable_engine(self.first.call)
        self.credential: Credential = create_scope(self.first.call, "applications", self.home)
        self.balancer.start()
        self.wait_until_balanced(self.first.nodes)

    def wait_until_balanced(self, nodes: Sequence[launcher.Node]) -> None:
        """Waits until HAProxy sends KMIP clients to exactly these nodes. It sends no KMIP request, so that the caller's is the first."""

        def used_nodes() -> list[launcher.Node]:
            states = dict(re.findall(r"Server kmip/kmip-(\d) is (UP|DOWN)", self.balancer.log.read_text()))
            return [node for slot, node in enumerate(self.nodes, 1) if states.get(str(slot), "UP") == "UP"]

        self.balancer.wait_until(f"use {', '.join(node.name for node in nodes)}", lambda: used_nodes() == list(nodes))

    def kill_leader(self) -> None:
        """Returns at once: a node holds a request during the election, and HAProxy sends a refused connection to another node."""
        self.first.leader().kill()

    def replace_nodes(self) -> None:
        """As an autoscaling group does: it starts new nodes, waits for HAProxy's health check, and sends SIGTERM to all old ones."""
        self.second.configure(self.hsm, self.nodes)
        self.second.start()
        self.wait_until_balanced(self.nodes)
        with ThreadPoolExecutor() as pool:
            list(pool.map(launcher.Node.stop, self.first.nodes))

    def add_synchronous_secondary(self) -> None:
        """With another HSM key."""
        primary, secondary = self.first, self.second
        secondary.create(launcher.SoftHsm(self.home / "dr-tokens", self.home / "dr-hsm.conf"))
        primary.call("POST", f"{DR}/primary/enable", {})
        primary.call("PUT", "sys/policies/acl/dr-operator", {"policy": f'path "{DR}/secondary/*" {{ capabilities = ["update"] }}'})
        operator = primary.call("POST", "auth/token/create-orphan", {"type": "batch", "policies": ["dr-operator"]})["auth"]["client_token"]
        activation = primary.call("POST", f"{DR}/primary/secondary-token", {"id": "second"})["wrap_info"]["token"]
        secondary.call("POST", f"{DR}/secondary/enable", {"token": activation})
        secondary.api.token = operator
        launcher.wait_for("a complete copy", 90, lambda: status(secondary, f"{DR}/status")["promotable"])
        primary.call("POST", "sys/mounts/kmip/tune", {"dr_synchronous": True})
        launcher.wait_for("synchronous DR", 90, lambda: status(primary, f"{DR}/primary/synchronous")["state"] == "active")
        self.wait_until_balanced(self.first.nodes)

    def promote_secondary(self) -> None:
        self.second.call("POST", f"{DR}/secondary/promote", {})
        self.wait_until_balanced(self.second.nodes)


def status(site: Site, path: str) -> Any:
    return site.call("GET", path)["data"]


@contextmanager
def running_deployment(home: Path, check_interval: str | None) -> Iterator[Deployment]:
    deployment = Deployment(home, check_interval)
    try:
        deployment.start()
        yield deployment
    finally:
        deployment.balancer.kill()
        deployment.first.kill()
        deployment.second.kill()
