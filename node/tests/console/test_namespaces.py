"""Choosing a namespace: before logging in, afterwards, and in another tab."""

from urllib.parse import urlparse

import pytest
from browser import PHONE
from tasks import MARKUP, confirm, error, status, submit


@pytest.fixture(scope="module", autouse=True)
def retail(server):
    server.ask("POST", "sys/namespaces/retail")
    server.ask("POST", "retail/sys/mounts/till", {"type": "kv"})
    server.ask("POST", "retail/sys/auth/userpass", {"type": "userpass"})
    server.ask("POST", "retail/sys/policy/till", {"policy": 'path "till/*" { capabilities = ["read", "list"] }'})
    server.ask("POST", "retail/auth/userpass/users/ann", {"password": "pw", "policies": "till"})
    yield
    server.ask("DELETE", "sys/namespaces/retail")


def choose(browser, path):
    return browser.go("/ui/namespace").field("namespace", path).press("Switch namespace")


def test_log_in_to_one_and_out(browser, server):
    browser.go("/ui/login").press("Namespace: root").field("namespace", "retail/").press("Switch namespace")
    browser.press("Username").field("name", "ann").field("password", "pw").press("Log in with password")
    assert "Namespace: retail" in browser.text and "till" in browser.text
    assert choose(browser, "").path.startswith("/ui/login")
    choose(browser, "retail").press("userpass-ann").press("Log out")
    assert server.ask("GET", "retail/sys/internal/counters/tokens")["data"]["counters"]["service_tokens"]["total"] == 0


def test_a_link_only_proposes_a_namespace(browser):
    assert "Namespace: root" in browser.go("/ui/login?namespace=retail").text
    assert "Namespace: retail" in browser.press("Switch namespace").text


def test_go_down_and_astray(browser):
    browser.width(PHONE).log_in().press("Namespace: root")
    browser.press("retail/")
    assert "till" in browser.text and "Cluster" not in browser.text
    assert "namespace not found" in choose(browser, "nowhere").text
    assert "not a valid namespace" in choose(browser, "a; b").text


def test_a_form_counts_only_where_it_was_shown(browser, server):
    def save_policy(name, meanwhile):
        choose(browser, "retail").go("/ui/access/policies/till").field("policy", f'path "{name}" {{ capabilities = ["read"] }}')
        browser.driver.add_cookie({"name": "__Host-strongroom-namespace", "secure": True, "value": meanwhile, "httpOnly": True})
        return browser.press("Save")

    browser.log_in()
    save_policy("till/here", "retail")
    assert "namespace has changed" in save_policy("till/there", "").text
    assert "till/here" in server.ask("GET", "retail/sys/policy/till")["rules"]
    assert "till" not in server.ask("GET", "sys/policy")["policies"]


def test_a_provider_is_found_in_its_namespace(browser, server):
    back = f"{server.address}/ui/once"
    server.ask("POST", "retail/identity/oidc/client/app", {"redirect_uris": [back], "assignments": ["allow_all"]})
    client = server.ask("GET", "retail/identity/oidc/client/app")["data"]["client_id"]
    server.ask("POST", "retail/identity/oidc/provider/staff", {"issuer": server.address, "allowed_client_ids": ["*"]})
    known = server.ask("GET", "retail/identity/oidc/provider/staff/.well-known/openid-configuration")
    assert known["issuer"] == f"{server.address}/v1/retail/identity/oidc/provider/staff"
    browser.go(f"{urlparse(known['authorization_endpoint']).path}?client_id={client}&redirect_uri={back}&scope=openid&response_type=code")
    browser.press("Namespace: root").field("namespace", "retail").press("Switch namespace")
    browser.press("Username").field("name", "ann").field("password", "pw").press("Log in with password")
    browser.until(lambda: browser.path.startswith("/ui/once?code="))


def test_create_enter_and_delete_one(admin, server):
    admin.go("/ui/access/").press("Namespaces").press("Create namespace")
    assert "already exists" in error(submit(admin.fill(name="retail")))
    assert MARKUP in submit(admin.fill(name="acquiring", custom_metadata=f"owner={MARKUP}")).fact("Metadata")
    assert server.read("sys/namespaces/acquiring")["custom_metadata"] == {"owner": MARKUP}
    assert admin.press("Enter").press("Leases").texts(".tabs a") == ["Leases", "API explorer"]
    submit(admin.press("Access").press("Namespaces").press("Create namespace").fill(name="debit"))
    assert "Namespace: acquiring/debit" in admin.press("Enter").text

    choose(admin, "acquiring").go("/ui/tasks/sys/namespaces").press("debit").press("Delete")
    assert "does not match" in error(confirm(admin.fill(name="acquiring")))
    assert not server.read("acquiring/sys/namespaces/debit")["tainted"]
    confirm(admin.fill(name="debit")).until(lambda: status(server, "GET", "acquiring/sys/namespaces/debit") == 404)
    server.ask("DELETE", "sys/namespaces/acquiring")


@pytest.mark.scripts
def test_lock_and_unlock_one(browser, server):
    browser.log_in(server.token_for("locker", {"sys/namespaces/*": "read list", "sys/namespaces/api-lock/*": "update"}))
    assert "Delete" not in browser.go("/ui/access/").press("retail").inspect("namespace-item").text
    key = confirm(browser.press("Lock").inspect("namespace-lock")).reveal("unlock key")
    assert status(server, "GET", "retail/sys/mounts") == 503
    assert browser.press("Back").fact("Status") == "Locked"
    assert "incorrect unlock key" in error(submit(browser.press("Unlock")))
    assert submit(browser.fill(unlock_key=key)).fact("Status") == "Active"
    assert status(server, "GET", "retail/sys/mounts") == 200
