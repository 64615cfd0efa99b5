"""Logging in and out, and secrets: every flow as a person does it."""

from uuid import uuid4

import pytest
from selenium.webdriver import ActionChains, Keys


@pytest.fixture
def secret(server, request):
    """A secret with two versions, named after the test."""
    name = request.node.name
    for version in ({"user": "app", "password": "first"}, {"user": "app", "password": "second <b>", "port": "5432"}):
        server.ask("POST", f"secret/data/{name}", {"data": version})
    return name


def test_log_in_by_password_and_role(browser, server):
    server.ask("POST", "sys/auth/userpass", {"type": "userpass"})
    server.ask("POST", "auth/userpass/users/ada", {"password": "lovelace", "policies": "default"})
    server.ask("POST", "sys/auth/robots", {"type": "approle"})
    server.ask("POST", "auth/robots/role/r", {"policies": "default"})
    role = server.ask("GET", "auth/robots/role/r/role-id")["data"]["role_id"]
    proof = server.ask("POST", "auth/robots/role/r/secret-id")["data"]["secret_id"]

    browser.go("/ui/")
    assert browser.path == "/ui/login"
    browser.press("Username").field("name", "ada").field("password", "wrong").press("Log in with password")
    assert "Login failed" in browser.text
    # The name is still there, the password is not.
    assert browser.one("#userpass-name").get_attribute("value") == "ada"
    assert browser.one("#userpass-password").get_attribute("value") == ""
    browser.field("password", "lovelace").press("Log in with password")
    assert browser.path == "/ui/secrets/" and "userpass-ada" in browser.text
    browser.press("userpass-ada").press("Log out")
    assert browser.path == "/ui/login"

    browser.press("AppRole").press("Custom mount path")
    browser.field("path", "robots").field("role_id", role).field("secret_id", proof).press("Log in with AppRole")
    assert browser.path == "/ui/secrets/"

    browser.log_in("nonsense")
    assert "invalid" in browser.text


def test_after_login_one_is_where_one_wanted_to_be(browser, secret):
    browser.go(f"/ui/secrets/secret/{secret}?show=password")
    assert browser.path.startswith("/ui/login?to=")
    browser.field("token", browser.server.token).press("Log in with token")
    assert browser.path == f"/ui/secrets/secret/{secret}"


def test_values_are_sent_when_they_are_asked_for(admin, secret):
    admin.go("/ui/").press("secret/").press(secret)
    assert "second" not in admin.source and "password" in admin.text
    admin.press("Show password")
    assert "second <b>" in admin.text and "5432" not in admin.source
    admin.press("Show all")
    assert "5432" in admin.text


@pytest.mark.failover
def test_edit_some_fields_and_keep_the_others(admin, server, secret):
    admin.go(f"/ui/secrets/secret/{secret}").press("Edit")
    assert "second" not in admin.source
    admin.field("value", "third\nline", index=0).field("name", "host").field("text", "db.example")
    admin.one("input[name=remove][value=port]").click()
    admin.press("Save version 3")
    assert "Saved." in admin.text
    data = server.ask("GET", f"secret/data/{secret}")["data"]["data"]
    assert data == {"password": "third\nline", "user": "app", "host": "db.example"}


def test_edit_as_json(admin, server, secret):
    admin.go(f"/ui/secrets/secret/{secret}?edit=json").field("json", "{").press("Save version 3")
    assert "Invalid JSON" in admin.text
    admin.field("json", '{"a": {"b": [1, 2.50]}}').press("Save version 3")
    assert server.ask("GET", f"secret/data/{secret}")["data"]["data"] == {"a": {"b": [1, 2.5]}}


def test_nobody_overwrites_what_they_have_not_seen(admin, server, secret):
    admin.go(f"/ui/secrets/secret/{secret}?edit=fields")
    server.ask("POST", f"secret/data/{secret}", {"data": {"password": "theirs", "user": "x", "port": "1"}})
    admin.field("value", "mine").press("Save version 3")
    assert "Version 3 was written" in admin.text
    assert server.ask("GET", f"secret/data/{secret}")["data"]["data"]["password"] == "theirs"
    # What was typed is still there.
    admin.press("Save version 4")
    assert server.ask("GET", f"secret/data/{secret}")["data"]["data"]["password"] == "mine"


