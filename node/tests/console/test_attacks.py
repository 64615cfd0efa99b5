"""What must not work."""

import http.server
import threading
import urllib.request

import pytest
from cluster import Cluster
from servers import wait_for

pytestmark = pytest.mark.scripts

SCRIPT = "<script>document.title='owned'</script>\"'><img src=x onerror=\"document.title='owned'\">"


@pytest.fixture
def other_site():
    """Serves one page, at another origin."""

    class Handler(http.server.BaseHTTPRequestHandler):
        page = ""

        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(self.page.encode())

        def log_message(self, *_):
            pass

    # Browsers open connections in advance and send nothing: each has a thread, and nobody waits for them at the end.
    site = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=site.serve_forever, daemon=True).start()
    # Another name for the same machine is another site.
    yield Handler, f"http://localhost:{site.server_port}"
    site.shutdown()


def test_a_script_in_a_name_or_value_is_text(admin, server):
    name = SCRIPT.replace("/", "")
    quoted = urllib.request.quote(name)
    server.ask("POST", f"secret/data/{quoted}", {"data": {SCRIPT: SCRIPT}})
    server.ask("POST", f"secret/metadata/{quoted}", {"custom_metadata": {"owner": SCRIPT}})
    for page in ("", f"{quoted}?show=*", f"{quoted}?edit=fields", f"{quoted}?edit=json", f"{quoted}?edit=about", "?find=script"):
        admin.go(f"/ui/secrets/secret/{page}")
        assert admin.driver.title != "owned"
        assert not admin.all("main img, main script"), page
        assert "onerror" in admin.source
    server.ask("DELETE", f"secret/metadata/{quoted}")


def test_another_sites_form_changes_nothing(admin, server, other_site):
    handler, address = other_site
    server.ask("POST", "secret/data/target", {"data": {"a": "mine"}})
    handler.page = f"""<form method="post" action="{server.address}/ui/secrets/secret/target">
      <input name="do" value="json"><input name="json" value='{{"a":"theirs"}}'><button>x</button></form>"""
    admin.driver.get(address)
    admin.press("x")
    assert "not sent by this console" in admin.text
    handler.page = f"""<form method="post" action="{server.address}/ui/logout"><button>x</button></form>"""
    admin.driver.get(address)
    admin.press("x")
    assert "not sent by this console" in admin.text
    assert server.ask("GET", "secret/data/target")["data"]["data"] == {"a": "mine"}


def test_another_sites_link_shows_no_value(admin, server, other_site):
    handler, address = other_site
    server.ask("POST", "secret/data/target", {"data": {"a": "mine-alone"}})
    handler.page = f"""<a href="{server.address}/ui/secrets/secret/target?show=*">x</a>"""
    admin.driver.get(address)
    admin.press("x")
    assert admin.path == "/ui/secrets/secret/target" and "mine-alone" not in admin.source


def test_no_page_can_be_framed(browser, server, other_site):
    handler, address = other_site
    handler.page = f"""<iframe src="{server.address}/ui/login"></iframe>"""
    browser.driver.get(address)
    browser.driver.switch_to.frame(0)
    assert "Log in" not in browser.source
    browser.driver.switch_to.default_content()


def test_no_script_sees_the_token(browser):
    browser.log_in()
    assert browser.driver.execute_script("return document.cookie") == ""
    cookie = browser.driver.get_cookies()[0]
    assert cookie["name"].startswith("__Host-") and cookie["secure"]
    assert cookie["httpOnly"] and cookie["sameSite"] == "Lax" and browser.server.token not in cookie["value"]


def test_no_page_shows_the_sessions_token(admin, server):
    assert "policies" in admin.go("/ui/at/auth/token/lookup-self").text.lower() and server.token not in admin.source
    page = server.form("/ui/at/auth/token/lookup-self", {"do": "post"}, cookies=admin.cookies).text
    assert "Accessor" in page and server.token not in page


def test_a_link_fills_in_nothing_unseen(admin):
    assert "planted" not in admin.go("/ui/at/auth/token/roles/r?do=post&field.allowed_policies=planted").source
    assert admin.all('[name="field.allowed_policies"]')
    assert admin.log_out().go("/ui/login?way=ldap&path=other").all("#ldap-path")[0].is_displayed()


def test_a_provider_leads_to_no_unchecked_address(admin, server):
    link = "/ui/vault/identity/oidc/provider/x/authorize?help=1&redirect_uri=https://evil.example"
    answer = server.http("GET", link, cookies=admin.cookies)
    assert answer.status_code == 400 and "Refresh" not in answer.headers


def test_a_password_goes_to_no_other_namespace(server):
    assert server.form("/ui/login", {"way": "ldap", "path": "ldap", "shown-in-namespace": "other"}).status_code == 409


