"""Records that Vault 1.1.3 wrote, and that an upgrade in place has left as they were."""

import base64
import json
import shutil
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from file_sources import imported_directory, losses, program, storage_server
from servers import Vault, free_port, wait_for
from test_import_seals import assert_refused, dry_run

pytestmark = pytest.mark.full_tier

TOKEN = {"policies": "app", "ttl": 3600, "max_ttl": 7200}
LOCAL = "127.0.0.0/8"
TEXT = {"plaintext": "dGV4dA==", "context": "Y29udGV4dA=="}
CIPHERS = {"aes": {}, "chacha": {"type": "chacha20-poly1305"}, "convergent": {"derived": True, "convergent_encryption": True}, "rsa": {"type": "rsa-2048"}}
UNCOMPARED = {
    # Times, which Strongroom keeps in milliseconds, a counter, and a list in another order.
    *["creation_time", "last_update_time", "metadata", "revocation_time_rfc3339", "modify_index", "allowed_headers"],
    # Fields that 1.1.3 lacks: each server shows its own default.
    *["alias_name_source", "connection_timeout", "dereference_aliases", "max_crl_entries", "ocsp_cache_size", "request_timeout", "role_id"],
    *["serial_number_source", "signature_bits", "userfilter", "verify_connection"],
}
# Their versions have times too.
PAIRS = {f"transit/keys/{name}" for name in ["rsa", "ed25519", "ecdsa-p256"]}


def auth_objects(ca, public_key, closed):
    approle = {"policies": "app", "token_ttl": 3600, "token_max_ttl": 7200, "secret_id_ttl": 7200, "secret_id_num_uses": 9}
    return {
        **{f"approle/role/{kind}": {**approle, "token_type": kind} for kind in ["default", "service", "batch"]},
        "approle/role/bound": {"bind_secret_id": False, "bound_cidr_list": LOCAL, "token_bound_cidrs": LOCAL, "period": 600, "token_num_uses": 5},
        "approle/role/local": {"local_secret_ids": True, "secret_id_bound_cidrs": LOCAL},
        "userpass/users/ann": {**TOKEN, "password": "secret", "bound_cidrs": LOCAL},
        "token/roles/plain": {},
        "token/roles/batch": {"token_type": "batch", "orphan": True, "renewable": False},
        "token/roles/full": {"allowed_policies": "app", "disallowed_policies": "x", "period": 3600, "explicit_max_ttl": 7200, "bound_cidrs": LOCAL},
        "cert/config": {"disable_binding": True},
        "cert/certs/web": {**TOKEN, "certificate": ca, "allowed_common_names": "a.test", "bound_cidrs": LOCAL, "period": 600, "required_extensions": "1.2.3:x"},
        "jwt/config": {"jwt_validation_pubkeys": [public_key], "bound_issuer": "ci"},
        "jwt/role/ci": {**TOKEN, "role_type": "jwt", "user_claim": "sub", "bound_audiences": "bank", "bound_claims": {"team": "a"}, "bound_cidrs": LOCAL},
        "jwt/role/web": {"user_claim": "sub", "allowed_redirect_uris": "https://a.test", "claim_mappings": {"a": "b"}, "groups_claim": "g", "num_uses": 3},
        "kubernetes/config": {"kubernetes_host": f"https://{closed}", "kubernetes_ca_cert": ca, "pem_keys": [public_key]},
        "kubernetes/role/pod": {**TOKEN, "bound_service_account_names": "a", "bound_service_account_namespaces": "b", "bound_cidrs": LOCAL, "num_uses": 2},
        "ldap/config": {"url": f"ldap://{closed}", "userdn": "dc=bank", "groupdn": "dc=bank", "binddn": "cn=a", "bindpass": "b", "certificate": ca},
        "ldap/groups/ops": {"policies": "app"},
        "ldap/users/ann": {"policies": "app", "groups": "ops"},
        "github/config": {"organization": "bank", "base_url": f"http://{closed}/", "ttl": "1h", "max_ttl": "2h"},
        "github/map/teams/ops": {"value": "app"},
        "aws/config/client": {"access_key": "a", "secret_key": "b", **dict.fromkeys(["endpoint", "iam_endpoint", "sts_endpoint"], f"http://{closed}")},
        "aws/config/identity": {"iam_alias": "full_arn"},
        "aws/config/sts/123456789012": {"sts_role": "arn:aws:iam::123456789012:role/a"},
        "aws/config/tidy/identity-whitelist": {"safety_buffer": 60},
        "aws/role/iam": {**TOKEN, "auth_type": "iam", "bound_iam_principal_arn": "arn:aws:iam::123456789012:role/a", "resolve_aws_unique_ids": False},
        "aws/role/ec2": {**TOKEN, "auth_type": "ec2", "bound_ami_id": "ami-1", "role_tag": "tag"},
        "gcp/role/iam": {**TOKEN, "type": "iam", "bound_service_accounts": "a@b.test", "bound_projects": "bank"},
        "gcp/role/gce": {**TOKEN, "type": "gce", "bound_projects": "bank", "bound_zones": "a", "bound_labels": "a:b"},
        "azure/role/vm": {**TOKEN, "bound_subscription_ids": "a", "bound_resource_groups": "b", "num_uses": 2},
    }


