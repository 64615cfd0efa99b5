"""`operator import` of a real Vault that runs the test plugins. node/import/src/plugins/tests.rs has the cases that need no server."""

import json
from types import SimpleNamespace

import pytest
from hosts import host, install
from importing import Source, run_import

MOVED = "-plugin=auth/old=new"
ENFORCEMENT = "identity/mfa/login-enforcement/passwords"


@pytest.fixture(scope="module")
def source(vault_program):
    """The server, and what its clients hold."""
    with host(vault_program, raw_storage_endpoint=True) as server:
        for version in ("v1.0.0", "v1.1.0"):
            server.register("secret", "kept", version=version, args=[version], env=["A=b"])
        server.write("sys/mounts/kept", type="kept")
        server.write("sys/plugins/pins/secret/kept", version="v1.0.0")
        server.write("kept/kv/a b/c", value="1")
        secret = server.write("kept/creds/app", ttl=600)

        server.register("auth", "old")
        server.write("sys/auth/people", type="old")
        server.write("auth/people/users/ann", password="right", groups=["staff"])
        login = server.write("auth/people/login/ann", password="right")["auth"]

        server.write("sys/auth/userpass", type="userpass")
        method = server.write("identity/mfa/method/totp", issuer="test")["data"]["method_id"]
        server.write(ENFORCEMENT, mfa_method_ids=[method], auth_method_types=["userpass"])
        yield SimpleNamespace(server=server, secret=secret, login=login)


def run(target, source, *flags):
    return target.cli("operator", "import", "-format=json", *flags, STRONGROOM_FROM_TOKEN=source.server.token)


def succeed(target, source, *flags):
    done = run(target, source, *flags)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def external_plugins(server):
    return sorted((one["name"], one["version"]) for one in server.read("sys/plugins/catalog")["detailed"] if not one["builtin"])


def last_call(server, mount, operation):
    return [call for call in server.calls(mount) if call.get("operation") == operation][-1]


def test_data_leases_and_tokens_keep_working(source):
    with host() as target:
        install(target.plugins, "secrets_plugin", "kept")
        install(target.plugins, "auth_plugin", "old")
        target.register("auth", "new", version="v2.0.0")
        report = succeed(target, source, MOVED, source.server.address)
        sha256 = source.server.read("sys/plugins/catalog/auth/old")["sha256"]
        assert f"auth/old: old, SHA-256 {sha256}" in [finding["subject"] for finding in report["findings"]]

        comparison = succeed(target, source, f"-verify-against={source.server.address}")
        assert ["auth/people/", "kept/"] in comparison["not_compared"].values()
        assert not [warning for warning in succeed(target, source, "-activate")["warnings"] if "cannot run" in warning]

        assert target.read("kept/kv/a b/c") == {"value": "1"}
        process = target.read("kept/process")
        assert (process["arguments"], process["environment"]["A"]) == (["v1.0.0"], "b")

        lease_id, password = source.secret["lease_id"], source.secret["data"]["password"]
        for server in (source.server, target):
            assert server.write("sys/leases/renew", lease_id=lease_id, increment=300)["lease_duration"] > 0
        theirs, ours = (last_call(server, "kept", "renew") for server in (source.server, target))
        assert (ours["path"], ours["data"], ours["secret"]["internal_data"]) == (theirs["path"], theirs["data"], theirs["secret"]["internal_data"])
        assert ours["secret"]["lease"]["issue_time"]["seconds"] == theirs["secret"]["lease"]["issue_time"]["seconds"]
        assert target.read(f"kept/kv/live/{password}") == {"name": "app"}
        target.write("sys/leases/revoke", lease_id=lease_id, sync=True)
        assert last_call(target, "kept", "revoke")["secret"]["internal_data"]["password"] == password

        for server in (source.server, target):
            assert server.write("auth/token/renew", token=source.login["client_token"])["auth"]["renewable"]
        theirs, ours = (last_call(server, "auth/people", "renew") for server in (source.server, target))
        assert ours["path"] == theirs["path"]
        for field in ("internal_data", "metadata", "display_name"):
            assert ours["auth"][field] == theirs["auth"][field]
        assert target.write("auth/people/login/ann", password="right")["auth"]["entity_id"] == source.login["entity_id"]
        assert target.read("sys/auth/people")["type"] == "new"


def test_a_rehearsal_names_what_is_missing_and_is_discarded(source, tmp_path):
    snapshot = Source(source.server.address, source.server.token).save_snapshot(tmp_path / "source.snap")

    def import_snapshot(*flags):
        return run_import(target, snapshot, [source.server.share], "-format=json", *flags)

    with host() as target:
        done = import_snapshot(MOVED)
        assert done.returncode == 1
        assert "strongroom plugin register" in done.stderr
        assert target.read("sys/import")["state"] == "none"

        done = import_snapshot("-dry-run", "-feature-level=4", MOVED)
        assert done.returncode == 3
        assert {"kept/", "auth/people/"} <= {one["subject"] for one in json.loads(done.stdout)["findings"] if one["effect"] == "not_imported"}

        target.register("auth", "new")
        target.register("auth", "old", args=["own"])
        done = import_snapshot(MOVED, "-plugin=auth/userpass=new")
        assert done.returncode == 0, done.stdout + done.stderr
        assert target.read(ENFORCEMENT)["auth_method_accessors"] == [source.server.read("sys/auth/userpass")["accessor"]]
        assert [warning for warning in json.loads(done.stdout)["warnings"] if "secret/kept v1.0.0" in warning]
        assert external_plugins(target) == [("kept", "v1.0.0"), ("kept", "v1.1.0"), ("new", ""), ("old", "")]

        succeed(target, source, "-discard")
        assert external_plugins(target) == [("new", ""), ("old", "")]
        assert target.read("sys/plugins/catalog/auth/old")["args"] == ["own"]
