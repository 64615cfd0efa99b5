"""`operator import ADDRESS`, with real servers. node/import/src/server/tests.rs has the cases that need no server."""

import json
from itertools import count
from pathlib import Path

import pytest
from file_sources import losses, program, storage_server
from importing import EITHER_PRODUCT, PROGRAMS, Source, empty_target, raft_server, run_import
from raw_sources import RAW, assert_stopped, import_server, load, proxy
from servers import Server, Vault, launcher
from test_import_storage import ISSUER, assert_filled, consul, fill

READER = 'path "sys/raw/*" { capabilities = ["read", "list", "sudo"] }'


@pytest.fixture(scope="module")
def source():
    with raft_server("vault", RAW) as server:
        fill(server)
        server.write("sys/config/ui/headers/X-Test", values=["a"])
        yield server


@pytest.fixture
def target():
    with empty_target() as server:
        yield server


def token_with(source, policy):
    source.write("sys/policies/acl/importer", policy=policy)
    return source.write("auth/token/create", policies=["importer"], no_default_policy=True)["auth"]["client_token"]


@pytest.mark.parametrize("product", EITHER_PRODUCT)
def test_a_server_gives_the_same_import_as_its_snapshot(product, target, tmp_path):
    with raft_server(product, RAW) as source:
        fill(source)
        token = token_with(source, READER)
        snapshot = run_import(target, source.save_snapshot(tmp_path / "source.snap"), source.shares, "-dry-run", "-format=json")
        dry_run = load(target, source, "-dry-run", token=token)
        imported = load(target, source, "-extend-ttls", token=token)
        assert imported.report["findings"] == json.loads(snapshot.stdout)["findings"]
        assert imported.report["total"]["converted"] == json.loads(snapshot.stdout)["total"]["converted"]
        assert imported.report["sha256"] == dry_run.report["sha256"]
        assert_filled(imported)
        assert target.read(ISSUER)["issuer"] == "https://bank.test"
        imported.assert_verified()
    assert "TTL Extension" in target.cli("operator", "import", "-activate").stdout


@pytest.mark.parametrize("storage", ["file", pytest.param("consul", marks=pytest.mark.full_tier)])
def test_other_storage_keeps_its_records_and_its_issuer(storage, target, tmp_path):
    def check(stanza):
        with storage_server(program(PROGRAMS["vault"]), tmp_path, RAW + stanza) as source:
            fill(source)
            assert_filled(load(target, source))
        assert target.read(ISSUER)["issuer"] == "https://bank.test"

    if storage == "file":
        check(f'storage "file" {{ path = "{tmp_path}/data" }}')
    else:
        with consul(tmp_path) as address:
            check(f'storage "consul" {{ address = "{address}" }}')


def test_a_disabled_endpoint_is_named(target):
    with raft_server("vault") as source:
        assert_stopped(target, import_server(target, source), "raw_storage_endpoint = true")


def test_a_token_without_the_capability_is_refused(source, target):
    denied_folder = READER + '\npath "sys/raw/logical/*" { capabilities = ["deny"] }'
    for policy in [READER.replace(', "sudo"', ""), READER.replace('"read", ', ""), denied_folder]:
        assert_stopped(target, import_server(target, source, token=token_with(source, policy)), "read, list and sudo on sys/raw/*")


def test_flags_of_the_other_kind_of_source_are_refused(source, target, tmp_path):
    for done, text in [
        (import_server(target, source, "-from-seal=seal.hcl"), "omit -from-seal"),
        (run_import(target, "vault.test:8200", []), "must start with https://"),
        (run_import(target, tmp_path, [], "-allow-changes"), "need an address"),
        (run_import(target, tmp_path, [], "-from-ca-cert=ca.pem"), "an address as the source"),
    ]:
        assert done.returncode == 1
        assert text in done.stderr