def test_versions_side_by_side(admin, secret):
    admin.go(f"/ui/secrets/secret/{secret}").press("Compare")
    rows = {row.text.split("\n")[0].split()[0]: row.text for row in admin.all("table.compare tbody tr")}
    assert "\nchanged" in rows["password"] and "unchanged" in rows["user"] and "added" in rows["port"]
    assert "second" not in admin.source
    admin.press("Show password")
    assert "first" in admin.text and "second <b>" in admin.text


def test_delete_restore_destroy_remove(admin, server, secret):
    admin.go(f"/ui/secrets/secret/{secret}").press("Delete")
    assert "This version is deleted" in admin.text and "compare=" not in admin.source
    admin.press("Undelete")
    assert "was undeleted" in admin.text
    admin.press("Destroy version 2").press("Destroy version")
    assert "permanently destroyed" in admin.text
    assert server.ask("GET", f"secret/metadata/{secret}")["data"]["versions"]["2"]["destroyed"]
    admin.press("Destroy all versions").press("Delete permanently")
    assert admin.path == "/ui/secrets/secret/" and secret not in admin.text


def test_notes(admin, server, secret):
    admin.go(f"/ui/secrets/secret/{secret}").press("Edit metadata")
    admin.field("name", "owner").field("text", "Checkout").field("max_versions", "3").press("Save")
    assert "Checkout" in admin.text
    known = server.ask("GET", f"secret/metadata/{secret}")["data"]
    assert (known["custom_metadata"], known["max_versions"]) == ({"owner": "Checkout"}, 3)
    admin.go("/ui/secrets/secret/")
    assert "Checkout" in admin.text


def test_new_secret_and_find_it(admin, server):
    admin.go("/ui/secrets/secret/").press("New secret")
    admin.field("secret", "deep/er/Needle").field("name", "a").field("text", "b").press("Add a key")
    admin.field("name", "c", index=1).field("text", "d", index=1).press("Save")
    assert admin.path.startswith("/ui/secrets/secret/deep/er/Needle")
    assert server.ask("GET", "secret/data/deep/er/Needle")["data"]["data"] == {"a": "b", "c": "d"}
    admin.go("/ui/secrets/secret/").field("find", "needle").press("Search")
    # A search stops at a time limit, with the results that it has.
    admin.finds(admin.path, "deep/er/Needle").press("deep/er/Needle")
    assert admin.one("h1").text == "Needle"
    # Not over what is there.
    admin.go("/ui/secrets/secret/deep/er/?new").field("secret", "Needle").field("name", "a").press("Save")
    assert "Not saved" in admin.text


def test_new_secret_as_json(admin, server):
    assert "Invalid JSON" in admin.go("/ui/secrets/secret/?new").press("JSON").fill(secret="as-json", json="{").press("Save").text
    admin.fill(json='{"a": [1]}').press("Save")
    assert "already exists" in admin.go("/ui/secrets/secret/?new=json").fill(secret="as-json", json='{"b": 2}').press("Save").text
    assert server.read("secret/data/as-json")["data"] == {"a": [1]}


@pytest.mark.scripts
def test_a_link_works_once(admin, secret):
    admin.go(f"/ui/secrets/secret/{secret}").press("Share with").press("Create link").inspect("link")
    link = admin.reveal("link")
    admin.driver.delete_all_cookies()
    admin.driver.get(link)
    assert "second" not in admin.source and "#" not in admin.path
    admin.press("Unwrap").inspect("opened")
    assert admin.reveal("password") == "second <b>"
    admin.driver.get("about:blank")
    admin.driver.get(link)
    admin.press("Unwrap")
    assert "already been used" in admin.text


def test_a_store_without_versions(admin, server):
    server.ask("POST", "sys/mounts/old", {"type": "kv"})
    admin.go("/ui/secrets/old/").press("New secret")
    admin.field("secret", "one").field("name", "a").field("text", "b").press("Save")
    assert "b" not in [code.text for code in admin.press("Read secret").all("code")]
    admin.press("Show")
    assert "b" in [code.text for code in admin.all("code")]
    admin.press("Edit").field("value", "c").press("Save")
    assert server.ask("GET", "old/one")["data"] == {"a": "c"}
    admin.press("Delete").press("Delete permanently")
    assert "No secrets in this folder" in admin.text


