"""Namespaces, mounts, policies, quotas, settings and audit devices, imported from a real Vault or OpenBao."""

import pytest
import requests
from importing import imported, raft_server
from servers import wait_for

TUNING = {
    "default_lease_ttl": "90m",
    "max_lease_ttl": "5h",
    "audit_non_hmac_request_keys": ["asked"],
    "audit_non_hmac_response_keys": ["given"],
    "listing_visibility": "unauth",
    "passthrough_request_headers": ["X-In"],
    "allowed_response_headers": ["X-Out"],
}
LOCKOUT = {"lockout_threshold": "2", "lockout_duration": "1h", "lockout_counter_reset_duration": "30m"}
READER = 'path "plain/*" { capabilities = ["read"] }'
GUARDED = 'path "plain/guarded" { capabilities = ["read"]\n mfa_methods = ["otp"] }'


def call(server, method, path, /, token=None, namespace="", **body):
    headers = {"X-Vault-Token": server.token if token is None else token, "X-Vault-Namespace": namespace}
    return requests.request(method, f"{server.address}/v1/{path}", headers=headers, json=body or None, timeout=60)


def post(server, path, /, namespace="", **body):
    response = call(server, "POST", path, namespace=namespace, **body)
    assert response.ok, response.text
    return response.json() if response.content else None


def login(server, user, password):
    return call(server, "POST", f"auth/people/login/{user}", token="", password=password)


def move(server, old, new):
    migration = post(server, "sys/remount", **{"from": old, "to": new})["data"]["migration_id"]
    wait_for(lambda: server.read(f"sys/remount/status/{migration}")["migration_info"]["status"] == "success")


def audit_settings(product, log):
    if product == "vault":
        return ""
    return f'audit "file" "trail" {{\n options {{\n file_path = "{log}"\n }}\n }}'


def fill(source, log):
    """Returns what clients hold."""
    post(source, "sys/mounts/old", type="generic", description="Büro", local=True, seal_wrap=True, config=TUNING)
    move(source, "old", "a/moved")
    post(source, "sys/mounts/plain", type="kv")
    post(source, "sys/mounts/versioned", type="kv-v2")
    # Strongroom has every engine that is built into OpenBao.
    if source.product == "vault":
        post(source, "sys/mounts/cluster", type="nomad")
    post(source, "sys/auth/staff", type="userpass", config={**TUNING, "token_type": "batch"})
    move(source, "auth/staff", "auth/people")
    post(source, "sys/auth/people/tune", user_lockout_config=LOCKOUT)
    post(source, "sys/auth/token/tune", default_lease_ttl="3h")
    post(source, "plain/open", value="1")
    for user in ("alice", "bob"):
        post(source, f"auth/people/users/{user}", password="right")
    for _ in range(3):
        login(source, "alice", "wrong")
    post(source, "sys/policies/acl/Reader", policy=READER)
    post(source, "sys/policies/acl/guarded", policy=GUARDED)
    post(source, "sys/policies/password/pin", policy='length = 12\nrule "charset" { charset = "0123456789" }')
    post(source, "sys/quotas/config", rate_limit_exempt_paths=["sys/health"], enable_rate_limit_response_headers=True)
    post(source, "sys/quotas/rate-limit/all", rate=9000)
    post(source, "sys/quotas/rate-limit/path", rate=10.5, path="plain/slow", interval="1m", block_interval="2m")
    post(source, "sys/config/cors", allowed_origins=["https://app.example"], allowed_headers=["X-App"])
    post(source, "sys/config/auditing/request-headers/X-Ticket", hmac=True)
    post(source, "sys/config/ui/headers/X-Bank", values=["one"])
    post(source, "sys/rotate")
    held = {}
    if source.product == "vault":
        post(source, "sys/audit/trail", type="file", description="kept", options={"file_path": str(log), "format": "JSON"})
        post(source, "sys/activation-flags/force-identity-deduplication/activate")
    else:
        post(source, "sys/namespaces/team", custom_metadata={"owner": "ops"})
        post(source, "sys/namespaces/inner", namespace="team")
        post(source, "sys/mounts/kv", namespace="team/inner", type="kv")
        post(source, "sys/policies/acl/reader", namespace="team/inner", policy=READER)
        post(source, "sys/quotas/rate-limit/inner", rate=50, path="team/inner/kv")
        post(source, "sys/namespaces/frozen")
        held["unlock_key"] = post(source, "sys/namespaces/api-lock/lock/frozen")["data"]["unlock_key"]
    for name, policies in {"reader": ["reader"], "guarded": ["reader", "guarded"]}.items():
        held[name] = post(source, "auth/token/create", policies=policies)["auth"]["client_token"]
    held["hash"] = post(source, "sys/audit-hash/trail", input="text")["data"]["hash"]
    return held


