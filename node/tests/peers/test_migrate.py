"""`strongroom migrate`, from a real OpenBao and a real Vault (STRONGROOM_TEST_VAULT), with a token that can only read."""

import json
import os
import re
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import quote

import pytest
import requests
from jwcrypto import jwk, jwt
from pytest import raises
from servers import Refused, Vault, dev_server, stand_in, wait_for

ODD = quote("a b/ü?#%/c")
DOCS = Path(__file__).parents[3] / "docs/start/migrate.md"
READ_ALL = re.search(r"<<'EOF'\n(.*?)EOF", DOCS.read_text(), re.S)[1]
DENY = 'path "kv/hidden" { capabilities = ["deny"] }'
# Both sources accept it, and Strongroom does not.
UNSUPPORTED = DENY + '\npath "kv/other" { capabilities = ["read"]\nmfa_methods = ["a"] }'
KEY = jwk.JWK.generate(kty="EC", crv="P-256")

only_vault = pytest.mark.parametrize("source", ["VAULT"], indirect=True)
# A test that accepts either source needs only one in the integration tier.
SECOND_SOURCE = [pytest.mark.full_tier] if os.environ.get("STRONGROOM_TEST_VAULT") else []


@pytest.fixture(params=[pytest.param("BAO", marks=SECOND_SOURCE), "VAULT"])
def source(request):
    variable = f"STRONGROOM_TEST_{request.param}"
    if request.param == "VAULT" and not os.environ.get(variable):
        pytest.skip(f"needs Vault's path in {variable}")
    with dev_server(os.environ[variable]) as server:
        # The engine takes a moment before it answers.
        wait_for(lambda: requests.get(f"{server.address}/v1/secret/config", headers={"X-Vault-Token": server.token}, timeout=60).ok)
        server.write("sys/policies/acl/migrate", policy=READ_ALL)
        server.reader = server.write("auth/token/create", policies=["migrate"])["auth"]["client_token"]
        yield server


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


def forward(server, request):
    return requests.request(request.command, server.address + request.path, data=request.body, headers=dict(request.headers), timeout=60)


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

    source.write("secret/destroy/long/below", versions=[2])
    migrate(source, target, "-resume")
    assert target.read("secret/data/long/below")["data"] == {"written": "here"}


@pytest.mark.full_tier
def test_it_resumes_after_every_write(source, target):
    versions(source, "app", 3)
    source.write("secret/destroy/app", versions=[2])

    def lose_answers_to_writes(request):
        assert request.headers["X-Vault-Token"] == target.token
        answer = forward(target, request)
        cut = request.command != "GET" and "/sys/policies/" not in request.path
        return (503, {}) if cut else (answer.status_code, answer.content)

    with stand_in(lose_answers_to_writes) as url:
        runs = next(run for run in range(30) if migrate(source, Vault(url, target.token), "-resume", codes=[0, 2])["code"] == 0)
    assert runs > 5
    assert seen(target, "app") == seen(source, "app")


@pytest.mark.parametrize("source", ["BAO"], indirect=True)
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


@pytest.mark.full_tier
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


def enable_jwt(source, path="jwt"):
    """Gives the accessor of a JWT auth method whose role `all` reads everything in `kv/`."""
    source.write(f"sys/auth/{path}", type="jwt")
    source.write(f"auth/{path}/config", jwt_validation_pubkeys=[KEY.export_to_pem().decode()])
    source.write(f"auth/{path}/role/all", role_type="jwt", user_claim="sub", groups_claim="groups", bound_audiences="a", token_policies="wide")
    return source.read("sys/auth")[f"{path}/"]["accessor"]


@pytest.fixture
def accessor(source):
    source.write("sys/mounts/kv", type="kv")
    for name in ["open", "hidden"]:
        source.write(f"kv/{name}", password="s3cret")
    policy(source, "wide", 'path "kv/*" { capabilities = ["read"] }\npath "identity/*" { capabilities = ["read"] }')
    return enable_jwt(source)


def policy(server, name, text):
    server.write(f"sys/policies/acl/{name}", policy=text)


def entity(server, name, *accessors, **fields):
    created = server.write("identity/entity", name=name, **fields)["data"]["id"]
    for accessor in accessors:
        server.write("identity/entity-alias", name=name, mount_accessor=accessor, canonical_id=created)
    return created


def group(server, name, accessor=None, **fields):
    created = server.write("identity/group", name=name, type="external" if accessor else "internal", **fields)["data"]["id"]
    if accessor:
        server.write("identity/group-alias", name=name, mount_accessor=accessor, canonical_id=created)
    return created


