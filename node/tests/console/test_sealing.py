"""Sealing one node of a cluster behind a load balancer."""

import pytest

pytestmark = pytest.mark.own_faults


def sealed(server):
    return [node for node in server.nodes if node.http("GET", "/v1/sys/seal-status").json()["sealed"]]


def test_a_follower_seals_the_leader(admin, server):
    server.heal()
    leader = server.leader()
    first, second = (node for node in server.nodes if node is not leader)
    admin.go(f"/ui/cluster/nodes/{leader.name}").press(f"Seal {leader.name}")
    assert "until you restart it" in admin.finds(admin.path, "This does not seal the cluster.").text and not sealed(server)
    admin.server = first
    try:
        admin.go(f"/ui/cluster/seal?node={leader.name}").press("Seal")
        assert f"{leader.name} is sealed" in admin.text and sealed(server) == [leader]
        admin.finds(f"/ui/cluster/seal?node={second.name}", "The cluster loses its quorum.")
    finally:
        leader.kill()


def test_a_token_that_can_only_seal_names_the_node_that_it_is_connected_to(browser, server):
    node = server.nodes[1]
    browser.server = node
    browser.log_in(server.token_for("sealer", {"sys/seal": "update sudo", "sys/seal/*": "update sudo"}))
    try:
        assert "no node named" in browser.go("/ui/cluster/seal").fill(node="node-9").press("Continue").press("Seal").text
        assert f"{node.name} is sealed" in browser.go("/ui/cluster/seal").fill(node=node.name).press("Continue").press("Seal").text
        assert sealed(server) == [node]
    finally:
        node.kill()


def test_no_form_seals_an_unnamed_node(admin, server):
    assert admin.go("/ui/at/sys/seal?do=post").texts("main .button") == [node.name for node in server.nodes]
    for path, fields in [("sys/seal", {}), ("sys/seal/", {}), ("sys/", {"at": "seal"}), ("sys/seal/node-1", {})]:
        server.form(f"/ui/at/{path}", {"do": "post", **fields}, cookies=admin.cookies)
    for name in ("", " ", "/", "."):
        server.form("/ui/cluster/seal", {"node": name}, cookies=admin.cookies)
    assert not sealed(server)
