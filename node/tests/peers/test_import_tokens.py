"""Tokens, cubbyholes, wrapped responses and leases that a real Vault or OpenBao issued, after an import."""

from types import SimpleNamespace

import pytest
import requests
from importing import imported, raft_server
from servers import Refused, Vault, wait_for

ROLE = {
    "allowed_policies": ["app"],
    "allowed_policies_glob": ["app-*"],
    "disallowed_policies": ["admin"],
    "disallowed_policies_glob": ["admin-*"],
    "allowed_entity_aliases": ["web-*"],
    "orphan": True,
    "path_suffix": "v001",
    "token_bound_cidrs": ["127.0.0.1", "10.0.0.0/8"],
    "token_explicit_max_ttl": "5h",
    "token_no_default_policy": True,
    "token_num_uses": 50,
    "token_period": "2h",
    "token_type": "service",
}


def wrap(server, path, wrap_format="", **body):
    headers = {"X-Vault-Token": server.token, "X-Vault-Wrap-TTL": "1h", "X-Vault-Wrap-Format": wrap_format}
    return requests.post(f"{server.address}/v1/{path}", json=body, headers=headers, timeout=60).json()["wrap_info"]["token"]


def fill(source):
    def holder(auth):
        return Vault(source.address, auth["client_token"])

    def create(by=source, path="auth/token/create", **body):
        return by.write(path, **{"policies": ["app"], "ttl": "1h", **body})["auth"]

    source.write("sys/policies/acl/app", policy='path "auth/token/*" { capabilities = ["update"] } path "pki/*" { capabilities = ["update"] }')
    source.write("auth/token/roles/ci", **ROLE)
    source.write("sys/auth/first", type="userpass")
    move = source.write("sys/remount", **{"from": "auth/first", "to": "auth/userpass"})["data"]["migration_id"]
    wait_for(lambda: source.read(f"sys/remount/status/{move}")["migration_info"]["status"] == "success")
    source.write("auth/userpass/users/alice", password="secret", token_policies="app", token_ttl="1h")
    source.write("sys/auth/approle", type="approle")
    source.write("auth/approle/role/web", token_policies="app", token_period="1h", bind_secret_id=False, token_bound_cidrs="127.0.0.0/8")
    tokens = {
        "plain": create(meta={"team": "payments"}, display_name="billing", explicit_max_ttl="9h"),
        "periodic": create(period="2h"),
        "chosen": create(id="chosen-id"),
        "role": create(path="auth/token/create/ci"),
        "userpass": source.log_in("auth/userpass/login/alice", password="secret"),
        "approle": source.log_in("auth/approle/login", role_id=source.read("auth/approle/role/web/role-id")["role_id"]),
    }
    source.renew(tokens["plain"])
    for name in ("plain", "chosen"):
        holder(tokens[name]).write("cubbyhole/a/b", owner=name)

    source.write("sys/mounts/pki", type="pki")
    source.write("pki/root/generate/internal", common_name="ca", key_type="ec", ttl="100h")
    source.write("pki/roles/leased", allow_any_name=True, generate_lease=True, key_type="ec")
    parent = create()
    child = create(holder(parent))
    owners = (child, create(holder(parent), type="batch"))
    held = SimpleNamespace(tokens=tokens, parent=parent, child=child, limited=create(num_uses=3))
    held.leases = [holder(owner).write("pki/issue/leased", common_name="leaf", ttl="30m") for owner in owners]
    holder(held.limited).read("auth/token/lookup-self")
    held.wrapped = source.write("sys/wrapping/rewrap", token=wrap(source, "auth/token/create", policies=["app"]))["wrap_info"]["token"]
    held.jwts = [wrap(source, "sys/wrapping/wrap", "jwt", number=number) for number in range(2)]
    if source.product == "openbao":
        source.write("sys/namespaces/team")
        held.tenant = create(path="team/auth/token/create", policies=["default"])
        holder(held.tenant).write("team/cubbyhole/note", owner="tenant")
    return held


