"""Auth methods that need no other system, the identity store, MFA and the OIDC provider."""

import json
import secrets
import time

from crypto import es256_key_and_signer, jwt_signed_by, totp
from harness import (
    LONG,
    PLAIN,
    SPARE,
    S,
    accessor,
    call,
    case,
    check,
    fields,
    fill,
    get,
    login,
    moment,
    mount,
    pick,
    policy,
    put,
    refused,
    same,
    spare,
    unb64u,
    unchanged,
    view,
    works,
)
from tokens import renews


def client_cert(name="client"):
    return "\n".join([S["pki"][name]["private_key"], S["pki"][name]["certificate"], S["pki"]["issuing"]])


def by_approle(name="plain"):
    return login("approle/login", {"role_id": S["role_id"], "secret_id": S["secret_ids"][name]["secret_id"]})


def by_userpass(name="alice", **how):
    return login("userpass/login/" + name, {"password": S["password"]}, **how)


def by_jwt(name="alice"):
    return login("jwt/login", {"role": "people", "jwt": S["jwts"][name]})


def by_cert():
    return login("cert/login", {"name": "machines"}, cert=client_cert())


def secret_id(name):
    return put("auth/approle/role/app/secret-id/lookup", secret_id=S["secret_ids"][name]["secret_id"]) or {}


LOGINS = {"approle": by_approle, "userpass": by_userpass, "jwt": by_jwt, "cert": by_cert}
TEMPLATES = "entity_id entity_name entity_metadata alias_name group_id".split()


@fill
def _():
    for method in LOGINS:
        mount("auth/" + method, method)
    gives = {"token_policies": ["app"], "token_ttl": LONG}
    role = "auth/approle/role/app"
    put(role, secret_id_ttl=LONG, **gives)
    S["role_id"] = get(role + "/role-id")["role_id"]
    S["secret_ids"] = {
        "plain": put(role + "/secret-id", metadata='{"host":"web-1"}'),
        "limited": put(role + "/secret-id", num_uses=1000),
        "custom": put(role + "/custom-secret-id", secret_id=secrets.token_hex(16)),
        "destroyed": put(role + "/secret-id"),
        "elsewhere": put(role + "/secret-id", cidr_list=["192.0.2.0/24"]),
    }
    put(role + "/secret-id/destroy", secret_id=S["secret_ids"]["destroyed"]["secret_id"])
    S["password"] = "pä " + secrets.token_hex(8)
    put("auth/userpass/users/alice", password=S["password"], **gives)
    public, sign = es256_key_and_signer()
    put("auth/jwt/config", jwt_validation_pubkeys=[public], bound_issuer="estate", jwt_supported_algs=["ES256"])
    put("auth/jwt/role/people", role_type="jwt", user_claim="sub", groups_claim="groups", bound_audiences=["vault"], **gives)
    now, guarded = int(time.time()), [f"admin{at}" for at in range(SPARE)]
    S["jwts"] = {
        name: sign({"iss": "estate", "aud": "vault", "sub": name, "groups": ["sre"], "iat": now - 60, "exp": now + LONG})
        for name in ["alice", "gone", *guarded]
    }
    put("auth/cert/certs/machines", certificate=S["pki"]["issuing"], allowed_common_names=["*.estate.test"], **gives)
    mount("auth/cert-crl", "cert")
    put("auth/cert-crl/certs/machines", certificate=S["pki"]["issuing"], **gives)
    put("auth/cert-crl/crls/issuing", crl=call("GET", "pki-int/crl/pem", raw=True).decode())

    def entity(name, methods, **body):
        made = put("identity/entity", name=name, **body)["id"]
        for method in methods:
            put("identity/entity-alias", name=name, canonical_id=made, mount_accessor=accessor(method), custom_metadata={"desk": "7"})
        return made

    alice = S["alice"] = entity("alice", ["userpass", "jwt"], metadata={"team": "payments"}, policies=["own"])
    entity("gone", ["jwt"], disabled=True)
    devs = S["devs"] = put("identity/group", name="devs", member_entity_ids=[alice])["id"]
    put("identity/group", name="staff", member_group_ids=[devs], policies=["staff"])
    sre = put("identity/group", name="sre", type="external", policies=["sre"])["id"]
    put("identity/group-alias", name="sre", canonical_id=sre, mount_accessor=accessor("jwt"))
    said = ["entity.id", "entity.name", "entity.metadata.team", f"entity.aliases.{accessor('userpass')}.name", f"groups.ids.{devs}.name"]
    policy("own", *((f"kv1/{name}/{{{{identity.{text}}}}}", "read") for name, text in zip(TEMPLATES, said, strict=True)), ("identity/oidc/token/*", "read"))
    S["own"] = {name: f"kv1/{name}/{value}" for name, value in zip(TEMPLATES, [alice, "alice", "payments", "alice", "devs"], strict=True)}
    for name in ("staff", "sre"):
        policy(name, ("kv1/" + name, "read"))
    for path in [*S["own"].values(), "kv1/staff", "kv1/sre"]:
        put(path, **PLAIN)
    S["sessions"] = {method: work()["client_token"] for method, work in LOGINS.items()}

    S["mfa"] = put("identity/mfa/method/totp", issuer="estate", period=30, skew=1)["method_id"]
    ids = {name: entity(name, ["jwt"]) for name in guarded}
    S["phones"] = {name: put("identity/mfa/method/totp/admin-generate", method_id=S["mfa"], entity_id=one)["url"] for name, one in ids.items()}
    admins = put("identity/group", name="admins", member_entity_ids=list(ids.values()))["id"]
    put("identity/mfa/login-enforcement/admins", mfa_method_ids=[S["mfa"]], identity_group_ids=[admins])

    put("identity/oidc/config", issuer="https://127.0.0.1")  # only a name in tokens
    put("identity/oidc/key/main", allowed_client_ids=["*"], rotation_period=LONG, verification_ttl=LONG)
    put("identity/oidc/role/service", key="main", ttl=LONG)
    S["id_tokens"] = [id_token()]
    put("identity/oidc/key/main/rotate")
    S["id_tokens"].append(id_token())
    S["jwks"] = jwks()
    put("identity/oidc/assignment/devs", group_ids=[devs])
    put("identity/oidc/client/wiki", key="main", assignments=["devs"], redirect_uris=["https://127.0.0.1/back"])


