"""Every kind of task page is accessible and fits the screen, and offers no change to a user who can only read."""

import pytest
from tasks import mount, submit

pytestmark = [pytest.mark.scripts, pytest.mark.own_faults]

PAGES = {
    "pki-empty": "new-ca",
    "pki-root": "new-ca/issuers?do=root",
    "pki-overview": "servers",
    "pki-certificates": "servers/certificates",
    "pki-issuer": "servers/issuers/default",
    "pki-role": "servers/roles/web",
    "pki-urls": "servers/urls",
    "transit-key": "payments/keys/receipts",
    "transit-rotate": "payments/keys/receipts?do=rotate",
    "database-connection": "sql/connections?do=create&type=postgresql-database-plugin",
    "database-role": "sql/roles?do=create",
    "approle-roles": "auth/services",
    "approle-role": "auth/services/roles/shop",
    "approle-edit": "auth/services/roles/shop?do=edit",
}


@pytest.fixture(scope="module")
def filled(server):
    for kind, path in [("pki", "new-ca"), ("pki", "servers"), ("transit", "payments"), ("database", "sql"), ("approle", "auth/services")]:
        mount(server, kind, path)
    server.write("servers/root/generate/internal", common_name="Example Root CA", key_type="ec", ttl="768h")
    server.write("servers/roles/web", allowed_domains="example.com", allow_subdomains=True, key_type="ec")
    for name, ttl in [("www", "72h"), ("api", "740h")]:
        server.write("servers/issue/web", common_name=f"{name}.example.com", ttl=ttl)
    server.write("payments/keys/receipts", type="ecdsa-p256")
    server.write("payments/keys/receipts/rotate")
    server.write("auth/services/role/shop", token_policies="shop", token_ttl="1h")
    server.write("auth/services/role/shop/secret-id")
    return server


@pytest.mark.parametrize("name", PAGES)
def test_page(admin, filled, name):
    assert admin.go(f"/ui/tasks/{PAGES[name]}").js("return performance.getEntriesByType('navigation')[0].responseStatus") == 200
    admin.inspect(f"tasks-{name}")


def test_pages_that_forms_lead_to(admin, filled):
    submit(admin.go("/ui/tasks/servers").press("Issue certificate").fill(common_name="other.example")).inspect("tasks-pki-issue-rejected")
    submit(admin.fill(common_name="shop.example.com", ttl="1")).inspect("tasks-pki-issued")
    submit(admin.go("/ui/tasks/new-ca/issuers?do=intermediate").fill(common_name="Example Issuing CA")).inspect("tasks-pki-csr")
    submit(admin.go("/ui/tasks/auth/services/roles/shop?do=secret-id")).inspect("tasks-approle-secret-id")


def test_a_reader_is_offered_no_change(browser, filled):
    browser.log_in(filled.token_for("task-reader", {"*": "read list"}))
    for page in ("new-ca", "servers/roles", "servers/roles/web", "servers/urls", "payments", "payments/keys/receipts", "sql", "auth/services"):
        assert browser.go(f"/ui/tasks/{page}").texts("main .button") == [], page
    assert browser.press("API explorer").path == "/ui/at/auth/services/"


def test_unknown_addresses(admin, filled):
    for page in ("none", "secret", "servers/none", "servers/roles/none", "servers/roles/web/more", "servers/certificates/crl", "servers/download"):
        assert filled.http("GET", f"/ui/tasks/{page}", cookies=admin.cookies).status_code == 404, page
