"""Renewals of imported tokens from real logins, at OpenLDAP and at stand-ins for the other services."""

import json
from base64 import b64encode, urlsafe_b64encode
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from time import time
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from importing import imported, raft_server
from servers import Refused, Vault, free_port, slapd, stand_in

KEY = rsa.generate_private_key(65537, 2048)
PEM = KEY.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()
NAME, NOW = x509.Name.from_rfc4514_string("CN=ca"), datetime.now(UTC).replace(tzinfo=None)
CERTIFICATE = x509.CertificateBuilder(NAME, NAME, KEY.public_key(), 1, NOW, NOW + timedelta(days=1))
CERTIFICATE = CERTIFICATE.sign(KEY, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
GROUP = "cn=DBA,ou=groups,dc=bank"
ENTRIES = {
    "dc=bank": {"objectClass": "domain"},
    "ou=groups,dc=bank": {"objectClass": "organizationalUnit"},
    "uid=ada,dc=bank": {"objectClass": "inetOrgPerson", "uid": "ada", "userPassword": "hers"},
    GROUP: {"objectClass": "posixGroup", "structuralObjectClass": "posixGroup", "cn": "DBA", "gidNumber": 1, "memberUid": "ada"},
}
IAM = "arn:aws:iam::123456789012:"
CALLER = (
    '<GetCallerIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><GetCallerIdentityResult>'
    "<Arn>arn:aws:sts::123456789012:assumed-role/shop/one</Arn><UserId>AROASHOP:one</UserId><Account>123456789012</Account>"
    "</GetCallerIdentityResult></GetCallerIdentityResponse>"
)
ROLE = f"<GetRoleResponse><GetRoleResult><Role><Arn>{IAM}role/test/shop</Arn><RoleId>AROASHOP</RoleId></Role></GetRoleResult></GetRoleResponse>"
ACCOUNT = {"name": "web", "namespace": "shop", "uid": "1"}
TOKEN = {"token_policies": "app", "token_ttl": "1h"}


def encoded(data):
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def jwt(**claims):
    claims = {"nbf": int(time()) - 60, "exp": int(time()) + 600, "aud": ["bank"], **claims}
    text = ".".join(encoded(json.dumps(part).encode()) for part in [{"alg": "RS256", "kid": "1"}, claims])
    return f"{text}.{encoded(KEY.sign(text.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


def services(request):
    if "tokenreviews" in request.path:
        return 201, {"status": {"authenticated": True, "audiences": ["bank"], "user": {"username": "system:serviceaccount:shop:web", "uid": "1"}}}
    return 200, (ROLE if b"GetRole" in request.body else CALLER).encode()


def external_group(source, mount, name):
    group = source.write("identity/group", name=mount, type="external", policies=[f"{mount}-group"])["data"]["id"]
    alias = {"name": name, "canonical_id": group, "mount_accessor": source.read("sys/auth")[f"{mount}/"]["accessor"]}
    return source.write("identity/group-alias", **alias)["data"]["id"], alias


def fill(source, directory, url):
    tokens = {}
    for kind in ("jwt", "kubernetes"):
        source.write(f"sys/auth/{kind}", type=kind)
    source.write("auth/jwt/config", jwt_validation_pubkeys=PEM)
    source.write("auth/jwt/role/Web", role_type="jwt", user_claim="sub", groups_claim="groups", bound_audiences="bank", **TOKEN)
    alias_id, alias = external_group(source, "jwt", "admins")
    tokens["jwt"] = source.log_in("auth/jwt/login", role="Web", jwt=jwt(sub="ada", groups=["admins"]))
    source.write(f"identity/group-alias/id/{alias_id}", **alias)

    source.write("auth/kubernetes/config", kubernetes_host=url, disable_local_ca_jwt=True, kubernetes_ca_cert=CERTIFICATE)
    source.write("auth/kubernetes/role/Web", bound_service_account_names="web", bound_service_account_namespaces="shop", audience="bank", **TOKEN)
    pod = jwt(sub="system:serviceaccount:shop:web", **{"kubernetes.io": {"namespace": "shop", "serviceaccount": ACCOUNT}})
    tokens["kubernetes"] = source.log_in("auth/kubernetes/login", role="Web", jwt=pod)
    if source.product != "vault":
        return tokens

    source.write("sys/auth/ldap", type="ldap")
    source.write("auth/ldap/config", url=directory, discoverdn=True, userdn="dc=bank", userattr="uid", groupdn="ou=groups,dc=bank", **TOKEN)
    external_group(source, "ldap", "DBA")
    tokens["ldap"] = source.log_in("auth/ldap/login/ada", password="hers")

    source.write("sys/auth/aws", type="aws")
    source.write("auth/aws/config/client", access_key="a", secret_key="b", sts_endpoint=url, iam_endpoint=url, sts_region="us-east-1")
    signature = "AWS4-HMAC-SHA256 Credential=a/20200101/us-east-1/sts/aws4_request, SignedHeaders=host, Signature=0"
    parts = {"url": "https://sts.amazonaws.com/", "body": "Action=GetCallerIdentity&Version=2011-06-15", "headers": json.dumps({"Authorization": [signature]})}
    parts = {f"iam_request_{name}": b64encode(value.encode()).decode() for name, value in parts.items()}
    for name, arn in {"aws": "role/test/shop", "aws-account": "*", "aws-path": "role/test/*"}.items():
        source.write(f"auth/aws/role/{name}", bound_iam_principal_arn=IAM + arn, **TOKEN)
        tokens[name] = source.log_in("auth/aws/login", role=name, iam_http_request_method="POST", **parts)
    return tokens


@pytest.fixture(scope="module", params=["vault", "openbao"])
def moved(request):
    port = free_port()
    directory = f"ldap://127.0.0.1:{port}"
    with ExitStack() as stack:
        stack.enter_context(slapd(ENTRIES, port, "access to * by self write by * read"))
        url, source = stack.enter_context(stand_in(services)), stack.enter_context(raft_server(request.param))
        tokens = fill(source, directory, url)
        result = stack.enter_context(imported(source, "-activate"))
        yield SimpleNamespace(source=source, target=result.target, report=result.report, tokens=tokens)


def token(moved, name):
    return moved.tokens.get(name) or pytest.skip("this auth method is not built into OpenBao")


def group_policies(server, auth):
    return Vault(server.address, auth["client_token"]).read("auth/token/lookup-self").get("identity_policies") or []


@pytest.mark.parametrize("name", ["ldap", "jwt", "kubernetes", "aws", "aws-account", "aws-path"])
def test_a_token_is_renewed_and_keeps_its_groups(moved, name):
    assert [one for one in moved.report["findings"] if one["effect"] != "changed"] == []
    auth = token(moved, name)
    assert moved.target.renew(auth)["auth"]["lease_duration"] == moved.source.renew(auth)["auth"]["lease_duration"]
    assert group_policies(moved.target, auth) == group_policies(moved.source, auth) == auth.get("identity_policies", [])


def test_a_renewal_does_not_restore_a_group_that_a_later_login_has_left(moved):
    target, auth = moved.target, moved.tokens["jwt"]
    assert group_policies(target, auth) == ["jwt-group"]
    target.log_in("auth/jwt/login", role="web", jwt=jwt(sub="ada", groups=[]))
    target.renew(auth)
    assert group_policies(target, auth) == []


def test_a_renewal_asks_the_directory_for_groups(moved):
    target, auth = moved.target, token(moved, "ldap")
    assert group_policies(target, auth) == ["ldap-group"]
    target.write("auth/ldap/config", groupfilter="(memberUid=nobody)")
    target.renew(auth)
    assert group_policies(target, auth) == []
    target.write("auth/ldap/users/ada", policies="more")
    pytest.raises(Refused, target.renew, auth).match("changed")
