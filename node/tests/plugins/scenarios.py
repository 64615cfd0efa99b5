"""What test_comparison.py does under both servers. Each scenario gets a `Transcript`, and a new mount of the secrets plugin or the auth plugin."""

import base64
import json

from backend import data, error, lease, refusal
from three_nodes import eventually
from wire import ERROR_TYPES, SECOND

SECRETS, AUTH = [], []
PLUGIN_MESSAGE = "a message from the plugin"


def secrets_scenario(function):
    SECRETS.append(function)
    return function


def auth_scenario(function):
    AUTH.append(function)
    return function


def token_with(server, path, *capabilities, **more):
    name = "-".join([path.replace("/", "-").rstrip("*"), *capabilities])
    server.write(f"sys/policies/acl/{name}", policy=json.dumps({"path": {path: {"capabilities": capabilities}}}))
    return server.write("auth/token/create", policies=[name], **more)["auth"]["client_token"]


def replied(t, mount, label, reply, method="GET", path="echo/x", **more):
    t.server.write(f"{mount}/next", **reply)
    return t.step(label, method, f"{mount}/{path}", **more)


def unmount(t, path):
    """Strongroom calls `Cleanup` after its response."""
    instances = t.server.read(f"{t.recorder}/process")["instances"]
    t.server.ask("DELETE", path)
    eventually(lambda: t.server.read(f"{t.recorder}/process")["instances"] < instances)
    t.note("unmount")


def host_call(t, mount, label, method, **arguments):
    """An error's wording is the server's own."""
    result = t.server.write(f"{mount}/host", method=method, arguments=arguments)["data"]
    reply = {name: value for name, value in result.get("reply", {}).items() if value}
    t.note(label, reply="failed" if "status" in result or "error" in reply else reply)
    return reply


@secrets_scenario
def operations(t, mount):
    for label, method, path, body in [
        ("read missing", "GET", "kv/a", None),
        ("list nothing", "LIST", "kv/", None),
        ("create", "POST", "kv/a", {"text": "é\n", "number": 2**52 + 1, "fraction": 1.5, "nested": {"list": [None, True]}}),
        ("read", "GET", "kv/a", None),
        ("update", "PUT", "kv/a", {"text": "new"}),
        ("create below", "PUT", "kv/folder/b", {}),
        ("list", "LIST", "kv/", None),
        ("list without slash", "LIST", "kv/folder", None),
        ("list by query", "GET", "kv/?list=true", None),
        ("delete", "DELETE", "kv/a", None),
        ("no body", "POST", "echo/x", None),
        ("query", "GET", "echo/x?a=1&b=x%20y&b=2&empty=", None),
        ("query of a list", "GET", "echo/x?list=true&after=a&limit=2", None),
        ("query of LIST", "LIST", "echo/x?after=a", None),
        ("query of a delete", "DELETE", "echo/x?a=1", None),
        ("query of a write", "POST", "echo/x?a=1", {"b": 2}),
        ("list is false", "GET", "echo/x?list=false", None),
        ("escaped path", "GET", "echo/a%20b%25c/%C3%A9+:@", None),
        ("upper case", "GET", "echo/Mixed", None),
        ("trailing slash", "GET", "echo/x/", None),
        ("write with trailing slash", "POST", "echo/x/", {}),
        ("mount itself", "GET", "", None),
        ("unknown path", "GET", "unknown", None),
        ("head", "HEAD", "echo/x?a=1", None),
        ("help", "GET", "kv/a?help=1", None),
        ("help of the mount", "GET", "?help=1", None),
        ("body that is no object", "POST", "echo/x", [1]),
    ]:
        t.step(label, method, f"{mount}/{path}", body)
    merge = {"Content-Type": "application/merge-patch+json"}
    t.step("patch", "PATCH", f"{mount}/kv/folder/b", {"added": 1, "removed": None}, headers=merge)
    t.step("patch of another type", "PATCH", f"{mount}/kv/folder/b", {"added": 1})
    t.step("form", "POST", f"{mount}/echo/x", data={"a": "1", "b": "x y"})
    t.step("list without the mount's slash", "LIST", mount)


