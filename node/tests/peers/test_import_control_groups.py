"""What needed two people in OpenBao needs two people after the import."""

from types import SimpleNamespace

import pytest
from importing import imported, raft_server
from servers import Refused, Vault

DUAL = """path "kv/key" {
  capabilities = ["read"]
  control_group = {
    ttl = "1h"
    self_auth_allowed = false
    factor "officers" {
      controlled_capabilities = ["read"]
      identity {
        group_names = ["officers"]
        approvals = 1
      }
    }
  }
}"""
POLICIES = {
    "requester": DUAL,
    "approver": 'path "sys/control-group/authorize" { capabilities = ["update"] }',
    "alone": DUAL.replace("false", "true"),
}


@pytest.fixture(scope="module")
def moved():
    """The import, a request that the source holds, and a client of the target for each policy."""
    with raft_server("openbao") as source:
        source.write("sys/mounts/kv", type="kv")
        source.write("kv/key", value="1")
        source.write("sys/auth/userpass", type="userpass")
        logins = {}
        for name, policy in POLICIES.items():
            source.write(f"sys/policies/acl/{name}", policy=policy)
            source.write(f"auth/userpass/users/{name}", password="p", policies=name)
            logins[name] = source.log_in(f"auth/userpass/login/{name}", password="p")
        source.write("identity/group", name="officers", member_entity_ids=[logins["approver"]["entity_id"]])
        held = Vault(source.address, logins["requester"]["client_token"]).ask("GET", "kv/key")["wrap_info"]
        with imported(source) as done:
            clients = {name: Vault(done.target.address, auth["client_token"]) for name, auth in logins.items()}
            yield SimpleNamespace(done=done, held=held, **clients)


def test_an_imported_group_approves_an_imported_token(moved):
    held = moved.requester.ask("GET", "kv/key")["wrap_info"]
    with pytest.raises(Refused, match="approval"):
        moved.requester.write("sys/wrapping/unwrap", token=held["token"])
    assert moved.approver.write("sys/control-group/authorize", accessor=held["accessor"])["data"]["approved"]
    assert moved.requester.write("sys/wrapping/unwrap", token=held["token"])["data"] == {"value": "1"}


def test_a_held_request_is_reported_and_cannot_be_unwrapped(moved):
    assert "control group" in moved.done.findings("auth/token/", "not_imported")[f"token with accessor {moved.held['accessor']}"]
    with pytest.raises(Refused, match=r"^400"):
        moved.requester.write("sys/wrapping/unwrap", token=moved.held["token"])


def test_approving_ones_own_request_disables_the_policy(moved):
    assert list(moved.done.findings("sys/", "disabled")) == ["policy/alone"]
    with pytest.raises(Refused, match=r"^403"):
        moved.alone.read("kv/key")


def test_the_comparison_accepts_a_control_group(moved):
    moved.done.assert_verified("alone", "auth/token/")


def test_a_discard_deletes_the_settings_of_a_rehearsal(moved):
    with imported(moved.done.source) as done:
        default = done.target.read("sys/config/control-group")
        done.target.write("sys/config/control-group", max_ttl=60)
        assert done.target.cli("operator", "import", "-discard").returncode == 0
        assert done.target.read("sys/config/control-group") == default