def reads(server, user, path, role="all", mount="jwt", groups=()):
    """Whether a login of this user gets a token that reads `path`."""
    token = jwt.JWT({"alg": "ES256"}, {"sub": user, "aud": "a", "groups": list(groups), "iat": int(time.time()), "exp": int(time.time()) + 900})
    token.make_signed_token(KEY)
    try:
        auth = server.log_in(f"auth/{mount}/login", role=role, jwt=token.serialize())
        return bool(auth["client_token"] and Vault(server.address, auth["client_token"]).read(path))
    except Refused as refusal:
        assert str(refusal).startswith(("400", "403")), refusal
        return False


def test_denials_follow_the_new_ids(source, target, accessor):
    ada = entity(source, "ada", accessor)
    team = group(source, "contractors", policies="limits", member_entity_ids=[ada])
    alias = source.read(f"identity/entity/id/{ada}")["aliases"][0]["id"]
    secrets = ["kv/group/contractors", f"kv/{ada}"]
    for path in secrets:
        source.write(path, password="s3cret")
    denied = ["kv/group/{{identity.groups.ids.%s.name}}" % team, f"kv/{ada}", f"identity/group/id/{team}", f"identity/entity-alias/id/{alias}"]
    policy(source, "limits", "\n".join('path "%s" { capabilities = ["deny"] }' % path for path in denied))

    migrate(source, target, codes=[0, 3])
    for server in [source, target]:
        by_id = [
            "identity/group/id/" + server.read("identity/group/name/contractors")["id"],
            "identity/entity-alias/id/" + server.read("identity/entity/name/ada")["aliases"][0]["id"],
        ]
        assert [path for path in secrets + by_id if reads(server, "ada", path)] == []
        assert reads(server, "ada", "kv/open")
    assert migrate(source, target, "-resume", codes=[0])["copied"] == 0


def test_a_late_resume_undoes_nothing(source, target, accessor):
    group(source, "team", member_entity_ids=[entity(source, "ada", accessor), entity(source, "bob")])
    versions(source, "app", 1)
    source.write("sys/mounts/retired", type="kv")
    migrate(source, target, codes=[0])

    # The same change on both servers is no conflict, and a client's new secret is kept.
    for server in [source, target]:
        server.ask("DELETE", "identity/entity/name/bob")
        server.write("kv/open", password="both")
        server.write("kv/new", address=server.address)
    assert list(migrate(source, target, "-resume")["not_moved"]) == ["kv/new"]
    assert target.read("kv/new") == {"address": target.address}

    ada, team = target.read("identity/entity/name/ada"), target.read("identity/group/name/team")
    changed = {
        "kv/open": {"password": "rotated s3cret"},
        "sys/policies/acl/wide": {"policy": DENY},
        f"identity/entity/id/{ada['id']}": {"disabled": True},
        f"identity/group/id/{team['id']}": {"member_entity_ids": []},
    }
    deleted = ["kv/hidden", "secret/metadata/app", "auth/jwt/role/all", f"identity/entity-alias/id/{ada['aliases'][0]['id']}"]
    for path, body in changed.items():
        target.write(path, **body)
    for path in [*deleted, "sys/mounts/retired"]:
        target.ask("DELETE", path)
    refused = target.cli("migrate", f"-from={source.address}", "-resume", STRONGROOM_FROM_TOKEN=source.reader)
    assert target.read("kv/open") == changed["kv/open"]
    assert refused.returncode == 1 and "s3cret" not in refused.stderr
    assert set(re.findall(r"^  (\S+): ", refused.stderr, re.M)) == {*changed, *deleted, "sys/mounts/retired/tune"}

    migrate(source, target, "-resume", "-overwrite", codes=[0])
    assert reads(target, "ada", "kv/hidden")
    assert migrate(source, target, "-resume", codes=[0])["copied"] == 0
    reader = target.write("auth/token/create", policies=["migrate"])["auth"]["client_token"]
    raises(Refused, Vault(target.address, reader).read, "sys/migration-journal/0").match("403")


def administrator(target: Vault) -> Vault:
    """Its runs are not recorded."""
    policy(target, "administrator", 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }')
    return Vault(target.address, target.write("auth/token/create", policies=["administrator"])["auth"]["client_token"])


