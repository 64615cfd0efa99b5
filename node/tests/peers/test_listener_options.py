"""A listener's API options hold on TCP and on a Unix socket, also for requests that a follower forwards."""

import json
import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest
from servers import Refused, Server, Vault, free_port, listens, wait_for

SEAL = {"static": {"current_key_id": "1", "current_key": "ab" * 32}}
OPTIONS = """
  tls_disable = true
  chroot_namespace = "team"
  redact_addresses = true
  redact_cluster_name = "true"
  redact_version = true
  max_token_header_size = 500
  custom_response_headers {
    "default" = { "X-Kind" = ["any", "other"] }
    "4xx" = { "X-Kind" = ["client"] }
    "404" = { "X-Kind" = ["missing"] }
  }
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The leader, a follower, and the addresses of its listeners with OPTIONS."""
    home, port = tmp_path_factory.mktemp("f"), free_port()
    listeners = f'listener "tcp" {{\naddress = "127.0.0.1:{port}"{OPTIONS}}}\nlistener "unix" {{\naddress = "{home}/s"{OPTIONS}}}'
    with Server(tmp_path_factory.mktemp("leader"), seal=SEAL).started(graceful=False) as leader:
        leader.init()
        leader.write("sys/namespaces/team")
        raft = {"retry_join": [{"leader_api_addr": leader.url}], "retry_join_as_non_voter": True}
        with Server(home, raft=raft, hcl=listeners, seal=SEAL).started(graceful=False) as follower:
            wait_for(lambda: follower.http("GET", "/v1/sys/health?standbyok=true").ok)
            yield leader, follower, {socket.AF_INET: ("127.0.0.1", port), socket.AF_UNIX: f"{home}/s"}


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_UNIX])
def test_options_through_a_follower(cluster, family):
    leader, _, addresses = cluster

    def call(method, path, body=None, token=leader.token):
        with closing(HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(family)
            connection.sock.connect(addresses[family])
            connection.request(method, f"/v1/{path}", body and json.dumps(body), {"X-Vault-Token": token} if token else {})
            response = connection.getresponse()
            return response.status, response.getheader("X-Kind"), json.loads(response.read() or "{}")

    mount = f"kv{family.value}"
    assert call("POST", f"sys/mounts/{mount}", {"type": "kv"})[:2] == (204, "any; other")
    assert call("POST", f"{mount}/a", {"v": "1"})[0] == 204
    assert leader.read(f"team/{mount}/a") == call("GET", f"{mount}/a")[2]["data"] == {"v": "1"}
    pytest.raises(Refused, leader.read, f"{mount}/a")
    assert call("GET", "sys/storage/raft/configuration")[0] == 400

    assert call("GET", f"{mount}/b")[:2] == (404, "missing")
    assert call("GET", f"{mount}/a", token="x" * 500)[:2] == (403, "client")
    assert call("GET", f"{mount}/a", token="x" * 501)[:2] == (400, "client")

    for path, field in [("sys/leader", "leader_address"), ("sys/seal-status", "version"), ("sys/seal-status", "cluster_name")]:
        status, _, body = call("GET", path, token=None)
        assert status == 200 and not body.get(field)
        assert leader.http("GET", f"/v1/{path}").json()[field]


def test_no_redirect_can_lead_into_a_confined_listener(cluster):
    leader, follower, _ = cluster
    headers = {"X-Vault-Token": leader.token, "X-Vault-No-Request-Forwarding": "true"}
    assert follower.http("POST", "/v1/cubbyhole/a", json={"v": "1"}, headers=headers, allow_redirects=False).status_code == 204


def test_a_client_at_the_cluster_port_is_logged(cluster):
    leader, *_ = cluster
    with socket.create_connection(("127.0.0.1", leader.port + 1), 60) as stream:
        stream.sendall(b"GET /v1/sys/health HTTP/1.1\r\n\r\n")
        wait_for(lambda: "a handshake on the cluster port failed" in leader.log.read_text())


def test_diagnose_does_not_guess_the_seal_health_behind_a_confined_listener(tmp_path):
    port = free_port()
    second = f'listener "tcp" {{\naddress = "127.0.0.1:{port}"\ntls_disable = true\n}}'
    with Server(tmp_path, listener={"chroot_namespace": "team"}, hcl=second, seal=SEAL).started(graceful=False) as node:
        wait_for(lambda: listens(port))
        Vault(f"http://127.0.0.1:{port}").init()
        wait_for(lambda: node.http("GET", "/v1/sys/health").ok)
        _, *words = node.command("operator", "diagnose")
        assert "[ success ] Seal" in node.cli(*words).stdout
        assert "does not report the health of its seals" in node.cli(*words[:-1]).stdout


def test_a_listener_for_metrics_only(tmp_path):
    telemetry = {"unauthenticated_metrics_access": True, "metrics_only": True, "metrics_path": "/metrics"}
    with Server(tmp_path, listener={"telemetry": telemetry}, seal=SEAL).started("every listener has", graceful=False) as node:
        assert [node.http("GET", path).status_code for path in ["/metrics", "/v1/sys/metrics", "/v1/sys/init"]] == [200, 200, 404]


def test_a_rolled_back_switchover_keeps_a_redacted_address(tmp_path):
    dr = "sys/replication/dr"
    primary, secondary = (Server(tmp_path / name, listener={"redact_addresses": True}, seal=SEAL) for name in "ab")
    with primary.started(graceful=False), secondary.started(graceful=False):
        own, other = (f"127.0.0.1:{site.init().port + 1}" for site in (primary, secondary))
        primary.write(f"{dr}/primary/enable", primary_cluster_addr=own)
        # The checks do not see that the secondary will deny the promotion.
        rule = {"capabilities": ["update"], "denied_parameters": {"primary_cluster_addr": [f"*{other}"]}}
        primary.write("sys/policies/acl/dr", policy=json.dumps({"path": {f"{dr}/secondary/*": rule}}))
        token = primary.write("auth/token/create-orphan", type="batch", policies=["dr"])["auth"]["client_token"]
        key = secondary.write(f"{dr}/secondary/generate-public-key")["data"]["secondary_public_key"]
        activation = primary.write(f"{dr}/primary/secondary-token", id="b", secondary_public_key=key)["data"]["token"]
        secondary.write(f"{dr}/secondary/enable", token=activation)

        flags = [f"-secondary-address={secondary.url}", f"-dr-token={token}", f"-primary-cluster-addr={other}"]
        # The checks refuse it until the secondary has caught up.
        wait_for(lambda: "rolled back" in primary.cli("operator", "dr", "switchover", *flags).stderr)
        assert primary.read(f"{dr}/status")["primary_cluster_addr"] == own
        assert not Vault(primary.url).read(f"{dr}/status")["primary_cluster_addr"]
