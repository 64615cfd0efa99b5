"""Recovering one secret from a loaded snapshot."""

import pytest

LOAD = "sys/storage/raft/snapshot-load"


@pytest.mark.own_faults
def test_recover_a_deleted_secret(admin, server):
    server.ask("POST", "secret/data/lost/key", {"data": {"password": "original"}})
    headers = {"X-Vault-Token": server.token}
    snapshot = server.http("GET", "/v1/sys/storage/raft/snapshot", headers=headers).content
    server.ask("DELETE", "secret/metadata/lost/key")
    loaded = server.http("POST", f"/v1/{LOAD}", data=snapshot, headers=headers)
    assert loaded.ok, loaded.text
    snapshot_id = loaded.json()["data"]["snapshot_id"]
    try:
        admin.go("/ui/secrets/secret/lost/").press("Recover a secret")
        assert admin.one("#snapshot_id").get_attribute("value") == snapshot_id
        admin.field("name", "other").press("Recover secret")
        assert "no such secret" in admin.text
        admin.field("name", "key").press("Recover secret")
        assert "The secret was recovered." in admin.text and "original" not in admin.source
        assert server.ask("GET", "secret/data/lost/key")["data"]["data"] == {"password": "original"}
    finally:
        server.ask("DELETE", f"{LOAD}/{snapshot_id}")