def test_errors_of_a_load_balancer_are_retried(source, target):
    faults = [(503, {"errors": ["Vault is sealed"]}), (502, b"<html>"), (404, b"<html>"), (429, {"errors": ["quota"]}), (0, b"")]
    numbers = count()

    def every_seventh(_path, _is_list):
        number = next(numbers)
        return faults[number // 7 % len(faults)] if number % 7 == 0 else None

    with proxy(source, every_seventh) as address:
        assert_filled(load(target, source, address=address))


def test_a_rate_limit_only_delays_the_import(target):
    with raft_server("vault", RAW) as source:
        fill(source)
        source.write("sys/quotas/config", enable_rate_limit_response_headers=True)
        source.write("sys/quotas/rate-limit/all", rate=40)
        assert_filled(load(target, source))


@pytest.mark.full_tier
def test_a_rehearsal_of_a_busy_source_needs_a_flag_and_is_not_activated(source, target):
    numbers = count()

    def write_in_each_pass(path, _is_list):
        if path == "sys/raw/":
            Vault(source.address, source.token).write("kv/busy", number=next(numbers))

    with proxy(source, write_in_each_pass) as address:
        assert_stopped(target, import_server(target, source, address=address), "keeps changing", 'the mount "kv/"', "/busy", "-allow-changes")
        assert len(losses(load(target, source, "-dry-run", address=address, code=3))) == 1
        assert len(losses(load(target, source, "-allow-changes", address=address, code=3))) == 1
    assert "-skip-verification" in target.cli("operator", "import", "-activate").stderr
    assert target.read("sys/import")["state"] == "loaded"


def test_a_token_that_is_revoked_during_the_import_stays_revoked(source, target):
    """The first is revoked before the second pass has read it, and the other one afterwards."""
    tokens = [source.write("auth/token/create", policies=["default"])["auth"]["client_token"] for _ in range(3)]
    root = Vault(source.address, source.token)
    passes = []

    def revoke(path, _is_list):
        passes.extend([path] if path == "sys/raw/" else [])
        if len(passes) == 2 and path in ("sys/raw/", "sys/health"):
            root.write("auth/token/revoke", token=tokens[path == "sys/health"])

    with proxy(source, revoke) as address:
        load(target, source, address=address)
    assert [target.http("GET", "/v1/auth/token/lookup-self", headers={"X-Vault-Token": token}).status_code for token in tokens] == [403, 403, 200]


def test_a_secret_that_is_named_like_the_issuer_is_kept(source, target):
    for name in ["config", "named_keys/k"]:
        source.write(f"kv/oidc_tokens/{name}", name=name)
    load(target, source)
    assert target.read("kv/oidc_tokens/config") == {"name": "config"}


def test_the_capitals_of_a_policy_name_are_no_difference(target):
    with raft_server("vault", RAW) as source:
        source.write("sys/auth/userpass", type="userpass")
        source.write("auth/userpass/users/ann", password="secret")
        entity = source.log_in("auth/userpass/login/ann", password="secret")["entity_id"]
        source.write("identity/group", name="admins", policies=["Admins"], member_entity_ids=[entity])
        load(target, source).assert_verified()


@pytest.mark.parametrize("product", EITHER_PRODUCT)
@pytest.mark.full_tier
def test_a_standby_and_a_failover(product, target, tmp_path):
    """Vault's standbys forward requests. OpenBao's serve reads themselves, and are refused."""
    tls, ca = tmp_path / "tls", f"{tmp_path}/tls/ca.pem"
    launcher.make_certificates(tls)
    nodes = [Server(Path(tmp_path, str(number)), tls, program=program(PROGRAMS[product])) for number in range(2)]
    for node in nodes:
        node.configure(nodes, {"performance_multiplier": 1}, raw_storage_endpoint=True, disable_mlock=True if product == "vault" else None)
    with nodes[0].started("server started", graceful=False), nodes[1].started("server started", graceful=False):
        cluster = launcher.Cluster(nodes)
        cluster.initialize()
        cluster.wait_ready()
        active = Source(cluster.leader().url, cluster.api.token, ca=ca)
        standby = Source(next(node.url for node in nodes if node.url != active.address), active.token, ca=ca)
        fill(active)
        assert_stopped(target, import_server(target, active), "certificate")
        if product == "openbao":
            assert_stopped(target, import_server(target, standby, f"-from-ca-cert={ca}"), "standby", active.address)
            return

        load(target, standby, "-dry-run", f"-from-ca-cert={ca}")
        reads = count()

        def step_down(path, is_list):
            if path.startswith("sys/raw/logical/") and not is_list and next(reads) == 3:
                active.write("sys/step-down")

        with proxy(standby, step_down) as address:
            assert_filled(load(target, standby, address=address))
        assert next(reads) > 3


def test_openbaos_namespaces_and_plugins(target):
    with raft_server("openbao", RAW) as source:
        source.write("sys/namespaces/team")
        source.write("sys/namespaces/closed", seal='seal "shamir" {\nshares = 1\nthreshold = 1\n}')
        # These are the records of a plugin's mount. The server would load them at its next start.
        for name, command in [("aws", "openbao-plugin-secrets-aws"), ("prod", "openbao-plugin-secrets-aws_linux_amd64"), ("nomad", "nomad")]:
            source.write(
                f"sys/raw/core/plugin-catalog/secret/{name}", value=json.dumps({"name": name, "type": 3, "command": command, "sha256": "A" * 43 + "="})
            )
            source.write(f"sys/raw/core/mounts/{name}", value=json.dumps({"table": "mounts", "path": f"{name}/", "type": name, "uuid": name}))
            source.write(f"sys/raw/logical/{name}/config/root", value=json.dumps({"access_key": name, "secret_key": "s"}))
        imported = load(target, source, code=3)
    assert {loss["subject"] for loss in losses(imported)} == {"closed/"}
    assert "runs the plugin secret/nomad" in imported.findings("nomad/", "changed")["nomad/"]
    assert "seal of its own" in imported.findings("sys/")["closed/"]
    assert target.ask("LIST", "sys/namespaces")["data"]["keys"] == ["team/"]
    for name in ["aws", "prod"]:
        assert target.read(f"{name}/config/root")["access_key"] == name
        assert "built-in type aws" in imported.findings(f"{name}/", "changed")[f"{name}/"]
