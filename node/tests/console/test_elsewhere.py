"""Logging in by who somebody is elsewhere, and elsewhere by who they are here: this server plays both parts."""

import time
from urllib.parse import quote

import pytest
from jwcrypto import jwk, jwt
from servers import free_port, slapd, stand_in, wait_for


@pytest.fixture(scope="module")
def provider(server):
    """Ada can log in by her password, and a program lets in whom this server knows. That program is this server, too."""
    me = server.address
    server.ask("POST", "sys/auth/colleagues", {"type": "userpass"})
    server.ask("POST", "auth/colleagues/users/ada", {"password": "lovelace", "policies": "default"})
    server.ask("POST", "identity/oidc/provider/people", {"issuer": me, "allowed_client_ids": "*"})
    back = f"{me}/ui/vault/auth/sso/oidc/callback"
    server.ask("POST", "identity/oidc/client/console", {"redirect_uris": back, "assignments": "allow_all"})
    client = server.ask("GET", "identity/oidc/client/console")["data"]
    server.ask("POST", "sys/auth/sso", {"type": "oidc"})
    server.ask(
        "POST",
        "auth/sso/config",
        {
            "oidc_discovery_url": f"{me}/v1/identity/oidc/provider/people",
            "oidc_discovery_ca_pem": (server.home / "ca.pem").read_text(),
            "oidc_client_id": client["client_id"],
            "oidc_client_secret": client["client_secret"],
            "default_role": "staff",
        },
    )
    server.ask("POST", "auth/sso/role/staff", {"user_claim": "sub", "allowed_redirect_uris": back, "token_policies": "default"})
    return server


def begin(browser, path="sso"):
    browser.go("/ui/login").press("OIDC").press("Custom mount path")
    return browser.field("path", path).press("Log in with OIDC")


def test_there_and_back(browser, provider):
    begin(browser)
    # The provider has to know first who it is.
    browser.until(lambda: browser.path.startswith("/ui/login?to="))
    browser.press("Username").press("Custom mount path").field("path", "colleagues")
    browser.field("name", "ada").field("password", "lovelace").press("Log in with password")
    browser.until(lambda: browser.path == "/ui/secrets/")
    assert "sso-" in browser.text


def test_only_the_browser_that_began_comes_in(browser, provider):
    browser.go("/ui/vault/auth/sso/oidc/callback?code=a&state=b")
    assert "not started in this browser" in browser.text
    browser.go("/ui/vault/auth/sso/oidc/callback?error=access_denied")
    assert "not started in this browser" in browser.text


def test_a_program_that_is_not_known(admin, provider):
    admin.go("/ui/vault/identity/oidc/provider/people/authorize?client_id=x&redirect_uri=https://evil.example&scope=openid")
    assert "Authorization failed" in admin.text
    assert "Refresh" not in provider.http("GET", admin.path, cookies=admin.cookies).headers


def test_a_program_that_wants_a_recent_login(browser, provider):
    client = provider.read("identity/oidc/client/console")
    token = provider.ask("POST", "auth/colleagues/login/ada", {"password": "lovelace"})["auth"]["client_token"]
    browser.log_in(token)

    def age():
        data = provider.ask("POST", "auth/token/lookup", {"token": token})["data"]
        return data["creation_ttl"] - data["ttl"]

    # Both this age and the provider's are rounded to seconds.
    wait_for(lambda: age() >= 3)
    asked = f"client_id={client['client_id']}&redirect_uri={client['redirect_uris'][0]}&scope=openid&response_type=code&state=s&max_age=1"
    assert "requires a recent login" in browser.go(f"/ui/vault/identity/oidc/provider/people/authorize?{asked}").text


@pytest.mark.scripts
def test_a_second_factor(browser, server):
    server.ask("POST", "sys/auth/strict", {"type": "userpass"})
    accessor = server.ask("GET", "sys/auth")["data"]["strict/"]["accessor"]
    server.ask("POST", "auth/strict/users/eve", {"password": "pw", "policies": "default"})
    entity = server.ask("POST", "auth/strict/login/eve", {"password": "pw"})["auth"]["entity_id"]
    method = server.ask("POST", "identity/mfa/method/totp", {"issuer": "tests", "period": 30})["data"]["method_id"]
    url = server.ask("POST", "identity/mfa/method/totp/admin-generate", {"method_id": method, "entity_id": entity})["data"]["url"]
    server.write("sys/mounts/phone", type="totp")
    server.write("phone/keys/eve", url=url)
    server.ask("POST", "identity/mfa/login-enforcement/strict", {"mfa_method_ids": [method], "auth_method_accessors": [accessor]})
    browser.go("/ui/login").press("Username").press("Custom mount path").field("path", "strict")
    browser.field("name", "eve").field("password", "pw").press("Log in with password")
    assert "Multi-factor authentication" in browser.inspect("second-factor").text
    browser.field("code", "000000").press("Log in")
    assert "Login failed" in browser.text
    browser.go("/ui/login?way=userpass&path=strict").fill(name="eve", password="pw").press("Log in with password")
    assert "strict-eve" in browser.fill(code=server.read("phone/code/eve")["code"]).press("Log in").text


def test_ldap(browser, server):
    port = free_port()
    with slapd({"dc=bank": {"objectClass": "domain"}, "cn=ada,dc=bank": {"objectClass": "person", "cn": "ada", "userPassword": "pw"}}, port):
        server.write("sys/auth/ldap", type="ldap")
        server.write("auth/ldap/config", url=f"ldap://127.0.0.1:{port}", userdn="dc=bank")
        # A failure by one way leaves the paths of the others as they were.
        browser.go("/ui/login?way=userpass").fill(name="nobody", password="pw").press("Log in with password")
        assert "ldap-ada" in browser.press("LDAP").fill(name="ada", password="pw").press("Log in with LDAP").text


def test_github(browser, server):
    bank = {"id": 1, "login": "bank"}
    pages = {"/orgs/bank": bank, "/user": {"id": 5, "login": "ada"}, "/user/orgs?per_page=100": [bank]}
    with stand_in(lambda request: (200, pages.get(request.path, []))) as url:
        server.write("sys/auth/github", type="github")
        server.write("auth/github/config", organization="bank", base_url=url)
        assert "github-ada" in browser.go("/ui/login").press("GitHub").fill(access_token="pat").press("Log in with GitHub").text


def test_a_signed_token(browser, server):
    key = jwk.JWK.generate(kty="EC", crv="P-256")
    token = jwt.JWT({"alg": "ES256"}, {"sub": "ada", "exp": int(time.time()) + 600, "iat": int(time.time())})
    token.make_signed_token(key)
    server.write("sys/auth/jwt", type="jwt")
    server.write("auth/jwt/config", jwt_validation_pubkeys=[key.export_to_pem().decode()], jwt_supported_algs=["ES256"])
    server.write("auth/jwt/role/ci", role_type="jwt", user_claim="sub", bound_subject="ada")
    assert "jwt-ada" in browser.go("/ui/login").press("JWT").fill(role="ci", jwt=token.serialize()).press("Log in with JWT").text


def test_a_certificate_that_the_balancer_hands_on(admin, server):
    server.write("sys/auth/cert", type="cert")
    admin.go("/ui/at/auth/cert/certs/").press("New").fill(name="staff", certificate=(server.home / "ca.pem").read_text()).press("Create").log_out()
    assert "Login failed" in admin.press("TLS certificate").press("Log in with certificate").text
    shown = {"Client-Cert": quote((server.home / "server.pem").read_text())}
    assert server.form("/ui/login", {"way": "cert", "path": "cert"}, shown).headers["Location"] == "/ui/secrets/"
