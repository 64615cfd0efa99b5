"""The objects that the source's Kubernetes secrets engine created are deleted by the target."""

import json

import pytest
from importing import imported, raft_server
from kube import READ_PODS, kube_apiserver
from servers import Refused, wait_for

pytestmark = pytest.mark.full_tier

RULES = {"generated_role_rules": json.dumps({"rules": READ_PODS})}
BOUND = {"kubernetes_role_name": "read-pods", "kubernetes_role_type": "ClusterRole"}
ROLES = {
    "existing": {"service_account_name": "app", "token_default_ttl": "1h", "token_max_ttl": "2h", "token_default_audiences": ["a"]},
    "bound": {**BOUND, "extra_labels": {"a": ""}, "extra_annotations": {"b": "c"}},
    "generated": {**RULES, "name_template": "x-{{random 8 | lowercase}}"},
    "wide": {**RULES, "kubernetes_role_type": "ClusterRole"},
}


@pytest.fixture(scope="module")
def kube():
    with kube_apiserver() as server:
        yield server


@pytest.fixture(params=["vault", "openbao"])
def source(request, kube):
    with raft_server(request.param) as server:
        server.write("sys/mounts/k", type="kubernetes")
        server.write("k/config", **kube.config())
        yield server


def test_roles_and_leases_of_every_mode(source, kube):
    def issue(server):
        return [server.write(f"k/creds/{name}", kubernetes_namespace=namespace, cluster_role_binding=name == "wide") for name in ROLES]

    namespace = kube.namespace(source.product, team="a")
    kube.create(f"/api/v1/namespaces/{namespace}/serviceaccounts", "app")
    before = kube.objects(namespace) | kube.objects(None)
    for name, role in ROLES.items():
        source.write(f"k/roles/{name}", allowed_kubernetes_namespace_selector="matchLabels:\n  team: a", **role)
    leases = issue(source)
    with imported(source, "-activate") as done:
        assert done.findings("k/") == {}
        done.assert_verified()
        leases += issue(done.target)
        assert len(kube.objects(namespace) | kube.objects(None)) == len(before) + 16
        for lease in leases:
            done.target.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
        assert kube.objects(namespace) | kube.objects(None) == before


def test_unfinished_objects_are_deleted_after_the_activation(source, kube):
    namespace = kube.namespace(f"{source.product}-unfinished")
    for name, role in {"generated": RULES, "bound": BOUND}.items():
        # The service account is created last, and its name is taken.
        kube.create(f"/api/v1/namespaces/{namespace}/serviceaccounts", name)
        source.write(f"k/roles/{name}", allowed_kubernetes_namespaces="*", name_template=name, **role)
        with pytest.raises(Refused):
            source.write(f"k/creds/{name}", kubernetes_namespace=namespace)
    owners = {"roles/generated", "rolebindings/bound"}
    with imported(source) as done:
        source.write("sys/seal")
        assert len(done.findings("k/", "changed")) == len(owners)
        assert owners < kube.objects(namespace)
        done.target.write("sys/import/activate")
        wait_for(lambda: not owners & kube.objects(namespace))
        assert {"serviceaccounts/generated", "serviceaccounts/bound"} <= kube.objects(namespace)