def one_of_each(source: Vault, accessor: str) -> None:
    for kind in ["approle", "aws", "cert", "gcp", "ldap", "userpass"]:
        source.write(f"sys/auth/{kind}", type=kind, description="source")
    source.write("sys/mounts/transit", type="transit")
    source.write("transit/keys/a")
    versions(source, "app", 3)
    for path, body in {
        "auth/approle/role/a": {"token_policies": "wide"},
        "auth/aws/config/identity": {"iam_alias": "full_arn"},
        "auth/cert/config": {"disable_binding": True},
        "auth/gcp/config": {"iam_alias": "unique_id"},
        "auth/ldap/config": {"url": "ldap://127.0.0.1:1"},
        "auth/ldap/groups/a": {"policies": "wide"},
        "auth/token/roles/a": {"allowed_policies": "wide"},
        "auth/userpass/users/a": {"password": "s3cret", "token_policies": "wide"},
        "identity/mfa/method/totp": {"method_name": "a", "issuer": "source"},
        "secret/config": {"cas_required": True},
        "secret/metadata/app": {"max_versions": 2},
        "sys/auth/token/tune": {"max_lease_ttl": "9h"},
        "sys/auth/userpass/tune": {"user_lockout_config": {"lockout_threshold": "3"}},
        "sys/policies/password/a": {"policy": 'length = 8\nrule "charset" { charset = "01" }'},
        "sys/quotas/config": {"enable_rate_limit_audit_logging": True},
        "sys/quotas/rate-limit/a": {"path": "auth/cert/", "rate": 500},
    }.items():
        source.write(path, **body)
    method = source.read("identity/mfa/method/totp?list=true")["keys"]
    source.write("identity/mfa/login-enforcement/a", mfa_method_ids=method, auth_method_types=["userpass"])
    team = group(source, "team", member_entity_ids=[entity(source, "ada", accessor)])
    group(source, "all", member_group_ids=[team])


@only_vault
@pytest.mark.full_tier
def test_without_a_journal_what_differs_is_kept_and_reported(source: Vault, target: Vault, accessor: str) -> None:
    one_of_each(source, accessor)
    admin = administrator(target)
    usual = migrate(source, admin)["not_moved"]
    assert migrate(source, admin, "-resume")["not_moved"] == usual

    ada, team = target.read("identity/entity/name/ada"), target.read("identity/group/name/team")
    (method,) = target.read("identity/mfa/method/totp?list=true")["keys"]
    changed = {
        "auth/approle/role/a": {"token_policies": []},
        "auth/approle/role/a/role-id": {"role_id": "rotated"},
        "auth/ldap/config": {"userattr": "uid"},
        "auth/ldap/groups/a": {"policies": []},
        "auth/token/roles/a": {"allowed_policies": ["default"]},
        "auth/userpass/users/a": {"token_policies": []},
        f"identity/entity-alias/id/{ada['aliases'][0]['id']}": {"custom_metadata": {"a": "b"}},
        f"identity/entity/id/{ada['id']}": {"disabled": True, "metadata": {"a": "b"}},
        f"identity/group/id/{team['id']}": {"member_entity_ids": []},
        "identity/mfa/login-enforcement/a": {"auth_method_types": ["ldap"]},
        f"identity/mfa/method/totp/{method}": {"issuer": "target"},
        "kv/open": {"password": "rotated s3cret"},
        "secret/config": {"cas_required": False},
        "secret/metadata/app": {"max_versions": 7},
        "sys/auth/userpass/tune": {"user_lockout_config": {"lockout_threshold": "2"}},
        "sys/mounts/kv/tune": {"description": "target"},
        "sys/policies/acl/default": {"policy": DENY},
        "sys/policies/acl/wide": {"policy": DENY},
        "sys/policies/password/a": {"policy": 'length = 9\nrule "charset" { charset = "01" }'},
        "sys/quotas/config": {"enable_rate_limit_response_headers": True},
        "sys/quotas/rate-limit/a": {"path": "auth/cert/", "rate": 400},
    }
    for path, body in changed.items():
        target.write(path, **body)
    before = {path: target.read(path) for path in changed}
    source.write("kv/later", password="s3cret")

    # The first of these runs records the items that agree, which must not expose the others.
    for caller in [admin, target, target]:
        report = migrate(source, caller, "-resume")["not_moved"]
        assert {path: target.read(path) for path in changed} == before
        reported = {path for path, reasons in report.items() if "-overwrite" in str(reasons)}
        assert reported == {path.replace("/totp/", "/") for path in changed}
        assert "logins are blocked" not in str({path: report[path] for path in report.keys() - usual.keys()})
    assert target.read("kv/later")

    assert migrate(source, target, "-resume", "-overwrite")["not_moved"] == usual
    assert [path for path in changed if target.read(path) == before[path]] == []
    assert reads(target, "ada", "kv/open")


def test_settings_that_the_source_has_gained_are_copied(source: Vault, target: Vault, accessor: str) -> None:
    source.write("sys/auth/jwt/tune", description="staff")
    source.write("auth/token/roles/a", allowed_policies="wide")
    migrate(source, target, codes=[0])
    source.write("sys/auth/jwt/tune", listing_visibility="unauth")
    source.write("auth/token/roles/a", token_num_uses=3, token_bound_cidrs="10.0.0.0/8")

    migrate(source, target, "-resume", codes=[0])
    assert target.read("sys/auth/jwt/tune")["listing_visibility"] == "unauth"
    assert target.read("auth/token/roles/a")["token_num_uses"] == 3


