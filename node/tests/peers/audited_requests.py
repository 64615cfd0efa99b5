"""Requests that succeed and fail in the ways that audit queries look for. Every other system is a loopback mock."""

import base64
import json
import time
from contextlib import contextmanager

from jwcrypto import jwk, jwt
from servers import free_port, slapd, stand_in

ISSUER, OTHER_ISSUER = (jwk.JWK.generate(kty="RSA", size=2048) for _ in range(2))
# Every wrong credential contains this, and no record may.
WRONG = "hunter2"
DIRECTORY = {"dc=bank": {"objectClass": "domain"}, "uid=ada,dc=bank": {"objectClass": "inetOrgPerson", "uid": "ada", "userPassword": "right"}}
POLICY = 'path "kv/allowed" { capabilities = ["create", "update"]\n denied_parameters = { "x" = [] } }'


def signed(key, **claims):
    token = jwt.JWT({"alg": "RS256"}, {"sub": "ada", "aud": ["bank"], "iat": int(time.time()), "exp": int(time.time()) + 600} | claims)
    token.make_signed_token(key)
    return token.serialize()


def encoded(text):
    return base64.b64encode(text.encode()).decode()


@contextmanager
def other_systems():
    """Gives the URLs of a directory, and of a web server that knows a GitHub organization and rejects everything else."""
    port = free_port()
    with slapd(DIRECTORY, port), stand_in(lambda request: (200, {"id": 1, "login": "bank"}) if "orgs/bank" in request.path else (401, {})) as web:
        yield f"ldap://127.0.0.1:{port}", web


