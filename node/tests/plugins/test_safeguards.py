"""Audit, control groups, quotas, seal wrap and snapshots apply to a plugin's mount as to any other."""

import json

import pytest
from hosts import host
from servers import Refused
from three_nodes import eventually


def test_requests_and_responses_are_audited_without_their_secrets(strongroom, tmp_path):
    strongroom.mount("audited")
    strongroom.write("sys/audit/plugins", type="file", options={"file_path": str(tmp_path / "audit")})
    strongroom.write("audited/kv/a", value="a written secret")
    issued = strongroom.ask("GET", "audited/creds/a")
    hashed = strongroom.write("sys/audit-hash/plugins", input=issued["data"]["password"])["data"]["hash"]
    strongroom.ask("DELETE", "sys/audit/plugins")

    text = (tmp_path / "audit").read_text()
    assert "a written secret" not in text and issued["data"]["password"] not in text
    records = [record for record in map(json.loads, text.splitlines()) if record["request"].get("path", "").startswith("audited/")]
    seen = [(record["type"], record["request"]["operation"], record["request"]["mount_type"]) for record in records]
    assert seen == [(kind, operation, "audited") for operation in ("create", "read") for kind in ("request", "response")]
    assert records[-1]["response"]["data"]["password"] == hashed and records[-1]["response"]["secret"]["lease_id"] == issued["lease_id"]


def test_a_controlled_request_reaches_the_plugin_only_after_its_approval(strongroom):
    strongroom.mount("controlled")
    requester, manager = strongroom.control_group("controlled")

    def handled():
        return [call["operation"] for call in strongroom.calls("controlled") if call["call"] == "HandleRequest"]

    read, written = requester.ask("GET", "controlled/creds/a")["wrap_info"], requester.write("controlled/kv/a", value="approved")["wrap_info"]
    with pytest.raises(Refused):
        requester.write("sys/wrapping/unwrap", token=read["token"])
    assert handled() == []
    for held in (read, written):
        manager.write("sys/control-group/authorize", accessor=held["accessor"])
    issued = requester.write("sys/wrapping/unwrap", token=read["token"])
    requester.write("sys/wrapping/unwrap", token=written["token"])
    assert handled() == ["read", "create"]
    assert issued["lease_id"] and strongroom.live_passwords("controlled") == [issued["data"]["password"]]
    assert strongroom.read("controlled/kv/a") == {"value": "approved"}


def test_a_released_request_gets_no_headers_of_the_unwrapping(strongroom):
    strongroom.mount("released")
    strongroom.write("sys/mounts/released/tune", passthrough_request_headers=["Authorization", "X-Passed"])
    requester, manager = strongroom.control_group("released")
    held = requester.ask("GET", "released/echo/x")["wrap_info"]
    manager.write("sys/control-group/authorize", accessor=held["accessor"])
    assert strongroom.http("POST", "/v1/sys/wrapping/unwrap", headers={"Authorization": f"Bearer {held['token']}", "X-Passed": "unapproved"}).ok
    call = strongroom.calls("released")[-1]
    assert call["path"] == "echo/x" and not call.get("headers")


def test_mfa_applies_to_a_plugins_type_and_to_a_login_without_an_alias(strongroom):
    strongroom.register("auth", "guarded")
    strongroom.write("sys/auth/guarded", type="guarded")
    strongroom.write("auth/guarded/users/named", password="p")
    strongroom.write("auth/guarded/users/nameless", password="p", auth={"alias": None})
    assert strongroom.log_in("auth/guarded/login/nameless", password="p")["client_token"]
    method = strongroom.write("identity/mfa/method/totp", issuer="tests")["data"]["method_id"]
    strongroom.write("identity/mfa/login-enforcement/guarded", mfa_method_ids=[method], auth_method_types=["guarded"])
    pending = strongroom.log_in("auth/guarded/login/named", password="p")
    assert pending["mfa_requirement"] and not pending["client_token"]
    with pytest.raises(Refused, match="403.*no entity alias"):
        strongroom.log_in("auth/guarded/login/nameless", password="p")


def test_a_lease_that_a_quota_refuses_is_revoked_in_the_plugin(strongroom):
    strongroom.mount("counted")
    strongroom.write("sys/quotas/lease-count/counted", path="counted/", max_leases=2)
    passwords = []

    def is_refused():
        response = strongroom.http("GET", "/v1/counted/creds/a", headers={"X-Vault-Token": strongroom.token})
        if response.ok:
            passwords.append(response.json()["data"]["password"])
        return response.status_code == 429

    eventually(is_refused)
    assert len(passwords) >= 2
    eventually(lambda: strongroom.live_passwords("counted") == sorted(passwords))


