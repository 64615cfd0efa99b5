"""Every page: accessible, small, and the same at both widths and in both colour schemes.

STRONGROOM_SHOTS: a directory for a picture of each.
"""

import time

import pytest
import requests
from servers import wait_for

pytestmark = [pytest.mark.scripts, pytest.mark.own_faults]

PAGES = {
    "login": "/ui/login",
    "once": "/ui/once",
    "namespace": "/ui/namespace",
    "missing": "/ui/none",
    "stores": "/ui/secrets/",
    "folder": "/ui/secrets/secret/shop/",
    "empty": "/ui/secrets/cubbyhole/none/",
    "find": "/ui/secrets/secret/?find=a",
    "new": "/ui/secrets/secret/shop/?new",
    "secret": "/ui/secrets/secret/shop/stripe",
    "secret-shown": "/ui/secrets/secret/shop/stripe?show=secret_key",
    "edit": "/ui/secrets/secret/shop/stripe?edit=fields",
    "edit-json": "/ui/secrets/secret/shop/stripe?edit=json",
    "notes": "/ui/secrets/secret/shop/stripe?edit=about",
    "compare": "/ui/secrets/secret/shop/stripe?compare=1&version=2",
    "share": "/ui/secrets/secret/shop/stripe?ask=share",
    "destroy": "/ui/secrets/secret/shop/stripe?ask=destroy&version=1",
    "audit": "/ui/cluster/audit",
    "leases": "/ui/cluster/leases",
    "revoke-owner": "/ui/revoke?kind=role&name=shop",
    "lease-folder": "/ui/cluster/leases?at=auth/token/create/",
    "quotas": "/ui/cluster/quotas",
    "wrap": "/ui/wrap",
    "enable": "/ui/enable/secret",
    "recover-mount": "/ui/recover-mount",
    "policies": "/ui/access/policies",
    "policy": "/ui/access/policies/shop?path=secret/data/shop/stripe",
    "ask": "/ui/access/ask",
    "who-can": "/ui/access/who-can?path=secret/shop/stripe",
    "methods": "/ui/access/methods",
    "namespaces": "/ui/tasks/sys/namespaces",
    "seal": "/ui/cluster/seal?node=node-2",
    "cluster": "/ui/cluster",
    "node": "/ui/cluster/nodes/node-2",
    "keys": "/ui/cluster/keys",
    "snapshots": "/ui/cluster/snapshots",
    "explorer": "/ui/at/",
    "group-form": "/ui/at/identity/?do=post&at=group",
    "entities": "/ui/at/identity/entity/id/",
    "engine": "/ui/at/certs/",
    "role": "/ui/at/certs/roles/web",
    "role-form": "/ui/at/certs/roles/web?do=post",
    "disable": "/ui/at/sys/mounts/certs?do=delete",
    "refused": "/ui/secrets/secret/none?show=a",
}


@pytest.fixture(scope="module")
def filled(server):
    """Something to see on every page."""
    for name in ("adyen/live", "sepa/mandates", "card-store-db", "fraud-scoring-api", "ledger-signing-key"):
        server.ask("POST", f"secret/data/shop/{name}", {"data": {"key": "x"}})
    for key in ("old", "example-9fT2xV7bQe4LrK1mZs8WdYc3HnPa6UjG"):
        server.ask("POST", "secret/data/shop/stripe", {"data": {"publishable_key": "pk_example", "secret_key": key, "api_version": "2026-09-30"}})
    server.ask("POST", "secret/metadata/shop/stripe", {"custom_metadata": {"owner": "Checkout", "renew by": "14 March 2027"}})
    server.token_for("shop", {"secret/data/shop/*": "read update", "secret/data/shop/stripe": "read"})
    server.write("sys/mounts/certs", type="pki", description="Certificates of internal servers")
    server.write("certs/roles/web", allowed_domains="bank.example", allow_subdomains=True)
    server.write("identity/group", name="checkout", member_entity_ids=[server.write("identity/entity", name="Grace")["data"]["id"]])
    server.write("sys/quotas/rate-limit/certs", path="certs/", rate=500)
    server.write("sys/storage/raft/snapshot-auto/config/daily", interval="24h", storage_type="local", path_prefix=str(server.home))
    server.write("sys/audit/kept", type="file", options={"file_path": "discard"})
    yield server
    server.ask("DELETE", "sys/audit/kept")


@pytest.mark.parametrize("name", PAGES)
def test_page(admin, filled, name):
    status = admin.go(PAGES[name]).js("return performance.getEntriesByType('navigation')[0].responseStatus")
    assert (admin.path, status) == (PAGES[name], 404 if name in ("missing", "refused") else 200)
    admin.inspect(name)


def test_a_schedule_saves_a_snapshot_on_request(admin, filled):
    def last_url():
        return filled.ask("GET", "sys/storage/raft/snapshot-auto/status/daily")["data"].get("last_snapshot_url")

    wait_for(last_url)
    first = last_url()
    admin.go(PAGES["snapshots"]).press("Take snapshot now")
    wait_for(lambda: last_url() != first)


def test_a_long_error_fits_the_screen(admin, server):
    path = "sys/storage/raft/snapshot-auto"
    server.write(f"{path}/config/failing", interval="24h", storage_type="local", path_prefix=str(server.home / ("missing" * 20)))
    try:
        wait_for(lambda: admin.go(PAGES["snapshots"]).texts("td b.error"))
        admin.inspect("snapshots-failing")
    finally:
        server.ask("DELETE", f"{path}/config/failing")


def test_pages_that_forms_lead_to(admin, filled):
    admin.go(PAGES["policy"]).fill(policy='path "a" {\n  capabilities = ["fly"]\n}').press("Validate").inspect("policy-wrong")
    admin.press("Delete").inspect("policy-delete")
    admin.go(PAGES["audit"]).press("Disable").inspect("audit-disable")
    admin.go(PAGES["lease-folder"]).press("", "td a").inspect("lease").press("Revoke lease").inspect("lease-end")
    admin.go(PAGES["keys"]).press("Rotate the seal key").inspect("rotate")
    admin.go("/ui/at/certs/root/generate/exported?do=post").fill(common_name="Root", key_type="ec").press("", "button.primary").inspect("answer")


@pytest.mark.parametrize("path", ["/ui/cluster/", "/ui/cluster/keys/", "/ui/access", "/ui/access/policies/", "/ui/secrets", "/ui/at"])
def test_a_slash_at_the_end_makes_no_difference(admin, path):
    assert admin.go(path).js("return performance.getEntriesByType('navigation')[0].responseStatus") == 200


@pytest.mark.parametrize("name", ["login", "stores", "folder", "cluster"])
def test_the_first_page_is_small(admin, filled, name):
    """With all that it loads and nothing cached; from a follower. `-s` shows size and time."""
    files = admin.go(PAGES[name]).js("return [...document.querySelectorAll('link, script')].map(one => one.href || one.src)")
    leader, cookies, times = filled.leader(), admin.cookies, []
    page = next(node for node in filled.nodes if node is not leader).address + PAGES[name]
    with requests.Session() as client:
        size = sum(len(client.get(url, cookies=cookies, verify=filled.ca).content) for url in [page, *files])
        for _ in range(15):
            began = time.monotonic()
            assert client.get(page, cookies=cookies, verify=filled.ca, allow_redirects=False).status_code == 200
            times.append(time.monotonic() - began)
    print(f"{name}: {size} bytes, at best {min(times) * 1000:.1f} ms, median {sorted(times)[len(times) // 2] * 1000:.1f} ms")
    assert size < 50_000
