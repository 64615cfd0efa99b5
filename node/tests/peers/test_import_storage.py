"""Sources on file and Consul storage."""

import json
import subprocess
from contextlib import contextmanager
from urllib.parse import quote

import pytest
from file_sources import imported_directory, losses, program, storage_server
from importing import run_import
from servers import Vault, free_port, running, wait_for
from test_import_seals import assert_refused, dry_run

NAMES = ["a", "a/b", "b.temp", "a123456789", "_c/_d", ".e", "é ü", "Case", "case", "100%"]
# Its storage path ends with a slash, which a file name cannot.
ISSUER = "identity/oidc/config"


def fill(source):
    source.write("sys/mounts/kv", type="kv")
    for name in NAMES:
        source.write(f"kv/{quote(name)}", name=name)
    source.write(ISSUER, issuer="https://bank.test")


def assert_filled(imported):
    assert losses(imported) == []
    client = Vault(imported.target.address, imported.source.token)
    assert [client.read(f"kv/{quote(name)}")["name"] for name in NAMES] == NAMES


def stamps(directory):
    return {path: path.stat().st_ctime_ns for path in [directory, *directory.rglob("*")]}


def test_a_directory_is_imported_and_not_changed(tmp_path):
    with storage_server(program("STRONGROOM_TEST_VAULT"), tmp_path) as source:
        fill(source)
    before = stamps(tmp_path / "data")
    with imported_directory(source, tmp_path / "data") as imported:
        assert_filled(imported)
        assert imported.target.read(ISSUER)["issuer"] == "https://bank.test"
    assert stamps(tmp_path / "data") == before
    assert_refused(dry_run(tmp_path), "no core/_keyring")


def test_a_missing_file_is_noticed_if_other_records_need_it(tmp_path):
    with storage_server(program("STRONGROOM_TEST_VAULT"), tmp_path) as source:
        for kind in ["kv-v2", "pki", "transit"]:
            source.write(f"sys/mounts/{kind}", type=kind, local=kind == "transit")
        source.write("sys/auth/approle", type="approle")
        source.write("auth/approle/role/r", token_ttl=60)
        source.write("pki/root/generate/internal", common_name="Root", key_type="ec")
        source.write("transit/keys/k")
        wait_for(lambda: source.http("POST", "/v1/kv-v2/data/a", json={"data": {"a": 1}}, headers={"X-Vault-Token": source.token}).ok)
    data = tmp_path / "data"
    assert run_import(source, data, source.shares, "-dry-run").returncode == 0
    of_engines = ["config/key/_*", "config/issuer/_*", "policy/_k", "*/_salt", "*/metadata/_*", "*/versions/*/_*"]
    reported = ["core/_local-mounts", "auth/*/_salt", *(f"logical/*/{pattern}" for pattern in of_engines)]
    for pattern in ["core/_mounts", "core/_audit", "sys/token/_salt", *reported]:
        [file] = data.glob(pattern)
        moved = file.rename(tmp_path / "moved")
        done = run_import(source, data, source.shares, "-dry-run")
        moved.rename(file)
        assert done.returncode == (3 if pattern in reported else 1), pattern
        assert "the directory is" in done.stdout + done.stderr


def test_traces_of_pruning_and_key_backups_are_not_losses(tmp_path):
    vault = program("STRONGROOM_TEST_VAULT")
    with storage_server(vault, tmp_path) as source:
        for kind in ["kv-v2", "transit"]:
            source.write(f"sys/mounts/{kind}", type=kind)
        source.write("transit/keys/k", exportable=True, allow_plaintext_backup=True)
        source.write("transit/restore/copy", backup=source.read("transit/backup/k")["backup"])
        wait_for(lambda: source.http("POST", "/v1/kv-v2/data/a", json={"data": {"a": 1}}, headers={"X-Vault-Token": source.token}).ok)
        source.write("kv-v2/data/a", data={"a": 2})
        source.write("kv-v2/destroy/a", versions=[2])
        source.write("kv-v2/metadata/a", max_versions=1)
        source.write("kv-v2/data/a", data={"a": 3})
    with imported_directory(source, tmp_path / "data") as imported, storage_server(vault, tmp_path, earlier=source) as restarted:
        assert losses(imported) == []
        # KV version 2 may refuse requests just after unsealing.
        wait_for(lambda: restarted.cli("read", "kv-v2/data/a").returncode == 0)
        imported.source = restarted
        imported.assert_verified()


@pytest.mark.parametrize("command", ["server", "operator diagnose"])
def test_a_node_refuses_the_raft_directory_of_a_source(tmp_path, command):
    data = tmp_path / "data"
    (data / "raft").mkdir(parents=True)
    (data / "raft/raft.db").touch()
    before = stamps(data)
    config = tmp_path / "server.hcl"
    listener = f'address = "127.0.0.1:{free_port()}"\ncluster_address = "127.0.0.1:{free_port()}"\ntls_disable = true'
    config.write_text(f'storage "raft" {{ path = "{data}" }}\nlistener "tcp" {{\n{listener}\n}}\ndisable_mlock = true\n')
    done = subprocess.run([program("STRONGROOM_BIN"), *command.split(), f"-config={config}"], env={}, capture_output=True, text=True, timeout=60, check=False)
    assert "Raft storage of Vault or OpenBao" in done.stdout + done.stderr
    assert done.returncode == 1
    assert stamps(data) == before


@contextmanager
def consul(home):
    ports = {"dns": -1, "grpc": -1, "serf_wan": -1, **{name: free_port() for name in ["http", "serf_lan", "server"]}}
    config = home / "consul.json"
    config.write_text(json.dumps({"disable_update_check": True, "bind_addr": "127.0.0.1", "node_name": "one", "ports": ports}))
    address = f"127.0.0.1:{ports['http']}"
    with running([program("STRONGROOM_TEST_CONSUL"), "agent", "-dev", f"-config-file={config}"], ports["http"]):
        wait_for(lambda: Vault(f"http://{address}").http("PUT", "/v1/kv/ready").ok)
        wait_for(lambda: Vault(f"http://{address}").ask("GET", "health/node/one"))
        yield address


@pytest.mark.full_tier
def test_consul_storage_is_imported_after_a_copy_to_files(tmp_path):
    vault = program("STRONGROOM_TEST_VAULT")
    with consul(tmp_path) as address:
        stanza = f'"consul" {{\naddress = "{address}"\npath = "vault/"\n}}\n'
        with storage_server(vault, tmp_path, f"storage {stanza}") as source:
            fill(source)
        (tmp_path / "copy.hcl").write_text(f'storage_source {stanza}storage_destination "file" {{ path = "vault-copy" }}')
        subprocess.run([vault, "operator", "migrate", "-config=copy.hcl"], cwd=tmp_path, check=True)
        # The way back remains.
        with storage_server(vault, tmp_path, f"storage {stanza}", source) as restarted:
            assert restarted.read("kv/a") == {"name": "a"}
    with imported_directory(source, tmp_path / "vault-copy") as imported:
        assert_filled(imported)
        # `vault operator migrate` takes this record for a folder.
        assert not imported.target.read(ISSUER)["issuer"]
        assert "operator migrate" in imported.findings("identity/")["oidc/config"]