@secrets_scenario
def policies(t, mount):
    server = t.server
    creator, updater = (token_with(server, f"{mount}/*", capability) for capability in ("create", "update"))
    t.step("updater creates", "POST", f"{mount}/kv/a", {"v": 1}, updater)
    t.step("creator creates", "POST", f"{mount}/kv/a", {"v": 1}, creator)
    t.step("creator updates", "POST", f"{mount}/kv/a", {"v": 2}, creator)
    t.step("updater updates", "POST", f"{mount}/kv/a", {"v": 2}, updater)
    t.step("creator without an existence check", "POST", f"{mount}/echo/x", {}, creator)
    t.step("updater without an existence check", "POST", f"{mount}/echo/x", {}, updater)
    t.step("help without a capability", "GET", f"{mount}/kv/a?help=1", None, token_with(server, "other", "read"))
    t.step("write without a token", "POST", f"{mount}/kv/a", {}, "")
    t.step("limited uses", "GET", f"{mount}/echo/x", None, token_with(server, f"{mount}/*", "read", num_uses=3, display_name="limited"))
    reader, sudoer = token_with(server, f"{mount}/*", "read", "list"), token_with(server, f"{mount}/*", "read", "sudo")
    for path in ("sudo/exact", "sudo/exact/more", "sudo/exactly", "sudo/below", "sudo/below/", "sudo/below/a/b"):
        t.step(f"{path} without sudo", "GET", f"{mount}/{path}", None, reader)
        t.step(f"{path} with sudo", "GET", f"{mount}/{path}", None, sudoer)
    t.step("list of a sudo path", "LIST", f"{mount}/sudo/below", None, reader)
    for path in ("exact", "exact/", "exactly", "below", "below/", "below/a/b", "a/segment", "a/b/segment", "a/segment/more"):
        t.step(f"open/{path}", "GET", f"{mount}/open/{path}", None, "")
    t.step("open write", "POST", f"{mount}/open/exact", {"a": 1}, "")
    t.step("open with a token", "GET", f"{mount}/open/exact", None, reader)
    t.step("open with an invalid token", "GET", f"{mount}/open/exact", None, "invalid")


@secrets_scenario
def responses(t, mount):
    for label, response in [
        ("nil", None),
        ("empty", {}),
        ("empty data", {"data": {}}),
        ("warnings", {"warnings": ["one", "two"]}),
        ("data and warnings", {"data": {"a": None}, "warnings": ["one"]}),
        ("empty keys", {"data": {"keys": []}}),
        ("null keys", {"data": {"keys": None}}),
        ("keys and info", {"data": {"keys": ["b", "a"], "key_info": {"a": {"x": 1}}}}),
        ("error among data", {"data": {"error": PLUGIN_MESSAGE, "other": 1}}),
        ("error with data", {"data": {"error": PLUGIN_MESSAGE, "data": {"detail": 1}}}),
    ]:
        for method in ("GET", "LIST", "POST", "DELETE"):
            replied(t, mount, f"{method} {label}", {"response": response}, method)
    replied(t, mount, "redirect", {"response": {"redirect": "https://example.invalid/elsewhere"}})
    replied(t, mount, "data that is not JSON", {"response": {"data": "{"}})


@secrets_scenario
def errors(t, mount):
    for kind in ERROR_TYPES:
        replied(t, mount, kind, error(kind, PLUGIN_MESSAGE, 418))
        replied(t, mount, f"{kind} with an error response", error(kind, "the cause", 418) | refusal(PLUGIN_MESSAGE), "POST")
    for code in (400, 403, 404, 409, 429, 500, 502, 503):
        replied(t, mount, f"code {code}", error("coded", PLUGIN_MESSAGE, code), "POST")
    for method in ("GET", "LIST", "POST", "DELETE"):
        replied(t, mount, f"{method} error response", refusal(PLUGIN_MESSAGE), method)
    replied(t, mount, "error and data", error("unknown", PLUGIN_MESSAGE) | data(a=1))
    for fragment in ("permission denied", "invalid request", "unsupported path"):
        replied(t, mount, f"message with {fragment}", error("unknown", f"{PLUGIN_MESSAGE}: {fragment}"))


