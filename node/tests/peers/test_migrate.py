"""`strongroom migrate`, from a real OpenBao, with a token that can only read."""

import json
import os
import re
import time
from pathlib import Path
from urllib.parse import quote

import pytest
import requests
from jwcrypto import jwk, jwt
from pytest import raises
from servers import Refused, Vault, dev_server, stand_in, wait_for

ODD = quote("a b/ü?#%/c")
DOCS = Path(__file__).parents[3] / "docs/start/migrate.md"


@pytest.fixture
def source():
    with dev_server(os.environ["STRONGROOM_TEST_BAO"]) as bao:
        # The engine takes a moment before it answers.
        wait_for(lambda: requests.get(f"{bao.address}/v1/secret/config", headers={"X-Vault-Token": bao.token}, timeout=60).ok)
        bao.write("sys/policies/acl/migrate", policy=re.search(r"<<'EOF'\n(.*?)EOF", DOCS.read_text(), re.S)[1])
        bao.reader = bao.write("auth/token/create", policies=["migrate"])["auth"]["client_token"]
        yield bao


@pytest.fixture
def target():
    with dev_server(os.environ["STRONGROOM_BIN"]) as server:
        server.ask("DELETE", "sys/mounts/secret")
        yield server


def migrate(source, target, *args, codes=(3,)):
    done = target.cli("migrate", f"-from={source.address}", "-format=json", *args, STRONGROOM_FROM_TOKEN=source.reader)
    assert done.returncode in codes, done.stdout + done.stderr
    assert "s3cret" not in done.stdout + done.stderr
    return {"code": done.returncode, **json.loads(done.stdout or "{}")}


def versions(server, name, count):
    for number in range(count):
        server.write(f"secret/data/{name}", data={"password": f"s3cret {number}", "more": [1.5, None, {"a": True}]})


def seen(server, name):
    """All that a client sees of a secret, but for times."""
    metadata = server.read(f"secret/metadata/{name}")
    shown = {field: metadata[field] for field in ["current_version", "custom_metadata", "max_versions", "cas_required", "delete_version_after"]}
    for number, version in metadata["versions"].items():
        is_gone = version["destroyed"] or version["deletion_time"]
        shown[number] = None if is_gone else server.read(f"secret/data/{name}?version={number}")["data"]
    return shown


def test_secrets_keep_their_versions_and_later_changes_follow(source, target):
    source.write("sys/mounts/old/kv", type="kv", description="Old", config={"max_lease_ttl": "2h", "audit_non_hmac_request_keys": ["a"]})
    source.write(f"old/kv/{ODD}", password="s3cret", number=2**62 + 1)
    counts = {"long": 13, "long/below": 1, ODD: 2, "holes": 4, "lowered": 5, "bare": 0}
    for name, count in counts.items():
        versions(source, name, count)
    source.write("secret/destroy/holes", versions=[1])
    source.write("secret/delete/holes", versions=[3])
    source.write("secret/metadata/lowered", max_versions=2, cas_required=True, metadata_cas_required=True)
    source.write("secret/metadata/bare", custom_metadata={"owner": "ada"}, delete_version_after="90m")

    report = migrate(source, target)
    assert list(report["not_moved"]) == ["secret/metadata/holes"], report
    for name in counts:
        assert seen(target, name) == seen(source, name)
    for path in [f"old/kv/{ODD}", "sys/mounts/old/kv/tune"]:
        assert target.read(path) == source.read(path)
    migrate(source, target, codes=[1])
    again = migrate(source, target, "-resume")
    assert (again["copied"], again["not_moved"]) == (0, report["not_moved"])

    versions(source, "long", 2)
    source.write("secret/destroy/long", versions=[9])
    source.write("secret/delete/long", versions=[10])
    versions(source, "long/below", 2)
    target.write("secret/data/long/below", data={"written": "here"})
    assert "other versions" in migrate(source, target, "-resume")["not_moved"]["secret/metadata/long/below"][0]
    assert target.read("secret/data/long/below")["data"] == {"written": "here"}
    assert seen(target, "long") == seen(source, "long")


def test_it_resumes_after_every_write(source, target):
    versions(source, "app", 3)
    source.write("secret/destroy/app", versions=[2])

    def lose_answers_to_writes(request):
        assert request.headers["X-Vault-Token"] == target.token
        answer = requests.request(request.command, target.address + request.path, data=request.body, headers=dict(request.headers), timeout=60)
        cut = request.command != "GET" and "/sys/policies/" not in request.path
        return (503, {}) if cut else (answer.status_code, answer.content)

    with stand_in(lose_answers_to_writes) as url:
        runs = next(run for run in range(30) if migrate(source, Vault(url, target.token), "-resume", codes=[0, 2])["code"] == 0)
    assert runs > 5
    assert seen(target, "app") == seen(source, "app")


