"""The backup's timeline and the seal key's rotation, on a node with its own configuration."""

import pytest
from cluster import HSM, MODULE, Node, hsm_in
from servers import wait_for

pytestmark = pytest.mark.own_faults

BACKUP = "sys/storage/raft/backup"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("single") / "node", seal={"pkcs11": HSM | {"generate_key": False}}).make_token()
    hsm_in(node.home).generate_key(HSM["token_label"], HSM["pin"], HSM["key_label"], MODULE)
    try:
        yield node.start().initialise()
    finally:
        node.kill()


def test_no_rotation_is_offered_without_generate_key(browser, node):
    browser.server = node
    buttons = browser.log_in().go("/ui/cluster/keys").texts("main button")
    assert "Rotate the barrier key" in buttons and "Rotate the seal key" not in buttons
    assert "lacks generate_key" in browser.text


@pytest.mark.scripts
def test_a_gap_is_shown_in_the_readers_time_zone(browser, node, tmp_path):
    def start_backup(ranges):
        node.write(f"{BACKUP}/config", storage_type="local", path_prefix=str(tmp_path))
        wait_for(lambda: len(node.read(f"{BACKUP}/status").get("restorable_ranges") or []) == ranges)

    start_backup(1)
    node.ask("DELETE", f"{BACKUP}/config")
    # The writer might otherwise still copy the next change.
    node.stop()
    wait_for(node.start().serves)
    node.write("sys/mounts/missed", type="kv")
    start_backup(2)
    browser.server = node
    browser.cdp("Emulation.setTimezoneOverride", timezoneId="Asia/Kolkata")
    try:
        browser.log_in().finds("/ui/cluster/snapshots", "A time in a gap").inspect("backup-timeline")
        assert browser.texts(".backup-periods b")[1] == "Gap" and len(browser.all(".timeline rect")) == 3
        assert all(time.endswith("GMT+5:30") for time in browser.texts("time"))
    finally:
        browser.cdp("Emulation.setTimezoneOverride", timezoneId="")