def id_token():
    return get("identity/oidc/token/service", token=by_jwt()["client_token"])["token"]


def jwks():
    return call("GET", "identity/oidc/.well-known/keys", token="")["keys"]


def session(method):
    works(S["sessions"][method])
    renews(S["sessions"][method], cert=client_cert() if method == "cert" else None)


for _name in LOGINS:
    case(_name + "_login", lambda name=_name: works(LOGINS[name]()["client_token"]))
    case(_name + "_old_token_works_and_renews", lambda name=_name: session(name))
fields("approle_role_id", "auth/approle/role/app/role-id", "role_id")
case("approle_custom_secret_id", lambda: by_approle("custom"))
case("approle_secret_id_metadata", lambda: same(by_approle()["metadata"]["host"], "web-1"))
case("approle_destroyed_stays_refused", lambda: (by_approle(), refused(lambda: by_approle("destroyed")), by_approle()))
case("approle_secret_id_networks", lambda: (by_approle(), refused(lambda: by_approle("elsewhere")), by_approle()))
view(
    "approle_secret_id_accessor_and_expiry",
    lambda: (
        moment(put("auth/approle/role/app/secret-id-accessor/lookup", secret_id_accessor=S["secret_ids"]["plain"]["secret_id_accessor"])["expiration_time"])
        // 1000
    ),
)
view("approle_same_entity", lambda: by_approle()["entity_id"])
fields("userpass_user", "auth/userpass/users/alice", "token_policies token_ttl")
case(
    "cert_revoked_stays_refused",
    lambda: (login("cert-crl/login", {}, cert=client_cert()), refused(lambda: login("cert-crl/login", {}, cert=client_cert("revoked")))),
)
fields("identity_entity", "identity/entity/name/alice", "metadata policies")
case("identity_entity_id", lambda: same(by_jwt()["entity_id"], S["alice"]))
case("identity_group_id", lambda: same(get("identity/group/name/devs")["id"], S["devs"]))
view("identity_alias_ids", lambda: sorted(alias["id"] for alias in get("identity/entity/name/alice")["aliases"]))
view("identity_aliases", lambda: {one["mount_path"]: pick(one, "name custom_metadata") for one in get("identity/entity/name/alice")["aliases"]})
case("identity_nested_group", lambda: get("kv1/staff", token=by_jwt()["client_token"]))
case("identity_external_group", lambda: get("kv1/sre", token=by_jwt()["client_token"]))
case("identity_disabled_stays_refused", lambda: (by_jwt(), refused(lambda: works(by_jwt("gone")["client_token"]))))
for _name in TEMPLATES:
    case("policy_template_" + _name, lambda name=_name: get(S["own"][name], token=by_jwt()["client_token"]))