@secrets_scenario
def raw_bodies(t, mount):
    def raw(status, kind, body):
        return data(http_status_code=status, http_content_type=kind, http_raw_body=base64.b64encode(body).decode())

    replied(t, mount, "binary", raw(200, "application/pkix-cert", bytes(range(256))))
    replied(t, mount, "created", raw(201, "text/plain", b"created"), "POST")
    replied(t, mount, "client error", raw(409, "application/json", b'{"reason": "conflict"}'), "POST")
    replied(t, mount, "list", raw(200, "text/plain", b"listed"), "LIST")
    replied(t, mount, "unauthenticated", raw(200, "text/plain", b"open"), path="open/exact", token="")
    replied(t, mount, "no content", data(http_status_code=204))
    replied(t, mount, "no content type", data(http_status_code=200, http_raw_body="YQ=="))
    replied(t, mount, "not base64", data(http_status_code=200, http_content_type="text/plain", http_raw_body="plain text"))
    # As `logical.RespondWithStatusCode` makes it.
    envelope = json.dumps({"data": {"a": 1}, "warnings": ["one"]})
    replied(t, mount, "status with an envelope", data(http_status_code=202, http_content_type="application/json", http_raw_body=envelope))
    challenge = {"http_www_authenticate": "Negotiate"}
    replied(t, mount, "challenge", data(**raw(401, "text/plain", b"who")["response"]["data"], **challenge))


@secrets_scenario
def headers(t, mount):
    sent = {"X-Passed": "yes", "X-Kept-Back": "no", "Authorization": "Negotiate abc"}
    reply = {"response": {"data": {"a": 1}, "headers": {"X-Allowed": {"values": ["one", "two"]}, "X-Other": {"values": ["no"]}}}}
    replied(t, mount, "by default", reply, headers=sent)
    passed = ["x-passed", "Authorization", "X-Vault-Token"]
    t.server.write(f"sys/mounts/{mount}/tune", passthrough_request_headers=passed, allowed_response_headers=["x-allowed"])
    replied(t, mount, "tuned", reply, headers=sent)
    replied(t, mount, "with an error", {"response": reply["response"] | {"data": {"error": PLUGIN_MESSAGE}}})
    t.step("write", "POST", f"{mount}/echo/x", {}, headers=sent)
    t.step("bearer token", "GET", f"{mount}/echo/x", None, "", {"Authorization": f"Bearer {t.server.token}"})


@secrets_scenario
def wrapping(t, mount):
    def unwrap(label, wrapped):
        t.step(f"{label}, unwrapped", "POST", "sys/wrapping/unwrap", None, (wrapped.get("wrap_info") or {}).get("token", "missing"))

    wrap = {"X-Vault-Wrap-TTL": "300"}
    unwrap("requested", t.step("requested", "GET", f"{mount}/echo/x", headers=wrap))
    unwrap("lease", t.step("lease", "GET", f"{mount}/creds/a", headers=wrap))
    unwrap("list", replied(t, mount, "list", data(keys=["a"]), "LIST", headers=wrap))
    t.step("nothing to wrap", "POST", f"{mount}/kv/a", {}, headers=wrap)
    replied(t, mount, "error", refusal(PLUGIN_MESSAGE), headers=wrap)
    for label, seconds, headers in [("forced", 200, {}), ("forced shorter", 200, wrap), ("forced longer", 400, wrap)]:
        forced = {"response": {"data": {"a": 1}, "wrap_info": {"ttl": seconds * SECOND, "creation_time": {"seconds": -62135596800}}}}
        unwrap(label, replied(t, mount, label, forced, headers=headers))
    unwrap("by the host", host_call(t, mount, "by the host", "SystemView/ResponseWrapData", data={"a": 1}, ttl=500 * SECOND))