@pytest.fixture(scope="module", params=["vault", "openbao"])
def moved(request, tmp_path_factory):
    log = tmp_path_factory.mktemp("audit") / "trail.log"
    with raft_server(request.param, audit_settings(request.param, log)) as source:
        held = fill(source, log)
        with imported(source, "-activate") as result:
            result.held = held
            yield result


def data(server, path, namespace=""):
    response = call(server, "GET", path, namespace=namespace)
    assert response.ok, response.text
    return response.json()["data"]


def test_only_the_foreign_mount_and_the_mfa_policy_are_reported(moved):
    serious = {(one["effect"], one["mount"], one["subject"]) for one in moved.report["findings"] if one["effect"] != "changed"}
    foreign = [("not_imported", "cluster/", "cluster/")] if moved.source.product == "vault" else []
    assert serious == {*foreign, ("disabled", "sys/", "policy/guarded")}
    assert "default_lease_ttl" in moved.findings("sys/", "changed")["server configuration"]


@pytest.mark.parametrize("path", ["mounts/a/moved", "mounts/versioned", "mounts/identity", "auth/people", "auth/token"])
def test_mounts_keep_identifiers_and_settings(moved, path):
    table, name = path.split("/", 1)
    old, new = (data(server, f"sys/{table}")[f"{name}/"] for server in (moved.source, moved.target))
    for field in ("uuid", "accessor", "type", "description", "local", "seal_wrap", "options"):
        assert new[field] == old[field], field
    assert moved.differences(f"sys/{path}/tune", ignore=["token_type"] if table == "mounts" else []) == {}


@pytest.mark.parametrize(
    "path",
    [
        "policies/acl/default",
        "policies/acl/reader",
        "policies/password/pin",
        "quotas/config",
        "quotas/rate-limit/all",
        "quotas/rate-limit/path",
        "config/auditing/request-headers/x-ticket",
        "config/ui/headers/X-Bank",
    ],
)
def test_settings_read_the_same(moved, path):
    assert moved.differences(f"sys/{path}", ignore=["modified", "version"]) == {}


def test_cors_allows_the_same(moved):
    old, new = (data(server, "sys/config/cors") for server in (moved.source, moved.target))
    assert (new["allowed_origins"], sorted(new["allowed_headers"])) == (old["allowed_origins"], sorted(old["allowed_headers"]))


def test_a_policy_that_cannot_be_enforced_denies_until_it_is_deleted(moved):
    def status(holder):
        return call(moved.target, "GET", "plain/open", token=moved.held[holder]).status_code

    assert (status("reader"), status("guarded")) == (200, 403)
    assert "mfa_methods" in data(moved.target, "sys/policies/acl/guarded")["disabled_reason"]
    assert call(moved.target, "DELETE", "sys/policies/acl/guarded").ok
    assert status("guarded") == 200


def test_a_locked_out_user_stays_locked_out(moved):
    assert login(moved.target, "alice", "right").status_code == 403
    assert login(moved.target, "bob", "right").status_code == 200


def test_audit_hashes_stay_the_same(moved):
    assert post(moved.target, "sys/audit-hash/trail", input="text")["data"]["hash"] == moved.held["hash"]


def test_namespaces_keep_ids_metadata_and_locks(moved):
    if moved.source.product == "vault":
        pytest.skip("Vault has no namespaces")
    assert moved.differences("sys/namespaces/team", ignore=["uuid"]) == {}
    assert moved.differences("sys/quotas/rate-limit/inner") == {}
    assert data(moved.target, "sys/policies/acl/reader", "team/inner")["policy"] == READER
    assert "kv/" in data(moved.target, "sys/mounts", "team/inner")
    assert not call(moved.target, "GET", "sys/mounts", namespace="frozen").ok
    post(moved.target, "sys/namespaces/api-lock/unlock/frozen", unlock_key=moved.held["unlock_key"])
    assert call(moved.target, "GET", "sys/mounts", namespace="frozen").ok
