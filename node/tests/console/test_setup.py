"""A new cluster, made in the browser, with each kind of seal."""

import pytest
from cluster import HSM, Node

pytestmark = pytest.mark.own_faults
PASSWORD = "correct horse battery"


@pytest.fixture
def empty(browser, server, tmp_path):
    """Starts a node that belongs to no cluster, and has the browser talk to it."""

    def start(**settings):
        browser.server = Node(tmp_path / "first", **settings)
        return browser.server.make_token().start()

    yield start
    if browser.server is not server:
        browser.server.kill()


def set_up(browser, inspect):
    assert "is not initialized" in browser.go("/ui/").text
    inspect("setup")
    browser.fill(keepers="Ada\nGrace", threshold="2").press("Initialize the cluster")
    assert "not the last characters" in browser.press("I stored", "label").fill(end="??????").press("Confirm share").text
    inspect("setup-share")
    shares = []
    for name in ("Ada", "Grace"):
        assert f"for: {name}" in browser.text
        shares += browser.press("Show").texts(".secret-mask code")
        old = browser.one("input[name=progress]").get_attribute("value")
        browser.press("I stored", "label").fill(end=shares[-1][-6:]).press("Confirm share")
        # Going back shows nothing either.
        assert shares[-1] not in browser.source + browser.server.form("/ui/setup", {"progress": old, "do": "stored", "end": "x"}).text
    inspect("setup-administrator")
    assert "The node is serving requests." in browser.fill(name="admin", password=PASSWORD).press("Create administrator").text
    return shares


def test_with_two_seals(browser, empty):
    spare = {"name": "spare", "priority": 2, "current_key_id": "k", "current_key": "11" * 32}
    node = empty(enable_multiseal=True, seal=[{"pkcs11": {**HSM, "priority": 1}}, {"static": spare}])
    set_up(browser, lambda _: None)
    # The spare key opens everything without the HSM.
    assert "Barrier and HSM" not in browser.text
    assert {cell.split()[0] for cell in browser.press("HSM and keys").texts("#seal-keys td.mono")} == {"pkcs11", "spare"}
    # Nobody has the root token any more, and the administrator can do everything.
    node.token = node.write("auth/userpass/login/admin", password=PASSWORD)["auth"]["client_token"]
    accessors = node.ask("LIST", "auth/token/accessors")["data"]["keys"]
    assert ["root"] not in [node.write("auth/token/lookup-accessor", accessor=one)["data"]["policies"] for one in accessors]


@pytest.mark.scripts
def test_with_unseal_keys(browser, empty):
    node = empty()
    first, second = set_up(browser, browser.inspect)
    assert "needs unseal keys" in browser.text
    browser.go("/ui/once")
    node.kill()
    node.start()
    assert "Key rejected" in browser.go("/ui/").fill(key="nonsense").press("Submit key").text
    assert "1 of 2 keys" in browser.fill(key=first).press("Submit key").inspect("unseal").text
    assert "0 of 2 keys" in browser.press("Reset progress").text
    browser.fill(key=first).press("Submit key").fill(key=second).press("Submit key").finds("/ui/cluster", "The node is serving requests.")