def prepare(server, directory, web):
    """Returns the requests by name: method, path, token and body."""
    write, root = server.write, server.token
    for method in ["userpass", "approle", "ldap", "jwt", "kubernetes", "github", "cert", "aws", "gcp", "azure"]:
        write(f"sys/auth/{method}", type=method)
    write("sys/mounts/kv", type="kv")
    write("sys/mounts/transit", type="transit")
    write("kv/a", v="1")
    write("sys/policies/acl/app", policy=POLICY)
    for name in ["ada", "locked", "disabled"]:
        write(f"auth/userpass/users/{name}", password="right")
    write("auth/userpass/users/remote", password="right", token_bound_cidrs="192.0.2.0/24")
    for _ in range(5):
        server.http("POST", "/v1/auth/userpass/login/locked", json={"password": WRONG})
    disabled = server.log_in("auth/userpass/login/disabled", password="right")
    write(f"identity/entity/id/{disabled['entity_id']}", disabled=True)
    write("auth/approle/role/app", token_ttl="1h")
    write("auth/approle/role/app/role-id", role_id="app")
    write("auth/ldap/config", url=directory, userdn="dc=bank", userattr="uid")
    write("auth/jwt/config", jwt_validation_pubkeys=ISSUER.export_to_pem().decode())
    write("auth/jwt/role/app", role_type="jwt", user_claim="sub", bound_audiences="bank", bound_subject="ada")
    write("auth/kubernetes/config", kubernetes_host=web, disable_local_ca_jwt=True)
    write("auth/kubernetes/role/app", bound_service_account_names="app", bound_service_account_namespaces="shop", audience="bank")
    write("auth/github/config", organization="bank", base_url=web)
    write("auth/aws/config/client", access_key="a", secret_key="b", endpoint=web, iam_endpoint=web, sts_endpoint=web, sts_region="us-east-1")
    write("auth/aws/role/app", auth_type="iam", bound_iam_principal_arn="arn:aws:iam::123456789012:role/app", resolve_aws_unique_ids=False)
    for name in ["deleted", "kept"]:
        write(f"secret/data/{name}", data={"v": "1"})
    server.ask("DELETE", "secret/data/deleted")
    app = write("auth/token/create", policies=["app"], ttl="1h")["auth"]["client_token"]

    def pod(name):
        return signed(ISSUER, **{"kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": name, "uid": "1"}}})

    def login(path, **body):
        return "POST", f"auth/{path}", "", body

    signature = f"AWS4-HMAC-SHA256 Credential=a/20270101/us-east-1/sts/aws4_request, SignedHeaders=host, Signature={WRONG}"
    iam = {
        "iam_http_request_method": "POST",
        "iam_request_url": encoded(f"{web}/"),
        "iam_request_body": encoded("Action=GetCallerIdentity&Version=2011-06-15"),
        "iam_request_headers": encoded(json.dumps({"Authorization": [signature]})),
    }
    return {
        "read": ("GET", "kv/a", root, None),
        "create": ("POST", "kv/b", root, {"v": "1"}),
        "list": ("LIST", "kv/", root, None),
        "delete": ("DELETE", "kv/b", root, None),
        "read of a version": ("GET", "secret/data/kept", root, None),
        "login": login("userpass/login/ada", password="right"),
        "missing secret": ("GET", "kv/absent", root, None),
        "missing folder": ("LIST", "kv/absent/", root, None),
        "missing versioned secret": ("GET", "secret/data/absent", root, None),
        "missing metadata": ("GET", "secret/metadata/absent", root, None),
        "missing cubbyhole": ("GET", "cubbyhole/absent", root, None),
        "missing policy": ("GET", "sys/policies/acl/absent", root, None),
        "missing role": ("GET", "auth/approle/role/absent", root, None),
        "missing key": ("GET", "transit/keys/absent", root, None),
        "deleted version": ("GET", "secret/data/deleted", root, None),
        "patch of a missing secret": ("PATCH", "secret/data/absent", root, {"data": {"v": "1"}}),
        "missing mount": ("GET", "absent/a", root, None),
        "missing endpoint": ("GET", "transit/absent", root, None),
        "unsupported operation": ("DELETE", "transit/random", root, None),
        "check-and-set": ("POST", "secret/data/kept", root, {"data": {}, "options": {"cas": 7}}),
        "invalid field": ("POST", "auth/approle/role/other", root, {"token_ttl": WRONG}),
        "decryption without a key": ("POST", "transit/decrypt/absent", root, {"ciphertext": "vault:v1:AAAA"}),
        "mount in use": ("POST", "sys/mounts/kv", root, {"type": "kv"}),
        "unknown lease": ("POST", "sys/leases/lookup", root, {"lease_id": "absent"}),
        "unknown accessor": ("POST", "auth/token/lookup-accessor", root, {"accessor": WRONG}),
        "lookup of an unknown token": ("POST", "auth/token/lookup", root, {"token": WRONG}),
        "renewal of an unknown token": ("POST", "auth/token/renew", root, {"token": WRONG}),
        "unknown wrapping token": ("POST", "sys/wrapping/unwrap", root, {"token": WRONG}),
        "no token": ("GET", "kv/a", "", None),
        "unknown token": ("GET", "kv/a", WRONG, None),
        "denied read": ("GET", "kv/a", app, None),
        "denied write": ("POST", "kv/a", app, {"v": "2"}),
        "denied parameter": ("POST", "kv/allowed", app, {"x": "1"}),
        "denied sudo": ("GET", "sys/audit", app, None),
        "token of a disabled entity": ("GET", "auth/token/lookup-self", disabled["client_token"], None),
        "userpass: wrong password": login("userpass/login/ada", password=WRONG),
        "userpass: unknown user": login("userpass/login/nobody", password=WRONG),
        "userpass: no password": login("userpass/login/ada"),
        "userpass: locked user": login("userpass/login/locked", password="right"),
        "userpass: other network": login("userpass/login/remote", password="right"),
        "userpass: disabled entity": login("userpass/login/disabled", password="right"),
        "approle: wrong secret ID": login("approle/login", role_id="app", secret_id=WRONG),
        "approle: unknown role ID": login("approle/login", role_id=WRONG, secret_id=WRONG),
        "approle: no secret ID": login("approle/login", role_id="app"),
        "approle: no role ID": login("approle/login", secret_id=WRONG),
        "ldap: wrong password": login("ldap/login/ada", password=WRONG),
        "ldap: unknown user": login("ldap/login/nobody", password=WRONG),
        "ldap: no password": login("ldap/login/ada"),
        "jwt: wrong signature": login("jwt/login", role="app", jwt=signed(OTHER_ISSUER)),
        "jwt: expired": login("jwt/login", role="app", jwt=signed(ISSUER, iat=1, exp=1000)),
        "jwt: wrong subject": login("jwt/login", role="app", jwt=signed(ISSUER, sub=WRONG)),
        "jwt: unknown role": login("jwt/login", role="absent", jwt=signed(ISSUER)),
        "kubernetes: rejected token": login("kubernetes/login", role="app", jwt=pod("app")),
        "kubernetes: other account": login("kubernetes/login", role="app", jwt=pod("other")),
        "kubernetes: malformed token": login("kubernetes/login", role="app", jwt=WRONG),
        "kubernetes: unknown role": login("kubernetes/login", role="absent", jwt=pod("app")),
        "github: rejected token": login("github/login", token=WRONG),
        "cert: no certificate": login("cert/login"),
        "aws: rejected signature": login("aws/login", role="app", **iam),
        "gcp: unknown role": login("gcp/login", role="absent", jwt=WRONG),
        "azure: unknown role": login("azure/login", role="absent", jwt=WRONG),
    }


def audit(server, file, directory, web):
    """Sends each request, and returns by name its response and its records."""
    requests = prepare(server, directory, web)
    server.write("sys/audit/file", type="file", options={"file_path": str(file)})
    results = {}
    with file.open() as log:
        for name, (method, path, token, body) in requests.items():
            log.read()
            headers = {"X-Vault-Token": token} | ({"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {})
            response = server.http(method, f"/v1/{path}", json=body, headers=headers)
            results[name] = response, [json.loads(line) for line in log]
    return results
