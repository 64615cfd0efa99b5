"""Recovering one secret from a loaded snapshot, and by searching the backups."""

import pytest
from servers import wait_for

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


def test_take_a_snapshot_and_recover_without_its_id(admin, server):
    auto = "sys/storage/raft/snapshot-auto"

    def is_current():
        status = server.ask("GET", f"{auto}/status/now")["data"]
        return status["healthy"] and not status["waits_for"]

    server.write(f"{auto}/config/now", interval="24h", storage_type="local", path_prefix=str(server.home), file_prefix="now")
    try:
        wait_for(is_current)
        server.ask("POST", "secret/data/gone/key", {"data": {"password": "original"}})
        admin.go("/ui/cluster/snapshots").press("", "button[value=now]")
        wait_for(is_current)
        server.ask("DELETE", "secret/data/gone/key")
        admin.go("/ui/secrets/secret/gone/").press("Recover a secret").field("name", "key").press("Recover secret")
        assert "The secret was recovered." in admin.text and "data of" in admin.text
        assert server.ask("GET", "secret/data/gone/key")["data"]["data"] == {"password": "original"}
    finally:
        server.ask("DELETE", f"{auto}/config/now")


@pytest.mark.own_faults
def test_recover_a_disabled_secrets_engine(admin, server):
    auto = "sys/storage/raft/snapshot-auto"
    server.write("sys/mounts/lost-keys", type="transit")
    server.write("lost-keys/keys/k", type="aes256-gcm96")
    ciphertext = server.ask("POST", "lost-keys/encrypt/k", {"plaintext": "YQ=="})["data"]["ciphertext"]
    server.write(f"{auto}/config/engine", interval="24h", storage_type="local", path_prefix=str(server.home), file_prefix="engine")
    try:
        wait_for(lambda: server.ask("GET", f"{auto}/status/engine")["data"]["healthy"])
        admin.go("/ui/secrets/").press("Recover a secrets engine").field("path", "lost-keys").press("Recover")
        assert "already in use" in admin.text
        server.ask("DELETE", "sys/mounts/lost-keys")
        admin.field("until", "yesterday").press("Recover")
        assert "Enter the time with its zone" in admin.text
        admin.field("until", "").press("Recover")
        while "Wait for the result" in admin.text:
            admin.press("Wait for the result")
        assert "was recovered at lost-keys/" in admin.text and "version numbers" in admin.text
        assert server.ask("POST", "lost-keys/decrypt/k", {"ciphertext": ciphertext})["data"]["plaintext"] == "YQ=="
    finally:
        server.ask("DELETE", f"{auto}/config/engine")
        server.ask("DELETE", "sys/mounts/lost-keys")