case("oidc_old_token_verifies", lambda: jwt_signed_by(S["id_tokens"][1], jwks()))
case("oidc_token_of_rotated_key_verifies", lambda: jwt_signed_by(S["id_tokens"][0], jwks()))
case("oidc_old_token_introspects", lambda: same(call("POST", "identity/oidc/introspect", {"token": S["id_tokens"][1]}), {"active": True}))
case("oidc_new_token_fits_cached_keys", lambda: jwt_signed_by(id_token(), S["jwks"]))
view("oidc_claims", lambda: pick(json.loads(unb64u(id_token().split(".")[1])), "iss sub aud"))
fields("oidc_client_credentials", "identity/oidc/client/wiki", "client_id client_secret assignments redirect_uris")


@check
def approle_uses_count_down():
    before = secret_id("limited").get("secret_id_num_uses")
    by_approle("limited")
    same(secret_id("limited")["secret_id_num_uses"], before - 1)


@check
def mfa_still_required():
    assert not by_jwt("admin0")["client_token"], "a token without MFA"


def mfa_request(name):
    required = by_jwt(name).get("mfa_requirement")
    assert required, "MFA is not required"
    return required["mfa_request_id"]


def mfa_validate(request, code):
    return call("POST", "sys/mfa/validate", {"mfa_request_id": request, "mfa_payload": {S["mfa"]: [code]}}, token="")["auth"]["client_token"]


def by_mfa(name):
    return mfa_validate(mfa_request(name), totp(S["phones"][name]))


case("mfa_enrolled_phone", lambda: works(spare(S["phones"], by_mfa)[1]))


def authorize():
    client = get("identity/oidc/client/wiki")
    body = {"client_id": client["client_id"], "redirect_uri": client["redirect_uris"][0], "response_type": "code", "scope": "openid team", "state": "s"}
    return call("POST", "identity/oidc/provider/estate/authorize", body, token=by_jwt()["client_token"])["code"]


def redeem(code, **more):
    client = get("identity/oidc/client/wiki")
    body = {**pick(client, "client_id client_secret"), "redirect_uri": client["redirect_uris"][0], "grant_type": "authorization_code", "code": code}
    return call("POST", "identity/oidc/provider/estate/token", {**body, **more}, token="")["id_token"]


@fill
def _():
    put("auth/cert/config", enable_identity_alias_metadata=True, ocsp_cache_size=50)
    put("identity/oidc/scope/team", template='{"team": {{identity.entity.metadata.team}}}', description="estate")
    put("identity/oidc/provider/estate", issuer="https://127.0.0.1", allowed_client_ids=["*"], scopes_supported=["team"])
    put("sys/auth/userpass/tune", user_lockout_config={"lockout_threshold": "2", "lockout_duration": f"{LONG}s"})
    put("auth/userpass/users/locked", password=S["password"])
    for _ in range(2):
        refused(lambda: login("userpass/login/locked", {"password": "wrong"}))
    # These expire within minutes. Later the server must still be able to refuse or remove them.
    by_mfa("admin0")
    S["mfa_request"], S["oidc_code"] = mfa_request("admin0"), authorize()


view("auth_accessors", lambda: [accessor(method) for method in LOGINS])
view("mfa_method", lambda: get("identity/mfa/method/totp/" + S["mfa"]))
unchanged("auth/approle/role/app", "auth/cert/config", "auth/cert/certs/machines", "auth/jwt/config", "auth/jwt/role/people", "sys/auth/userpass/tune")
unchanged("identity/mfa/login-enforcement/admins", "identity/oidc/config", "identity/oidc/key/main", "identity/oidc/role/service")
unchanged("identity/oidc/assignment/devs", "identity/oidc/scope/team", "identity/oidc/provider/estate")
case("userpass_stays_locked_out", lambda: (get("auth/userpass/users/locked"), refused(lambda: by_userpass("locked"), [403])))
case("oidc_provider_flow", lambda: same(json.loads(unb64u(redeem(authorize()).split(".")[1]))["team"], "payments"))
case("oidc_stored_code_refuses_another_uri", lambda: refused(lambda: redeem(S["oidc_code"], redirect_uri="https://127.0.0.1/other")))
case("mfa_pending_login_refuses_wrong_code", lambda: refused(lambda: mfa_validate(S["mfa_request"], "wrong")))
