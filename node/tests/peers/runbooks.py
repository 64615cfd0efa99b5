"""Clusters of Strongroom or Vault on which a test types the commands of Vault's runbooks, with Vault's CLI."""

import json
import os
import shutil
import subprocess

from servers import Server, launcher
from three_nodes import eventually

VAULT = os.environ.get("STRONGROOM_TEST_VAULT", "")


class Operator:
    """The operator of `size` nodes of `product`, strongroom or vault. `keys` are a threshold of unseal or recovery keys."""

    def __init__(self, product, home, size):
        self.is_vault, self.home, self.token, self.keys = product == "vault", home, "", []
        raft = {"performance_multiplier": 1, "autopilot_reconcile_interval": "500ms", "autopilot_update_interval": "500ms"} if self.is_vault else {}
        self.nodes = [Server(home / f"node-{n}", raft=raft, hcl="\n", program=VAULT if self.is_vault else None) for n in range(size)]
        self.cluster = launcher.Cluster(self.nodes)
        for node in self.nodes:
            node.env = {"HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}

    def attempt(self, node, *words):
        """The finished process."""
        env = {"HOME": str(self.home), "VAULT_ADDR": node.address, "VAULT_TOKEN": self.token, "VAULT_FORMAT": "json", "VAULT_MAX_RETRIES": "0"}
        return subprocess.run([VAULT, *map(str, words)], env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)

    def run(self, node, *words):
        """The JSON that the command prints, if any."""
        done = self.attempt(node, *words)
        assert done.returncode == 0, done.stderr + node.tail(10)
        return json.loads(done.stdout) if done.stdout.startswith("{") else None

    def refusal(self, node, *words):
        done = self.attempt(node, *words)
        assert done.returncode != 0, done.stdout
        return done.stderr

    def configure(self, node, seals):
        """`seals` is HCL."""
        (node.home / "more.hcl").write_text(f"{seals}\n")

    def restart(self, node, seals=None):
        """Without `seals`, the configuration stays as it is."""
        node.stop()
        if seals is not None:
            self.configure(node, seals)
        node.start()
        node.wait_until("read its data", lambda: "starting" not in warnings(node))

    def empty(self, node, seals=None):
        """Restarts the node without its data."""
        node.kill()
        shutil.rmtree(node.home / "data")
        (node.home / "data").mkdir(0o700)
        self.restart(node, seals)

    def unseal(self, node, *flags):
        for key in self.keys:
            self.run(node, "operator", "unseal", *flags, "--", key)

    def create(self, seals=""):
        """Starts the cluster, and writes the secret `kv/a`."""
        first, *others = self.nodes
        for node in self.nodes:
            self.configure(node, seals)
        self.cluster.start()
        keys = self.cluster.api.initialize(first.url, 3, 2)
        self.token, self.keys = keys["root_token"], (keys.get("keys_base64") or keys["recovery_keys_base64"])[:2]
        self.cluster.api.token = self.token
        if not seals:
            self.unseal(first)
        eventually(lambda: self.request(first, "POST", "sys/storage/raft/autopilot/configuration", {"server_stabilization_time": "1s"}) or True)
        self.request(first, "POST", "sys/mounts/kv", {"type": "kv", "seal_wrap": True})
        self.write(first, "original")
        for node in others:
            self.run(node, "operator", "raft", "join", first.url)
            if not seals:
                self.unseal(node)
        self.cluster.wait_ready()
        return self

    def wait_until_replicated(self):
        def applied(node):
            return node.ask("GET", "sys/leader")["raft_applied_index"]

        index = applied(self.cluster.leader())
        eventually(lambda: all(applied(node) >= index for node in self.nodes), 60)

    def request(self, node, method, path, body=None):
        node.token = self.token
        return node.ask(method, path, body)

    def write(self, node, value):
        eventually(lambda: self.request(node, "POST", "kv/a", {"value": value}) or True, 60)

    def read(self, node):
        """Waits until the node serves."""
        return eventually(lambda: self.request(node, "GET", "kv/a")["data"]["value"], 60)


def status(node):
    return node.ask("GET", "sys/seal-status")


def warnings(node):
    return "; ".join(node.http("GET", "/v1/sys/seal-status").json().get("warnings") or [])