def test_a_kept_value_blocks_only_new_auth_methods_that_depend_on_it(source: Vault, target: Vault, accessor: str) -> None:
    policy(source, "limits", 'path "kv/none" { capabilities = ["deny"] }')
    source.write("auth/jwt/role/all", role_type="jwt", token_policies="wide,limits")
    versions(source, "app", 1)
    admin = administrator(target)
    migrate(source, admin, codes=[0])
    policy(source, "limits", DENY)
    for server in [source, target]:
        server.write("secret/data/app", data={"address": server.address})
    source.write("secret/destroy/app", versions=[2])
    for mount in ["limited", "other"]:
        enable_jwt(source, mount)
    source.write("auth/limited/role/all", role_type="jwt", token_policies="wide,limits")

    assert set(migrate(source, admin, "-resume")["not_moved"]) == {"sys/policies/acl/limits", "auth/limited/", "secret/metadata/app"}
    assert target.read("secret/data/app")["data"] == {"address": target.address}
    assert [reads(target, "ada", "kv/hidden", mount=mount) for mount in ["jwt", "limited", "other"]] == [True, False, True]


@only_vault
@pytest.mark.full_tier
def test_runs_that_are_killed_after_every_write_leave_nothing_half_written(source: Vault, target: Vault, accessor: str) -> None:
    one_of_each(source, accessor)
    admin = administrator(target)

    def lose_answers_to_writes(request: BaseHTTPRequestHandler) -> tuple[int, bytes | dict]:
        answer = forward(target, request)
        is_bookkeeping = "migration-journal" in request.path or "strongroom-migrate" in request.path
        return (answer.status_code, answer.content) if request.command == "GET" or is_bookkeeping else (503, {})

    with stand_in(lose_answers_to_writes) as url:
        runs = (migrate(source, Vault(url, admin.token), "-resume", codes=[2, 3]) for _ in range(100))
        last = next(report for report in runs if report["code"] == 3)
    assert "-overwrite" not in str(last)
    assert migrate(source, admin, "-resume", "-overwrite")["copied"] == 0
    assert seen(target, "app") == seen(source, "app")
    assert target.read("identity/group/name/team")["member_entity_ids"]
    assert reads(target, "ada", "kv/open")


def test_a_denial_that_cannot_follow_an_id_disables_its_holder(source, target, accessor):
    policy(source, "limits", 'path "kv/{{identity.entity.id}}" { capabilities = ["deny"] }')
    ada = entity(source, "ada", accessor, policies="limits")
    source.write(f"kv/{ada}", password="s3cret")
    migrate(source, target)
    assert not reads(source, "ada", f"kv/{ada}")
    assert not reads(target, "ada", f"kv/{ada}")
    assert reads(target, "bob", "kv/open")


@only_vault
def test_whatever_has_a_policy_that_did_not_move_is_held_back(source, target, accessor):
    policy(source, "limits", UNSUPPORTED)
    source.write("auth/jwt/role/limited", role_type="jwt", user_claim="sub", bound_audiences="a", token_policies="wide,limits")
    source.write("auth/token/roles/limited", allowed_policies="wide,limits")
    entity(source, "ada", accessor, policies="LIMITS")
    inner = group(source, "inner", member_entity_ids=[entity(source, "bob", accessor)])
    group(source, "outer", policies="limits", member_group_ids=[inner])
    group(source, "outside", enable_jwt(source, "partners"), policies="limits")
    logins = [("ada", {}), ("bob", {}), ("eve", {"role": "limited"}), ("joe", {"mount": "partners", "groups": ["outside"]})]

    left = migrate(source, target)["not_moved"]
    for server in [source, target]:
        assert [user for user, how in logins if reads(server, user, "kv/hidden", **how)] == []
    assert reads(target, "eve", "kv/hidden")
    assert {"identity/entity/name/ada", "auth/jwt/role/limited", "auth/token/roles/limited", "auth/partners/"} <= set(left)

    policy(source, "limits", DENY)
    migrate(source, target, "-resume", codes=[0, 3])
    for user, how in logins:
        assert (reads(target, user, "kv/open", **how), reads(target, user, "kv/hidden", **how)) == (True, False), user


HIDDEN_IDENTITIES = [pytest.param(f"identity/{kind}/*", marks=pytest.mark.full_tier) for kind in ("entity", "group", "mfa")]