@secrets_scenario
def storage(t, mount):
    keys = ["a", "a/b", "a/b/c", "ab", "a-b", "a.b", "A", "per%cent", "per%2Fcent", "sp ace", "é/日本", "x/" + "long" * 200, "deep/" * 40 + "end"]
    for key in [*keys, "trailing/", "double//slash", "/leading", "dot/./dot", ""]:
        host_call(t, mount, f"put {key[:20]!r}", "Storage/Put", entry={"key": key, "value": f"value of {key}", "seal_wrap": key == "ab"})
        host_call(t, mount, f"get {key[:20]!r}", "Storage/Get", key=key)
    for prefix in ["", "a", "a/", "a/b", "a/b/", "per", "per%", "é/", "x/", "trailing/", "double/", "double//", "/", "missing/"]:
        host_call(t, mount, f"list {prefix!r}", "Storage/List", prefix=prefix)
    for key in ["a", "a/b/c", "missing", "a/"]:
        host_call(t, mount, f"delete {key}", "Storage/Delete", key=key)
        host_call(t, mount, f"get deleted {key}", "Storage/Get", key=key)
    host_call(t, mount, "list after deletion", "Storage/List", prefix="a/")
    for key in ["up/../up", "two..dots", "../outside", "t\tab", "nul\0"]:
        host_call(t, mount, f"put {key!r}, refused by Vault", "Storage/Put", entry={"key": key, "value": "value"})
    for label, value in [("empty", ""), ("large", "v" * 400_000)]:
        host_call(t, mount, f"put {label}", "Storage/Put", entry={"key": label, "value": value})
        entry = t.server.write(f"{mount}/host", method="Storage/Get", arguments={"key": label})["data"]["reply"].get("entry")
        t.note(f"get {label}", length=entry and len(entry.get("value", "")))


@secrets_scenario
def system_view(t, mount):
    server = t.server
    for method in ("DefaultLeaseTTL", "MaxLeaseTTL", "Tainted", "CachingDisabled", "ReplicationState", "MlockEnabled", "LocalMount", "ClusterInfo"):
        host_call(t, mount, method, f"SystemView/{method}")
    t.note("PluginEnv", has_version="version" in server.write(f"{mount}/host", method="SystemView/PluginEnv")["data"]["reply"]["environment"])
    server.write(f"sys/mounts/{mount}/tune", default_lease_ttl=600, max_lease_ttl=900)
    for method in ("DefaultLeaseTTL", "MaxLeaseTTL"):
        host_call(t, mount, f"tuned {method}", f"SystemView/{method}")
    entity = server.write("identity/entity", name=mount, metadata={"team": "a"})["data"]["id"]
    accessor = server.read("sys/auth")["token/"]["accessor"]
    server.write("identity/entity-alias", name=mount, canonical_id=entity, mount_accessor=accessor, custom_metadata={"custom": "b"})
    inner = server.write("identity/group", name=f"{mount}-inner", member_entity_ids=[entity], metadata={"level": "1"})["data"]["id"]
    server.write("identity/group", name=f"{mount}-outer", member_group_ids=[inner])
    for method in ("EntityInfo", "GroupsForEntity"):
        for label, entity_id in [("known", entity), ("unknown", "unknown"), ("empty", "")]:
            host_call(t, mount, f"{method} {label}", f"SystemView/{method}", entity_id=entity_id)
    server.write(f"sys/policies/password/{mount}", policy='length = 12\nrule "charset" { charset = "z" }')
    for label, name in [("password", mount), ("unknown password policy", "unknown"), ("no password policy", "")]:
        host_call(t, mount, label, "SystemView/GeneratePasswordFromPolicy", policy_name=name)


