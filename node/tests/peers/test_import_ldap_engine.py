"""Vault's LDAP secrets engine keeps its passwords and leases. Each password is checked by binding with it."""

from types import SimpleNamespace

import pytest
from directories import INITIAL_PASSWORD, openldap
from faults import ldap_proxy
from importing import imported, raft_server
from servers import Refused, Vault, wait_for


def save_in_mid_rotation(source, proxy, snapshot):
    """While the proxy holds the response, the directory has a password that Vault has only in its write-ahead log."""
    before = len(proxy.calls)
    source.write("cut/rotate-role/cut")
    proxy.fail_at(proxy.calls[before:].index("modify"), applied=True, action=lambda: source.save_snapshot(snapshot))
    with pytest.raises(Refused):
        source.write("cut/rotate-role/cut")


def fill(source, directory, proxy):
    """Returns what clients hold."""
    for name in ["app", "kept", "cut", "lent", "spare"]:
        directory.add_user(name)
    source.write("sys/mounts/ldap", type="ldap")
    source.write("ldap/config", **directory.config(), length=20)
    source.write("ldap/rotate-root")
    source.write("ldap/static-role/team/app", username="app", rotation_period="1h")
    source.write("ldap/rotate-role/team/app")
    source.write("ldap/static-role/kept", username="kept", dn=directory.dn("kept"), rotation_period="1h", skip_import_rotation=True)
    source.write("ldap/role/team/short", **directory.dynamic_role())
    source.write("ldap/library/pool", service_account_names=["lent", "spare"], ttl="1h")
    source.write("sys/policy/borrow", policy='path "ldap/library/pool/*" { capabilities = ["update"] }')
    borrower = source.write("auth/token/create", policies=["borrow"])["auth"]["client_token"]
    returned = source.write("ldap/library/pool/check-out")
    source.write("ldap/library/pool/check-in")
    lent = Vault(source.address, borrower).write("ldap/library/pool/check-out")
    spare = source.write("ldap/library/pool/check-out")

    source.write("sys/mounts/cut", type="openldap")
    source.write("cut/config", **directory.config("other") | {"url": proxy.url})
    source.write("cut/static-role/cut", username="cut", rotation_period="1h")
    return {"borrower": borrower, "returned": returned, "lent": lent, "spare": spare, "user": source.ask("GET", "ldap/creds/team/short")}


@pytest.fixture(scope="module")
def moved(tmp_path_factory):
    snapshot = tmp_path_factory.mktemp("ldap") / "source.snap"
    with openldap() as directory, ldap_proxy(directory) as proxy, raft_server("vault") as source:
        held = fill(source, directory, proxy)
        save_in_mid_rotation(source, proxy, snapshot)
        with imported(source, snapshot=snapshot) as done:
            assert not directory.binds("cut", done.target.read("cut/static-cred/cut")["password"])
            done.assert_verified()
            app = source.read("ldap/static-cred/team/app")
            source.write("sys/seal")
            proxy.heal()
            done.target.write("sys/import/activate")
            yield SimpleNamespace(done=done, target=done.target, directory=directory, app=app, **held)


def test_every_record_is_converted(moved):
    assert moved.done.report["total"]["reported"] == 0, moved.done.report["findings"]
    assert list(moved.done.findings("ldap/")) == ["ldap/"]


def test_static_roles_keep_their_passwords_and_rotate_with_the_rotated_root(moved):
    assert moved.directory.binds("kept", INITIAL_PASSWORD)
    assert moved.directory.binds("app", moved.app["password"])
    moved.target.write("ldap/rotate-role/team/app")
    rotated = moved.target.read("ldap/static-cred/team/app")
    assert (rotated["last_password"], len(rotated["password"])) == (moved.app["password"], 20)
    assert moved.directory.binds("app", rotated["password"])


def test_an_unfinished_rotation_is_finished(moved):
    wait_for(lambda: moved.directory.binds("cut", moved.target.read("cut/static-cred/cut")["password"]))


def test_a_dynamic_user_is_renewed_and_deleted(moved):
    assert moved.target.write("sys/leases/renew", lease_id=moved.user["lease_id"])["lease_duration"]
    for lease in [moved.user, moved.target.ask("GET", "ldap/creds/team/short")]:
        assert moved.directory.binds(lease["data"]["username"], lease["data"]["password"])
        moved.target.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
        assert lease["data"]["username"] not in moved.directory.names()


def test_only_the_current_borrower_checks_in(moved):
    moved.target.write("sys/leases/revoke", lease_id=moved.returned["lease_id"], sync=True)
    with pytest.raises(Refused, match=r"^400"):
        moved.target.write("ldap/library/pool/check-in", service_account_names=["lent"])
    assert moved.directory.binds("lent", moved.lent["data"]["password"])
    assert Vault(moved.target.address, moved.borrower).write("ldap/library/pool/check-in")["data"]["check_ins"] == ["lent"]
    assert not moved.directory.binds("lent", moved.lent["data"]["password"])


def test_the_lease_of_a_check_out_ends_it(moved):
    assert moved.target.write("sys/leases/renew", lease_id=moved.spare["lease_id"])["lease_duration"]
    moved.target.write("sys/leases/revoke", lease_id=moved.spare["lease_id"], sync=True)
    assert not moved.directory.binds("spare", moved.spare["data"]["password"])
    assert moved.target.read("ldap/library/pool/status")["spare"]["available"]


def test_imported_accounts_get_no_second_owner(moved):
    for name in ["app", "spare"]:
        with pytest.raises(Refused, match=r"^400"):
            moved.target.write("ldap/static-role/second", username=name, rotation_period="1h")