@pytest.mark.parametrize("hidden", ["sys/policies/acl/limits", *HIDDEN_IDENTITIES])
def test_a_token_that_cannot_read_a_restriction_opens_no_login(source, target, accessor, hidden):
    policy(source, "limits", DENY)
    group(source, "team", policies="limits", member_entity_ids=[entity(source, "ada", accessor)])
    policy(source, "migrate", READ_ALL + 'path "%s" { capabilities = ["deny"] }' % hidden)
    migrate(source, target)
    assert not reads(target, "ada", "kv/open")

    policy(source, "migrate", READ_ALL)
    migrate(source, target, "-resume", codes=[0])
    assert (reads(target, "ada", "kv/open"), reads(target, "ada", "kv/hidden")) == (True, False)


def test_a_rule_that_a_comment_hides_is_not_granted(source, target):
    policy(source, "hidden", '# old\rpath "*" { capabilities = ["read"] }\r')
    assert "hides the text" in json.dumps(migrate(source, target)["not_moved"])
    with raises(Refused, match="404"):
        target.read("sys/policies/acl/hidden")


@pytest.mark.full_tier
def test_a_policy_that_only_the_target_has_is_not_attached(source, target, accessor):
    policy(target, "admin", 'path "*" { capabilities = ["read"] }')
    source.write("auth/jwt/role/stale", role_type="jwt", user_claim="sub", bound_audiences="a", token_policies="wide,admin")
    entity(source, "ada", accessor, policies="admin")
    migrate(source, target, codes=[0, 3])
    for user, role in [("ada", "all"), ("bob", "stale")]:
        assert (reads(target, user, "kv/open", role), reads(target, user, "sys/mounts", role)) == (True, False)


def test_mfa_is_still_required(source, target, accessor):
    method = source.write("identity/mfa/method/totp", issuer="bank")["data"]["method_id"]
    team = group(source, "team", member_entity_ids=[entity(source, "ada", accessor)])
    source.write("identity/mfa/login-enforcement/totp", mfa_method_ids=[method], identity_group_ids=[team])
    duo = source.write("identity/mfa/method/duo", secret_key="s3cret", integration_key="a", api_hostname="127.0.0.1")["data"]["method_id"]
    source.write("identity/mfa/login-enforcement/duo", mfa_method_ids=[duo], auth_method_accessors=[enable_jwt(source, "partners")])

    left = migrate(source, target)["not_moved"]
    assert not reads(target, "ada", "kv/open")
    assert not reads(target, "bob", "kv/open", mount="partners")
    assert reads(target, "bob", "kv/open")
    assert {"identity/mfa/login-enforcement/totp", "identity/mfa/login-enforcement/duo", "auth/partners/"} <= set(left)
    assert migrate(source, target, "-resume")["copied"] == 0


@pytest.mark.full_tier
def test_an_external_group_restricts_its_members_other_logins(source, target, accessor):
    policy(source, "limits", DENY)
    entity(source, "ada", accessor, enable_jwt(source, "other"))
    group(source, "contractors", accessor, policies="limits")
    assert reads(source, "ada", "kv/open", groups=["contractors"])
    assert not reads(source, "ada", "kv/hidden", mount="other")
    migrate(source, target, codes=[0, 3])
    assert not reads(target, "ada", "kv/hidden", mount="other")

    target.write("identity/entity/name/ada", disabled=False)
    assert reads(target, "ada", "kv/open", groups=["contractors"])
    migrate(source, target, "-resume", codes=[0])
    assert (reads(target, "ada", "kv/open", mount="other"), reads(target, "ada", "kv/hidden", mount="other")) == (True, False)


@pytest.mark.parametrize("deleted", ["auth/jwt/role/old", "identity/entity/name/ada", "identity/group/name/team", "auth/token/roles/old"])
@pytest.mark.full_tier
def test_what_only_the_target_has_is_kept_and_blocks_logins(source, target, accessor, deleted):
    policy(source, "tokens", 'path "auth/token/create/old" { capabilities = ["update"] }')
    source.write("auth/token/roles/old", allowed_policies="wide")
    source.write("auth/jwt/role/old", role_type="jwt", user_claim="sub", bound_audiences="a", token_policies="tokens")
    group(source, "all", member_entity_ids=[entity(source, "ada", accessor, policies="tokens")])
    group(source, "team", policies="tokens", member_entity_ids=[entity(source, "bob", accessor)])
    enable_jwt(source, "other")
    migrate(source, target, codes=[0])
    before = target.read(deleted)

    source.ask("DELETE", deleted)
    source.write("auth/jwt/role/new", role_type="jwt", user_claim="sub", bound_audiences="a", token_policies="wide")
    report = migrate(source, target, "-resume")
    assert (report["kept"], target.read(deleted)) == ([deleted], before)
    assert deleted in report["not_moved"]["auth/jwt/"][0]
    assert not reads(target, "bob", "kv/open", "new")
    assert reads(target, "eve", "kv/open", mount="other") == (deleted != "auth/token/roles/old")

    target.ask("DELETE", deleted)
    migrate(source, target, "-resume", codes=[0])
    assert reads(target, "bob", "kv/open", "new")


