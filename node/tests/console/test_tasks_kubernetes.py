"""The task pages of the Kubernetes engine, against a mock of the API server."""

import json

import pytest
from servers import stand_in
from tasks import error, mount, reveal, submit, tick

RULES = 'rules:\n- apiGroups: [""]\n  resources: [pods]\n  verbs: [get]'


@pytest.fixture
def api_server():
    def respond(request):
        if request.headers["Authorization"] != "Bearer the-managing-token":
            return 401, {}
        sent = json.loads(request.body or "{}")
        return 201, {**sent, "metadata": {**sent.get("metadata", {}), "uid": "1"}, "status": {"token": "the-issued-token"}}

    with stand_in(respond) as url:
        yield url


def test_the_configuration_each_kind_of_role_and_a_token(admin, server, api_server):
    page = mount(server, "kubernetes", "pods")
    tick(admin.go(page).press("Configure").press("More options"), "Never use")
    submit(admin.fill(kubernetes_host=api_server, service_account_jwt="the-managing-token"))
    assert server.read("pods/config")["kubernetes_host"] == api_server and "the-managing-token" not in admin.source
    for kind, field, value in [
        ("Existing service account", "service_account_name", "ci"),
        ("Existing Kubernetes role", "kubernetes_role_name", "deployer"),
        ("Generated Kubernetes role", "generated_role_rules", RULES),
    ]:
        submit(admin.go(f"{page}/roles?do=create").press(kind).fill(name=field, allowed_kubernetes_namespaces="shop", **{field: value}))
        role = server.read(f"pods/roles/{field}")
        assert role[field] == value
    submit(admin.press("Edit").fill(token_default_ttl="20", token_default_ttl_unit="minutes"))
    assert server.read("pods/roles/generated_role_rules") == {**role, "token_default_ttl": 1200}

    assert error(submit(admin.press("Generate token").fill(kubernetes_namespace="other")))
    submit(admin.fill(kubernetes_namespace="shop"))
    assert (reveal(admin, "token"), admin.fact("Valid for")) == ("the-issued-token", "20 minutes")
    server.write("sys/leases/revoke", lease_id=admin.fact("Lease ID"), sync=True)
