"""Each check of the report finds its setting in the form in which the real products store it."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from importing import EITHER_PRODUCT, imported, raft_server
from servers import free_port, stand_in

# The endpoint's folder, the report's mount and folder, ordinary settings, and the settings that each part of a reason names.
OBJECTS = [
    ("pki/roles/", "pki/", "role/", {}, {"generate_lease": {"generate_lease": True}, "underscore": {"enforce_hostnames": False}}),
    ("transit/keys/", "transit/", "policy/", {"type": "ed25519"}, {"first use": {"auto_rotate_period": "9h"}, "Ed25519": {"derived": True}}),
    ("ssh/roles/", "ssh/", "roles/", {"key_type": "ca", "allow_user_certificates": True, "default_user": "u"}, {"OTPs": {"key_type": "otp"}}),
    ("database/roles/", "database/", "role/", {"db_name": "plain", "creation_statements": "a"}, {"never run": {"rollback_statements": "b"}}),
    (
        "auth/jwt/role/",
        "auth/jwt/",
        "role/",
        {"role_type": "jwt", "user_claim": "sub", "bound_claims": {"a": "1"}},
        {"numbers": {"bound_claims": {"a": [1]}}, "never logged": {"verbose_oidc_logging": True}},
    ),
    ("auth/approle/role/", "auth/approle/", "role/", {"token_ttl": 60}, {}),
    (
        "auth/token/roles/",
        "auth/token/",
        "roles/",
        {},
        {"raising it": {"token_explicit_max_ttl": 60}, "path_suffix": {"path_suffix": "abc/d"}, "root tokens": {"token_bound_cidrs": "127.0.0.1"}},
    ),
    (
        "sys/policies/acl/",
        "sys/",
        "policy/",
        {"policy": 'path "a" { capabilities = ["read"] }'},
        {"wrapping TTL": {"policy": 'path "a" {\ncapabilities = ["read"]\nmax_wrapping_ttl = "1h"\n}'}},
    ),
]
OPENBAO_OBJECTS = [
    ("pki/roles/bao-", "pki/", "role/bao-", {}, {"fixed not_before": {"not_before": "2020-01-01T00:00:00Z"}}),
    (
        "ssh/roles/bao-",
        "ssh/",
        "roles/bao-",
        {"key_type": "ca", "allow_user_certificates": True, "default_user": "u"},
        {"commas": {"default_user_template": True}, "without principals": {"default_user": "", "allowed_users": "*"}},
    ),
]


def objects_with(ca):
    address = f"127.0.0.1:{free_port()}"
    plain = {"plugin_name": "postgresql-database-plugin", "verify_connection": False, "username": "u", "password": "p"}
    plain["connection_url"] = "postgres://{{username}}:{{password}}@" + address
    mysql = {"plugin_name": "mysql-database-plugin", "connection_url": "{{username}}:{{password}}@" + f"tcp({address})/", "tls_ca": ca}
    connections = {"force TLS": mysql, "version 3": mysql, "show a password": {"connection_url": f"postgres://u:p@{address}"}}
    certificates = {"every certificate": {"certificate": f"{ca}\n{ca}"}, "OCSP": {"ocsp_enabled": True}}
    return [("database/config/", "database/", "config/", plain, connections), ("auth/cert/certs/", "auth/cert/", "cert/", {"certificate": ca}, certificates)]


def write_settings(source, ca):
    """Yields the mount, the subject and a part of the reason of each finding that they must cause."""
    source.write("pki/config/cluster", path=f"{source.address}/v1/pki")
    source.write("pki/config/acme", enabled=True)
    yield "pki/", "config/acme", "orders in progress"
    source.write("pki/config/auto-tidy", enabled=True, tidy_acme=True)
    yield "pki/", "config/auto-tidy", "tidy_acme"
    key = x509.load_pem_x509_certificate(ca.encode()).public_key()
    pem = key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()
    source.write("auth/jwt/config", jwt_validation_pubkeys=pem, oidc_response_mode="form_post", unsupported_critical_cert_extensions="1.2.3")
    yield "auth/jwt/", "config", "form_post"
    crl = source.http("GET", "/v1/pki/crl").content
    with stand_in(lambda _: (200, crl)) as url:
        source.write("auth/cert/crls/c", url=url)
    yield "auth/cert/", "crls/c", "fetched again"
    source.write("sys/quotas/rate-limit/q", path="ssh/", rate=1000)
    yield from [("sys/", "quotas/rate-limit/q", text) for text in ["separately", "has moved"]]
    source.write("identity/oidc/key/k", algorithm="ES256")
    source.write("identity/oidc/client/c", key="k")
    yield "identity/", "oidc_provider/client/c", "userinfo"
    if source.product == "vault":
        yield "auth/jwt/", "config", "critical_cert_extensions"
        source.write("pki/config/crl", max_crl_entries=9)
        yield "pki/", "config/crl", "max_crl_entries"
        source.write("auth/cert/config", enable_metadata_on_failures=True)
        yield "auth/cert/", "config", "metadata"
        source.write("sys/auth/ldap", type="ldap")
        source.write("auth/ldap/config", url=f"ldap://127.0.0.1:{free_port()}", userdn="dc=test")
        yield from [("auth/ldap/", "config", text) for text in ["without binddn", "lower case"]]


@pytest.mark.parametrize("product", EITHER_PRODUCT)
def test_each_setting_is_named_and_ordinary_objects_are_not(product):
    with raft_server(product) as source:
        for path in ["mounts/pki", "mounts/transit", "mounts/ssh", "mounts/database", "auth/jwt", "auth/cert", "auth/approle"]:
            source.write(f"sys/{path}", type=path.split("/")[1])
        ca = source.write("pki/root/generate/internal", common_name="Root", key_type="ec")["data"]["certificate"]
        expected = list(write_settings(source, ca))
        for endpoint, mount, folder, plain, variants in objects_with(ca) + OBJECTS + (OPENBAO_OBJECTS if product == "openbao" else []):
            source.write(f"{endpoint}plain", **plain)
            for number, (text, settings) in enumerate(variants.items()):
                source.write(f"{endpoint}v{number}", **plain | settings)
                expected.append((mount, f"{folder}v{number}", text))
        with imported(source) as done:
            found = [(one["mount"], one["subject"], one["reason"]) for one in done.report["findings"]]
    assert [want for want in expected if not any(one[:2] == want[:2] and want[2] in one[2] for one in found)] == [], found
    assert [one for one in found if one[1].endswith("plain")] == []