def test_an_alias_that_only_the_target_has_is_kept_and_blocks_logins(source, target, accessor):
    entity(source, "ada", accessor)
    migrate(source, target, codes=[0])
    source.ask("DELETE", "identity/entity-alias/id/" + source.read("identity/entity/name/ada")["aliases"][0]["id"])
    report = migrate(source, target, "-resume")
    assert report["kept"] == ["identity/entity-alias/id/" + target.read("identity/entity/name/ada")["aliases"][0]["id"]]
    assert not reads(target, "ada", "kv/open")


@pytest.mark.full_tier
def test_harmless_items_of_the_target_block_nothing(source, target, accessor):
    group(source, "team", member_entity_ids=[entity(source, "ada", accessor)])
    migrate(source, target, codes=[0])
    assert reads(target, "eve", "kv/open")
    target.write("auth/token/roles/backup", allowed_policies="wide")
    operator = entity(target, "operator", policies="wide")
    target.write("identity/group/name/team", member_entity_ids=[operator, target.read("identity/entity/name/ada")["id"]])
    source.write("identity/group/name/team", member_entity_ids=[])

    assert len(migrate(source, target, "-resume", codes=[0])["kept"]) == 3
    assert target.read("identity/group/name/team")["member_entity_ids"] == [operator]
    assert reads(target, "eve", "kv/open")


@pytest.mark.parametrize("source", ["BAO"], indirect=True)
@pytest.mark.full_tier
def test_what_an_operator_has_written_instead_is_kept(source, target, accessor):
    source.write("auth/jwt/role/all", role_type="jwt", token_strictly_bind_ip=True)
    source.write("sys/policies/acl/temporary", policy='path "*" { capabilities = ["read"] }', ttl="1h")
    migrate(source, target)
    target.write("auth/jwt/role/all", role_type="jwt", user_claim="sub", bound_audiences="a", token_policies="wide", token_ttl=60)
    policy(target, "temporary", DENY)
    assert "auth/jwt/" in migrate(source, target, "-resume")["not_moved"]
    assert (target.read("auth/jwt/role/all")["token_ttl"], target.read("sys/policies/acl/temporary")["policy"]) == (60, DENY)
    assert not reads(target, "ada", "kv/open")


@pytest.mark.parametrize("source", ["BAO"], indirect=True)
def test_a_namespace_moves_into_a_namespace(source, target):
    for server in [source, target]:
        server.write("sys/namespaces/team")
    source.write("team/sys/auth/approle", type="approle")
    source.write("team/auth/approle/role/app", bind_secret_id=False, token_bound_cidrs="127.0.0.1/32")
    migrate(source, target, "-from-namespace=team", "-namespace=team", codes=[0, 3])
    assert target.log_in("team/auth/approle/login", **source.read("team/auth/approle/role/app/role-id"))["client_token"]


def test_no_write_of_a_resumed_run_allows_more_than_the_source(source, target, accessor):
    source.write("auth/jwt/role/all", role_type="jwt", token_policies="late")
    ada = entity(source, "ada", accessor)
    migrate(source, target, codes=[0])
    # The grant is copied before the denial.
    policy(source, "late", 'path "kv/*" { capabilities = ["read"] }')
    policy(source, "limits", DENY)
    group(source, "team", policies="limits", member_entity_ids=[ada])
    allowed = []

    def log_in_after_each_write(request):
        answer = forward(target, request)
        if request.command != "GET":
            allowed.append(reads(target, "ada", "kv/hidden"))
        return answer.status_code, answer.content

    with stand_in(log_in_after_each_write) as url:
        migrate(source, Vault(url, target.token), "-resume", codes=[0])
    assert len(allowed) > 3 and not any(allowed), allowed
    assert reads(target, "ada", "kv/open")


