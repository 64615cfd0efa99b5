"""A mount is disabled or replaced while its plugin executes a request."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from servers import Refused, Vault
from three_nodes import eventually


def wait_until_executing(server, mount, path):
    eventually(lambda: any(call["call"] == "HandleRequest" and call.get("path") == path for call in server.calls(mount)))


@pytest.mark.parametrize("namespace", ["", "doomed/"])
def test_a_credential_that_is_issued_while_its_mount_is_removed_is_revoked(strongroom, tmp_path, namespace):
    # The witness shares the process, and so its record of calls.
    witness = f"witness{len(namespace)}"
    strongroom.mount(witness)
    if namespace:
        strongroom.write(f"sys/namespaces/{namespace[:-1]}")
    strongroom.write(f"{namespace}sys/mounts/removed", type=witness)
    client, remover = (Vault(strongroom.address, strongroom.token) for _ in range(2))
    with ThreadPoolExecutor() as pool:
        try:
            issuing = pool.submit(client.ask, "GET", f"{namespace}removed/creds/a?wait_for={tmp_path}/go")
            wait_until_executing(strongroom, witness, "creds/a")
            removing = pool.submit(remover.ask, "DELETE", f"sys/namespaces/{namespace[:-1]}" if namespace else "sys/mounts/removed")
            eventually(lambda: strongroom.http("GET", f"/v1/{namespace}removed/open/exact").status_code != 200)
        finally:
            (tmp_path / "go").touch()
        removing.result()
        with pytest.raises(Refused):
            issuing.result()

    calls = []
    eventually(lambda: calls.extend(strongroom.calls(witness)) or any(call["call"] == "Cleanup" for call in calls))
    # It is revoked while the mount still has its data, which is before the instance is closed.
    assert [call.get("operation", call["call"]) for call in calls if call.get("operation") != "read"] == ["revoke", "Cleanup"]


def test_a_login_gets_no_token_of_the_mount_that_has_taken_its_path(strongroom, tmp_path):
    strongroom.register("auth", "replaced")
    strongroom.write("sys/auth/replaced", type="replaced")
    strongroom.write("auth/replaced/users/u", password="p")
    with ThreadPoolExecutor() as pool:
        try:
            login = pool.submit(strongroom.log_in, "auth/replaced/login/u", password="p", wait_for=str(tmp_path / "go"))
            wait_until_executing(strongroom, "auth/replaced", "login/u")
            strongroom.write("sys/remount", **{"from": "auth/replaced", "to": "auth/moved"})
            strongroom.write("sys/auth/replaced", type="replaced")
        finally:
            (tmp_path / "go").touch()
        with pytest.raises(Refused, match="disabled or moved"):
            login.result()


def test_a_mount_whose_leases_cannot_be_revoked_still_accepts_its_configuration(strongroom, tmp_path):
    strongroom.mount("repaired")
    strongroom.ask("GET", "repaired/creds/a")
    strongroom.write("repaired/next", operation="revoke", until=str(tmp_path / "repaired"), error={"message": "the other system refuses"})
    with pytest.raises(Refused, match="repair its config"):
        strongroom.ask("DELETE", "sys/mounts/repaired")
    # This plugin has no configuration, so its own error shows that the request has reached it.
    with pytest.raises(Refused, match="unsupported path"):
        strongroom.write("repaired/config/access", token="new")
    with pytest.raises(Refused, match="no handler"):
        strongroom.read("repaired/creds/a")
    (tmp_path / "repaired").touch()
    strongroom.ask("DELETE", "sys/mounts/repaired")


@pytest.mark.full_tier
def test_a_call_that_hangs_does_not_end_those_of_another_mount(strongroom, tmp_path):
    pid = strongroom.mount("stuck")
    strongroom.write("sys/mounts/neighbour", type="stuck")
    lease = strongroom.ask("GET", "stuck/creds/a")["lease_id"]
    strongroom.write("stuck/next", operation="revoke", hang=True)
    client = Vault(strongroom.address, strongroom.token)
    with ThreadPoolExecutor() as pool:
        try:
            issuing = pool.submit(client.ask, "GET", f"neighbour/creds/b?wait_for={tmp_path}/go")
            wait_until_executing(strongroom, "neighbour", "creds/b")
            # It succeeds if a background attempt gets the call that hangs.
            with suppress(Refused):
                strongroom.write("sys/leases/revoke", lease_id=lease, sync=True)
            assert strongroom.read("stuck/process")["pid"] != pid
        finally:
            (tmp_path / "go").touch()
        issued = issuing.result()
    assert strongroom.live_passwords("neighbour") == [issued["data"]["password"]]


def test_a_login_in_flight_does_not_delay_the_revocation_of_a_disabled_method(strongroom, tmp_path):
    strongroom.register("auth", "withdrawn")
    strongroom.write("sys/auth/withdrawn", type="withdrawn")
    strongroom.write("auth/withdrawn/users/u", password="p")
    user = Vault(strongroom.address, strongroom.log_in("auth/withdrawn/login/u", password="p")["client_token"])
    strongroom.calls("auth/withdrawn")
    with ThreadPoolExecutor() as pool:
        try:
            login = pool.submit(strongroom.log_in, "auth/withdrawn/login/u", password="p", wait_for=str(tmp_path / "go"))
            wait_until_executing(strongroom, "auth/withdrawn", "login/u")
            strongroom.ask("DELETE", "sys/auth/withdrawn")
            with pytest.raises(Refused, match=r"^403"):
                user.read("auth/token/lookup-self")
        finally:
            (tmp_path / "go").touch()
        with pytest.raises(Refused):
            login.result()


def test_a_request_in_flight_does_not_delay_the_revocation_of_earlier_leases(strongroom, tmp_path):
    strongroom.mount("closing")
    lease = strongroom.ask("GET", "closing/creds/a")["lease_id"]
    client, remover = (Vault(strongroom.address, strongroom.token) for _ in range(2))
    with ThreadPoolExecutor() as pool:
        try:
            pool.submit(client.ask, "GET", f"closing/creds/b?wait_for={tmp_path}/go")
            strongroom.write("sys/mounts/closing-witness", type="closing")
            wait_until_executing(strongroom, "closing-witness", "creds/b")
            removing = pool.submit(remover.ask, "DELETE", "sys/mounts/closing")
            eventually(lambda: any(call.get("operation") == "revoke" for call in strongroom.calls("closing-witness")))
        finally:
            (tmp_path / "go").touch()
        removing.result()
    with pytest.raises(Refused):
        strongroom.write("sys/leases/lookup", lease_id=lease)


def test_a_repair_in_flight_does_not_delay_the_removal(strongroom, tmp_path):
    strongroom.mount("polled")
    strongroom.write("sys/mounts/polled-witness", type="polled")
    strongroom.ask("GET", "polled/creds/a")
    strongroom.write("polled/next", operation="revoke", until=str(tmp_path / "repaired"), error={"message": "the other system refuses"})
    client = Vault(strongroom.address, strongroom.token)
    with pytest.raises(Refused, match="repair its config"):
        strongroom.ask("DELETE", "sys/mounts/polled")
    with ThreadPoolExecutor() as pool:
        try:
            pool.submit(client.ask, "GET", f"polled/config/ca?wait_for={tmp_path}/go")
            wait_until_executing(strongroom, "polled-witness", "config/ca")
            (tmp_path / "repaired").touch()
            strongroom.ask("DELETE", "sys/mounts/polled")
        finally:
            (tmp_path / "go").touch()


def test_a_repair_issues_no_credential(strongroom, tmp_path):
    strongroom.mount("ending")
    strongroom.ask("GET", "ending/creds/a")
    strongroom.write("ending/next", operation="revoke", until=str(tmp_path / "repaired"), error={"message": "the other system refuses"})
    with pytest.raises(Refused, match="repair its config"):
        strongroom.ask("DELETE", "sys/mounts/ending")
    with pytest.raises(Refused, match="being disabled"):
        strongroom.ask("GET", "ending/config/creds/a")
    (tmp_path / "repaired").touch()
    eventually(lambda: strongroom.ask("DELETE", "sys/mounts/ending") or True)


def test_an_approved_request_survives_a_write_conflict(strongroom, tmp_path):
    strongroom.mount("approved")
    requester, manager = strongroom.control_group("approved")
    held = requester.ask("GET", f"approved/creds/a?wait_for={tmp_path}/go")["wrap_info"]
    manager.write("sys/control-group/authorize", accessor=held["accessor"])
    with ThreadPoolExecutor() as pool:
        try:
            issuing = pool.submit(requester.write, "sys/wrapping/unwrap", token=held["token"])
            wait_until_executing(strongroom, "approved", "creds/a")
            strongroom.write("sys/mounts/unrelated", type="kv")
        finally:
            (tmp_path / "go").touch()
        issued = issuing.result()
    assert issued["lease_id"] and strongroom.live_passwords("approved") == [issued["data"]["password"]]


@pytest.mark.parametrize("change", ["remount", "lock"])
def test_a_request_that_is_refused_after_its_execution_has_a_response_record(strongroom, tmp_path, change):
    strongroom.register("secret", f"recorded-{change}")
    strongroom.write(f"sys/namespaces/{change}")
    strongroom.write(f"{change}/sys/mounts/recorded", type=f"recorded-{change}")
    strongroom.write(f"sys/audit/{change}", type="file", options={"file_path": str(tmp_path / "audit")})
    client = Vault(strongroom.address, strongroom.token)
    with ThreadPoolExecutor() as pool:
        try:
            issuing = pool.submit(client.ask, "GET", f"{change}/recorded/creds/a?wait_for={tmp_path}/go")
            wait_until_executing(strongroom, f"{change}/recorded", "creds/a")
            if change == "lock":
                strongroom.write("sys/namespaces/api-lock/lock/lock")
            else:
                strongroom.write("remount/sys/remount", **{"from": "recorded", "to": "moved"})
        finally:
            (tmp_path / "go").touch()
        with pytest.raises(Refused):
            issuing.result()
    strongroom.ask("DELETE", f"sys/audit/{change}")

    records = map(json.loads, (tmp_path / "audit").read_text().splitlines())
    # As after any write conflict, the last attempt has an ID of its own.
    *_, request, response = (record for record in records if record["request"].get("path") == "recorded/creds/a")
    assert (request["type"], response["type"], response["request"]["id"]) == ("request", "response", request["request"]["id"])
    assert response["error"] and response["auth"]["policies"] == ["root"]


def test_a_new_instance_is_told_what_the_replaced_one_writes(strongroom, tmp_path):
    strongroom.mount("overlapping")
    strongroom.write("overlapping/kv/config", password="old")
    strongroom.calls("overlapping")
    client = Vault(strongroom.address, strongroom.token)
    with ThreadPoolExecutor() as pool:
        try:
            writing = pool.submit(client.write, "overlapping/kv/config", password="new", wait_for=str(tmp_path / "go"))
            wait_until_executing(strongroom, "overlapping", "kv/config")
            strongroom.write("sys/plugins/reload/backend", mounts=["overlapping"])
            strongroom.write("overlapping/kv/own", value="1")
        finally:
            (tmp_path / "go").touch()
        writing.result()
    assert [call["key"] for call in strongroom.calls("overlapping") if call["call"] == "InvalidateKey"] == ["kv/config"]
