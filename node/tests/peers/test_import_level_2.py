"""A cluster that nodes of 0.2.0 can join takes what 0.2.0 imported, and the report names what is lost."""

import json
from contextlib import contextmanager

import pytest
from importing import Imported, raft_server, run_import
from servers import Server, free_port, wait_for

NEWER_ENGINES = ["aws", "kubernetes", "ldap", "openldap"]


def fill(source):
    for kind in NEWER_ENGINES:
        source.write(f"sys/mounts/{kind}", type=kind)
    closed = f"http://127.0.0.1:{free_port()}"
    source.write("aws/config/root", access_key="a", secret_key="s", region="us-east-1", iam_endpoint=closed, sts_endpoint=closed)
    source.write("sys/mounts/pki", type="pki")
    source.write("pki/root/generate/internal", common_name="Root", key_type="ec")
    source.write("pki/roles/web", allow_any_name=True, key_type="ec", ttl="1h")
    source.write("pki/root/generate/internal", common_name="Old", key_type="ec", issuer_name="old")
    source.write("pki/issuer/old", issuer_name="old", usage="read-only")
    for name, settings in {"names": {"username_as_alias": True}, "filter": {"groupfilter": "(member={{- .UserDN }})"}}.items():
        source.write(f"sys/auth/{name}", type="ldap")
        source.write(f"auth/{name}/config", url=f"ldap://127.0.0.1:{free_port()}", **settings)
    source.write("sys/policy/empty", policy='path "a" { capabilities = ["read"], mfa_methods = [] }')
    factor = 'factor "f" { identity { group_names = ["g"], approvals = 1 } }'
    source.write("sys/policy/dual", policy=f'path "a" {{ capabilities = ["read"], control_group = {{ {factor} }} }}')


@contextmanager
def level_2_target(home):
    with Server(home / "target").started() as target:
        keys = target.write("sys/init", secret_shares=1, secret_threshold=1, feature_level=2)
        target.token = keys["root_token"]
        target.write("sys/unseal", key=keys["keys"][0])
        wait_for(lambda: target.http("GET", "/v1/sys/health").status_code == 200)
        yield target


@pytest.fixture(scope="module")
def done(tmp_path_factory):
    home = tmp_path_factory.mktemp("level2")
    with raft_server("vault", env={"AWS_EC2_METADATA_DISABLED": "true"}) as source, level_2_target(home) as target:
        fill(source)
        snapshot = source.save_snapshot(home / "source.snap")
        process = run_import(target, snapshot, source.shares, "-format=json")
        assert process.returncode == 3, process.stderr
        yield Imported(source, target, json.loads(process.stdout))


def test_a_pki_mount_loses_only_the_sources_rules_and_last_crls(done):
    assert done.target.write("pki/issue/web", common_name="a.test")["data"]["certificate"]
    findings = done.findings("pki/", "changed")
    assert findings == done.findings("pki/")
    assert "backdate" in findings["issuing rules"]
    assert "last CRL" in findings["issuer/" + done.source.read("pki/issuer/old")["issuer_id"]]


def test_ldap_users_are_named_as_typed(done):
    assert done.target.read("auth/names/config")["username_as_alias"]
    assert "new entity" in done.findings("auth/names/", "changed")["login"]


def test_syntax_that_older_nodes_cannot_read_disables_its_object(done):
    assert "feature level 3" in done.findings("auth/filter/", "not_imported")["config"]
    assert "login" in done.findings("auth/filter/", "disabled")
    assert "feature level 3" in done.findings("sys/", "disabled")["policy/empty"]
    assert "feature level 3" in done.findings("sys/", "disabled")["policy/dual"]


@pytest.mark.parametrize("kind", NEWER_ENGINES)
def test_newer_engines_are_left_behind(done, kind):
    assert "feature level 3" in done.findings(f"{kind}/", "not_imported")[f"{kind}/"]
    assert f"{kind}/" not in done.target.read("sys/mounts")


def test_migrate_reports_what_needs_a_higher_level(done, tmp_path):
    with level_2_target(tmp_path) as target:
        process = target.cli("migrate", f"-from={done.source.address}", STRONGROOM_FROM_TOKEN=done.source.token)
        assert process.returncode == 3, process.stderr
        assert "feature level 3" in process.stdout
        assert set(target.read("sys/mounts")) == set(done.target.read("sys/mounts"))
        assert "dual" not in target.read("sys/policy")["keys"]


def test_a_dry_run_predicts_the_findings(done, tmp_path):
    snapshot = done.source.save_snapshot(tmp_path / "source.snap")
    process = run_import(done.target, snapshot, done.source.shares, "-format=json", "-dry-run", "-feature-level=2")
    assert json.loads(process.stdout)["findings"] == done.report["findings"]
