"""Logins before and after `operator import`. Other systems are loopback stand-ins."""

import json
import time
from base64 import b64encode, urlsafe_b64encode
from contextlib import ExitStack

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from importing import EITHER_PRODUCT, imported, raft_server
from servers import free_port, slapd, stand_in
from test_import_methods import pki

KEY = ec.generate_private_key(ec.SECP256R1())
TOKEN = {"token_policies": ["app"], "token_ttl": 700, "token_max_ttl": 800}
PASSWORDS = {"long": "x" * 72, "unicode": "pä ß\u0301\U0001f511", "spaces": " a "}
DIRECTORY = {
    "dc=test": {"objectClass": "domain", "dc": "test"},
    "uid=Ada,dc=test": {"objectClass": "account", "uid": "Ada", "userPassword": "secret"},
    "cn=Dev Ops,dc=test": {"objectClass": "groupOfNames", "cn": "Dev Ops", "member": "uid=Ada,dc=test"},
}
CALLER = "<Arn>arn:aws:sts::123456789012:assumed-role/r/s</Arn><UserId>AROA1:s</UserId><Account>123456789012</Account>"


def encoded(data):
    return urlsafe_b64encode(data).decode().rstrip("=")


def signed(**claims):
    claims |= {"iat": int(time.time()), "exp": int(time.time()) + 3600}
    text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "ES256", "kid": "1"}, claims))
    numbers = decode_dss_signature(KEY.sign(text.encode(), ec.ECDSA(hashes.SHA256())))
    return f"{text}.{encoded(b''.join(number.to_bytes(32, 'big') for number in numbers))}"


def provider(request):
    """An OIDC provider, Kubernetes, GitHub, IAM and STS."""
    url, point = f"http://{request.headers['Host']}", KEY.public_key().public_numbers()
    key = {"kty": "EC", "crv": "P-256", "kid": "1", "x": encoded(point.x.to_bytes(32, "big")), "y": encoded(point.y.to_bytes(32, "big"))}
    organization = {"login": "Org", "id": 5}
    if b"GetRole" in request.body:
        return 200, b"<GetRoleResponse><GetRoleResult><Role><RoleId>AROA1</RoleId></Role></GetRoleResult></GetRoleResponse>"
    return 200, {
        "/": f'<GetCallerIdentityResponse><GetCallerIdentityResult>{CALLER}</GetCallerIdentityResult></GetCallerIdentityResponse>'.encode(),
        "/.well-known/openid-configuration": {"issuer": url, "jwks_uri": f"{url}/keys"},
        "/apis/authentication.k8s.io/v1/tokenreviews": {"status": {"authenticated": True, "user": {"username": "system:serviceaccount:n:a", "uid": "u"}}},
        "/keys": {"keys": [key]},
        "/user": {"login": "Ada", "id": 1},
        "/user/orgs": [organization],
        "/user/teams": [{"name": "Dev Ops", "slug": "dev-ops", "organization": organization}],
    }[request.path.split("?")[0]]


