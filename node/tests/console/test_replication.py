"""The disaster recovery pages, on two clusters of one node with different HSM tokens."""

import base64
import re

import pytest
from cluster import HSM, Node
from servers import wait_for

pytestmark = pytest.mark.own_faults

DR = "sys/replication/dr"
PAGE, OPEN_PAGE = "/ui/cluster/replication", "/ui/replication"
SHARES = {"disable_unauthed_generate_root_endpoints": False}


@pytest.fixture
def sites(tmp_path):
    nodes = [Node(tmp_path / name, listener=SHARES, seal={"pkcs11": HSM}) for name in ("east", "west")]
    try:
        for node in nodes:
            node.make_token().start().initialise()
        nodes[0].write("sys/mounts/kept", type="kv", seal_wrap=True)
        nodes[0].write("kept/a", value="from east")
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def status(node):
    return node.read(f"{DR}/status")


def activation_token(primary, name):
    return primary.write(f"{DR}/primary/secondary-token", id=name)["wrap_info"]["token"]


def replicate(east, west):
    """Returns a batch token that is valid on a secondary."""
    rules = f'path "{DR}/secondary/*" {{ capabilities = ["update"] }}\npath "sys/metrics" {{ capabilities = ["read"] }}'
    east.write("sys/policies/acl/failover", policy=rules)
    token = east.write("auth/token/create-orphan", type="batch", policies=["failover"], ttl="1h")["auth"]["client_token"]
    east.write(f"{DR}/primary/enable")
    west.write(f"{DR}/secondary/enable", token=activation_token(east, "west"))
    wait_for(lambda: status(west).get("state") == "stream-wals")
    west.token = east.token
    return token


def on(browser, node):
    browser.server = node
    return browser


def confirm(browser, button):
    return browser.press("Yes, ", "label.checkbox span").press(button, "form button")


@pytest.mark.scripts
def test_set_up_revoke_and_disable(browser, sites):
    east, west = sites
    on(browser, east).log_in().go("/ui/cluster/quotas").press("Disaster recovery").inspect("replication-disabled")
    browser.press("Enable as primary").press("Enable as primary", "form button")
    assert status(east)["mode"] == "primary" and "This primary has no secondary." in browser.text
    browser.press("Issue activation token").fill(id="west", ttl="<b>soon</b>").press("Issue activation token", "form button")
    assert "Request failed." in browser.text and browser.one("[name=ttl]").get_attribute("value") == "<b>soon</b>"
    token = browser.fill(ttl="10m").press("Issue activation token", "form button").inspect("replication-token").reveal("activation token")
    assert token not in browser.go(PAGE).source and "Not activated" in browser.text

    on(browser, west).log_in().go(PAGE).press("Enable as secondary").inspect("replication-enable-secondary")
    assert "replaces all data of this cluster" in browser.text
    unconfirmed = west.form(PAGE, {"do": "enable-secondary", "token": token}, cookies=browser.cookies)
    assert unconfirmed.status_code == 400 and token not in unconfirmed.text and status(west)["mode"] == "disabled"
    assert confirm(browser.fill(token=token), "Enable as secondary").path == OPEN_PAGE
    browser.finds(OPEN_PAGE, "Receiving changes")
    assert status(west)["promotable"] and status(east)["known_secondaries"] == ["west"]

    on(browser, east).log_in().finds(PAGE, "Every secondary is connected.").inspect("replication-primary")
    assert browser.fact("Epoch") == str(status(east)["epoch"])
    confirm(browser.press("Revoke west"), "Revoke secondary")
    assert status(east)["secondaries"] == []
    confirm(browser.press("Disable replication"), "Disable replication")
    assert status(east)["mode"] == "disabled"


def test_a_switchover_without_javascript(browser, sites):
    east, west = sites
    operator = replicate(east, west)
    assert confirm(on(browser, east).log_in().go(PAGE).press("Demote"), "Demote").path == OPEN_PAGE
    assert status(east)["mode"] == "secondary"
    # The session from before the demotion leads to the status too.
    assert browser.go("/ui/secrets/").path == OPEN_PAGE

    on(browser, west).finds(OPEN_PAGE, "A promotion loses nothing.")
    confirm(browser.press("Promote").fill(dr_operation_token=operator), "Promote")
    assert "This cluster is the primary" in browser.text and operator not in browser.source
    assert west.read("kept/a") == {"value": "from east"}

    token = activation_token(west, "east")
    on(browser, east).go(OPEN_PAGE).press("Update primary").fill(dr_operation_token=operator, token=token)
    confirm(browser, "Update primary").finds(OPEN_PAGE, "Receiving changes")
    assert status(west)["known_secondaries"] == ["east"]
    assert on(browser, west).log_in().go(OPEN_PAGE).path == PAGE


