"""A picker with more entries than it can offer."""

import pytest
from cluster import HSM, Node
from tasks import error, submit, tick


@pytest.mark.own_faults
def test_members_that_the_form_does_not_show_are_kept(browser, tmp_path):
    node = browser.server = Node(tmp_path / "node", seal={"pkcs11": HSM}).make_token()
    try:
        node.start().initialise()
        ids = {name: node.write("identity/entity", name=name)["data"]["id"] for name in (f"p{n:03}" for n in range(205))}
        new, *members = ids
        node.write("identity/group", name="all", member_entity_ids=[ids[name] for name in members])
        browser.log_in().go("/ui/tasks/identity/groups").press("all").press("Edit members")
        shown = browser.texts("[name=member_entity_ids] + span")
        hidden = set(members) - set(shown)
        assert len(shown) == 200 and len(hidden) == 4

        tick(browser, shown[0]).field("remove.member_entity_ids", hidden.pop())
        assert "no entity is named “nobody”" in error(submit(browser.field("add.member_entity_ids", "nobody")))
        submit(browser.field("add.member_entity_ids", new))
        assert set(node.read("identity/group/name/all")["member_entity_ids"]) == {ids[name] for name in (new, *shown[1:], *hidden)}
    finally:
        node.kill()
