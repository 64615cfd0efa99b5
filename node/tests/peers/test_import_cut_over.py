"""`-verify-against` with planted differences, and credentials that expire during a cut-over."""

import json
import re
import subprocess
from datetime import datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from importing import Imported, empty_target, raft_server, run_import
from servers import Server, Vault, launcher, stand_in, wait_for

SECRET = "a-value-that-no-report-may-hold"
POLICY = 'path "kv/{{identity.entity.name}}/*" { capabilities = ["%s"] }'
LOOKUPS = ("lookup-accessor", "capabilities-accessor", "capabilities/explain", "leases/lookup", "secret-id-accessor/lookup")


def fill(source, prefix, url):
    def write(path, **body):
        return source.write(prefix + path, **body)

    write("sys/mounts/kv", type="kv")
    write("sys/mounts/kv2", type="kv", options={"version": "2"})
    for kind in ("ssh", "pki", "transit", "database", "rabbitmq"):
        write(f"sys/mounts/{kind}", type=kind)
    for name in ("deep/changed", "lost"):
        write(f"kv/{name}", **{SECRET: SECRET})
    wait_for(lambda: source.cli("kv", "put", f"-namespace={prefix}", "kv2/old", f"v={SECRET}").returncode == 0)
    write("rabbitmq/config/connection", connection_uri=url, username="admin", password=SECRET, verify_connection=False)
    write("rabbitmq/config/lease", ttl="30m")
    write("rabbitmq/roles/r", tags="monitoring")
    for name in ("app", "unused"):
        write(f"sys/policies/acl/{name}", policy=POLICY % "read")
    write("sys/auth/approle", type="approle")
    write("auth/approle/role/r", role_id=SECRET, token_policies="app", token_period="30m", secret_id_ttl="30m")
    secret_id = write("auth/approle/role/r/secret-id")["data"]["secret_id"]
    token = write("auth/approle/login", role_id=SECRET, secret_id=secret_id)["auth"]["client_token"]
    lease = source.ask("GET", f"{prefix}rabbitmq/creds/r")["lease_id"]
    return SimpleNamespace(source=source, prefix=prefix, secret_id=secret_id, token=token, lease=lease)


@pytest.fixture(scope="module", params=["vault", pytest.param("openbao", marks=pytest.mark.full_tier)])
def estate(request, tmp_path_factory):
    with stand_in(lambda _: (204, b"")) as url, raft_server(request.param) as source:
        if request.param == "openbao":
            source.write("sys/namespaces/team")
        held = fill(source, "team/" if request.param == "openbao" else "", url)
        source.write("sys/quotas/rate-limit/all", rate=100000)
        rules = 'path "*" { capabilities = ["read", "list", "update", "sudo"] }\n'
        source.write("sys/policies/acl/most", policy=f'{rules}path "{held.prefix}kv/lost" {{ capabilities = ["deny"] }}')
        held.limited = source.write("auth/token/create", policies=["most"], no_default_policy=True)["auth"]["client_token"]
        assert source.cli("write", "-wrap-ttl=30m", "sys/wrapping/wrap", "a=b").returncode == 0
        held.snapshot = source.save_snapshot(tmp_path_factory.mktemp("cut-over") / "source.snap")
        yield held


@pytest.fixture
def target():
    with empty_target() as server:
        yield server


def load(target, estate, *flags):
    done = run_import(target, estate.snapshot, estate.source.shares, "-format=json", *flags)
    assert done.returncode == 0, done.stdout + done.stderr
    return Imported(estate.source, target, json.loads(done.stdout))


def test_a_correct_import_is_equal_and_only_read(target, estate, tmp_path):
    moved = load(target, estate, "-seal-wrap")
    log = tmp_path / "audit.log"
    target.write("sys/audit/file", type="file", options={"file_path": str(log)})
    code, report = moved.verify()
    assert (code, report["different"], report["unreadable"]) == (0, {}, {})
    assert report["equal_capabilities"] > 0
    assert f"{estate.prefix}unused" in report["policies_without_token"]
    # The source gets no request that the target does not get.
    for request in (json.loads(line)["request"] for line in log.read_text().splitlines()):
        assert request["operation"] in ("read", "list") or request["path"].endswith(LOOKUPS) or request["path"].startswith("sys/audit/")
        assert not request["path"].startswith(("rabbitmq/creds", "transit/wrapping_key"))

    code, report = moved.verify(estate.limited)
    assert (code, list(report["unreadable"])) == (4, [f"{estate.prefix}kv/lost"])
    code, report = moved.verify("wrong")
    assert (code, report["finished"]) == (2, False)
    for address, reason in {target.address: "same cluster", estate.source.address: "token"}.items():
        done = target.cli("operator", "import", f"-verify-against={address}")
        assert done.returncode == 1
        assert reason in done.stderr