@pytest.mark.scripts
def test_a_secondary_needs_no_login_and_is_promoted_after_the_loss_of_its_primary(browser, sites):
    east, west = sites
    operator = replicate(east, west)
    for path in ("/ui/", "/ui/login", "/ui/cluster", PAGE):
        assert on(browser, west).go(path).path == OPEN_PAGE and not browser.all("form")
    browser.inspect("replication-secondary")
    assert west.form("/ui/login", {"way": "token", "token": east.token}).headers["Location"] == OPEN_PAGE

    promote = {"do": "promote", "dr_operation_token": operator}
    assert west.form(OPEN_PAGE, promote | {"sure": "on"}, {"Sec-Fetch-Site": "cross-site"}).status_code == 403
    assert west.form(OPEN_PAGE, promote).status_code == 400
    confirm(browser.press("Promote").inspect("replication-promote").fill(dr_operation_token=east.token), "Promote")
    assert "accepts only a DR operation token" in browser.text and east.token not in browser.source
    assert status(west)["mode"] == "secondary"

    east.kill()
    browser.finds(OPEN_PAGE, "The primary is not connected.")
    confirm(browser.press("Promote").fill(dr_operation_token=operation_token(west, east.share)), "Promote")
    assert browser.all(".alert.warning") and status(west)["mode"] == "primary"
    assert west.read("kept/a") == {"value": "from east"}
    assert "The former primary has not confirmed" in browser.log_in().go(PAGE).text


def operation_token(secondary, share):
    path = f"/v1/{DR}/secondary/generate-operation-token"
    attempt = secondary.http("PUT", f"{path}/attempt", json={}).json()
    encoded = secondary.http("PUT", f"{path}/update", json={"key": share, "nonce": attempt["nonce"]}).json()["encoded_token"]
    return bytes(a ^ b for a, b in zip(base64.b64decode(encoded + "=="), attempt["otp"].encode(), strict=True)).decode()


def test_the_backup_is_shown_to_a_user_who_can_change_nothing(browser, sites, tmp_path):
    east, _ = sites
    token = east.token_for("backup", {"sys/storage/raft/backup/status": "read"})
    assert "Continuous backup is not configured." in on(browser, east).log_in(token).go("/ui/cluster").text
    assert browser.path == PAGE and not browser.all("main .button")
    (tmp_path / "backup").mkdir()
    east.write("sys/storage/raft/backup/config", storage_type="local", path_prefix=f"{tmp_path}/backup")
    wait_for(lambda: east.read("sys/storage/raft/backup/status")["restorable_until"])
    assert browser.go(PAGE).fact("Backup") == "No errors" and browser.fact("Restorable until").endswith(" ago")
    wait_for(lambda: browser.go(PAGE).fact("Age") == "Up to date")
    refused = east.form(PAGE, {"do": "enable-primary"}, cookies=browser.cookies)
    assert refused.status_code == 403 and status(east)["mode"] == "disabled"

    (tmp_path / "backup").rename(tmp_path / "unmounted")
    (tmp_path / "backup").touch()
    east.write("kept/b", value="not in the backup")
    wait_for(lambda: browser.go(PAGE).fact("Backup").startswith("Failing") and browser.fact("Age").endswith(" behind"))


def test_a_listener_that_withholds_the_status_says_so(browser, tmp_path):
    node = Node(tmp_path / "east", listener={"disable_replication_status_endpoints": True}, seal={"pkcs11": HSM})
    try:
        node.make_token().start().initialise().write(f"{DR}/primary/enable")
        activation_token(node, "west")
        withheld = "This listener does not show the replication status"
        assert withheld in on(browser, node).go(OPEN_PAGE).text and "west" not in browser.text
        assert withheld in browser.log_in().go(PAGE).text and "west" not in browser.text
        assert "Continuous backup is not configured." in browser.text
    finally:
        node.kill()


def test_a_healthy_secondary_reports_the_metrics_that_keep_the_alerts_quiet(sites):
    east, west = sites
    token = replicate(east, west)

    def scrape():
        text = west.http("GET", "/v1/sys/metrics?format=prometheus", headers={"Authorization": f"Bearer {token}"}).text
        return {name: float(value) for name, value in re.findall(r"^(\w+)(?:\{.*\})? (\S+)$", text, re.M)}

    ones = ["vault_core_active", "vault_core_unsealed", "vault_core_replication_dr_secondary", "strongroom_raft_has_leader", "strongroom_could_unseal"]
    zeros = ["strongroom_replication_disconnected", "strongroom_replication_unprotected", "strongroom_keys_are_old"]
    wanted = dict.fromkeys(ones, 1) | dict.fromkeys(zeros, 0)
    wait_for(lambda: wanted.items() <= scrape().items())
    # A node that has never swept does not export it.
    assert not scrape().get("strongroom_leases_to_take_back")
    verified = west.http("POST", "/v1/sys/storage/raft/verify", json={}, headers={"X-Vault-Token": operation_token(west, east.share)})
    assert verified.ok, verified.text
    wait_for(lambda: all(scrape()[f"strongroom_storage_last_{check}_timestamp_seconds"] for check in ("scrub", "comparison")))
    assert west.http("GET", "/v1/sys/metrics", headers={"X-Vault-Token": east.token}).status_code == 403
