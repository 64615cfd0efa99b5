"""The LDAP secrets engine with slapd and with a Samba domain controller. Every issued password is tried in a bind."""

from itertools import count

import pytest
from directories import INITIAL_PASSWORD, active_directory, openldap
from servers import Refused, Vault, wait_for

MANAGERS = (f"manager-{number}" for number in count())
SAMBA = pytest.param(active_directory, marks=[pytest.mark.full_tier, pytest.mark.samba])


@pytest.fixture(scope="module", params=[SAMBA, openldap])
def directory(request):
    with request.param() as started:
        yield started


@pytest.fixture(autouse=True)
def manager(server, directory):
    """Mounts the engine, and returns the name of its bind account."""
    name = next(MANAGERS)
    server.write("sys/mounts/ldap", type="ldap")
    server.write("ldap/config", **directory.config(name))
    yield name
    server.ask("DELETE", "sys/mounts/ldap")


def manage(server, directory, name, **role):
    """Puts a new account under the static role `app`, and returns its password."""
    directory.add_user(name)
    server.write("ldap/static-role/app", **{"username": name, "rotation_period": "24h"} | role)
    return server.read("ldap/static-cred/app")["password"]


@pytest.mark.parametrize("name", ["by-search", "by-dn"])
def test_a_rotation_replaces_the_password(server, directory, name):
    first = manage(server, directory, name, **({"dn": directory.dn(name)} if name == "by-dn" else {}))
    assert directory.binds(name, first)
    assert not directory.binds(name, INITIAL_PASSWORD)
    server.write("ldap/rotate-role/app")
    second = server.read("ldap/static-cred/app")
    assert second["last_password"] == first
    assert not directory.binds(name, first)
    server.ask("DELETE", "ldap/static-role/app")
    assert directory.binds(name, second["password"])


@pytest.mark.full_tier
def test_a_password_is_rotated_when_it_is_due(server, directory):
    first = manage(server, directory, "due", rotation_period="5s")
    wait_for(lambda: not directory.binds("due", first))
    wait_for(lambda: directory.binds("due", server.read("ldap/static-cred/app")["password"]))


def test_the_engine_works_after_rotating_its_own_password(server, directory, manager):
    for _ in range(2):
        server.write("ldap/rotate-root")
    assert not directory.binds(manager, INITIAL_PASSWORD)
    assert directory.binds("after-root", manage(server, directory, "after-root"))


def test_a_dynamic_user_lasts_as_long_as_its_lease(server, directory):
    server.write("ldap/role/app", **directory.dynamic_role())
    lease = server.ask("GET", "ldap/creds/app")
    user = lease["data"]
    server.write("sys/leases/renew", lease_id=lease["lease_id"])
    assert directory.binds(user["username"], user["password"])
    server.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
    assert user["username"] not in directory.names()


def test_a_failed_creation_is_rolled_back(server, directory):
    before, role = directory.names(), directory.dynamic_role()
    role["creation_ldif"] += f"\ndn: {directory.dn('missing')}\nchangetype: modify\nadd: description\ndescription: a\n-\n"
    server.write("ldap/role/app", **role, rollback_ldif=role["deletion_ldif"])
    with pytest.raises(Refused):
        server.read("ldap/creds/app")
    wait_for(lambda: directory.names() == before)


def test_an_account_has_one_borrower_whose_password_ends_at_check_in(server, directory):
    directory.add_user("shared")
    server.write("ldap/library/team", service_account_names=["shared"])
    assert not directory.binds("shared", INITIAL_PASSWORD)
    for ending in ("ldap/library/team/check-in", "ldap/library/manage/team/check-in", "sys/leases/revoke-prefix/ldap"):
        password = server.write("ldap/library/team/check-out")["data"]["password"]
        with pytest.raises(Refused, match="400"):
            server.write("ldap/library/team/check-out")
        assert directory.binds("shared", password)
        server.write(ending)
        wait_for(lambda: server.read("ldap/library/team/status")["shared"]["available"])
        assert not directory.binds("shared", password)


def test_names_stay_text_in_filters(server, directory):
    directory.add_user("bystander")
    for username in ("bystand*", "x)(cn=bystander", r"\62ystander"):
        with pytest.raises(Refused):
            server.write("ldap/static-role/wrong", username=username, rotation_period="24h")
    assert directory.binds("bystander", INITIAL_PASSWORD)
    assert directory.binds("Doe, J. (ops*)", manage(server, directory, "Doe, J. (ops*)"))


def test_names_stay_text_in_dns(server, directory):
    before, name = directory.names(), "a,ou=b+sn=c"
    server.write("ldap/role/app", **directory.dynamic_role() | {"username_template": name})
    client = Vault(server.address, server.write("auth/token/create")["auth"]["client_token"])
    assert directory.binds(name, client.read("ldap/creds/app")["password"])
    assert directory.names() - before == {name}
    client.write("auth/token/revoke-self")
    wait_for(lambda: directory.names() == before)


@pytest.mark.parametrize("directory", [SAMBA], indirect=True)
def test_accounts_can_be_named_by_user_principal_name(server, directory, manager):
    server.write("ldap/config", binddn=manager, bindpass=INITIAL_PASSWORD, upndomain="bank.test", userattr="userPrincipalName")
    server.write("ldap/rotate-root")
    assert not directory.binds(manager, INITIAL_PASSWORD)
    assert directory.binds("upn", manage(server, directory, "upn", username="upn@bank.test"))


@pytest.mark.parametrize("directory", [SAMBA], indirect=True)
def test_a_password_that_the_domain_rejects_is_not_stored(server, directory):
    password = manage(server, directory, "strict")
    server.write("sys/policies/password/weak", policy='length = 5\nrule "charset" { charset = "abc" }')
    server.write("ldap/config", password_policy="weak")
    for path in ("ldap/rotate-role/app", "ldap/rotate-root"):
        with pytest.raises(Refused):
            server.write(path)
    assert server.read("ldap/static-cred/app")["password"] == password
    server.write("ldap/config", password_policy="")
    server.write("ldap/rotate-role/app")
    assert directory.binds("strict", server.read("ldap/static-cred/app")["password"])
