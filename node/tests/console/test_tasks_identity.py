"""The task pages of entities, groups, aliases, MFA and one's own account. Each test has a namespace of its own."""

import json
from itertools import count

import pytest
from servers import free_port, slapd
from tasks import MARKUP, confirm, error, submit, tick

PAGES = "/ui/tasks/identity"
NUMBERS = count()
ADA = f"Åda, a/b?# {MARKUP}"


class Office:
    """A namespace with userpass and the policy `tellers`."""

    def __init__(self, server):
        self.server, self.name = server, f"office-{next(NUMBERS)}"
        server.write(f"sys/namespaces/{self.name}")
        self.userpass = self.enable("userpass")
        self.policy("tellers", {"till": "read"})

    def write(self, path, **body):
        return self.server.write(f"{self.name}/{path}", **body)

    def read(self, path):
        return self.server.read(f"{self.name}/{path}")

    def enable(self, kind):
        self.write(f"sys/auth/{kind}", type=kind)
        return self.read(f"sys/auth/{kind}")["accessor"]

    def policy(self, name, rights):
        self.write(f"sys/policies/acl/{name}", policy=json.dumps({"path": {path: {"capabilities": may.split()} for path, may in rights.items()}}))

    def log_in(self, name, password="pw", method="userpass"):
        return self.write(f"auth/{method}/login/{name}", password=password)["auth"]

    def user(self, name, rights=None):
        """Returns the ID of the user's entity, which has the same name."""
        self.policy(f"of-{name}", rights or {"nothing": "read"})
        self.write(f"auth/userpass/users/{name}", password="pw", policies=f"of-{name}")
        entity = self.log_in(name)["entity_id"]
        self.write(f"identity/entity/id/{entity}", name=name)
        return entity


@pytest.fixture
def office(browser, server):
    office = Office(server)
    browser.cdp("Network.setCookie", name="__Host-strongroom-namespace", value=office.name, url=server.address, secure=True, httpOnly=True)
    yield office
    server.ask("DELETE", f"sys/namespaces/{office.name}")


def test_an_entity_with_its_aliases(admin, office):
    office.user("bob")
    office.write("auth/userpass/users/ada", password="pw")
    submit(tick(admin.go(f"{PAGES}/entities").press("Create entity").fill(name=ADA), "tellers"))
    entity = admin.fact("ID")
    assert admin.texts("h1") == [ADA] and not admin.all("#planted")
    assert "“bob”" in error(submit(admin.press("Add alias").fill(mount_accessor=office.userpass, name="BOB")))
    submit(admin.fill(name="typo"))
    submit(admin.press("Edit alias").fill(name="ada"))
    assert office.log_in("ada")["identity_policies"] == ["tellers"]
    assert "already exists" in error(submit(admin.go(f"{PAGES}/entities?do=create").fill(name=ADA)))

    admin.go(f"{PAGES}/entities?find=ada").press("Åda").press("Edit")
    office.write(f"identity/entity/id/{entity}", policies=["meanwhile"])
    submit(tick(admin.fill(name="ada"), "Disabled"))
    assert office.read("identity/entity/name/ada")["policies"] == ["meanwhile"]
    with pytest.raises(AssertionError, match=": 403"):
        office.log_in("ada")
    confirm(admin.press("Remove alias"))
    assert office.log_in("ada")["entity_id"] != entity
    confirm(admin.press("Delete"))
    with pytest.raises(AssertionError, match=": 404"):
        office.read(f"identity/entity/id/{entity}")


def test_a_group_keeps_a_member_who_was_added_meanwhile(admin, office):
    ada, bob, eve, joe = map(office.user, ["ada", "bob", "eve", "joe"])
    office.write("identity/group", name="interns", member_entity_ids=[joe])
    admin.go(f"{PAGES}/groups").press("Create group").fill(name="staff")
    submit(tick(tick(tick(admin, "tellers"), "ada"), "interns"))
    assert admin.fact("Subgroups") == "interns" and ada not in admin.text
    assert office.log_in("joe")["identity_policies"] == ["tellers"]

    admin.press("Edit members")
    office.write("identity/group/name/staff", member_entity_ids=[ada, eve])
    submit(tick(tick(admin, "ada"), "bob"))
    assert set(office.read("identity/group/name/staff")["member_entity_ids"]) == {bob, eve}
    confirm(admin.press("bob").press("staff").press("Delete"))
    assert not office.log_in("bob").get("identity_policies")


@pytest.mark.parametrize(
    "rights",
    [
        {"identity/group/name/staff": "read update", "identity/entity/name/*": "read"},
        {"identity/group/id/*": "read update list", "identity/entity/name/*": "read"},
    ],
    ids=["by name", "by ID"],
)
def test_a_delegate_types_the_names_of_members(browser, office, rights):
    ada = office.user("ada")
    office.user("lead", rights)
    office.write("identity/group", name="staff")
    browser.log_in(office.log_in("lead")["client_token"]).go(f"{PAGES}/groups?open=staff")
    assert "Delete" not in browser.text
    assert "nobody" in error(submit(browser.press("Edit members").field("add.member_entity_ids", "ada\nnobody")))
    submit(browser.field("add.member_entity_ids", "ada"))
    assert office.read("identity/group/name/staff")["member_entity_ids"] == [ada]


