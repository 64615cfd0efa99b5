"""`service_registration`, with a real Consul agent and a mock of Kubernetes."""

import json
import ssl
from urllib.parse import urlsplit

import pytest
from servers import Server, Vault, make_certificates, stand_in, wait_for
from test_import_storage import consul as consul_agent

SEAL = {"static": {"current_key_id": "1", "current_key": "01" * 32}}


def test_the_labels_of_the_pod_follow_the_node(tmp_path):
    labels = {}

    def api(request):
        assert (request.command, request.path) == ("PATCH", "/api/v1/namespaces/bank/pods/node-0")
        assert request.headers["Content-Type"] == "application/merge-patch+json"
        if request.headers["Authorization"] != "Bearer renewed":
            return 401, {}
        labels.update(json.loads(request.body)["metadata"]["labels"])
        return 200, {}

    def true_labels():
        return {name for name, value in labels.copy().items() if value == "true"}

    make_certificates(tmp_path, "DNS:localhost")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server-key.pem")
    (tmp_path / "ca.crt").symlink_to("ca.pem")
    (tmp_path / "token").write_text("expired")
    stanza = {"kubernetes": {"namespace": "bank", "service_account_dir": str(tmp_path)}}
    node = Server(tmp_path / "node", seal=SEAL, service_registration=stanza)
    with stand_in(api, tls) as url:
        env = {"KUBERNETES_SERVICE_HOST": "localhost", "KUBERNETES_SERVICE_PORT": str(urlsplit(url).port), "VAULT_K8S_POD_NAME": "node-0"}
        with node.started("not initialized", env):
            wait_for(lambda: "returned 401" in node.log.read_text())
            (tmp_path / "token").write_text("renewed\n")
            wait_for(lambda: true_labels() == {"vault-sealed"})
            node.init()
            wait_for(lambda: true_labels() == {"vault-initialized", "vault-active"})
        wait_for(lambda: labels["vault-active"] == "false")


@pytest.fixture
def consul(tmp_path):
    with consul_agent(tmp_path) as address:
        yield Vault(f"http://{address}")


@pytest.mark.full_tier
def test_consul_lists_a_node_only_after_the_other_cluster_has_left(tmp_path, consul):
    def passing():
        return {entry["Service"]["ID"]: entry["Service"]["Tags"] for entry in consul.ask("GET", "health/service/vault?passing")}

    consul.ask("PUT", "agent/service/register", {"ID": "source", "Name": "vault", "Tags": ["active"]})
    stanza = {"consul": {"address": consul.address, "service_tags": "blue", "service_meta": {"rack": "7"}}}
    with Server(tmp_path / "node", seal=SEAL, service_registration=stanza).started("not initialized") as node:
        own = f"vault:127.0.0.1:{node.port}"
        node.init()
        wait_for(lambda: "another cluster has a healthy instance of the service: source" in node.log.read_text())
        assert list(passing()) == ["source"]

        # The second is what a reinstalled agent does.
        for instance in ["source", own]:
            consul.ask("PUT", f"agent/service/deregister/{instance}")
            wait_for(lambda: passing() == {own: ["blue", "active", "initialized"]})
        assert consul.ask("GET", "agent/services")[own]["Meta"]["rack"] == "7"

        node.write("sys/seal")
        wait_for(lambda: not passing())
    assert consul.ask("GET", "agent/services") == {}


@pytest.mark.full_tier
def test_a_copied_api_addr_does_not_displace_the_original(tmp_path, consul):
    node = Server(tmp_path / "node", seal=SEAL, service_registration={"consul": {"address": consul.address}})
    instance = f"vault:127.0.0.1:{node.port}"
    check = {"CheckID": f"{instance}:vault-sealed-check", "TTL": "1h", "Status": "passing"}
    consul.ask("PUT", "agent/service/register", {"ID": instance, "Name": "vault", "Tags": ["original"], "Check": check})

    def tags():
        return consul.ask("GET", "agent/services")[instance]["Tags"]

    with node.started("each node needs its own api_addr"):
        assert tags() == ["original"]
    assert tags() == ["original"]
    with node.started("each node needs its own api_addr"):
        consul.ask("PUT", f"agent/check/fail/{check['CheckID']}")
        wait_for(lambda: tags() == ["standby"])