def fill(source, url, ldap):
    """Returns the bodies of logins, by their path below `auth/`."""
    ca, _ = pki(source)
    role = {**TOKEN, "role_type": "jwt", "user_claim": "sub", "groups_claim": "g", "bound_audiences": ["v"], "claim_mappings": {"n": "number"}}
    settings = {
        **{f"userpass/users/{name}": {**TOKEN, "password": password} for name, password in PASSWORDS.items()},
        "approle/role/app": {**TOKEN, "role_id": "id"},
        "approle/role/app/custom-secret-id": {"secret_id": "s", "metadata": '{"a":"b"}'},
        "jwt/config": {"jwks_url": f"{url}/keys", "jwt_supported_algs": ["ES256"], "default_role": "App"},
        "jwt/role/App": {**role, "bound_claims": {"b": True, "i": 1}},
        "oidc/config": {"oidc_discovery_url": url, "jwt_supported_algs": ["ES256"]},
        "oidc/role/app": role,
        "kubernetes/config": {"kubernetes_host": url, "token_reviewer_jwt": signed(), "kubernetes_ca_cert": ca},
        "kubernetes/role/app": {**TOKEN, "bound_service_account_names": ["a"], "bound_service_account_namespaces": ["n"]},
    }
    jwt = signed(iss=url, sub="Ada", aud="v", g=["Dev"], n="7", b=True, i=1)
    account = {"namespace": "n", "serviceaccount": {"name": "a", "uid": "u"}}
    logins = {
        **{f"userpass/login/{name.upper()}": {"password": password} for name, password in PASSWORDS.items()},
        "approle/login": {"role_id": "id", "secret_id": "s"},
        "jwt/login": {"jwt": jwt},
        "oidc/login": {"jwt": jwt, "role": "app"},
        "kubernetes/login": {"jwt": signed(sub="system:serviceaccount:n:a", **{"kubernetes.io": account}), "role": "app"},
    }
    if source.product == "vault":
        bind = {"binddn": "uid=Ada,dc=test", "bindpass": "secret"}
        settings |= {
            "ldap/config": {**TOKEN, "url": ldap, "userdn": "dc=test", "userattr": "uid", "groupdn": "dc=test", **bind},
            "ldap/groups/Dev Ops": {"policies": ["group"]},
            "ldap/users/ADA": {"policies": ["user"], "groups": "local"},
            "github/config": {**TOKEN, "organization": "org", "organization_id": 5, "base_url": url},
            "github/map/teams/dev-ops": {"value": "team"},
            "github/map/users/Ada": {"value": "user"},
            "aws/config/client": {"access_key": "a", "secret_key": "s", "iam_endpoint": url, "sts_endpoint": url, "sts_region": "us-east-1"},
            "aws/role/app": {**TOKEN, "bound_iam_principal_arn": ["arn:aws:iam::123456789012:role/r"]},
        }
        authorization = "AWS4-HMAC-SHA256 Credential=a/20200101/us-east-1/sts/aws4_request, SignedHeaders=host, Signature=0"
        headers = json.dumps({"Authorization": [authorization]})
        parts = {"url": "https://sts.amazonaws.com/", "body": "Action=GetCallerIdentity&Version=2011-06-15", "headers": headers}
        parts = {f"iam_request_{name}": b64encode(value.encode()).decode() for name, value in parts.items()}
        logins |= {
            "ldap/login/ada": {"password": "secret"},
            "github/login": {"token": "t"},
            "aws/login": {**parts, "role": "app", "iam_http_request_method": "POST"},
        }
    for kind in {path.split("/")[0] for path in settings}:
        source.write(f"sys/auth/{kind}", type=kind)
    for path, body in settings.items():
        source.write(f"auth/{path}", **body)
    return logins


@pytest.fixture(scope="module", params=EITHER_PRODUCT)
def moved(request):
    with ExitStack() as stack:
        source, port = stack.enter_context(raft_server(request.param)), free_port()
        stack.enter_context(slapd(DIRECTORY, port))
        logins = fill(source, stack.enter_context(stand_in(provider)), f"ldap://127.0.0.1:{port}")
        before = {path: source.log_in(f"auth/{path}", **body) for path, body in logins.items()}
        yield stack.enter_context(imported(source, "-activate")), logins, before


def granted(auth):
    return {name: auth[name] for name in ("entity_id", "lease_duration", "metadata", "policies", "renewable", "token_type")}


def test_logins_grant_the_same(moved):
    result, logins, before = moved
    # The first login replaces a bcrypt hash.
    for _ in range(2):
        after = {path: granted(result.target.log_in(f"auth/{path}", **body)) for path, body in logins.items()}
        assert after == {path: granted(auth) for path, auth in before.items()}


def test_tokens_renew(moved):
    result, _, before = moved
    for path, auth in before.items():
        # The GitHub token is not imported.
        if not path.startswith("github/"):
            assert result.target.renew(auth)["auth"]["policies"] == auth["policies"], path