@pytest.fixture(scope="module", params=["vault", "openbao"])
def moved(request):
    with raft_server(request.param) as source:
        held = fill(source)
        with imported(source, "-activate") as result:
            result.assert_verified()
            yield result, held


def client(result, auth):
    return Vault(result.target.address, auth["client_token"])


def test_everything_is_imported(moved):
    result, _ = moved
    assert [one for one in result.report["findings"] if one["effect"] != "changed"] == []
    assert result.differences("auth/token/roles/ci", ignore=["period", "explicit_max_ttl"]) == {}
    assert Vault(result.target.address, result.source.token).read("auth/token/lookup-self")["policies"] == ["root"]


@pytest.mark.parametrize("name", ["plain", "periodic", "chosen", "role", "userpass", "approle"])
def test_a_token_keeps_its_properties_and_is_renewed(moved, name):
    result, held = moved
    auth = held.tokens[name]
    old, new = (server.write("auth/token/lookup", token=auth["client_token"])["data"] for server in (result.source, result.target))
    same = "accessor bound_cidrs creation_time creation_ttl display_name entity_id explicit_max_ttl id last_renewal_time meta num_uses orphan path"
    for field in [*same.split(), "period", "policies", "renewable", "role", "type"]:
        assert (new.get(field) or None) == (old.get(field) or None), field
    assert abs(new["ttl"] - old["ttl"]) < 60
    old, new = result.source.renew(auth)["auth"], result.target.renew(auth)["auth"]
    assert (new["client_token"], new["lease_duration"]) == (old["client_token"], old["lease_duration"])


def test_remaining_uses_are_kept(moved):
    result, held = moved
    limited = client(result, held.limited)
    for _ in range(2):
        limited.read("auth/token/lookup-self")
    with pytest.raises(Refused, match="403"):
        limited.read("auth/token/lookup-self")


def test_cubbyholes_stay_with_their_tokens(moved):
    result, held = moved
    for name in ("plain", "chosen"):
        assert client(result, held.tokens[name]).read("cubbyhole/a/b") == {"owner": name}
    if result.source.product == "openbao":
        assert client(result, held.tenant).read("team/cubbyhole/note") == {"owner": "tenant"}


def test_a_wrapped_token_is_unwrapped_once(moved):
    result, held = moved
    assert result.target.write("sys/wrapping/lookup", token=held.wrapped)["data"]["creation_path"] == "auth/token/create"
    wrapped = Vault(result.target.address, held.wrapped)
    inside = wrapped.write("sys/wrapping/unwrap")["auth"]
    assert client(result, inside).read("auth/token/lookup-self")["accessor"] == inside["accessor"]
    with pytest.raises(Refused, match="400"):
        wrapped.write("sys/wrapping/unwrap")


def test_a_wrapping_token_in_jwt_format_is_unwrapped_once(moved):
    result, held = moved
    first, second = held.jwts
    assert result.target.write("sys/wrapping/lookup", token=first)["data"]["creation_path"] == "sys/wrapping/wrap"
    assert Vault(result.target.address, first).write("sys/wrapping/unwrap")["data"] == {"number": 0}
    assert result.target.write("sys/wrapping/unwrap", token=second)["data"] == {"number": 1}
    with pytest.raises(Refused, match="400"):
        Vault(result.target.address, first).write("sys/wrapping/unwrap")


def test_a_revocation_reaches_children_and_leases(moved):
    result, held = moved
    target = result.target
    for lease in held.leases:
        assert target.write("sys/leases/lookup", lease_id=lease["lease_id"])["data"]["id"] == lease["lease_id"]
    client(result, held.child).read("auth/token/lookup-self")
    target.write("auth/token/revoke", token=held.parent["client_token"])
    with pytest.raises(Refused, match="403"):
        client(result, held.child).read("auth/token/lookup-self")
    wait_for(lambda: all(target.read(f"pki/cert/{lease['data']['serial_number']}")["revocation_time"] for lease in held.leases))