def test_an_external_group_gets_its_members_at_login(admin, office):
    accessor, port = office.enable("ldap"), free_port()
    submit(tick(admin.go(f"{PAGES}/groups").press("Create external group").fill(name="staff"), "tellers"))
    submit(admin.press("Add alias").fill(mount_accessor=accessor, name="typo"))
    submit(admin.press("Edit alias").fill(name="branch"))
    entries = {
        "dc=bank": {"objectClass": "domain"},
        "cn=ada,dc=bank": {"objectClass": "person", "cn": "ada", "userPassword": "pw"},
        "cn=branch,dc=bank": {"objectClass": "groupOfNames", "cn": "branch", "member": "cn=ada,dc=bank"},
    }
    with slapd(entries, port):
        office.write("auth/ldap/config", url=f"ldap://127.0.0.1:{port}", userdn="dc=bank", groupdn="dc=bank")
        assert office.log_in("ada", method="ldap")["identity_policies"] == ["tellers"]
    assert "ada (auth/ldap/)" in confirm(admin.press("Remove alias")).text
    assert not office.read("identity/group/name/staff")["alias"]


def test_a_merge_asks_which_alias_stays(admin, office):
    ada, duplicate = map(office.user, ["ada", "lovelace"])
    office.write(f"identity/entity/id/{duplicate}", policies=["tellers"])
    submit(admin.go("/ui/access/people?name=ada").press("Merge").field("from", duplicate))
    assert admin.fact("Discarded policies") == "tellers"
    office.write(f"identity/entity/id/{duplicate}", disabled=True)
    assert "lovelace is disabled" in confirm(tick(admin, "lovelace")).text
    confirm(tick(admin, "lovelace"))
    assert office.log_in("lovelace")["entity_id"] == ada


def passes_mfa(office, name, method, key):
    office.write("phone/keys/app", key=key)
    request = office.log_in(name)["mfa_requirement"]["mfa_request_id"]
    return office.write("sys/mfa/validate", mfa_request_id=request, mfa_payload={method: [office.read("phone/code/app")["code"]]})["auth"]["client_token"]


def test_mfa_is_set_up_enforced_and_reset(admin, office):
    office.user("ada")
    office.write("sys/mounts/phone", type="totp")
    method = submit(admin.go(f"{PAGES}/mfa").press("Create TOTP method").fill(method_name="app")).fact("ID")
    office.write(f"identity/mfa/method/totp/{method}", issuer="Old", key_size=32, qr_size=0)
    before = office.read(f"identity/mfa/method/totp/{method}")
    submit(admin.press("Edit").fill(issuer="Bank"))
    assert office.read(f"identity/mfa/method/totp/{method}") == before | {"issuer": "Bank"}
    assert "already exists" in error(submit(admin.go(f"{PAGES}/mfa-methods?do=create").fill(method_name="app")))

    key = submit(admin.go(f"{PAGES}/entities/ada").press("Enroll in MFA").fill(method_id=method)).reveal("key")
    submit(tick(tick(admin.press("Done").press("Create enforcement").fill(name="staff"), "app"), "userpass"))
    assert admin.fact("MFA methods") == "app"
    assert passes_mfa(office, "ada", method, key)

    confirm(submit(admin.go(f"{PAGES}/entities/ada").press("Reset MFA").fill(method_id=method)))
    assert submit(admin.go(f"{PAGES}/entities/ada").press("Enroll in MFA").fill(method_id=method)).reveal("key") != key
    confirm(admin.press("Done").press("staff").press("Delete"))
    assert office.log_in("ada")["client_token"]
    confirm(admin.go(f"{PAGES}/mfa").press("app").press("Delete"))
    with pytest.raises(AssertionError, match=": 404"):
        office.read(f"identity/mfa/method/totp/{method}")


@pytest.mark.scripts
def test_a_user_changes_their_password_and_enrolls(browser, office):
    office.user("ada", {"auth/userpass/users/ada/password": "update", "identity/mfa/method/totp/generate": "update"})
    office.write("sys/mounts/phone", type="totp")
    method = office.write("identity/mfa/method/totp", issuer="Bank")["data"]["method_id"]
    token = office.log_in("ada")["client_token"]
    office.write(f"identity/entity-alias/id/{office.read('identity/entity/name/ada')['aliases'][0]['id']}", name="Ada")
    browser.log_in(token).press("", ".user-menu summary").press("Your account").inspect("account")
    assert "differ" in error(submit(browser.press("Change password").fill(password="né w ", repeated="new")))
    submit(browser.fill(password="né w ", repeated="né w "))
    assert office.log_in("ada", "né w ")
    office.write("auth/userpass/users/ada/password", password="pw")

    link = f"{PAGES}/account?do=enroll&method={method}"
    key = submit(browser.go(link)).press("Show QR code").inspect("mfa-qr-code").reveal("key")
    assert "already enrolled" in error(submit(browser.go(link)))
    office.write("identity/mfa/login-enforcement/all", mfa_method_ids=[method], auth_method_types=["userpass"])
    assert passes_mfa(office, "ada", method, key)


@pytest.mark.scripts
def test_the_pages_are_accessible(admin, office):
    ada, bob = map(office.user, ["ada", "bob"])
    group = office.write("identity/group", name="staff", policies=["tellers"], member_entity_ids=[ada, bob])["data"]["id"]
    method = office.write("identity/mfa/method/totp", issuer="Bank", method_name="app")["data"]["method_id"]
    office.write("identity/mfa/login-enforcement/staff", mfa_method_ids=[method], identity_group_ids=[group])
    for name, page in {
        "entity": "entities/ada",
        "merge": f"entities/ada?do=merge&from={bob}",
        "groups": "groups",
        "group": "groups/staff",
        "members": "groups/staff?do=members",
        "mfa": "mfa",
        "mfa-method": f"mfa-methods/{method}",
        "mfa-enforcement": "mfa-enforcements/staff?do=edit",
    }.items():
        assert admin.go(f"{PAGES}/{page}").inspect(f"identity-{name}").all("nav.tabs")