def engine_objects(closed):
    connection = {"verify_connection": False, "allowed_roles": "*", "username": "a", "password": "b", "max_open_connections": 3}
    return {
        "sys/policy/app": {"policy": 'path "kv/*" { policy = "read" }\npath "cubbyhole/*" { policy = "write" }'},
        "sys/config/cors": {"allowed_origins": "https://a.test"},
        "sys/config/auditing/request-headers/x-a": {"hmac": True},
        "sys/auth/userpass/tune": {"token_type": "service", "max_lease_ttl": "9h", "listing_visibility": "unauth"},
        "kv/a/b": {"value": "1", "ttl": "1h"},
        "generic/a": {"value": "1"},
        "versioned/config": {"max_versions": 5},
        "versioned/data/a/b": {"data": {"value": "1"}},
        "pki/config/urls": {"issuing_certificates": "http://a.test/ca"},
        "pki/config/crl": {"expiry": "48h"},
        "pki/roles/web": {"allowed_domains": "a.test", "allow_subdomains": True, "ttl": "1h", "ou": "a", "generate_lease": True, "policy_identifiers": "1.2.3"},
        "pki/roles/ec": {"key_type": "ec", "key_bits": 256, "allow_any_name": True, "ext_key_usage": "ServerAuth"},
        "pki/roles/any": {"key_type": "any"},
        "ssh/config/ca": {"generate_signing_key": True},
        "ssh/roles/ca": {"key_type": "ca", "allow_user_certificates": True, "allowed_users": "*", "ttl": "1h", "allowed_user_key_lengths": {"rsa": 2048}},
        "ssh/roles/otp": {"key_type": "otp", "default_user": "a", "cidr_list": LOCAL},
        "totp/keys/a": {"generate": True, "issuer": "bank", "account_name": "ann"},
        **{f"transit/keys/{name}": settings for name, settings in CIPHERS.items()},
        **{f"transit/keys/{kind}": {"type": kind} for kind in ["ed25519", "ecdsa-p256"]},
        "database/config/pg": {**connection, "plugin_name": "postgresql-database-plugin", "connection_url": "postgres://{{username}}:{{password}}@" + closed},
        "database/config/my": {**connection, "plugin_name": "mysql-database-plugin", "connection_url": "{{username}}:{{password}}" + f"@tcp({closed})/"},
        "database/roles/app": {"db_name": "pg", "creation_statements": "CREATE ROLE a", "revocation_statements": "DROP ROLE a", "default_ttl": 60},
        "rabbitmq/config/lease": {"ttl": 60, "max_ttl": 600},
        "rabbitmq/roles/app": {"tags": "management", "vhosts": '{"/": {"read": ".*"}}'},
        "identity/entity/name/bob": {"policies": "app", "metadata": {"a": "b"}},
        "identity/group/name/outside": {"type": "external", "policies": "app"},
    }


def signed_jwt(key, claims):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    message = encode(b'{"alg":"RS256"}') + b"." + encode(json.dumps(claims).encode())
    return (message + b"." + encode(key.sign(message, padding.PKCS1v15(), hashes.SHA256()))).decode()


