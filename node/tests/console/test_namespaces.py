"""Choosing a namespace: before logging in, afterwards, and in another tab."""

from urllib.parse import urlparse

import pytest
from browser import PHONE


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


def test_make_and_remove_one(admin, server):
    admin.go("/ui/access/").press("Namespaces").press("New").fill(path="cards-team").press("Create")
    assert server.read("sys/namespaces/cards-team")["path"] == "cards-team/"
    admin.go("/ui/access/").press("Namespaces").press("cards-team").press("Delete").press("Delete")
    admin.until(lambda: "cards-team/" not in server.ask("LIST", "sys/namespaces")["data"]["keys"])
