"""`operator import -dry-run` with the `azurekeyvault` and `gcpckms` seals, against mocks of these services."""

import base64
import hashlib
import json
import os
import ssl
import subprocess
from urllib.parse import urlsplit

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from importing import raft_server
from servers import stand_in
from test_import_seals import assert_opens, assert_refused, dry_run, filled_snapshot, rekey, repacked, stanza

TOKEN = {"access_token": "access", "token_type": "Bearer", "expires_in": 3600, "expires_on": "4102444800"}
GOOGLE_KEY = "projects/bank/locations/global/keyRings/ring/cryptoKeys/seal"


class KeyVault:
    """A managed identity's token endpoint, and an RSA key with versions."""

    def __init__(self):
        self.versions, self.operations = {}, []
        self.rotate()

    def rotate(self):
        self.versions[os.urandom(16).hex()] = rsa.generate_private_key(65537, 2048)

    def __call__(self, request):
        path, host = urlsplit(request.path).path, request.headers["Host"]
        if path == "/token":
            return 200, TOKEN
        if request.headers["Authorization"] != "Bearer access":
            return 401, {}, {"WWW-Authenticate": f'Bearer authorization="https://{host}/tenant", resource="https://{host.split(".", 1)[1]}"'}
        _, name, *rest = filter(None, path.split("/"))
        version = rest[0] if len(rest) == 2 else list(self.versions)[-1]
        if name != "seal" or version not in self.versions:
            return 404, {"error": {"code": "KeyNotFound"}}
        key, kid = self.versions[version], f"https://{host}/keys/seal/{version}"
        self.operations.append(rest[-1] if rest else "get")
        if not rest:
            return 200, {"key": {"kid": kid, "kty": "RSA"}}
        body = json.loads(request.body)
        assert body["alg"] == "RSA-OAEP-256"
        operate = {"wrapkey": key.public_key().encrypt, "unwrapkey": key.decrypt}[rest[-1]]
        value = operate(base64.urlsafe_b64decode(body["value"] + "=="), padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None))
        return 200, {"kid": kid, "value": base64.urlsafe_b64encode(value).decode().rstrip("=")}


def test_an_azurekeyvault_seal_opens(tmp_path):
    cert, key = tmp_path / "cert", tmp_path / "key"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=vault -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*command.split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cert, key)
    vault = KeyVault()
    with stand_in(vault, tls) as secure, stand_in(vault) as url:
        identity = {"IDENTITY_ENDPOINT": f"{url}/token", "IDENTITY_HEADER": "header"}
        # Vault has no endpoint setting: it sends requests to https://VAULT_NAME.RESOURCE.
        name, resource = urlsplit(secure).netloc.split(".", 1)
        seal = stanza("azurekeyvault", vault_name=name, resource=resource, key_name="seal")
        with raft_server("vault", seal, {"SSL_CERT_FILE": str(cert), **identity}) as source:
            # The root key and the checksums get different versions.
            vault.rotate()
            snapshot = filled_snapshot(source, tmp_path)
        vault.rotate()
        vault.operations.clear()
        seal = stanza("azurekeyvault", vault_name="bank", key_name="seal", endpoint=url)
        assert_opens(dry_run(snapshot, seal=seal, **identity))
        assert vault.operations == ["unwrapkey"] * 2
        assert_refused(dry_run(snapshot, seal=seal.replace('"seal"', '"other"'), **identity), "azurekeyvault seal failed", "KeyNotFound")


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def sized(data):
    return varint(len(data)) + data


def field(number, data):
    return bytes([number << 3 | 2]) + sized(data)


def parts(data, tag_size):
    """The length-delimited values in `data`, each after a tag of that size."""
    while data:
        end = next(at for at in range(tag_size, len(data)) if data[at] < 128) + 1
        size = sum((byte & 127) << 7 * at for at, byte in enumerate(data[tag_size:end]))
        yield data[end : end + size]
        data = data[end + size :]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (crc & 1) * 0x82F63B78
    return str(crc ^ 0xFFFFFFFF)


def with_gcpckms(share, data_keys):
    """Replaces a Shamir seal. Vault reaches Cloud KMS by gRPC at a fixed address, so its envelopes are built here."""

    def envelope(plaintext):
        key, nonce, wrapped = os.urandom(32), os.urandom(12), os.urandom(113)
        data_keys[wrapped] = key
        key_info = b"\x08\x01" + field(3, f"{GOOGLE_KEY}/cryptoKeyVersions/1".encode()) + field(5, wrapped)
        return field(1, AESGCM(key).encrypt(nonce, plaintext, None)) + field(2, nonce) + field(5, key_info)

    return with_seal("gcpckms", share, envelope)


def with_seal(kind, share, envelope):
    """Replaces a Shamir seal that has one share. `envelope` encrypts a value as the new seal does."""

    def change(members):
        records = {path: b"".join(value) for path, *value in (parts(record, 1) for record in parts(members["state.bin"], 0))}
        blob = next(parts(records[b"core/hsm/barrier-unseal-keys"], 1))
        records[b"core/hsm/barrier-unseal-keys"] = envelope(AESGCM(base64.b64decode(share)).decrypt(blob[:12], blob[12:], None))
        records[b"core/seal-config"] = records[b"core/seal-config"].replace(b'"shamir"', f'"{kind}"'.encode())
        members["state.bin"] = b"".join(sized(field(1, path) + field(2, value)) for path, value in records.items())
        sums = "".join(f"{hashlib.sha256(members[name]).hexdigest()}  {name}\n" for name in ["meta.json", "state.bin"])
        members["SHA256SUMS.sealed"] = envelope(sums.encode())

    return change


@pytest.mark.parametrize("product", ["vault", "openbao"])
def test_a_gcpckms_seal_opens(product, tmp_path):
    data_keys = {}

    def google(request):
        if request.path.startswith("/computeMetadata/"):
            return 200, TOKEN
        if (request.path, request.headers["Authorization"]) != (f"/v1/{GOOGLE_KEY}:decrypt", "Bearer access"):
            return 403, {"error": {"status": "PERMISSION_DENIED"}}
        body = json.loads(request.body)
        wrapped = base64.b64decode(body["ciphertext"])
        assert not body.get("additionalAuthenticatedData") and body["ciphertextCrc32c"] == crc32c(wrapped)
        return 200, {"plaintext": base64.b64encode(data_keys[wrapped]).decode(), "plaintextCrc32c": crc32c(data_keys[wrapped])}

    with raft_server(product) as source:
        rekey(source, 1, 1)
        snapshot = repacked(filled_snapshot(source, tmp_path), tmp_path / "google.snap", with_gcpckms(*source.shares, data_keys))
    with stand_in(google) as url:
        host = {"GCE_METADATA_HOST": urlsplit(url).netloc, "HOME": str(tmp_path)}
        seal = stanza("gcpckms", project="bank", region="global", key_ring="ring", crypto_key="seal", endpoint=url)
        assert_opens(dry_run(snapshot, seal=seal, **host))
        assert_refused(dry_run(snapshot, seal=seal.replace('"seal"', '"other"'), **host), "gcpckms seal failed", "PERMISSION_DENIED")