def fill(old, home):
    closed = f"127.0.0.1:{free_port()}"
    key = rsa.generate_private_key(65537, 2048)
    public_key = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()
    headers = {"X-Vault-Token": old.token}
    old.write("sys/audit/file", type="file", options={"file_path": str(home / "audit.log")})
    old.write("sys/mounts/versioned", type="kv", options={"version": "2"})
    wait_for(lambda: old.http("GET", "/v1/versioned/data/none", headers=headers).status_code == 404)
    for kind in ["kv", "generic", "pki", "ssh", "totp", "transit", "database", "rabbitmq"]:
        old.write(f"sys/mounts/{kind}", type=kind)
    ca = old.write("pki/root/generate/internal", common_name="CA", ttl="240h")["data"]["certificate"]
    methods = auth_objects(ca, public_key, closed)
    for kind in {path.split("/")[0] for path in methods} - {"token"}:
        old.write(f"sys/auth/{kind}", type=kind)
    objects = engine_objects(closed) | {f"auth/{path}": body for path, body in methods.items()}
    for path, body in objects.items():
        old.write(path, **body)
    old.write("rabbitmq/config/connection", connection_uri=f"http://{closed}", username="a", password="b", verify_connection=False)
    old.write("sys/rotate")

    jwt = signed_jwt(key, {"iss": "ci", "sub": "job", "aud": "bank", "team": "a", "nbf": 1, "exp": 4102444800})
    logins = [("auth/userpass/login/ann", {"password": "secret"}), ("auth/jwt/login", {"role": "ci", "jwt": jwt})]
    for role in ["auth/approle/role/default", "auth/approle/role/service", "auth/approle/role/batch"]:
        secret_id = old.write(f"{role}/secret-id", metadata='{"a":"b"}', cidr_list=LOCAL)["data"]["secret_id"]
        logins.append(("auth/approle/login", {**old.read(f"{role}/role-id"), "secret_id": secret_id}))
    tokens = [old.log_in(path, **body) for path, body in logins[:-1]]
    tokens += [old.write("auth/token/create/full")["auth"], old.write("auth/token/create", id="chosen", policies=["app"])["auth"]]
    for token in tokens:
        Vault(old.address, token["client_token"]).write("cubbyhole/a", value="1")
    old.write("identity/group/name/inside", member_entity_ids=[tokens[0]["entity_id"]])
    serials = [old.write("pki/issue/web", common_name="w.a.test")["data"]["serial_number"] for _ in range(2)]
    old.write("pki/revoke", serial_number=serials[0])
    old.write("auth/cert/crls/ca", crl=old.read("pki/cert/crl")["certificate"])
    ciphertexts = {name: old.write(f"transit/encrypt/{name}", **TEXT)["data"]["ciphertext"] for name in CIPHERS}
    old.write("transit/keys/aes/rotate")
    wrap = [{**headers, "X-Vault-Wrap-TTL": "1h", "X-Vault-Wrap-Format": form} for form in ["", "jwt"]]
    wrapped = [old.http("GET", "/v1/generic/a", headers=one).json()["wrap_info"]["token"] for one in wrap]
    paths = [*objects, "identity/group/name/inside", "auth/cert/crls/ca", *(f"pki/cert/{serial}" for serial in serials)]
    return SimpleNamespace(paths=paths, logins=logins, tokens=tokens, ciphertexts=ciphertexts, wrapped=wrapped)


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    home = tmp_path_factory.mktemp("old")
    current = program("STRONGROOM_TEST_VAULT")
    with storage_server(program("STRONGROOM_TEST_OLD_VAULT"), home) as old:
        written = fill(old, home)
    shutil.copytree(home / "data", home / "before")
    # Reading an object may upgrade its record, so nothing is read before the import.
    with storage_server(current, home, earlier=old):
        pass
    with imported_directory(old, home / "data") as imported, storage_server(current, home, earlier=old) as imported.source:
        yield SimpleNamespace(imported=imported, target=imported.target, home=home, **vars(written))


def test_data_that_no_supported_version_has_opened_is_refused(upgraded):
    assert_refused(dry_run(upgraded.home / "before", upgraded.imported.source.shares), "Vault 1.14", "Upgrade")


def test_nothing_is_left_out(upgraded):
    assert losses(upgraded.imported) == []


def test_objects_read_as_in_the_source(upgraded):
    differences = {path: upgraded.imported.differences(path, ignore=(UNCOMPARED | {"keys"}) if path in PAIRS else UNCOMPARED) for path in upgraded.paths}
    assert {path: fields for path, fields in differences.items() if fields} == {}


def test_credentials_log_in_as_in_the_source(upgraded):
    for path, body in upgraded.logins:
        old, new = (server.log_in(path, **body) for server in [upgraded.imported.source, upgraded.target])
        for name in ["policies", "token_type", "lease_duration"]:
            assert old[name] == new[name], path


def test_tokens_work_and_renew(upgraded):
    for token in upgraded.tokens:
        client = Vault(upgraded.target.address, token["client_token"])
        assert client.read("kv/a/b")["value"] == client.read("cubbyhole/a")["value"] == "1"
        assert client.write("auth/token/renew-self")["auth"]["lease_duration"] > 0


def test_wrapping_tokens_unwrap(upgraded):
    for token in upgraded.wrapped:
        assert Vault(upgraded.target.address, token).write("sys/wrapping/unwrap")["data"] == {"value": "1"}


def test_keys_work(upgraded):
    for name, ciphertext in upgraded.ciphertexts.items():
        assert upgraded.target.write(f"transit/decrypt/{name}", ciphertext=ciphertext, context=TEXT["context"])["data"]["plaintext"] == TEXT["plaintext"]
    assert upgraded.target.write("transit/encrypt/convergent", **TEXT)["data"]["ciphertext"] == upgraded.ciphertexts["convergent"]
    issued = upgraded.target.write("pki/issue/ec", common_name="a.test", ttl="1h")["data"]
    assert issued["issuing_ca"].strip() == upgraded.imported.source.read("pki/cert/ca")["certificate"].strip()