def test_planted_differences_are_named_without_secrets(target, estate):
    moved, prefix = load(target, estate), estate.prefix
    target.write(f"{prefix}kv/deep/changed", **{SECRET: f"{SECRET} "})
    target.ask("DELETE", f"{prefix}kv/lost")
    target.ask("DELETE", f"{prefix}kv2/metadata/old")
    target.write(f"{prefix}kv2/data/old", data={"v": "another"})
    target.write(f"{prefix}kv2/data/added", data={"v": SECRET})
    target.write(f"{prefix}auth/approle/role/r", token_num_uses=3, role_id=f"{SECRET}2")
    target.write(f"{prefix}sys/policies/acl/app", policy=POLICY % "update")
    target.ask("DELETE", f"{prefix}sys/mounts/ssh")
    code, report = moved.verify()
    assert code == 3
    assert SECRET not in json.dumps(report)
    assert "created_time" in report["different"].pop(f"{prefix}kv2/metadata/old")
    assert {path.removeprefix(prefix): re.split(", for accessor|, computed", text)[0] for path, text in report["different"].items()} == {
        "kv/deep/changed": "the value differs",
        "kv2/data/old?version=1": "the value differs",
        "kv/lost": "only on the source",
        "kv2/metadata/added": "only on the target",
        "auth/approle/role/r": "differs in token_num_uses",
        "auth/approle/role/r/role-id": "the value differs",
        "sys/policies/acl/app": "differs in policy",
        "sys/mounts/ssh/": "only on the source",
        "kv/{{identity.entity.name}}/* in policy app": "[read] on the source, [update] on the target",
        "kv/{{identity.entity.name}}/* with policies app, default": "[read] on the source, [update] on the target",
    }


def expiries(server, estate):
    times = [
        Vault(server.address, estate.token).read(f"{estate.prefix}auth/token/lookup-self")["expire_time"],
        server.write(f"{estate.prefix}sys/leases/lookup", lease_id=estate.lease)["data"]["expire_time"],
        server.write(f"{estate.prefix}auth/approle/role/r/secret-id/lookup", secret_id=estate.secret_id)["data"]["expiration_time"],
    ]
    return [datetime.fromisoformat(time) for time in times]


def test_what_the_dry_run_counts_is_extended_once(target, estate):
    forecast = load(target, estate, "-dry-run").report["outage_forecast"]
    kinds = ("tokens", "wrapping_tokens", "leases", "secret_ids")
    assert forecast[0] == {"seconds": 120, **dict.fromkeys(kinds, 0)}
    assert forecast[-1] == {"seconds": 3600, **dict.fromkeys(kinds, 1)}
    too_early = run_import(target, estate.snapshot, estate.source.shares, "-extend-ttls", "-stopped-at=2020-01-01T00:00:00Z")
    assert "still running" in too_early.stderr

    load(target, estate, "-extend-ttls")
    expected = [time + timedelta(minutes=10) for time in expiries(target, estate)]
    for code in (0, 2):
        assert target.cli("operator", "import", "-activate", "-outage=10m").returncode == code
        assert expiries(target, estate) == expected


@pytest.fixture
def overdue(estate, tmp_path):
    """A node on Raft storage whose import awaits its extension, an hour into the outage."""
    library, offset = tmp_path / "stepping_clock.so", tmp_path / "offset"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("stepping_clock.c")], check=True)
    with Server(tmp_path / "node").started(env={"LD_PRELOAD": str(library), "CLOCK_OFFSET_FILE": str(offset)}, graceful=False) as node:
        cluster = launcher.Cluster([node])
        cluster.initialize()
        cluster.wait_ready()
        node.token = cluster.api.token
        load(node, estate, "-extend-ttls")
        offset.write_text("3600")
        yield node


def status_of(server, path, token):
    return server.http("GET", f"/v1/{path}", headers={"X-Vault-Token": token}).status_code


def test_cleaning_up_before_activation_spares_what_will_be_extended(overdue, estate):
    overdue.write(f"{estate.prefix}auth/approle/tidy/secret-id")
    overdue.write("sys/namespaces/brief")
    overdue.ask("DELETE", "sys/namespaces/brief")
    wait_for(lambda: status_of(overdue, "sys/namespaces/brief", overdue.token) == 404)
    assert overdue.cli("operator", "import", "-activate").returncode == 0
    assert overdue.log_in(f"{estate.prefix}auth/approle/login", role_id=SECRET, secret_id=estate.secret_id)


def test_a_restored_import_revives_nothing(overdue, estate, tmp_path):
    path = str(tmp_path / "pending.snap")
    assert overdue.cli("operator", "raft", "snapshot", "save", path).returncode == 0
    warnings = overdue.cli("operator", "raft", "snapshot", "restore", path).stderr
    assert "cancels -extend-ttls" in warnings
    assert "import is not activated" in warnings
    wait_for(lambda: status_of(overdue, "sys/import", overdue.token) == 200)
    assert overdue.cli("operator", "import", "-activate").returncode == 0
    assert status_of(overdue, f"{estate.prefix}auth/token/lookup-self", estate.token) == 403


def test_the_sources_address_is_named_as_the_mistake(estate):
    assert "VAULT_ADDR is not the source's" in estate.source.cli("operator", "import", "-status").stderr