def test_what_policies_forbid_is_not_offered(browser, server, secret):
    token = server.token_for("reader", {"secret/data/*": "read"})
    browser.log_in(token).go("/ui/secrets/secret/")
    assert "do not allow listing" in browser.text
    browser.field("open", secret).press("Open")
    buttons = " ".join(element.text for element in browser.all("main a, main button"))
    assert "Edit" not in buttons and "Destroy" not in buttons and "Delete" not in buttons
    assert [area.text for area in browser.all(".main-nav a")] == ["Secrets", "Approvals"]
    browser.go(f"/ui/secrets/secret/{secret}?edit=json").field("json", "{}").press("Save")
    assert "do not allow" in browser.text


def test_edit_with_rights_to_the_data_alone(browser, server, secret):
    """The usual policy names neither subkeys/ nor metadata/: no field may be lost, and check-and-set holds."""
    browser.log_in(server.token_for("writer", {"secret/data/*": "read update"})).go(f"/ui/secrets/secret/{secret}").press("Edit")
    assert "second" not in browser.source
    server.write(f"secret/data/{secret}", data={"user": "theirs"})
    assert "Version 3 was written" in browser.fill(name="host", text="db").press("Save").text
    browser.press("Save version 4")
    assert server.read(f"secret/data/{secret}")["data"] == {"user": "theirs", "host": "db"}


def test_wrap_and_unwrap_a_text(admin):
    admin.go("/ui/").press("Wrap a secret").fill(text="the door code").press("Create link")
    link = admin.reveal("link")
    assert "the door code" in admin.go("/ui/once").fill(token=link).press("Unwrap").reveal("text")


@pytest.mark.scripts
def test_copy(admin, secret):
    admin.cdp("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    admin.go(f"/ui/secrets/secret/{secret}?show=password").press("Copy")
    admin.until(lambda: admin.js("return navigator.clipboard.readText()") == "second <b>")


@pytest.mark.scripts
def test_copy_without_showing(admin, secret):
    admin.cdp("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    admin.go(f"/ui/secrets/secret/{secret}").press("Copy", "[data-name=port] button")
    admin.until(lambda: admin.js("return navigator.clipboard.readText()") == "5432")
    assert "5432" not in admin.texts(".values")[0]


def test_scripts_are_off_unless_a_test_asks(admin, secret, pytestconfig):
    admin.go(f"/ui/secrets/secret/{secret}").press("Show all")
    assert bool(admin.all(".copy")) == pytestconfig.getoption("kill_leader")


@pytest.mark.scripts
def test_by_the_keyboard_alone(admin, secret):
    def keys(*keys):
        ActionChains(admin.driver).send_keys(*keys).perform()

    # Only this asks the page: after Enter it may be going away.
    def tab():
        keys(Keys.TAB)
        return admin.js("return document.activeElement.innerText")

    admin.go("/ui/secrets/secret/")
    keys("/", secret, Keys.ENTER)
    for page, link in [("1 result for", secret), ("Versions", "Show all")]:
        admin.until(lambda: page in " ".join(admin.texts("h2")))
        assert tab() == "Skip to content"
        keys(Keys.ENTER)
        assert any(tab() == link for _ in range(12))
        keys(Keys.ENTER)
    admin.shows("second <b>")


def test_a_form_that_the_balancer_sends_twice_counts_once(admin, server, secret):
    same = {"X-Strongroom-Request-Id": str(uuid4())}
    created = server.read(f"secret/metadata/{secret}")["versions"]["2"]["created_time"]
    save = {"do": "json", "json": '{"a": 1}', "cas": "2", "created": created}
    for node in server.nodes[:2]:
        assert node.form(f"/ui/secrets/secret/{secret}", save, same, cookies=admin.cookies).status_code == 303
    assert server.read(f"secret/metadata/{secret}")["current_version"] == 3
    remove = {"do": "remove", "version": "2", "created": created}
    for node in server.nodes[:2]:
        assert node.form(f"/ui/secrets/secret/{secret}", remove, cookies=admin.cookies).status_code == 303


def test_a_version_that_nobody_has_seen_is_not_deleted(admin, server):
    server.write("secret/data/raced", data={"a": "1"})
    admin.go("/ui/secrets/secret/raced")
    server.write("secret/data/raced", data={"a": "2"})
    assert "Nothing was deleted" in admin.press("Delete").text
    assert server.read("secret/data/raced")["data"] == {"a": "2"}


def test_an_engine_shows_what_the_policy_allows(browser, server):
    server.write("sys/mounts/few", type="transit")
    browser.log_in(server.token_for("few", {"few/keys/": "list"})).go("/ui/at/few/")
    assert "keys/" in browser.text and "wrapping_key" not in browser.text
