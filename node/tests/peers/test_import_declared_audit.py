"""An OpenBao with an `audit` stanza, imported into a server that has the same stanza."""

import os

import pytest
from importing import raft_server, run_import
from servers import dev_server


def stanza(log):
    return f'audit "file" "trail" {{ options {{ file_path = "{log}" }} }}\n'


@pytest.mark.parametrize("allows_api", ["true", "false"])
def test_a_declared_device_keeps_the_hashes_of_the_source(tmp_path, allows_api):
    log = tmp_path / "trail.log"
    with raft_server("openbao", stanza(log)) as source:
        old = source.cli("write", "-field=hash", "sys/audit-hash/trail", "input=text").stdout.strip()
        snapshot = source.save_snapshot(tmp_path / "source.snap")
    assert old.startswith("hmac-sha256:")
    log.unlink()

    config = tmp_path / "audit.hcl"
    config.write_text(f"{stanza(log)}unsafe_allow_api_audit_creation = {allows_api}")
    with dev_server(os.environ["STRONGROOM_BIN"], flags=[f"-config={config}"]) as target:
        target.ask("DELETE", "sys/mounts/secret")
        done = run_import(target, snapshot, source.shares)
        assert done.returncode in (0, 3), done.stdout + done.stderr
        assert ("unsafe_allow_api_audit_creation" in str(target.read("sys/import")["warnings"])) == (allows_api == "false")
        assert 'device "trail/" now uses the HMAC key' in " ".join(target.read("sys/import")["warnings"])
        target.write("sys/import/activate")
        if allows_api == "true":
            # This disables the imported device, from which the declared one has its key.
            target.ask("DELETE", "sys/audit/trail")
        assert target.cli("write", "-field=hash", "sys/audit-hash/trail", "input=text").stdout.strip() == old
        assert old in log.read_text()
        assert target.cli("audit", "verify", str(log)).returncode == 0
