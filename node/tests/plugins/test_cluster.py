"""Plugins run on the leader of three nodes behind HAProxy, and follow the leadership. The tests share one cluster, in this order."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from hosts import Host, is_running, launcher, static_seal
from servers import Vault, free_port, make_certificates
from three_nodes import eventually
from traffic import Traffic


class Site(Vault):
    """Its own requests go through HAProxy. Three more nodes are configured, to replace the first three."""

    def __init__(self, home):
        make_certificates(home)
        settings = {"plugins": home / "plugins", "tls": home, "seal": static_seal(), "enable_response_header_raft_node_id": True}
        self.all = []
        for number in range(6):
            self.all.append(Host(home / f"node-{number}", peers=self.all, raft={"performance_multiplier": 3}, **settings))
        self.nodes = self.all[:3]
        self.balancer = launcher.haproxy(launcher.HAPROXY_CONFIG, free_port(), home, [node.host_port for node in self.all], home / "haproxy.log")
        super().__init__(f"https://127.0.0.1:{self.balancer.port}", ca=f"{home}/ca.pem")

    def start(self):
        first = self.nodes[0]
        launcher.Cluster([first]).start()
        self.token = first.initialize().token
        for node in self.all:
            node.token = self.token
        first.write("sys/storage/raft/autopilot/configuration", server_stabilization_time="1s")
        self.balancer.start()
        self.heal()
        first.mount("moving")

    def heal(self):
        """Starts what is not running, and waits until a node may fail."""
        launcher.Cluster(self.nodes).start()
        eventually(lambda: all(node.read("sys/storage/raft/autopilot/state")["failure_tolerance"] for node in self.nodes))

    def leader(self, but=None):
        return eventually(lambda: next((node for node in self.nodes if node is not but and node.ask("GET", "sys/leader")["is_self"]), None))

    def assert_only_the_leader_runs_it(self):
        eventually(lambda: [len(node.plugin_pids()) for node in self.nodes] == [node is self.leader() for node in self.nodes])


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("site").resolve())
    try:
        site.start()
        yield site
    finally:
        for process in (site.balancer, *site.all):
            process.kill()


def test_followers_forward_to_the_leaders_plugin(site):
    site.assert_only_the_leader_runs_it()
    for writer, reader in zip(site.nodes, [*site.nodes[1:], site.nodes[0]], strict=True):
        writer.write("moving/kv/a", by=writer.name)
        assert reader.read("moving/kv/a") == {"by": writer.name}
        assert writer.http("GET", "/v1/moving/open/exact").ok and writer.http("GET", "/v1/moving/echo/x").status_code == 403
        assert writer.http("HEAD", "/v1/moving/open/exact").status_code == 200
        lease_id = writer.ask("GET", "moving/creds/a")["lease_id"]
        reader.write("sys/leases/renew", lease_id=lease_id)
        reader.write("sys/leases/revoke", lease_id=lease_id, sync=True)
        assert not writer.live_passwords("moving")
    assert [node.read("moving/process")["pid"] for node in site.nodes] == site.leader().plugin_pids() * 3
    site.assert_only_the_leader_runs_it()


def test_a_former_leaders_plugin_cannot_write(site):
    """The plugin keeps running while its node is suspended, so its writes are waiting when the node resumes."""
    old = site.leader()
    (pid,) = old.plugin_pids()
    old.write("moving/background")
    eventually(lambda: old.read("moving/kv/background") == {"pid": pid})
    os.kill(old.pid, signal.SIGSTOP)
    try:
        new = site.leader(but=old)
        eventually(lambda: new.write("moving/kv/background", by="the new leader") or True)
        assert is_running(pid)
    finally:
        os.kill(old.pid, signal.SIGCONT)
    eventually(lambda: not is_running(pid))
    site.heal()
    assert [node.read("moving/kv/background") for node in site.nodes] == [{"by": "the new leader"}] * 3
    site.assert_only_the_leader_runs_it()


def test_a_killed_leader_leaves_no_plugin_and_its_leases_are_revoked(site):
    old = site.leader()
    issued = old.ask("GET", "moving/creds/a")
    (pid,) = old.plugin_pids()
    old.kill()
    eventually(lambda: not is_running(pid))
    new = site.leader(but=old)
    assert eventually(lambda: new.live_passwords("moving")) == [issued["data"]["password"]]
    new.write("sys/leases/revoke", lease_id=issued["lease_id"], sync=True)
    assert not new.live_passwords("moving")
    site.heal()
    site.assert_only_the_leader_runs_it()


def test_replacing_all_nodes_fails_no_request(site):
    api = launcher.Api(site.ca)
    api.token = site.token
    traffic, old, new, issued = Traffic(api, site.balancer.port, "moving/kv"), site.nodes, site.all[3:], []

    def wait_for_requests():
        count = len(traffic.durations) + 50
        eventually(lambda: len(traffic.durations) >= count)

    eventually(lambda: site.read("moving/echo/x"))
    (pid,) = site.leader().plugin_pids()
    with traffic.running(lambda: issued.append(site.read("moving/creds/a")["password"])):
        wait_for_requests()
        launcher.Cluster(new).start()
        eventually(lambda: {node.name for node in new} <= traffic.responders)
        with ThreadPoolExecutor() as pool:
            list(pool.map(Host.stop, old))
        site.nodes = new
        wait_for_requests()
    assert not traffic.failures and not is_running(pid)
    # A request that had been sent twice would have left a password that no client knows.
    assert site.leader().live_passwords("moving") == sorted(issued)
    site.assert_only_the_leader_runs_it()
