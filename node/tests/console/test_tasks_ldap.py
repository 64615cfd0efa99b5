"""The task pages of the LDAP engine, against OpenLDAP."""

import pytest
from directories import openldap
from tasks import confirm, error, mount, reveal, status, submit


@pytest.fixture(scope="module")
def directory():
    with openldap() as started:
        yield started


def configured(server, directory, path):
    page = mount(server, "ldap", path)
    server.write(f"{path}/config", **directory.config(path))
    return page


def test_the_configuration_and_a_static_role(admin, server, directory):
    page, config = mount(server, "ldap", "directory"), directory.config("manager")
    submit(admin.go(page).press("Configure").fill(schema="openldap", **{name: config[name] for name in ("url", "binddn", "bindpass")}))
    assert admin.fact("URL") == config["url"] and config["bindpass"] not in admin.source
    before = server.read("directory/config")
    submit(admin.press("Edit").fill(userdn=directory.users))
    assert server.read("directory/config") == {**before, "userdn": directory.users}
    confirm(admin.press("Rotate root credentials"))
    assert not directory.binds("manager", config["bindpass"])
    submit(admin.press("Edit").press("More options").fill(rotation_period="30", rotation_period_unit="days"))
    assert server.read("directory/config")["rotation_period"] == 30 * 86400
    submit(admin.press("Edit").press("More options").fill(rotation_period="0"))
    assert server.read("directory/config")["rotation_period"] == 0
    assert "already configured" in error(admin.go(f"{page}/config?do=create"))

    directory.add_user("billing")
    assert error(submit(admin.press("Static roles").press("Create").fill(name="billing", username="nobody")))
    submit(submit(admin.fill(username="billing")).press("Edit").fill(rotation_period="2", rotation_period_unit="hours"))
    assert server.read("directory/static-role/billing")["rotation_period"] == 7200
    password = reveal(admin.press("Get credentials"), "password")
    assert directory.binds("billing", password)
    confirm(admin.press("Back to the role").press("Rotate password"))
    assert not directory.binds("billing", password)


@pytest.mark.scripts
def test_check_out_and_check_in(admin, server, directory):
    page = configured(server, directory, "lending")
    directory.add_user("support1")
    submit(admin.go(page).press("Library").press("Create set").fill(name="support", service_account_names="support1"))
    server.write("lending/library/support/check-out")
    confirm(admin.go(f"{page}/library/support").inspect("ldap-set").press("Check in support1"))

    admin.log_in(server.token_for("borrower", {"lending/library/support/check-*": "update"}))
    password = reveal(submit(admin.go(f"{page}/library/support").press("Check out")), "password")
    assert directory.binds(admin.fact("Username"), password)
    confirm(admin.press("Back to the set").press("Check in"))
    assert server.read("lending/library/support/status")["support1"]["available"] and not directory.binds("support1", password)


def test_dynamic_roles_also_in_folders(admin, server, directory):
    page, role = configured(server, directory, "temporary"), directory.dynamic_role()
    submit(admin.go(page).press("Dynamic roles").press("Create").fill(name="batch", creation_ldif=role["creation_ldif"], deletion_ldif=role["deletion_ldif"]))
    server.write("temporary/role/team/batch", **server.read("temporary/role/batch"))
    admin.press("Dynamic roles").press("team/").press("team/batch").press("Generate credentials")
    assert directory.binds(admin.fact("Username"), reveal(admin, "password"))
    server.write("sys/leases/revoke", lease_id=admin.fact("Lease ID"), sync=True)
    confirm(admin.press("Back to the role").press("Delete"))
    assert status(server, "GET", "temporary/role/team/batch") == 404
