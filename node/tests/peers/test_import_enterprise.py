"""Vault Enterprise cannot be run here. A proxy serves a real OpenBao's records in other layouts, and claims to be Vault Enterprise."""

import json
import re
from types import SimpleNamespace

import pytest
from file_sources import losses
from importing import empty_target, raft_server
from raw_sources import RAW, assert_stopped, import_server, load, proxy, read_records, serve_records
from servers import Refused, Vault

NAMESPACES = ["", "team/", "team/inner/"]
HEALTH = (200, {"version": "2.0.1+ent.hsm", "enterprise": True})


def fill(source, namespace):
    """Returns the user's token."""
    source.write(f"{namespace}sys/mounts/kv", type="kv", seal_wrap=True)
    source.write(f"{namespace}kv/app", namespace=namespace)
    source.write(f"{namespace}sys/policies/acl/app", policy='path "kv/*" { capabilities = ["read"] }')
    # As in Vault.
    default = source.read(f"{namespace}sys/policies/acl/default")["policy"]
    source.write(f"{namespace}sys/policies/acl/default", policy=default, allow_slashes_in_identity_templates=True)
    source.write(f"{namespace}sys/auth/userpass", type="userpass")
    source.write(f"{namespace}auth/userpass/users/ann", password="secret")
    auth = source.log_in(f"{namespace}auth/userpass/login/ann", password="secret")
    source.write(f"{namespace}identity/group", name="readers", policies=["app"], member_entity_ids=[auth["entity_id"]])
    Vault(source.address, auth["client_token"]).write(f"{namespace}cubbyhole/own", a=1)
    return auth["client_token"]


@pytest.fixture(scope="module")
def estate():
    with raft_server("openbao", RAW) as source:
        source.write("sys/namespaces/team", custom_metadata={"owner": "ops"})
        source.write("team/sys/namespaces/inner")
        tokens = {namespace: fill(source, namespace) for namespace in NAMESPACES}
        yield SimpleNamespace(source=source, tokens=tokens, records=read_records(source))


@pytest.fixture
def target():
    with empty_target() as server:
        yield server


def rearranged(records, mounts_at_root=True):
    """One table for the mounts of all namespaces, one identity store, and the folders of namespaces named by their ID."""
    declarations = [json.loads(value) for path, value in records.items() if "core/namespaces/" in path]
    identity = next(entry["uuid"] for path, value in records.items() if path.startswith("core/mounts/") and (entry := json.loads(value))["type"] == "identity")
    moved = {"core/versions/2.0.1": b"{}", "core/namespaces": b"?", "core/license": b"?", "wal/logs/0001": b"?", "index/pages/00": b"?"}
    tables = {}
    for path, value in records.items():
        if table := re.search(r"(core/(local-)?(mounts|auth))/", path):
            tables.setdefault(table[1], []).append(json.loads(value))
        elif bucket := re.search(r"/(packer/.*)", path):
            # Two protobuf messages in a row are one message with the items of both.
            moved[f"logical/{identity}/{bucket[1]}"] = moved.get(f"logical/{identity}/{bucket[1]}", b"") + value
        elif not re.search("core/(namespaces/|versions/|root-key)", path):
            new_path = re.sub(r"^namespaces/[^/]+/(?=logical/|auth/)", "", path) if mounts_at_root else path
            for declaration in declarations:
                new_path = new_path.replace(f"namespaces/{declaration['uuid']}/", f"namespaces/{declaration['id']}/")
            moved[new_path] = value
    return moved | {path: json.dumps({"entries": entries}).encode() for path, entries in tables.items()}


def enterprise(estate, records, responses=()):
    def intercept(path, is_list):
        if path.startswith("sys/raw/"):
            return serve_records(records, path.removeprefix("sys/raw/"), is_list)
        return {"sys/health": HEALTH, **dict(responses)}.get(path)

    return proxy(estate.source, intercept)


def activate(target, *flags):
    return target.cli("operator", "import", "-activate", *flags)


@pytest.mark.parametrize("mounts_at_root", [True, False])
def test_namespaces_and_seal_wrap_move_and_need_a_comparison(estate, target, mounts_at_root):
    with enterprise(estate, rearranged(estate.records, mounts_at_root)) as address:
        imported = load(target, estate.source, address=address)
    assert (imported.report["total"]["reported"], imported.report["needs_verification"]) == (0, True)
    assert target.read("sys/namespaces/team")["custom_metadata"] == {"owner": "ops"}
    for namespace, token in estate.tokens.items():
        assert target.read(f"{namespace}sys/mounts")["kv/"]["seal_wrap"]
        assert Vault(target.address, token).read(f"{namespace}kv/app") == {"namespace": namespace}
        assert Vault(target.address, token).read(f"{namespace}cubbyhole/own") == {"a": 1}
        assert len(target.ask("LIST", f"{namespace}identity/entity/id")["data"]["keys"]) == 1
    with pytest.raises(Refused, match="403"):
        Vault(target.address, estate.tokens["team/"]).read("kv/app")

    assert "-verify-against" in activate(target).stderr
    assert imported.verify()[0] == 0
    target.write("team/kv/app", namespace="changed")
    assert imported.verify()[0] == 3
    assert "-verify-against" in activate(target).stderr
    target.write("team/kv/app", namespace="team/")
    code, report = imported.verify()
    assert code == 0, report
    assert "Verified" in activate(target).stdout
    assert target.log_in("team/inner/auth/userpass/login/ann", password="secret")["identity_policies"] == ["app"]


def test_the_operator_can_override_the_comparison(estate, target):
    with enterprise(estate, rearranged(estate.records)) as address:
        done = import_server(target, estate.source, "-activate", address=address)
    assert (done.returncode, target.read("sys/import")["state"]) == (2, "loaded")
    assert "activated with -skip-verification" in activate(target, "-skip-verification").stdout
    assert target.read("sys/import")["state"] == "active"


def test_what_is_not_understood_is_reported(estate, target):
    inner_id = estate.source.read("team/sys/namespaces/inner")["id"]
    records = rearranged(estate.records) | {"core/unknown": b"{}", "logical/unowned/a": b"{}"}
    with enterprise(estate, records, {"team/sys/namespaces": (404, {"errors": []})}) as address:
        imported = load(target, estate.source, address=address, code=3)
    subjects = {loss["subject"] for loss in losses(imported) if loss["mount"] == "sys/"}
    assert subjects == {"core/unknown", "logical/unowned/", f"namespace {inner_id}"}
    with pytest.raises(Refused, match="403"):
        Vault(target.address, estate.tokens["team/inner/"]).read("auth/token/lookup-self")


def test_a_locked_namespace_stops_the_import(estate, target):
    locked = {"team/sys/namespaces": (503, {"errors": ["locked"]})}
    with enterprise(estate, rearranged(estate.records), locked) as address:
        assert_stopped(target, import_server(target, estate.source, address=address), "team/sys/namespaces", "unlock it")