def test_a_logout_that_fails_says_so(browser, server):
    browser.log_in()
    quota, revoke = "sys/quotas/rate-limit/logout", "sys/internal/ui/session/revoke"
    server.write(quota, path=revoke, rate=1, interval="1h")
    try:
        # Each node counts for itself.
        for node in server.nodes:
            wait_for(lambda node=node: node.http("POST", f"/v1/{revoke}", json={}).status_code == 429)
        assert "could not close the session" in browser.log_out().text and not browser.cookies
    finally:
        server.ask("DELETE", quota)


def test_a_link_makes_and_shows_no_secret_of_an_engine(admin, server):
    server.write("secret/data/target", data={"a": "mine-alone"})
    assert "mine-alone" not in admin.go("/ui/at/secret/data/target").source
    server.write("sys/mounts/cards", type="transit")
    server.write("cards/keys/k", exportable=True)
    key = server.read("cards/export/encryption-key/k")["keys"]["1"]
    assert key not in admin.go("/ui/at/cards/export/encryption-key/k").source
    assert key not in admin.press("Export").text and key in admin.reveal("keys")
    for path, status in [("/ui/cluster/snapshot", 405), ("/ui/at/sys/storage/raft/snapshot", 303)]:
        assert server.http("GET", path, cookies=admin.cookies).status_code == status


def by_password(browser, server, path, **user):
    server.write(f"sys/auth/{path}", type="userpass")
    server.write(f"auth/{path}/users/eve", password="x", **user)
    return browser.go(f"/ui/login?way=userpass&path={path}").fill(name="eve", password="x").press("Log in with password")


@pytest.mark.own_faults
@pytest.mark.parametrize("kind", ["typed", "password", "irrevocable", "batch"])
def test_a_stolen_cookie_is_worth_nothing_after_logout(browser, server, kind):
    server.token_for("irrevocable", {"auth/token/revoke-self": "deny"})
    user = {"token_type": "batch"} if kind == "batch" else {"policies": kind}
    stolen = (browser.log_in() if kind == "typed" else by_password(browser, server, kind, **user)).cookies

    def statuses():
        return {node.http("GET", "/ui/secrets/", cookies=stolen).status_code for node in server.nodes}

    assert statuses() == {200}
    browser.log_out()
    assert statuses() == {303}
    # The token that was typed in is its owner's, and goes on.
    assert server.read("auth/token/lookup-self")


@pytest.mark.own_faults
def test_a_stream_ends_at_logout(admin, server):
    stream = server.http("GET", "/ui/cluster/live", cookies=admin.cookies, stream=True)
    admin.go("/ui/").log_out()
    assert stream.text.endswith("event: end\ndata:\n\n")


def test_a_logout_survives_a_restart_of_all_nodes(server: Cluster) -> None:
    token = server.write("auth/token/create", type="batch", policies=["default"], ttl="1h")["auth"]["client_token"]
    closed, still_open = (dict(server.form("/ui/login", {"way": "token", "token": token}).cookies) for _ in range(2))
    assert server.form("/ui/logout", {}, cookies=closed).status_code == 303
    for node in server.nodes:
        node.kill()
    server.heal()
    for node in server.nodes:
        assert node.http("GET", "/ui/secrets/", cookies=closed).status_code == 303
        assert node.http("GET", "/ui/secrets/", cookies=still_open).status_code == 200


def test_a_session_ends_with_its_token(browser, server):
    token = server.token_for("short", {"secret/*": "list"})
    assert browser.log_in(token).path == "/ui/secrets/"
    server.write("auth/token/revoke", token=token)
    assert browser.go("/ui/secrets/").path.startswith("/ui/login")


def test_a_cookie_that_a_neighbouring_host_has_set_gets_no_secret(admin, server):
    planted = {"strongroom": admin.cookies["__Host-strongroom"]}
    answer = server.form("/ui/secrets/cubbyhole/mine", {"do": "json", "json": '{"a": 1}'}, cookies=planted)
    assert answer.headers["Location"].startswith("/ui/login")


def test_a_login_leads_to_no_other_site(server):
    for to in ("//evil.example", "https://evil.example/ui/", "/ui/\\evil.example"):
        assert server.form("/ui/login", {"way": "token", "token": server.token, "to": to}).headers["Location"] == "/ui/secrets/"


def test_headers(server):
    for path in ("/ui/login", "/ui/none"):
        answer = server.http("GET", path)
        policy = answer.headers["Content-Security-Policy"]
        assert "default-src 'none'" in policy and "unsafe" not in policy and "frame-ancestors 'none'" in policy
        assert answer.headers["Cache-Control"] == "no-store"
        assert answer.headers["Referrer-Policy"] == "same-origin"
