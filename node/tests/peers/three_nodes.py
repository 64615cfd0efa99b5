"""A cluster whose leader a test can kill."""

import os
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from servers import Refused, Server, Vault, launcher, make_certificates


def eventually(attempt, seconds=180):
    """The first true result. An error response or a broken connection counts as false."""
    errors = [None]

    def guarded():
        try:
            return attempt()
        except (Refused, OSError) as error:
            errors[0] = error
            return None

    result = launcher.poll(guarded, seconds, 0.2)
    assert result, f"timed out; the last error was {errors[0]}"
    return result


class ThreeNodes(Vault):
    """After `heal`, its requests go to a follower."""

    def __init__(self, home, **settings):
        make_certificates(home)
        super().__init__("", ca=f"{home}/ca.pem")
        seal = {"static": {"current_key_id": "tests", "current_key": os.urandom(32).hex()}}
        self.nodes, self.leader = [], None
        for number in range(3):
            self.nodes.append(Server(home / f"node-{number}", home, {"performance_multiplier": 3}, peers=self.nodes, seal=seal, **settings))
            self.nodes[-1].env = {"AWS_EC2_METADATA_DISABLED": "true"}

    def start(self):
        first = self.nodes[0]
        launcher.Cluster([first]).start()
        self.token = first.init().token
        eventually(lambda: first.write("sys/storage/raft/autopilot/configuration", server_stabilization_time="1s") or True)
        self.heal()

    def kill_leader(self):
        self.leader.kill()

    def heal(self):
        """Starts what was killed, and waits until a node may fail again."""
        for node in self.nodes:
            node.token = self.token
            node.start()
        cluster = launcher.Cluster(self.nodes)
        cluster.api.token = self.token
        cluster.wait_ready()
        eventually(lambda: all(node.read("sys/storage/raft/autopilot/state")["failure_tolerance"] for node in self.nodes))
        self.leader = cluster.leader()
        self.address = next(node.address for node in self.nodes if node is not self.leader)


@contextmanager
def three_nodes():
    with TemporaryDirectory() as home:
        cluster = ThreeNodes(Path(home))
        try:
            cluster.start()
            yield cluster
        finally:
            for node in cluster.nodes:
                node.kill()