def test_clients_log_in_as_before_and_the_rest_is_reported(source, target):
    for kind in ["approle", "userpass", "jwt", "kubernetes", "cert"]:
        source.write(f"sys/auth/{kind}", type=kind)
    for kind in ["pki", "rabbitmq"]:
        source.write(f"sys/mounts/{kind}", type=kind)
    source.write("sys/auth/userpass/tune", user_lockout_config={"lockout_threshold": "3"})
    source.write("sys/namespaces/team")
    source.write("sys/policies/password/pin", policy='length = 8\nrule "charset" { charset = "0123456789" }')
    ca = source.write("pki/root/generate/internal", common_name="CA", key_type="ec")["data"]["certificate"]
    crl = source.read("pki/cert/crl")["certificate"]
    key = jwk.JWK.generate(kty="RSA", size=2048)
    accessor = source.read("sys/auth")["jwt/"]["accessor"]
    source.write("sys/policies/acl/own", policy='path "secret/data/{{identity.entity.aliases.%s.name}}" { capabilities = ["read"] }' % accessor)
    source.write("sys/policies/acl/temporary", policy='path "*" { capabilities = ["read"] }', ttl="1h")
    versions(source, "ada", 1)
    for path, body in {
        "approle/role/app": {"policies": "app", "token_ttl": "20m", "secret_id_bound_cidrs": "127.0.0.1/32", "token_bound_cidrs": "127.0.0.1/32"},
        "approle/role/strict": {"token_strictly_bind_ip": True},
        "userpass/users/bob": {"password": "s3cret", "token_policies": "staff"},
        "jwt/config": {"jwt_validation_pubkeys": [key.export_to_pem().decode()]},
        "jwt/role/ci": {"role_type": "jwt", "user_claim": "sub", "groups_claim": "groups", "bound_claims": {"ref": ["main"]}},
        "jwt/role/people": {"user_claim": "sub", "allowed_redirect_uris": "http://localhost:8250/oidc/callback", "max_age": 60},
        "kubernetes/config": {"kubernetes_host": "https://k8s", "kubernetes_ca_cert": ca},
        "kubernetes/role/pod": {"bound_service_account_names": "a", "bound_service_account_namespaces": "b", "audience": "c"},
        "cert/certs/web": {"certificate": ca, "allowed_common_names": "web"},
        "cert/crls/all": {"crl": crl},
        "token/roles/jobs": {"allowed_policies": "app", "orphan": True, "token_period": "1h"},
    }.items():
        source.write(f"auth/{path}", **body)
    secret_id = source.write("auth/approle/role/app/secret-id")["data"]["secret_id"]
    token = jwt.JWT({"alg": "RS256"}, {"sub": "ada", "ref": "main", "groups": ["dba"], "iat": int(time.time()), "exp": int(time.time()) + 900})
    token.make_signed_token(key)
    entity = source.log_in("auth/jwt/login", role="ci", jwt=token.serialize())["entity_id"]
    external = source.write("identity/group", name="dba", type="external")["data"]["id"]
    source.write("identity/group-alias", name="dba", mount_accessor=accessor, canonical_id=external)
    source.write("identity/group", name="all", policies="databases", member_group_ids=[external])
    source.write("identity/group", name="staff", policies="own", member_entity_ids=[entity])

    left = migrate(source, target)["not_moved"]
    assert list(left) == [
        "auth/approle/role/app", "auth/approle/role/strict", "auth/cert/", "auth/userpass/users/bob", "pki/", "rabbitmq/", "sys/namespaces/team/",
        "sys/policies/acl/temporary",
    ], left
    # None of them may be there with a restriction less.
    for path in ["auth/approle/role/strict", "auth/cert/certs/web", "sys/policies/acl/temporary"]:
        raises(Refused, target.read, path).match("404")
    auth = target.log_in("auth/jwt/login", role="ci", jwt=token.serialize())
    assert auth["identity_policies"] == ["databases", "own"]
    Vault(target.address, auth["client_token"]).read("secret/data/ada")
    assert target.read("sys/auth/userpass/tune")["user_lockout_threshold"] == 3

    # What the report asks for is done, and the next run leaves it so.
    target.write("auth/approle/role/app/custom-secret-id", secret_id=secret_id)
    target.write("auth/approle/role/strict", token_bound_cidrs="10.0.0.0/8")
    target.write("auth/userpass/users/bob/password", password="new")
    target.write("auth/cert/crls/all", crl=crl)
    report = migrate(source, target, "-resume")
    assert (report["copied"], set(left) ^ set(report["not_moved"])) == (1, {"auth/cert/"}), report
    assert target.read("auth/approle/role/strict")["token_bound_cidrs"] == ["10.0.0.0/8"]
    assert target.log_in("auth/userpass/login/bob", password="new")["policies"] == ["default", "staff"]
    auth = target.log_in("auth/approle/login", secret_id=secret_id, **source.read("auth/approle/role/app/role-id"))
    assert (auth["policies"], auth["lease_duration"]) == (["app", "default"], 1200)


def test_methods_that_openbao_has_not_move_between_strongrooms(target):
    settings = {
        "aws/config/client": {"iam_server_id_header_value": "bank"},
        "aws/role/a": {"bound_iam_principal_arn": "arn:aws:iam::1:role/a", "resolve_aws_unique_ids": False},
        "azure/config": {"tenant_id": "t", "resource": "r"},
        "azure/role/a": {"bound_group_ids": "g"},
        "gcp/role/a": {"type": "gce", "bound_projects": "p"},
        "github/config": {"organization": "bank", "organization_id": 1},
        "github/map/teams/a": {"value": "p"},
        "ldap/config": {"binddn": "cn=a", "bindpass": "s3cret"},
        "ldap/groups/a b/c": {"policies": "p"},
        "ldap/users/a": {"groups": "g,h"},
    }
    with dev_server(os.environ["STRONGROOM_BIN"]) as source:
        source.reader = source.token
        for kind in ["aws", "azure", "gcp", "github", "ldap"]:
            source.write(f"sys/auth/{kind}", type=kind)
        for path, body in settings.items():
            source.write(f"auth/{path}", **body)
        assert migrate(source, target)["not_moved"] == {"auth/ldap/config": ["bindpass cannot be read: set it again"]}
        for path in settings:
            assert {**target.read(f"auth/{path}"), "role_id": ""} == {**source.read(f"auth/{path}"), "role_id": ""}
