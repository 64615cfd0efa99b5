"""The seal report, as an assessor sees it."""

import pytest
from cluster import HSM, Node


@pytest.mark.scripts
def test_the_report_shows_layers_keys_and_attributes_but_no_names(admin, server):
    server.write("sys/mounts/assessed", type="kv", seal_wrap=True)
    for name in ("hidden-one", "hidden-two"):
        server.write(f"assessed/{name}", value="1")
    page = admin.finds("/ui/cluster/seal-report", "Every value has the layers that it should have.")
    (row,) = (row for row in page.texts("#mounts tbody tr") if row.startswith("assessed/"))
    assert row.split()[:5] == ["assessed/", "kv", "secrets", "2", "envelope"] and "data key by CKM_AES_GCM" in row
    assert any("root tokens" in row and "direct" in row for row in page.texts("#parameters tbody tr"))
    assert page.texts("#seal-keys tbody td")[3] == "Yes" and "AES-SIV" in page.text
    assert "hidden-" not in page.source
    assert "software token" in page.texts("#seal-keys tbody td") and "SoftHSM v2" in page.texts("#nodes tbody td")
    page.inspect("seal-report")
    admin.finds("/ui/cluster/seal-report?verify=true", "Failed: 0.")


def test_an_assessor_needs_only_the_report(browser, server):
    browser.log_in(server.token_for("assessor", {"sys/sealwrap/report": "read sudo"}))
    assert browser.finds("/ui/cluster", "Critical security parameters").texts(".tabs a") == ["Seal report", "API explorer"]


@pytest.mark.own_faults
@pytest.mark.scripts
def test_findings_of_all_pages_are_shown(browser, tmp_path):
    node = Node(tmp_path / "node", seal={"pkcs11": HSM}, disable_sealwrap=True).make_token()
    try:
        browser.server = node.start().initialise()
        node.write("sys/mounts/payments", type="kv", seal_wrap=True)
        browser.log_in().until(lambda: "payments/" in "".join(browser.go("/ui/cluster/seal-report").texts("#findings")))
        node.write("payments/card", value="1")
        page = browser.finds("/ui/cluster/seal-report", "secrets: the layer is barrier and should be envelope")
        assert page.texts("h1") == ["The report has 3 findings."]
        page.inspect("seal-report-findings")
        # More mounts than one response holds, each `identity/` with a finding.
        for at in range(130):
            node.write(f"sys/namespaces/team-{at}")
        assert len(browser.finds("/ui/cluster/seal-report", "The report has 133 findings.").all("#mounts tbody th")) == 5 + 4 * 130
    finally:
        node.kill()
