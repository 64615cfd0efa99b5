"""Settings that read back as they were written have the effect of their normal form."""

import os
import re

import pytest
import requests
from servers import Refused, Server, Vault, wait_for


def test_policy_names_with_capitals_grant_and_deny(server):
    server.write("sys/policies/acl/reader", policy='path "sys/auth" { capabilities = ["read"] }')
    server.write("sys/policies/acl/blocked", policy='path "sys/auth" { capabilities = ["deny"] }')
    server.write("sys/auth/capitals", type="userpass")
    server.write("auth/capitals/users/ann", password="pw")
    auth = server.log_in("auth/capitals/login/ann", password="pw")
    user = Vault(server.address, auth["client_token"])

    group = server.write("identity/group", name="capitals", policies=["Reader"], member_entity_ids=[auth["entity_id"]])["data"]["id"]
    assert server.read(f"identity/group/id/{group}")["policies"] == ["Reader"]
    assert user.read("sys/auth")
    server.write(f"identity/entity/id/{auth['entity_id']}", policies=["BLOCKED"])
    with pytest.raises(Refused, match="403"):
        user.read("sys/auth")

    # The console offers the policy once, in the group's spelling.
    headers = {"Origin": server.address, "Sec-Fetch-Site": "same-origin"}
    login = requests.post(f"{server.address}/ui/login", {"way": "token", "token": server.token}, headers=headers, allow_redirects=False, timeout=60)
    page = requests.get(f"{server.address}/ui/tasks/identity/groups/capitals?do=edit", cookies=login.cookies.get_dict(), timeout=60).text
    assert re.findall(r'(?i)type="checkbox" name="policies" value="(reader)"( checked)?', page) == [("Reader", " checked")]
    assert "Does not exist" not in page


def test_a_trailing_slash_names_the_same_snapshot_directory(tmp_path):
    seal = {"static": {"current_key_id": "tests", "current_key": os.urandom(32).hex()}}
    directory, base = tmp_path / "snapshots", "sys/storage/raft/snapshot-auto"
    directory.mkdir()
    with Server(tmp_path / "node", seal=seal).started("not initialized", graceful=False) as node:
        node.init().write(f"{base}/config/a", storage_type="local", interval="1s", path_prefix=f"{directory}/")
        assert node.read(f"{base}/config/a")["path_prefix"] == f"{directory}/"
        wait_for(lambda: node.read(f"{base}/status/a")["last_snapshot_url"])
        assert node.read(f"{base}/status/a")["last_snapshot_url"].startswith(f"file://{directory}/vault-snapshot")
        with pytest.raises(Refused, match="writes the same files"):
            node.write(f"{base}/config/b", storage_type="local", interval="1s", path_prefix=str(directory))