def test_a_rate_limit_keeps_requests_from_the_plugin(strongroom):
    strongroom.mount("limited")
    strongroom.write("sys/quotas/rate-limit/limited", path="limited/", rate=1, interval="1h")
    statuses = [strongroom.http("GET", "/v1/limited/open/exact").status_code for _ in range(3)]
    strongroom.ask("DELETE", "sys/quotas/rate-limit/limited")
    assert statuses == [200, 429, 429] and [call.get("path") for call in strongroom.calls("limited")].count("open/exact") == 1


def test_data_and_leases_are_seal_wrapped_and_survive_a_restore():
    with host() as server:
        server.mount("kept")
        server.write("kept/kv/a", value="before")
        issued = server.ask("GET", "kept/creds/a")
        report = server.read("sys/sealwrap/report?verify=true")
        assert not report["findings"]
        (mount,) = (mount for mount in report["mounts"] if mount["path"] == "kept/")
        # The two values of the plugin, and the record of its lease.
        assert (mount["type"], {group["layer"] for group in mount["groups"]}, sum(group["values"] for group in mount["groups"])) == ("kept", {"envelope"}, 3)
        token = {"X-Vault-Token": server.token}
        snapshot = server.http("GET", "/v1/sys/storage/raft/snapshot", headers=token).content

        def restore(route):
            server.write("kept/kv/a", value="after")
            server.write("sys/leases/revoke", lease_id=issued["lease_id"], sync=True)
            assert server.calls("kept")[-1]["data"] == issued["data"] and not server.live_passwords("kept")
            (pid,) = server.plugin_pids()
            response = server.http("POST", f"/v1/sys/storage/raft/{route}", headers=token, data=snapshot)
            assert response.ok, response.text
            # It may have cached what the restore has undone.
            eventually(lambda: pid not in server.plugin_pids())

        def assert_restored():
            assert eventually(lambda: server.read("kept/kv/a")) == {"value": "before"}
            assert server.live_passwords("kept") == [issued["data"]["password"]]

        restore("snapshot")
        assert_restored()
        restore("snapshot-force-paused")
        eventually(lambda: server.read("sys/mounts/kept"))
        for method, path in [("GET", "kept/kv/a"), ("GET", "kept/creds/a"), ("GET", "kept/open/exact")]:
            with pytest.raises(Refused, match="paused|activate"):
                server.ask(method, path)
        assert not server.plugin_pids()
        server.write("sys/import/activate")
        assert_restored()
        server.write("sys/leases/revoke", lease_id=issued["lease_id"], sync=True)
        assert not server.live_passwords("kept")


def test_an_enforcement_can_name_a_plugin_that_only_a_child_namespace_mounts(strongroom):
    strongroom.register("auth", "below")
    strongroom.write("sys/namespaces/below")
    strongroom.write("below/sys/auth/below", type="below")
    strongroom.write("below/auth/below/users/u", password="p")
    method = strongroom.write("identity/mfa/method/totp", issuer="tests")["data"]["method_id"]
    strongroom.write("identity/mfa/login-enforcement/below", mfa_method_ids=[method], auth_method_types=["below"])
    assert strongroom.log_in("below/auth/below/login/u", password="p")["mfa_requirement"]


@pytest.mark.parametrize("path", ["*", "kv/a", "creds/+"])
def test_a_rule_for_a_plugins_mount_is_not_reported_as_unmatched(strongroom, path):
    mount = f"ruled-{len(path)}"
    strongroom.mount(mount)

    def warnings(endpoint, **body):
        response = strongroom.http("POST", f"/v1/{endpoint}", headers={"X-Vault-Token": strongroom.token}, json=body)
        assert response.ok, response.text
        return response.headers.get("X-Strongroom-Warning") or (response.content and response.json()["warnings"])

    def denying(prefix):
        return f'path "{prefix}/{path}" {{ capabilities = ["deny"] }}'

    def is_reported():
        findings = strongroom.read("sys/check")["findings"]
        return any(finding["id"] == "deny-unmatched" and mount in str(finding) for finding in findings)

    assert warnings(f"sys/policies/acl/{mount}", policy=denying("absent")) and is_reported()
    assert not warnings(f"sys/policies/acl/{mount}", policy=denying(mount)) and not is_reported()