@secrets_scenario
def leases(t, mount):
    server = t.server

    def renew(label, issued, **more):
        t.step(label, "POST", "sys/leases/renew", {"lease_id": issued["lease_id"], **more})

    def revoke(label, issued):
        t.step(label, "POST", "sys/leases/revoke", {"lease_id": issued["lease_id"], "sync": True})

    def all_revoked(label):
        eventually(lambda: not server.live_passwords(mount))
        t.note(label)

    issued = t.step("issue", "POST", f"{mount}/creds/a", {"ttl": 1000, "max_ttl": 5000})
    t.step("look up", "POST", "sys/leases/lookup", {"lease_id": issued["lease_id"]})
    renew("renew", issued)
    renew("renew with an increment", issued, increment=2000)
    renew("renew beyond the maximum", issued, increment=9000)
    for label, reply in [("fails", error("unknown", PLUGIN_MESSAGE)), ("is refused", refusal(PLUGIN_MESSAGE)), ("returns nothing", {})]:
        server.write(f"{mount}/next", operation="renew", **reply)
        renew(f"renewal {label}", issued)
    changed = {"lease": lease(700), "internal_data": {"secret_type": "password", "password": issued["data"]["password"], "renewed": True}}
    server.write(f"{mount}/next", operation="renew", response={"secret": changed, "data": {"fresh": 1}, "warnings": ["one"]})
    renew("renewal changes the secret", issued)
    server.write(f"{mount}/next", operation="revoke", until="/nonexistent", **error("unknown", PLUGIN_MESSAGE))
    revoke("revocation fails", issued)
    server.write(f"{mount}/next", operation="none")
    revoke("revoke", issued)
    # A server may also attempt a failing revocation in the background, at any time.
    for label in ("revocation fails", "revoke"):
        t.steps[label]["calls"] = sorted(set(t.steps[label]["calls"]))
    renew("renew after revocation", issued)

    server.write(f"sys/mounts/{mount}/tune", default_lease_ttl=600, max_lease_ttl=900)
    revoke("revoke the default", t.step("default TTL", "GET", f"{mount}/creds/a?ttl=0"))
    revoke("revoke the capped", t.step("capped TTL", "GET", f"{mount}/creds/a?ttl=5000"))
    fixed = {"lease": lease(300, renewable=False), "internal_data": {"secret_type": "fixed"}}
    issued = replied(t, mount, "not renewable", {"response": {"secret": fixed}})
    renew("renew what is not renewable", issued)
    revoke("revoke without data", issued)

    server.ask("GET", f"{mount}/creds/short?ttl=1")
    all_revoked("expiry")
    token = token_with(server, f"{mount}/*", "read")
    t.step("issue to a token", "GET", f"{mount}/creds/a", None, token)
    server.write("auth/token/revoke", token=token)
    all_revoked("token revoked")
    t.step("issue before unmounting", "GET", f"{mount}/creds/a")
    unmount(t, f"sys/mounts/{mount}")


@secrets_scenario
def forbidden_responses(t, mount):
    auth = {"response": {"auth": {"policies": ["default"], "lease": lease(600)}}}
    replied(t, mount, "auth", auth, "POST")
    replied(t, mount, "auth on an unauthenticated path", auth, "POST", "open/exact", token="")
    secret = {"response": {"secret": {"lease": lease(600), "internal_data": {"secret_type": "open"}}}}
    replied(t, mount, "lease on an unauthenticated path", secret, "POST", "open/exact", token="")


def logged_in(t, mount, label, headers=(), **user):
    t.server.write(f"{mount}/users/a", password="secret", **user)
    t.forget_calls()
    response = t.step(label, "POST", f"{mount}/login/a", {"password": "secret"}, "", headers)
    token = (response.get("auth") or {}).get("client_token")
    if token:
        t.step(f"{label}, looked up", "POST", "auth/token/lookup", {"token": token})
    return token


@auth_scenario
def logins(t, mount):
    t.step("create a user", "POST", f"{mount}/users/a", {"password": "secret"})
    t.step("wrong password", "POST", f"{mount}/login/a", {"password": "wrong"}, "")
    t.step("read a login path", "GET", f"{mount}/login/a", None, "")
    t.step("users need a token", "GET", f"{mount}/users/a", None, "")
    logged_in(t, mount, "plain", auth={"policies": ["b", "A"]})
    logged_in(t, mount, "default TTL", ttl=0)
    logged_in(t, mount, "above its maximum", ttl=2000, max_ttl=1000)
    for label, auth in [
        ("no default policy", {"policies": ["b"], "no_default_policy": True}),
        ("root policy", {"policies": ["root"]}),
        ("root policy in upper case", {"policies": [" ROOT "]}),
        ("root among token policies", {"token_policies": ["root"]}),
        ("root among identity policies", {"identity_policies": ["root"]}),
        ("response-wrapping policy", {"policies": ["response-wrapping"]}),
        ("batch", {"token_type": 2}),
        ("default batch", {"token_type": 4}),
        ("period", {"period": 700 * SECOND}),
        ("explicit maximum", {"explicit_max_ttl": 800 * SECOND}),
        ("limited uses", {"num_uses": 5}),
        ("not renewable", {"lease": lease(600, renewable=False)}),
        ("no alias", {"alias": None, "display_name": None, "metadata": None}),
        ("alias without a name", {"alias": {}}),
        ("chosen token", {"client_token": "chosen", "accessor": "chosen"}),
    ]:
        assert logged_in(t, mount, label, auth=auth) != "chosen"
    for label, cidr in [("inside", "127.0.0.0/8"), ("outside", "192.0.2.0/24")]:
        t.step(f"used {label}", "GET", "auth/token/lookup-self", None, logged_in(t, mount, f"bound {label}", auth={"bound_cidrs": [cidr]}))
    logged_in(t, mount, "wrapped", {"X-Vault-Wrap-TTL": "300"})
    replied(t, mount, "data instead of a token", data(url="https://example.invalid"), "POST", "login", token="")
    replied(t, mount, "token with data", {"response": {"auth": {"lease": lease(600)}, "data": {"a": 1}, "warnings": ["one"]}}, "POST", "login", token="")
    replied(t, mount, "token from a read", {"response": {"auth": {"lease": lease(600)}}}, "GET", "login", token="")
    replied(t, mount, "token on an authenticated path", {"response": {"auth": {"lease": lease(600)}}}, "POST", "users/a")
    replied(t, mount, "denied", error("denied") | refusal(PLUGIN_MESSAGE), "POST", "login", token="")


