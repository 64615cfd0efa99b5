"""The key holders on the page of keys."""


def test_a_holder_needs_no_other_capability_to_verify_a_share(browser, server):
    browser.log_in(server.token_for("holder", {"sys/key-holders/verify": "update"}))
    page = browser.go("/ui/cluster")
    assert page.path == "/ui/cluster/keys" and not page.all("#key-holders table")
    share = "0f" * 33
    page.fill(key=share).press("Verify the share").shows("The share is NOT valid")
    assert share not in page.source


def test_an_auditor_sees_the_holders_and_no_form(browser, server):
    browser.log_in(server.token_for("auditor", {"sys/key-holders": "read"}))
    page = browser.finds("/ui/cluster/keys", "Verified within a year")
    assert page.all("#key-holders tbody tr") and not page.all("#key-holders form")
