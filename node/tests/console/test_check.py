"""The production check."""

import re

import pytest


@pytest.mark.scripts
def test_findings_have_a_severity_and_a_fix(admin):
    page = admin.finds("/ui/cluster/check", "Critical: root-token")
    # The flag appears once another test has created a child of the root token.
    assert any(re.search("strongroom token revoke (-mode=orphan )?-accessor ", finding) for finding in page.texts("#findings .alert"))
    assert "cannot-unseal" in page.texts("#passed")[0]
    page.inspect("check")


def test_what_the_token_may_not_read_is_not_checked(browser, server):
    browser.log_in(server.token_for("checker", {"sys/check": "read"}))
    page = browser.finds("/ui/cluster", "but the check is incomplete.")
    assert "root-token: the token needs list and sudo on auth/token/accessors/" in page.texts("#not-checked p")
    assert "root-token" not in page.texts("#passed")[0]
