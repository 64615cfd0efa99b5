"""OpenBao's PKCS#11 seal on SoftHSM. No OpenBao with that seal is available, so its blobs are constructed and put into a real snapshot."""

import json
import os
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from importing import raft_server, run_import
from servers import Vault, free_port, launcher
from test_import_cloud_seals import field, with_seal
from test_import_seals import assert_opens, assert_refused, filled_snapshot, rekey, repacked, stanza

PIN = "right-pin"
TOOL = f"pkcs11-tool --module {launcher.SOFTHSM} --token-label bao --login --pin {PIN}"


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    home = tmp_path_factory.mktemp("pkcs11")
    with raft_server("openbao") as server:
        rekey(server, 1, 1)
        snapshot = filled_snapshot(server, home)
    hsm = launcher.SoftHsm(home / "tokens", home / "softhsm.conf")
    hsm.create("bao", PIN)
    secret = os.urandom(32)
    private = rsa.generate_private_key(65537, 2048)
    der = private.private_bytes(serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    for key, flags in [
        (secret, f"--type secrkey --key-type AES:32 --label a:es --id {b'one'.hex()}"),
        (os.urandom(32), "--type secrkey --key-type AES:32 --label a:es --id 02"),
        (der, "--type privkey --label rsa --id 03"),
    ]:
        (home / "key").write_bytes(key)
        command = f"{TOOL} --usage-decrypt {flags} --write-object"
        launcher.run([*command.split(), home / "key"], None, **hsm.env)
    return SimpleNamespace(snapshot=snapshot, share=server.shares[0], hsm=hsm, secret=secret, public=private.public_key())


@pytest.fixture
def hsm(source, tmp_path):
    hsm = launcher.SoftHsm(tmp_path / "tokens", tmp_path / "softhsm.conf")
    hsm.copy_from(source.hsm)
    return hsm


@pytest.fixture
def dry_run(source, hsm, tmp_path):
    """Each test has its own token and PIN guard."""

    def encrypt(form, plaintext):
        if form == "oaep":
            return field(1, source.public.encrypt(plaintext, padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)))
        nonce = os.urandom(12)
        ciphertext = AESGCM(source.secret).encrypt(nonce, plaintext, None)
        return field(1, ciphertext) + field(2, nonce) if form == "iv" else field(1, nonce + ciphertext)

    def run(form, key_id, *flags, pin=PIN, **env):
        change = with_seal("pkcs11", source.share, lambda plaintext: encrypt(form, plaintext) + field(5, field(3, key_id.encode())))
        snapshot = repacked(source.snapshot, tmp_path / "hsm.snap", change)
        config = tmp_path / "seal.hcl"
        config.write_text(stanza("pkcs11", lib=launcher.SOFTHSM, token_label="bao", pin=pin, key_label="newer", key_id="text", rsa_oaep_hash="sha1"))
        flags = ["-dry-run", "-format=json", f"-from-seal={config}", *flags]
        return run_import(Vault(f"http://127.0.0.1:{free_port()}"), snapshot, [], *flags, HOME=str(tmp_path), **hsm.env, **env)

    return run


@pytest.mark.parametrize(("form", "key_id"), [("iv", "a:es:6f6e65"), ("prefix", "a:es:0x6f6e65"), ("prefix", ":one"), ("oaep", "rsa:")])
def test_each_form_opens_with_the_key_that_it_names(dry_run, form, key_id):
    done = dry_run(form, key_id)
    assert_opens(done)
    assert any("constructed data" in finding["reason"] for finding in json.loads(done.stdout)["findings"])


def test_a_key_that_does_not_open_it_is_named(dry_run):
    assert_refused(dry_run("iv", "gone:"), "no key labeled `gone`")
    assert_refused(dry_run("iv", "a:es:"), "2 keys")
    assert_refused(dry_run("iv", "a:es:02"), "did not decrypt")
    assert_refused(dry_run("oaep", "rsa:", BAO_HSM_RSA_OAEP_HASH="sha256"), "rsa_oaep_hash")
    assert_refused(dry_run("iv", "label"), "Vault Enterprise")


def test_a_rejected_pin_is_not_tried_again(dry_run, hsm):
    assert_refused(dry_run("oaep", "rsa:", VAULT_HSM_PIN="of-the-target"), "no PIN was tried")
    assert_refused(dry_run("oaep", "rsa:", pin="other-pin"), "with -reset-pin-guard")
    # From now on, an attempt with that PIN would succeed.
    launcher.run([*TOOL.split(), "--change-pin", "--new-pin", "other-pin"], None, **hsm.env)
    assert_refused(dry_run("oaep", "rsa:", pin="other-pin"), "PIN is not tried")
    assert_opens(dry_run("oaep", "rsa:", "-reset-pin-guard", pin="other-pin"))
