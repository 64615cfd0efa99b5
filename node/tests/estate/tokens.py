"""Tokens, cubbyholes, response wrapping and policies."""

import secrets

from harness import LONG, MOST, PLAIN, SPARE, YEAR, S, call, case, check, fields, fill, get, moment, pick, policy, put, refused, same, spare, view, works


def new_token(path="create-orphan", by=None, ns=None, **body):
    return call("POST", "auth/token/" + path, {"policies": ["app"], "ttl": f"{LONG}s", **body}, token=by, ns=ns)["auth"]["client_token"]


def myself(token):
    return get("auth/token/lookup-self", token=token)


def renews(token, **how):
    left = call("POST", "auth/token/renew-self", {"increment": LONG}, token=token, **how)["auth"]["lease_duration"]
    assert left > YEAR, f"renewed for {left} s"


@fill
def _():
    put("sys/auth/token/tune", max_lease_ttl=f"{MOST}s")
    policy("app", ("kv1/app/*", "read"), ("kv1/app/forbidden", "deny"), ("auth/token/create", "update"), ("db/creds/*", "read"))
    put("auth/token/roles/ci", allowed_policies=["app"], orphan=True, token_period=LONG, path_suffix="v001")
    parent = new_token()
    S["tokens"] = {
        "service": new_token(meta={"team": "payments"}, display_name="billing"),
        "renewable": new_token(),
        "periodic": new_token(period=f"{LONG}s"),
        "child": new_token("create", parent),
        "of_role": new_token("create/ci"),
        "batch": new_token(type="batch"),
        "batch_child": new_token("create", parent, type="batch"),
        "limited": new_token(num_uses=1000),
        "chosen_id": new_token(id="estate-" + secrets.token_hex(8)),
        "root": new_token(policies=["root"]),
        "revoked": new_token(),
    }
    put("auth/token/revoke", token=S["tokens"]["revoked"])
    S["accessor"] = myself(S["tokens"]["service"])["accessor"]
    S["families"] = [[top, new_token("create", top), new_token("create", top, type="batch")] for top in (new_token() for _ in range(SPARE))]
    for name in ("service", "chosen_id"):
        call("POST", "cubbyhole/mine", PLAIN, token=S["tokens"][name])
    S["wrapped"] = [call("GET", "kv1/app/db", headers={"X-Vault-Wrap-TTL": f"{LONG}s"})["wrap_info"]["token"] for _ in range(SPARE + 1)]


for _name in "service periodic child of_role batch batch_child chosen_id root".split():
    case("token_" + _name, lambda name=_name: works(S["tokens"][name]))
for _name in "renewable periodic of_role".split():
    case(f"token_{_name}_renews", lambda name=_name: renews(S["tokens"][name]))
for _name in "service chosen_id".split():
    case(f"cubbyhole_of_{_name}_token", lambda name=_name: same(get("cubbyhole/mine", token=S["tokens"][name]), PLAIN))
view("token_properties", lambda: pick(myself(S["tokens"]["service"]), "accessor creation_time creation_ttl display_name meta orphan path policies"))
view("token_expiry", lambda: moment(myself(S["tokens"]["service"])["expire_time"]) // 1000)
case("token_accessor", lambda: same(put("auth/token/lookup-accessor", accessor=S["accessor"])["meta"], {"team": "payments"}))
case("token_uses_count_down", lambda: same(myself(S["tokens"]["limited"])["num_uses"] - 1, myself(S["tokens"]["limited"])["num_uses"]))
case("token_revoked_stays_revoked", lambda: (works(S["tokens"]["service"]), refused(lambda: works(S["tokens"]["revoked"]))))
fields("token_role", "auth/token/roles/ci", "allowed_policies orphan token_period path_suffix")
case("wrapping_lookup", lambda: same(put("sys/wrapping/lookup", token=S["wrapped"][0])["creation_path"], "kv1/app/db"))


@check
def token_children_end_with_parent():
    family, _ = spare(S["families"], lambda family: [works(token) for token in family])
    put("auth/token/revoke", token=family[0])
    for token in family:
        refused(lambda token=token: works(token))


@check
def wrapping_unwraps_once():
    def unwrap(token):
        return call("POST", "sys/wrapping/unwrap", {}, token=token)["data"]

    token, data = spare(S["wrapped"][1:], unwrap)
    same(data, PLAIN)
    refused(lambda: unwrap(token))


@check
def policy_allows_and_denies():
    token = new_token(ttl="10m")
    works(token)
    refused(lambda: get("kv1/app/forbidden", token=token))