@auth_scenario
def identities(t, mount):
    server = t.server
    accessor = server.read("sys/auth")[f"{mount.removeprefix('auth/')}/"]["accessor"]
    group = server.write("identity/group", name="compared", type="external", policies=["of-the-group"])["data"]["id"]
    server.write("identity/group-alias", name="staff", mount_accessor=accessor, canonical_id=group)
    server.write("sys/policies/acl/of-the-group", policy=json.dumps({"path": {f"{mount}/users/*": {"capabilities": ["read"]}}}))
    token = logged_in(t, mount, "member", groups=["staff", "unknown"])
    t.step("request with an entity", "GET", f"{mount}/users/a", None, token)
    entity = server.write("auth/token/lookup", token=token)["data"]["entity_id"]
    alias = server.read(f"identity/entity/id/{entity}")["aliases"][0]
    t.note("alias", **{name: alias[name] for name in ("name", "metadata", "mount_type", "mount_path")})
    server.write(f"{mount}/users/a", password="secret", groups=["other"])
    t.forget_calls()
    t.step("renewal leaves the group", "POST", "auth/token/renew-self", {}, token)
    t.step("request after leaving", "GET", f"{mount}/users/a", None, token)
    server.write(f"identity/entity/id/{entity}", disabled=True)
    logged_in(t, mount, "disabled entity")


@auth_scenario
def token_renewals(t, mount):
    token = logged_in(t, mount, "login", ttl=1000, max_ttl=5000, auth={"policies": ["b"]})
    t.step("renew", "POST", "auth/token/renew-self", {}, token)
    t.step("renew with an increment", "POST", "auth/token/renew", {"token": token, "increment": 2000})
    t.step("renew beyond the maximum", "POST", "auth/token/renew-self", {"increment": 9000}, token)
    for label, reply in [("fails", error("unknown", PLUGIN_MESSAGE)), ("is refused", refusal(PLUGIN_MESSAGE)), ("is unsupported", error("operation"))]:
        t.server.write(f"{mount}/next", operation="renew", **reply)
        t.step(f"renewal {label}", "POST", "auth/token/renew-self", {}, token)
    changed = {"lease": lease(700), "internal_data": {"name": "a", "password": "secret", "renewed": True}, "policies": ["root"], "token_policies": ["root"]}
    t.server.write(f"{mount}/next", operation="renew", response={"auth": changed})
    t.server.write("auth/token/renew", token=token)
    t.forget_calls()
    t.step("after a renewal that names the root policy", "GET", "auth/token/lookup-self", None, token)
    periodic = logged_in(t, mount, "periodic", auth={"period": 700 * SECOND})
    t.step("renew periodic", "POST", "auth/token/renew-self", {"increment": 2000}, periodic)
    t.step("revoke", "POST", "auth/token/revoke-self", {}, periodic)
    unmount(t, f"sys/{mount}")
    t.step("token of a disabled method", "GET", "auth/token/lookup-self", None, token)