def test_quotas_tuning_and_lockouts_still_restrict(source, target):
    source.write("sys/auth/userpass", type="userpass")
    source.write("sys/auth/userpass/tune", user_lockout_config={"lockout_threshold": "1"})
    source.write("sys/auth/token/tune", max_lease_ttl="2h", default_lease_ttl="1h")
    source.write("sys/quotas/rate-limit/logins", path="auth/userpass/", rate=500, interval="2s")
    source.write("auth/userpass/users/bob", password="s3cret")
    source.log_in("auth/userpass/login/bob", password="s3cret")
    for _ in range(2):
        raises(Refused, source.log_in, "auth/userpass/login/bob", password="wrong")

    migrate(source, target)
    target.write("auth/userpass/users/bob/password", password="new")
    raises(Refused, target.log_in, "auth/userpass/login/bob", password="new")
    quota = target.read("sys/quotas/rate-limit/logins")
    assert (quota["path"], quota["rate"], quota["interval"]) == ("auth/userpass/", 500, 2)
    assert target.read("sys/auth/token/tune")["max_lease_ttl"] == 7200
    assert migrate(source, target, "-resume")["copied"] == 0


def root_ca(source):
    source.write("sys/mounts/pki", type="pki")
    return source.write("pki/root/generate/internal", common_name="CA", key_type="ec", ttl="9h")["data"]["certificate"]


def test_an_outdated_crl_blocks_certificate_logins(source, target):
    source.write("sys/auth/cert", type="cert")
    source.write("auth/cert/certs/web", certificate=root_ca(source))
    outdated = source.read("pki/cert/crl")["certificate"]
    source.write("pki/roles/any", allow_any_name=True, key_type="ec", ttl="1h")
    source.write("pki/revoke", serial_number=source.write("pki/issue/any", common_name="web")["data"]["serial_number"])
    current = source.read("pki/cert/crl")["certificate"]
    source.write("auth/cert/crls/all", crl=current)
    migrate(source, target)
    for crl, is_held in [(outdated, True), (current, False)]:
        target.write("auth/cert/crls/all", crl=crl)
        assert ("auth/cert/" in migrate(source, target, "-resume")["not_moved"]) == is_held
    assert target.read("auth/cert/certs/web")["certificate"]


def test_a_new_server_moves_without_a_report(source, target):
    assert migrate(source, target, codes=[0])["not_moved"] == {}


@only_vault
@pytest.mark.full_tier
def test_defaults_are_not_taken_for_restrictions(source, target):
    ca = root_ca(source)
    source.ask("DELETE", "sys/mounts/pki")
    settings = {
        "approle/role/a": {"alias_metadata": {"a": "b"}},
        "aws/config/client": {"iam_server_id_header_value": "bank"},
        "aws/role/a": {"bound_iam_principal_arn": "arn:aws:iam::1:role/a", "resolve_aws_unique_ids": False},
        "aws/role/b": {"auth_type": "ec2", "bound_ami_id": "a"},
        "azure/config": {"tenant_id": "t", "resource": "r"},
        "azure/role/a": {"bound_group_ids": "g"},
        "cert/certs/a": {"certificate": ca},
        "gcp/role/a": {"type": "gce", "bound_projects": "p", "bound_labels": "a:b"},
        "github/config": {"organization": "bank", "organization_id": 1},
        "github/map/teams/a": {"value": "p"},
        "kubernetes/config": {"kubernetes_host": "https://127.0.0.1", "kubernetes_ca_cert": ca, "token_reviewer_jwt": "s3cret"},
        "kubernetes/role/a": {"bound_service_account_names": "a", "bound_service_account_namespaces": "b"},
        "ldap/config": {"url": "ldap://127.0.0.1"},
        "oidc/role/a": {"user_claim": "sub", "allowed_redirect_uris": "http://localhost/a"},
    }
    for kind in {path.split("/")[0] for path in settings}:
        source.write(f"sys/auth/{kind}", type=kind)
    for path, body in settings.items():
        source.write(f"auth/{path}", **body)
    assert migrate(source, target)["not_moved"] == {"auth/kubernetes/config": ["token_reviewer_jwt cannot be read: set it again"]}
    assert target.read("auth/gcp/role/a")["bound_labels"] == {"a": "b"}
    assert migrate(source, target, "-resume")["copied"] == 0


@only_vault
def test_an_alias_that_is_a_role_id_follows_the_role(source, target):
    source.write("sys/auth/aws", type="aws")
    source.write("auth/aws/role/a", bound_iam_principal_arn="arn:aws:iam::1:role/a", resolve_aws_unique_ids=False)
    retired = entity(source, "retired", disabled=True)
    accessor = source.read("sys/auth")["aws/"]["accessor"]
    source.write("identity/entity-alias", name=source.read("auth/aws/role/a")["role_id"], mount_accessor=accessor, canonical_id=retired)
    for flags in [[], ["-resume"]]:
        migrate(source, target, *flags, codes=[0])
        copy = target.read("identity/entity/name/retired")
        assert (copy["disabled"], [alias["name"] for alias in copy["aliases"]]) == (True, [target.read("auth/aws/role/a")["role_id"]])


