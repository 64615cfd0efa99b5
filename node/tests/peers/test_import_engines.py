"""KV, transit, SSH and TOTP mounts of a real server, after `strongroom operator import`."""

import base64
import os
import re
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes, keywrap, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from importing import imported, raft_server
from servers import Refused, wait_for

TEXT = base64.b64encode(b"the plaintext").decode()
CONTEXT = base64.b64encode(b"tenant").decode()
DATA = {"big": 12345678901234567890123, "text": "<é & \u2028>", "nested": {"list": [1.5, None, True]}, "ttl": "1h"}
NAMES = ["plain", "Plain", "plain/below", "with space/ü", "a.1", ".hidden", "100%25", "long/" + "x" * 900]
CIPHERS = ["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "rsa-2048"]
SIGNERS = ["ed25519", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "rsa-2048"]
CA_ROLE = {
    "key_type": "ca",
    "algorithm_signer": "rsa-sha2-512",
    "allowed_critical_options": "force-command",
    "allowed_domains": "example.com",
    "allowed_extensions": "permit-pty",
    "allowed_user_key_lengths": {"rsa": [3072, 4096], "ed25519": 0},
    "allowed_users": "alice,bob",
    "default_critical_options": {"force-command": "id"},
    "default_extensions": {"permit-pty": ""},
    "default_user": "alice",
    "key_id_format": "{{role_name}}",
    "max_ttl": "2h",
    "not_before_duration": "90s",
    "ttl": "1h",
    **dict.fromkeys(["allow_bare_domains", "allow_empty_principals", "allow_host_certificates", "allow_subdomains"], True),
    **dict.fromkeys(["allow_user_certificates", "allow_user_key_ids", "allowed_domains_template", "allowed_users_template"], True),
    **dict.fromkeys(["default_extensions_template", "default_user_template"], True),
}


def succeeds(call, *args, **fields):
    try:
        call(*args, **fields)
    except Refused:
        return False
    return True


def pem(key):
    return key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()


def wrapped(server, secret):
    public, key = serialization.load_pem_public_key(server.read("transit/wrapping_key")["public_key"].encode()), os.urandom(32)
    oaep = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
    return base64.b64encode(public.encrypt(key, oaep) + keywrap.aes_key_wrap_with_padding(key, secret)).decode()


def fill_kv(source):
    for mount in ["kv1", "upgraded"]:
        source.write(f"sys/mounts/{mount}", type="kv")
        for name in NAMES:
            source.write(f"{mount}/{name}", **DATA)
    source.write("sys/mounts/upgraded/tune", options={"version": "2"})
    source.write("sys/mounts/kv2", type="kv", options={"version": "2"})
    wait_for(lambda: succeeds(source.write, "upgraded/config", delete_version_after="-1s", cas_required=True, metadata_cas_required=True))
    wait_for(lambda: succeeds(source.write, "kv2/config", max_versions=5, delete_version_after="900h"))
    for name in NAMES:
        source.write(f"kv2/data/{name}", data=DATA)
    for number in range(1, 9):
        source.write("kv2/data/history", data={"number": number})
    source.write("kv2/delete/history", versions=[5])
    source.write("kv2/destroy/history", versions=[6])
    settings = {"max_versions": 7, "cas_required": True, "delete_version_after": "3h", "custom_metadata": {"owner": "ü"}}
    source.write("kv2/metadata/empty", **settings, metadata_cas_required=True)


def fill_transit(source, held):
    source.write("sys/mounts/transit", type="transit")
    extra = source.product == "openbao"
    ciphers = CIPHERS + ["xchacha20-poly1305"] * extra
    signers = SIGNERS + ["mldsa-44", "mldsa-65", "mldsa-87"] * extra
    for kind in {*ciphers, *signers}:
        source.write(f"transit/keys/{kind}", type=kind)
    source.write("transit/keys/hmac", type="hmac", key_size=48)
    source.write("transit/keys/convergent", derived=True, convergent_encryption=True, exportable=True, allow_plaintext_backup=True)
    source.write("transit/keys/derived", type="ed25519", derived=True, auto_rotate_period="900h")
    source.write("transit/keys/byok/import", ciphertext=wrapped(source, os.urandom(32)), derived=True, allow_rotation=True)
    source.write("transit/keys/byok-hmac/import", ciphertext=wrapped(source, os.urandom(40)), type="hmac")
    outside = {"ecdsa-p256": ec.generate_private_key(ec.SECP256R1()), "ed25519": ed25519.Ed25519PrivateKey.generate()}
    for kind, key in {**outside, "rsa-2048": rsa.generate_private_key(65537, 2048)}.items():
        source.write(f"transit/keys/public-{kind}/import", public_key=pem(key), type=kind)
    for kind, key in outside.items():
        der = key.private_bytes(serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        source.write(f"transit/keys/byok-{kind}/import", ciphertext=wrapped(source, der), type=kind)
    key, name, now = outside["ecdsa-p256"], x509.Name.from_rfc4514_string("CN=transit"), datetime.now(UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(1)).sign(key, hashes.SHA256())
    source.write("transit/keys/byok-ecdsa-p256/set-certificate", certificate_chain=certificate.public_bytes(serialization.Encoding.PEM).decode())

    def use(verb, name, **fields):
        context = {"context": CONTEXT} if name in ("convergent", "derived", "byok") else {}
        return {**context, **source.write(f"transit/{verb}/{name}", **context, **fields)["data"]}

    held.ciphertexts = {name: use("encrypt", name, plaintext=TEXT) for name in [*ciphers, "convergent", "byok"]}
    held.signatures = {name: use("sign", name, input=TEXT) for name in [*signers, "derived", "byok-ecdsa-p256", "byok-ed25519"]}
    held.hmacs = {name: use("hmac", name, input=TEXT)["hmac"] for name in ["hmac", "byok-hmac", "aes256-gcm96", "ed25519"]}
    held.trimmed = []
    for _ in range(4):
        held.trimmed.append(use("encrypt", "trimmed", plaintext=TEXT)["ciphertext"])
        source.write("transit/keys/trimmed/rotate")
    source.write("transit/keys/trimmed/config", min_decryption_version=4, min_encryption_version=5, deletion_allowed=True)
    source.write("transit/keys/trimmed/trim", min_available_version=2)
    if extra:
        source.write("transit/keys/soft")
        source.ask("DELETE", "transit/keys/soft/soft-delete")
    source.write("transit/config/keys", disable_upsert=True)
    source.write("transit/cache-config", size=50)


def fill_ssh(source, held):
    source.write("sys/mounts/ssh", type="ssh")
    source.write("ssh/config/ca", key_type="ec")
    source.write("ssh/roles/full", **CA_ROLE, allow_commas_in_identity_templates=True)
    source.write("ssh/roles/a@b", key_type="ca", allow_host_certificates=True, not_before_duration=0)
    source.write("ssh/roles/otp", key_type="otp", default_user="u", allowed_users="v", cidr_list="10.0.0.0/8", exclude_cidr_list="10.1.0.0/16", port=2222)
    source.write("ssh/roles/anywhere", key_type="otp", default_user="u")
    source.write("ssh/config/zeroaddress", roles="anywhere")
    held.otp = source.write("ssh/creds/otp", ip="10.0.0.1")["data"]["key"]
    if source.product == "openbao":
        source.write("ssh/issuers/import/next", key_type="ed25519", generate_signing_key=True)
        source.write("ssh/roles/next", **CA_ROLE, issuer_ref="next")


def fill(source):
    held = SimpleNamespace()
    fill_kv(source)
    fill_transit(source, held)
    fill_ssh(source, held)
    source.write("sys/mounts/totp", type="totp")
    source.write("totp/keys/a@b", generate=True, issuer="Bank", account_name="a b", period=3600, algorithm="SHA512", digits=8, skew=0, key_size=33)
    source.write("totp/keys/given", key="gezdgnbvgy3tqojqgezdgnbvgy", period=3600, algorithm="SHA256")
    return held


@pytest.fixture(scope="module", params=["vault", "openbao"])
def moved(request):
    with raft_server(request.param) as source:
        held = fill(source)
        with imported(source, "-activate") as result:
            result.assert_verified()
            result.held = held
            yield result


def in_milliseconds(value):
    """Without empty fields, and with times as precise as Strongroom stores them."""
    if isinstance(value, dict):
        return {name: in_milliseconds(inner) for name, inner in value.items() if inner}
    if isinstance(value, str) and re.match(r"\d{4}-\d\d-\d\dT", value):
        time = datetime.fromisoformat(value)
        return time.replace(microsecond=time.microsecond // 1000 * 1000)
    return value.strip() if isinstance(value, str) else value


def assert_same(moved, path, ignore=()):
    for name, (old, new) in moved.differences(path, ignore).items():
        assert in_milliseconds(new) == in_milliseconds(old), f"{path}: {name}"


def names(server, path):
    # Some sources list the folder of transit's wrapping key.
    return sorted(set(server.ask("LIST", path)["data"]["keys"]) - {"import/"})


def test_nothing_is_left_out(moved):
    for mount in ["kv1/", "kv2/", "upgraded/", "transit/", "ssh/", "totp/"]:
        assert moved.findings(mount, "not_imported") == moved.findings(mount, "disabled") == {}


def test_secrets_keep_their_values_and_metadata(moved):
    for name in NAMES:
        response = moved.target.ask("GET", f"kv1/{name}")
        assert (response["data"], response["lease_duration"]) == (DATA, 3600)
        for mount in ["kv2", "upgraded"]:
            assert moved.target.read(f"{mount}/data/{name}")["data"] == DATA
            assert_same(moved, f"{mount}/metadata/{name}")
    for path in ["kv2/config", "upgraded/config", "kv2/metadata/history", "kv2/metadata/empty"]:
        assert_same(moved, path)
    for path in ["kv1", "kv2/metadata", "upgraded/metadata"]:
        assert names(moved.target, path) == names(moved.source, path)


def test_a_history_continues(moved):
    target = moved.target
    assert [number for number in range(1, 10) if succeeds(target.read, f"kv2/data/history?version={number}")] == [4, 7, 8]
    target.write("kv2/undelete/history", versions=[5, 6])
    assert target.write("kv2/data/history", data={"number": 9}, options={"cas": 8})["data"]["version"] == 9
    for number in [5, 7, 8, 9]:
        assert target.read(f"kv2/data/history?version={number}")["data"] == {"number": number}


def test_transit_keys_keep_their_settings(moved):
    assert names(moved.target, "transit/keys") == names(moved.source, "transit/keys")
    for name in names(moved.source, "transit/keys"):
        assert_same(moved, f"transit/keys/{name}", ignore=["kdf_mode"])
    for path in ["config/keys", "cache-config", "wrapping_key"]:
        assert_same(moved, f"transit/{path}")
    assert not succeeds(moved.target.read, "transit/export/encryption-key/aes256-gcm96")
    assert not succeeds(moved.target.read, "transit/backup/aes256-gcm96")
    moved.target.write("transit/keys/later/import", ciphertext=wrapped(moved.source, os.urandom(32)))


def test_ciphertexts_signatures_and_hmacs_stay_valid(moved):
    target, held = moved.target, moved.held
    for name, fields in held.ciphertexts.items():
        assert target.write(f"transit/decrypt/{name}", **fields)["data"]["plaintext"] == TEXT, name
    for name, fields in held.signatures.items():
        assert target.write(f"transit/verify/{name}", input=TEXT, **fields)["data"]["valid"], name
    for name, hmac in held.hmacs.items():
        assert target.write(f"transit/hmac/{name}", input=TEXT)["data"]["hmac"] == hmac, name
    again = target.write("transit/encrypt/convergent", plaintext=TEXT, context=CONTEXT)["data"]
    assert again["ciphertext"] == held.ciphertexts["convergent"]["ciphertext"]


def test_archived_versions_can_be_enabled_again(moved):
    def usable():
        return [succeeds(moved.target.write, "transit/decrypt/trimmed", ciphertext=text) for text in moved.held.trimmed]

    assert usable() == [False, False, False, True]
    moved.target.write("transit/keys/trimmed/config", min_decryption_version=2)
    assert usable() == [False, True, True, True]


def test_ssh_signs_with_the_same_ca(moved):
    for name in names(moved.source, "ssh/roles"):
        assert_same(moved, f"ssh/roles/{name}")
    for path in ["config/ca", "config/zeroaddress"] + ["config/issuers", "issuer/next"] * (moved.source.product == "openbao"):
        assert_same(moved, f"ssh/{path}")
    user = ed25519.Ed25519PrivateKey.generate().public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    signed = moved.target.write("ssh/sign/full", public_key=user.decode())["data"]["signed_key"]
    certificate = serialization.load_ssh_public_identity(signed.strip().encode())
    certificate.verify_cert_signature()
    trusted = requests.get(f"{moved.source.address}/v1/ssh/public_key", timeout=60).content
    assert certificate.signature_key() == serialization.load_ssh_public_key(trusted.strip())


def test_unused_otps_are_reported_and_invalid(moved):
    assert {"otp/", "roles/otp"} <= moved.findings("ssh/", "changed").keys()
    assert not succeeds(moved.target.write, "ssh/verify", otp=moved.held.otp)


def test_totp_keys_generate_the_same_codes(moved):
    for name in ["a@b", "given"]:
        assert_same(moved, f"totp/keys/{name}")
        before, code, after = (server.read(f"totp/code/{name}")["code"] for server in [moved.source, moved.target, moved.source])
        assert code in (before, after)
