"""The Kubernetes secrets engine with a real kube-apiserver: what its tokens may do, what it creates, and what faults leave behind."""

import json
import os
from base64 import urlsafe_b64decode
from functools import partial

import pytest
from faults import http_proxy
from interruptions import FAULTS, NAMES, interrupt_each_step, revoke_all
from kube import RBAC, READ_PODS, kube_apiserver
from servers import Refused, dev_server, wait_for
from three_nodes import three_nodes

pytestmark = pytest.mark.full_tier

GENERATED = {"generated_role_rules": json.dumps({"rules": READ_PODS})}
YAML_RULES = "rules:\n- apiGroups: ['']\n  resources:\n    - pods # only these\n  verbs: [list]\n"
CLUSTER_ROLE = {"kubernetes_role_type": "ClusterRole"}
# A role's settings, and whether the binding is cluster-wide.
MODES = {
    "existing role": ({"kubernetes_role_name": "local"}, False),
    "existing cluster role": ({"kubernetes_role_name": "read-pods"} | CLUSTER_ROLE, False),
    "existing cluster role everywhere": ({"kubernetes_role_name": "read-pods"} | CLUSTER_ROLE, True),
    "generated role": ({"generated_role_rules": YAML_RULES}, False),
    "generated cluster role": (GENERATED | CLUSTER_ROLE, False),
    "generated cluster role everywhere": (GENERATED | CLUSTER_ROLE, True),
}


@pytest.fixture(scope="module")
def kube():
    with kube_apiserver() as started:
        yield started


@pytest.fixture(scope="module")
def real_vault():
    with dev_server(os.environ.get("STRONGROOM_TEST_VAULT") or pytest.skip("STRONGROOM_TEST_VAULT is not set")) as started:
        yield started


@pytest.fixture
def name(kube):
    """A namespace with the account `app` and the role `local`. Tests name their mount after it."""
    name = kube.namespace(next(NAMES), team="shop")
    kube.create(f"/api/v1/namespaces/{name}/serviceaccounts", "app")
    kube.create(f"{RBAC}/namespaces/{name}/roles", "local", rules=READ_PODS)
    return name


def mount(server, kube, name, role, url=None):
    server.write(f"sys/mounts/{name}", type="kubernetes")
    server.write(f"{name}/config", **kube.config() | {"kubernetes_host": url or kube.url})
    server.write(f"{name}/roles/r", **{"allowed_kubernetes_namespaces": [name], "token_default_ttl": "1h"} | role)


def everything(kube, name):
    return kube.manifests(name) | kube.manifests(None)


def test_a_token_for_an_existing_account_has_the_requested_claims(server, kube, name):
    before = kube.objects(name)
    mount(server, kube, name, {"service_account_name": "app", "token_max_ttl": "2h"})
    assert kube.accepts(server.write(f"{name}/creds/r")["data"]["service_account_token"])
    lease = server.write(f"{name}/creds/r", ttl="3h", audiences="shop")
    claims = json.loads(urlsafe_b64decode(lease["data"]["service_account_token"].split(".")[1] + "=="))
    assert (claims["sub"], claims["aud"], claims["exp"] - claims["iat"]) == (f"system:serviceaccount:{name}:app", ["shop"], 7200)
    assert not lease["renewable"]
    revoke_all(server, name)
    assert kube.objects(name) == before


@pytest.mark.parametrize("mode", MODES)
def test_a_token_has_the_rights_of_its_role_until_it_is_revoked(server, kube, name, mode):
    (role, everywhere), before = MODES[mode], everything(kube, name)
    mount(server, kube, name, role)
    token = server.write(f"{name}/creds/r", cluster_role_binding=everywhere)["data"]["service_account_token"]
    wait_for(lambda: kube.lists_pods(token, name))
    assert kube.lists_pods(token, "default") == everywhere
    assert kube.call("GET", f"/api/v1/namespaces/{name}/secrets", token=token).status_code == 403
    revoke_all(server, name)
    assert everything(kube, name) == before
    wait_for(lambda: not kube.lists_pods(token, name))