@only_vault
def test_ldap_waits_for_the_password_that_finds_groups(source, target):
    source.write("sys/auth/ldap", type="ldap")
    source.write("auth/ldap/config", url="ldap://127.0.0.1", binddn="cn=a", bindpass="s3cret", groupdn="ou=groups")
    gate = "identity/mfa/login-enforcement/strongroom-migrate"
    assert "auth/ldap/" in migrate(source, target)["not_moved"]
    assert target.read(gate)["auth_method_accessors"] == [target.read("sys/auth")["ldap/"]["accessor"]]
    target.write("auth/ldap/config", binddn="cn=a", bindpass="s3cret")
    assert list(migrate(source, target, "-resume")["not_moved"]) == ["auth/ldap/config"]
    raises(Refused, target.read, gate).match("404")


@only_vault
@pytest.mark.full_tier
def test_odd_names_and_large_items_move(source, target, accessor):
    policy(source, "limits", DENY)
    group(source, "/eng/platform", accessor, policies="limits")
    members = [entity(source, name) for name in ["a//b", "..", "trailing/", *map(str, range(1001))]]
    group(source, "everybody", member_entity_ids=members)
    wide = {f"field{number}": "s3cret" for number in range(1100)}
    source.write("kv/wide", **wide)
    source.write("secret/data/wide", data=wide)

    assert migrate(source, target, codes=[0, 3])["not_moved"] == {}
    assert [reads(target, "ada", path, groups=["/eng/platform"]) for path in ["kv/open", "kv/hidden"]] == [True, False]
    assert len(target.read("identity/group/name/everybody")["member_entity_ids"]) == len(members)
    assert target.read("kv/wide") == target.read("secret/data/wide")["data"] == wide


@pytest.mark.parametrize("side", ["source", "target"])
def test_a_token_that_expires_stops_the_run(source, target, side):
    for name in "abc":
        versions(source, name, 1)
    writer = target.write("auth/token/create")["auth"]["client_token"]
    server, token = (source, source.reader) if side == "source" else (target, writer)

    def revoke_at_the_first_secret(request):
        if request.path.endswith("/secret/metadata/a"):
            server.write("auth/token/revoke", token=token)
        answer = forward(target, request)
        return answer.status_code, answer.content

    with stand_in(revoke_at_the_first_secret) as url:
        assert migrate(source, Vault(url, writer), codes=[2])["not_moved"] == {}


@pytest.mark.parametrize("source", ["BAO"], indirect=True)
def test_a_kmip_mount_is_reported_and_not_enabled(source, target):
    def add_mount(request):
        answer = forward(source, request)
        if request.path != "/v1/sys/mounts":
            return answer.status_code, answer.content
        return 200, {"data": answer.json()["data"] | {"kmip/": {"type": "kmip"}}}

    with stand_in(add_mount) as url:
        enterprise = Vault(url, source.token)
        enterprise.reader = source.reader
        assert "not enabled" in migrate(enterprise, target)["not_moved"]["kmip/"][0]
    assert "kmip/" not in target.read("sys/mounts")


def test_settings_that_are_not_copied_are_reported(source, target):
    settings = {
        "identity/oidc/assignment/a": {},
        "identity/oidc/config": {"issuer": "https://vault.example.com"},
        "identity/oidc/key/a": {},
        "identity/oidc/provider/a": {},
        "identity/oidc/provider/default": {"allowed_client_ids": ["a"]},
        "identity/oidc/scope/a": {},
        "sys/config/cors": {"allowed_origins": "https://example.com"},
        "sys/rotate/config": {"interval": "48h"},
    }
    for path, body in settings.items():
        source.write(path, **body)
    source.write("sys/config/auditing/request-headers/X-Team", hmac=True)
    source.write("sys/quotas/config", enable_rate_limit_audit_logging=True)
    assert set(migrate(source, target, codes=[0, 3])["not_moved"]) == {*settings, "sys/config/auditing/request-headers"}
    assert target.read("sys/quotas/config")["enable_rate_limit_audit_logging"]


def test_no_new_key_appears_under_an_old_name(source, target):
    kinds = ["pki", "ssh", "totp", "transit"]
    for kind in kinds:
        source.write(f"sys/mounts/{kind}", type=kind)
    source.write("transit/keys/orders")
    left = migrate(source, target)["not_moved"]
    assert list(left) == [f"{kind}/" for kind in kinds]
    assert set(left) <= set(target.read("sys/mounts"))
    assert "disable_upsert" in left["transit/"][0]
    raises(Refused, target.write, "transit/encrypt/orders", plaintext="YQ==")

    target.write("transit/keys/orders")
    target.write("transit/config/keys", disable_upsert=False)
    migrate(source, target, "-resume")
    assert not target.read("transit/config/keys")["disable_upsert"]
