"""Keys of the cluster and of the HSM: rotations, recovery shares with their backup, and a managed key."""

import os
import subprocess
import tempfile

from crypto import signed_by, unpem
from harness import LONG, MOST, YEAR, S, b64, call, case, check, eventually, fields, fill, get, mount, put, same, unchanged, works


def with_shares(path, nonce):
    for share in S["recovery_keys"][:2]:
        response = call("POST", path, {"key": share, "nonce": nonce})
    return response.get("data", response)


def rekey():
    """Replaces the recovery shares. The server keeps a backup only of shares that are encrypted with PGP."""
    with tempfile.TemporaryDirectory() as home:

        def gpg(*words, given=None):
            command = ["gpg", "--homedir", home, "--batch", "--passphrase", "", *words]
            return subprocess.run(command, input=given, check=True, capture_output=True).stdout

        try:
            gpg("--quick-generate-key", "estate", "future-default", "default", "never")
            begun = put("sys/rotate/recovery/init", secret_shares=3, secret_threshold=2, backup=True, pgp_keys=[b64(gpg("--export"))] * 3)
            shares = with_shares("sys/rotate/recovery/update", begun["nonce"])["keys"]
            S["recovery_keys"] = [gpg("--decrypt", given=bytes.fromhex(share)).decode() for share in shares]
        finally:
            subprocess.run(["gpgconf", "--homedir", home, "--kill", "gpg-agent"], check=False)


@fill
def _():
    S["recovery_keys"] = os.environ["ESTATE_RECOVERY_KEYS"].split(",")
    rekey()
    put("sys/rotate/config", max_operations=3_000_000_000, retire_after=LONG)
    put("sys/rotate")
    put("sys/rotate/seal")
    eventually("the rewrap under the new keys", lambda: get("sys/sealwrap/rewrap")["fully_wrapped"])
    hsm = {"library": "hsm", "token_label": os.environ["ESTATE_HSM_TOKEN"], "pin": os.environ["ESTATE_HSM_PIN"]}
    put("sys/managed-keys/pkcs11/signer", key_label="estate-signer", mechanism="0x0001", key_bits=2048, allow_generate_key=True, any_mount=True, **hsm)
    mount("pki-hsm", "pki")
    root = put("pki-hsm/root/generate/kms", managed_key_name="signer", common_name="Estate HSM Root", ttl=f"{MOST - YEAR}s")
    S["hsm_root"] = root["certificate"]
    put("sys/managed-keys/pkcs11/cipher", key_label="estate-cipher", mechanism="0x1087", allow_generate_key=True, any_mount=True, **hsm)
    mount("transit-hsm", "transit")
    put("transit-hsm/keys/cards", type="managed_key", managed_key_name="cipher")
    S["hsm_ciphertext"] = put("transit-hsm/encrypt/cards", plaintext=b64(b"card"))["ciphertext"]


unchanged("sys/rotate/config", "sys/rotate/recovery/backup", "sys/managed-keys/pkcs11/signer", "sys/managed-keys/pkcs11/cipher")
case("managed_key_decrypts", lambda: same(put("transit-hsm/decrypt/cards", ciphertext=S["hsm_ciphertext"])["plaintext"], b64(b"card")))
fields("barrier_key", "sys/key-status", "term install_time")
case(
    "managed_key_signs",
    lambda: signed_by(unpem(put("pki-hsm/root/sign-intermediate", csr=S["pki"]["csr"], common_name="Next", ttl="1h")["certificate"]), S["hsm_root"]),
)


@check
def recovery_shares_generate_a_root_token():
    begun = put("sys/generate-root-token/attempt")
    encoded = with_shares("sys/generate-root-token/update", begun["nonce"])["encoded_token"]
    works(put("sys/decode-token", encoded_token=encoded, otp=begun["otp"])["token"])