@pytest.mark.parametrize("mode", MODES)
def test_objects_are_those_that_vault_creates(server, real_vault, kube, name, mode):
    role, everywhere = MODES[mode]
    extras = {"name_template": name, "extra_labels": {"team": "shop"}, "extra_annotations": {"note": '"}, "a": {"\\\n'}}
    results = []
    for each in (real_vault, server):
        mount(each, kube, name, role | extras)
        data = each.write(f"{name}/creds/r", cluster_role_binding=everywhere)["data"]
        created = {path: manifest for path, manifest in everything(kube, name).items() if path.endswith(name)}
        for manifest in created.values():
            metadata = manifest["metadata"]
            owners = [(owner["kind"], owner["name"]) for owner in metadata.get("ownerReferences", [])]
            # Each product names itself in these labels.
            labels = {key: value for key, value in metadata["labels"].items() if not key.startswith("app.kubernetes.io/")}
            manifest["metadata"] = labels, metadata["annotations"], owners
        results.append((data | {"service_account_token": ""}, created))
        revoke_all(each, name)
    assert results[1] == results[0]


def test_a_selector_admits_only_namespaces_with_its_labels(server, kube, name):
    mount(server, kube, name, GENERATED | {"allowed_kubernetes_namespaces": [], "allowed_kubernetes_namespace_selector": "matchLabels:\n  team: shop"})
    assert server.write(f"{name}/creds/r", kubernetes_namespace=name)
    for other in ("default", "missing", f"default/../{name}", f"{name}?a="):
        with pytest.raises(Refused):
            server.write(f"{name}/creds/r", kubernetes_namespace=other)
    assert not kube.objects("default")
    revoke_all(server, name)


@pytest.mark.parametrize("role", [{"name_template": "app"}, {"name_template": "local"}, {"token_default_ttl": "1m"}], ids=str)
def test_a_rejected_request_leaves_nothing_and_deletes_nothing_else(server, kube, name, role):
    before = kube.manifests(name)
    with pytest.raises(Refused):
        mount(server, kube, name, GENERATED | role)
        server.write(f"{name}/creds/r")
    revoke_all(server, name)
    assert kube.manifests(name) == before


def test_a_revocation_spares_a_later_object_with_the_same_name(server, kube, name):
    before, accounts = kube.objects(name), f"/api/v1/namespaces/{name}/serviceaccounts"
    mount(server, kube, name, GENERATED | {"name_template": "reused"})
    server.write(f"{name}/creds/r")
    assert kube.call("DELETE", f"{accounts}/reused").ok
    kube.create(accounts, "reused")
    revoke_all(server, name)
    assert kube.objects(name) == before | {"serviceaccounts/reused"}


@pytest.mark.engine_faults
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("fault", FAULTS)
def test_each_step_can_be_interrupted(kube, fault):
    def create(cluster, name, url):
        mount(cluster, kube, kube.namespace(name), GENERATED, url)
        response = yield "POST", f"{name}/creds/r", {}
        yield lambda: len(kube.objects(name)) == (3 if response else 0)

    def create_named_for_cluster(cluster, name, url):
        mount(cluster, kube, kube.namespace(name), {"kubernetes_role_name": "read-pods", "name_template": name} | CLUSTER_ROLE, url)
        response = yield "POST", f"{name}/creds/r", {"cluster_role_binding": True}
        yield lambda: sum(path.endswith(name) for path in everything(kube, name)) == (2 if response else 0)

    def revoke(cluster, name, url):
        mount(cluster, kube, kube.namespace(name), GENERATED, url)
        lease = cluster.write(f"{name}/creds/r")
        yield "POST", "sys/leases/revoke", {"lease_id": lease["lease_id"], "sync": True}
        yield lambda: revoke_all(cluster, name) or not kube.objects(name)
        wait_for(lambda: not kube.accepts(lease["data"]["service_account_token"]))

    with three_nodes() as cluster:
        interrupt_each_step(cluster, fault, partial(http_proxy, kube.url, kube.ca), [create, create_named_for_cluster, revoke])


def test_only_its_own_cluster_revokes_a_lease_at_any_address(server, kube, name):
    before = kube.objects(name)
    mount(server, kube, name, GENERATED)
    live, gone = (server.write(f"{name}/creds/r") for _ in range(2))
    for collection in (f"/api/v1/namespaces/{name}/serviceaccounts", f"{RBAC}/namespaces/{name}/rolebindings", f"{RBAC}/namespaces/{name}/roles"):
        assert kube.call("DELETE", f"{collection}/{gone['data']['service_account_name']}").ok
    with kube_apiserver() as other:
        server.write(f"{name}/config", **other.config())
        with pytest.raises(Refused, match="another cluster"):
            server.write("sys/leases/revoke", lease_id=live["lease_id"], sync=True)
    with http_proxy(kube.url, kube.ca) as proxy:
        server.write(f"{name}/config", kubernetes_host=proxy.url)
        revoke_all(server, name)
    assert kube.objects(name) == before
