"""Entities, groups, login MFA and OIDC keys, imported from a real Vault and a real OpenBao."""

import base64
import hmac
import time
from types import SimpleNamespace
from urllib.parse import parse_qs, urlparse

import pytest
from importing import imported, raft_server
from servers import Refused, Vault

ALGORITHMS = ["RS384", "ES256", "ES384", "ES512", "EdDSA"]
TEMPLATE = '{"who": {{identity.entity.name}}}'
# The source has nanoseconds.
TIMES = ("creation_time", "last_update_time")


def create(server, path, **fields):
    return server.write(path, **fields)["data"]


def code(url):
    """The current code of an authenticator app that was set up with `url`."""
    query = {name: values[0] for name, values in parse_qs(urlparse(url).query).items()}
    key = base64.b32decode(query["secret"] + "=" * (-len(query["secret"]) % 8))
    mac = hmac.digest(key, (int(time.time()) // int(query["period"])).to_bytes(8, "big"), query["algorithm"].lower())
    digits, at = int(query["digits"]), mac[-1] & 15
    return f"{(int.from_bytes(mac[at : at + 4], 'big') & 0x7FFFFFFF) % 10**digits:0{digits}}"


def user(server, name, prefix="", mount="userpass", **fields):
    """The ID of a new entity that can log in."""
    accessor = server.read(f"{prefix}sys/auth")[f"{mount}/"]["accessor"]
    server.write(f"{prefix}auth/{mount}/users/{name}", password="password")
    entity = create(server, f"{prefix}identity/entity", name=name.title(), **fields)["id"]
    server.write(f"{prefix}identity/entity-alias", name=name, canonical_id=entity, mount_accessor=accessor, custom_metadata={"desk": "7"})
    return entity


def log_in(server, name, prefix="", mount="userpass"):
    return server.log_in(f"{prefix}auth/{mount}/login/{name}", password="password")


def validate(server, auth, method, passcode, prefix=""):
    request = auth["mfa_requirement"]["mfa_request_id"]
    return server.log_in(f"{prefix}sys/mfa/validate", mfa_request_id=request, mfa_payload={method: [passcode]})


def fill_identities(source, held):
    source.write("sys/auth/userpass", type="userpass")
    source.write("sys/auth/local", type="userpass", local=True)
    source.write("sys/policies/acl/tokens", policy='path "identity/oidc/token/*" { capabilities = ["read"] }')
    held.alice = user(source, "alice", metadata={"team": "a"}, policies=["own"])
    held.local = user(source, "lou", mount="local")
    user(source, "gone", disabled=True)
    merged = create(source, "identity/entity", name="merged")["id"]
    source.write("identity/entity/merge", from_entity_ids=[merged], to_entity_id=held.alice)
    held.inner = create(source, "identity/group", name="Inner group", member_entity_ids=[held.alice], metadata={"a": "b"})["id"]
    held.outer = create(source, "identity/group", name="outer", member_group_ids=[held.inner], policies=["tokens"])["id"]
    held.external = create(source, "identity/group", name="external", type="external")["id"]
    accessor = source.read("sys/auth")["userpass/"]["accessor"]
    held.group_alias = create(source, "identity/group-alias", name="Ops", canonical_id=held.external, mount_accessor=accessor)["id"]


def enroll(source, method, entity, prefix=""):
    url = create(source, f"{prefix}identity/mfa/method/totp/admin-generate", method_id=method, entity_id=entity)["url"]
    source.write(f"{prefix}identity/mfa/login-enforcement/totp", mfa_method_ids=[method], identity_entity_ids=[entity])
    return url


def fill_mfa(source, held):
    settings = {"issuer": "bank", "method_name": "app", "key_size": 32, "qr_size": 0, "max_validation_attempts": 7}
    held.method = create(source, "identity/mfa/method/totp", period=45, algorithm="SHA512", digits=8, **settings)["method_id"]
    held.url = enroll(source, held.method, user(source, "tom"))
    # The enrollment keeps its settings.
    source.write(f"identity/mfa/method/totp/{held.method}", period=60, algorithm="SHA256", digits=6, **settings)
    held.duo = create(source, "identity/mfa/method/duo", secret_key="s", integration_key="i", api_hostname="127.0.0.1")["method_id"]
    source.write("identity/mfa/login-enforcement/duo", mfa_method_ids=[held.duo], identity_entity_ids=[user(source, "dora")])
    if source.product == "vault":
        source.write("sys/auth/ec2", type="aws-ec2")
        source.write("identity/mfa/login-enforcement/ec2", mfa_method_ids=[held.method], auth_method_types=["aws-ec2"])
    if source.product == "openbao":
        source.write("sys/namespaces/team")
        source.write("team/sys/auth/userpass", type="userpass")
        held.child_url = enroll(source, held.method, user(source, "tim", "team/"), "team/")


def fill_oidc(source, held):
    source.write("identity/oidc/config", issuer="https://127.0.0.1:8200")
    alice = Vault(source.address, log_in(source, "alice")["client_token"])
    held.token, held.id_tokens = alice.token, {}
    for name in ALGORITHMS:
        source.write(f"identity/oidc/key/{name}", algorithm=name, allowed_client_ids=["*"], rotation_period="2h", verification_ttl="3h")
        source.write(f"identity/oidc/role/{name}", key=name, ttl="1h", template=TEMPLATE)
        held.id_tokens[name] = alice.read(f"identity/oidc/token/{name}")["token"]
        source.write(f"identity/oidc/key/{name}/rotate")
    source.write("identity/oidc/scope/who", template=TEMPLATE, description="Who")
    source.write("identity/oidc/assignment/staff", entity_ids=[held.alice], group_ids=[held.outer])
    client = {"key": "ES256", "assignments": ["staff"], "redirect_uris": ["https://127.0.0.1/back"], "id_token_ttl": "1h", "access_token_ttl": "2h"}
    source.write("identity/oidc/client/wiki", **client)
    source.write("identity/oidc/client/app", client_type="public", **client)
    source.write("identity/oidc/provider/bank", issuer="https://127.0.0.1:8201", scopes_supported=["who"], allowed_client_ids=["*"])
    source.write("identity/oidc/provider/default", issuer="https://127.0.0.1:8202", allowed_client_ids=[])


@pytest.fixture(scope="module", params=["vault", "openbao"])
def moved(request):
    held = SimpleNamespace()
    with raft_server(request.param) as source:
        for fill in (fill_identities, fill_mfa, fill_oidc):
            fill(source, held)
        with imported(source, "-activate") as done:
            done.assert_verified(held.duo)
            done.held = held
            yield done


def test_only_duo_is_reported(moved):
    assert list(moved.findings("identity/", "disabled")) == ["mfa/login-enforcement/duo"]
    assert list(moved.findings("identity/", "not_imported")) == [f"mfa/method/{moved.held.duo}"]
    assert not [one for one in moved.report["findings"] if "mfa" in one["subject"] and one["mount"].endswith("sys/")]


def test_objects_read_as_before(moved):
    held = moved.held
    paths = ["entity/name/Alice", "entity/name/Lou", "entity/name/Gone", f"group/id/{held.inner}", "group/name/outer", "group/name/external"]
    paths += [f"mfa/method/totp/{held.method}", "mfa/login-enforcement/totp", "mfa/login-enforcement/duo", "oidc/config", "oidc/scope/who"]
    paths += [f"oidc/{kind}/{name}" for kind in ("key", "role") for name in ALGORITHMS]
    paths += ["oidc/key/default", "oidc/assignment/staff", "oidc/client/wiki", "oidc/client/app", "oidc/provider/bank", "oidc/provider/default"]
    for path in paths:
        ignore = (*TIMES, "alias", "aliases", "group_ids" if path.startswith("entity") else "", "authorization_code", "namespace_path")
        assert not moved.differences(f"identity/{path}", ignore), path
    old, new = (server.read("identity/entity/name/Alice") for server in (moved.source, moved.target))
    assert old["creation_time"][:19] == new["creation_time"][:19]
    for path in (f"entity-alias/id/{old['aliases'][0]['id']}", f"group-alias/id/{held.group_alias}"):
        assert not moved.differences(f"identity/{path}", TIMES), path


def test_logins_reach_their_entities(moved):
    alice = log_in(moved.target, "alice")
    assert (alice["entity_id"], sorted(alice["identity_policies"])) == (moved.held.alice, ["own", "tokens"])
    assert log_in(moved.target, "lou", mount="local")["entity_id"] == moved.held.local
    with pytest.raises(Refused):
        log_in(moved.target, "gone")


def test_an_enrollment_keeps_its_secret_and_settings(moved):
    pending = log_in(moved.target, "tom")
    assert not pending["client_token"]
    assert validate(moved.target, pending, moved.held.method, code(moved.held.url))["client_token"]


def test_a_child_namespace_uses_the_method_of_its_parent(moved):
    if moved.source.product != "openbao":
        pytest.skip("Vault has no namespaces")
    pending = log_in(moved.target, "tim", "team/")
    assert validate(moved.target, pending, moved.held.method, code(moved.held.child_url), "team/")["client_token"]


def test_an_enforcement_follows_a_renamed_type(moved):
    if moved.source.product != "vault":
        pytest.skip("OpenBao has no built-in aws auth method")
    assert moved.target.read("identity/mfa/login-enforcement/ec2")["auth_method_types"] == ["aws-ec2", "aws"]


def test_a_login_that_needs_duo_is_refused(moved):
    pending = log_in(moved.target, "dora")
    assert not pending["client_token"]
    with pytest.raises(Refused):
        validate(moved.target, pending, moved.held.duo, "123456")


@pytest.mark.parametrize("name", ALGORITHMS)
def test_each_server_accepts_the_id_tokens_of_the_other(moved, name):
    assert moved.target.write("identity/oidc/introspect", token=moved.held.id_tokens[name])["active"]
    alice = Vault(moved.target.address, moved.held.token)
    # The source has published the next key too.
    for _ in range(2):
        token = alice.read(f"identity/oidc/token/{name}")["token"]
        assert moved.source.write("identity/oidc/introspect", token=token)["active"]
        moved.target.write(f"identity/oidc/key/{name}/rotate")
