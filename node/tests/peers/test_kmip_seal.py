"""The kmip seal against PyKMIP's server. STRONGROOM_TEST_PYKMIP is the `bin` folder of its environment."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from importing import raft_server
from servers import Refused, Server, free_port, listens, make_certificates, wait_for
from test_import_seals import assert_opens, assert_refused, dry_run, filled_snapshot, stanza

CLIENT = """
import os, sys
from kmip.core.enums import CryptographicAlgorithm, CryptographicUsageMask as Usage, RevocationReasonCode
from kmip.pie.client import ProxyKmipClient
from kmip.pie.objects import SymmetricKey

port, tls, action, *arguments = sys.argv[1:]
files = {"cert": f"{tls}/server.pem", "key": f"{tls}/server-key.pem", "ca": f"{tls}/ca.pem"}
with ProxyKmipClient("127.0.0.1", int(port), **files, ssl_version="PROTOCOL_TLSv1_2", config_file="/dev/null") as client:
    if action == "create":
        for kind in arguments:
            usages = [Usage.ENCRYPT] if kind == "encrypt-only" else [Usage.ENCRYPT, Usage.DECRYPT]
            key = client.register(SymmetricKey(CryptographicAlgorithm.AES, 256, os.urandom(32), usages))
            if kind != "pre-active":
                client.activate(key)
            print(key)
    else:
        client.revoke(RevocationReasonCode.CESSATION_OF_OPERATION, *arguments)
        client.destroy(*arguments)
"""


class PyKmip:
    """One certificate serves the server and its client. The keys survive a restart."""

    def __init__(self, home):
        self.home, self.port, self.bin = home, free_port(), Path(os.environ["STRONGROOM_TEST_PYKMIP"])
        make_certificates(home, days=7)
        (home / "policies").mkdir()
        files = {"certificate": "server.pem", "key": "server-key.pem", "ca": "ca.pem", "database": "keys.db", "policy": "policies"}
        paths = "".join(f"{name}_path={home}/{file}\n" for name, file in files.items())
        (home / "server.conf").write_text(f"[server]\nhostname=127.0.0.1\nport={self.port}\nauth_suite=TLS1.2\n{paths}")

    def start(self):
        # In a process group of its own, because it starts two more processes.
        command = [self.bin / "pykmip-server", "-f", self.home / "server.conf", "-l", self.home / "log"]
        self.process = subprocess.Popen(command, start_new_session=True)
        wait_for(lambda: listens(self.port))

    def stop(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
        wait_for(lambda: not listens(self.port))

    def client(self, *arguments):
        return subprocess.check_output([self.bin / "python", "-W", "ignore", "-c", CLIENT, str(self.port), self.home, *arguments], text=True).split()

    def settings(self, key, **more):
        files = {"client_cert": f"{self.home}/server.pem", "client_key": f"{self.home}/server-key.pem", "ca_cert": f"{self.home}/ca.pem"}
        return {"endpoint": f"127.0.0.1:{self.port}", "kms_key_id": key, **files, **more}

    def seal(self, key, **more):
        return {"kmip": self.settings(key, **more)}


@pytest.fixture(scope="module")
def kms(tmp_path_factory):
    if "STRONGROOM_TEST_PYKMIP" not in os.environ:
        pytest.skip("STRONGROOM_TEST_PYKMIP is not set")
    server = PyKmip(tmp_path_factory.mktemp("pykmip"))
    try:
        server.start()
        kinds = ["active", "first", "second", "third", "pre-active", "encrypt-only"]
        server.keys = dict(zip(kinds, server.client("create", *kinds), strict=True))
        yield server
    finally:
        server.stop()


def is_active(vault):
    return vault.http("GET", "/v1/sys/health").status_code == 200


def write_secret(vault):
    wait_for(lambda: is_active(vault))
    vault.write("sys/mounts/kv", type="kv", seal_wrap=True)
    vault.write("kv/a", value="1")


def assert_readable(vault):
    wait_for(lambda: is_active(vault))
    assert vault.read("kv/a") == {"value": "1"}


def keys(vault):
    try:
        return {key["label"]: (key["type"], key["may_destroy"]) for key in vault.read("sys/sealwrap/keys")["keys"]}
    except Refused:
        return {}


def is_migrated(vault, seal):
    if not is_active(vault):
        return False
    rewrap = vault.read("sys/sealwrap/rewrap")
    return rewrap["fully_wrapped"] and [key["type"] for key in rewrap["seal_keys"] if key["state"] == "active"] == [seal]


@pytest.mark.full_tier
def test_a_node_waits_for_the_server_and_changes_its_key(kms, tmp_path):
    first, second, third = (kms.keys[name] for name in ["first", "second", "third"])
    server = Server(tmp_path / "one", seal=kms.seal(first))
    with server.started() as vault:
        with pytest.raises(Refused, match=r"400 .*needs feature level 4"):
            vault.write("sys/init", recovery_shares=1, recovery_threshold=1, feature_level=3)
        write_secret(vault.init())
        status = vault.ask("GET", "sys/seal-status")
        assert (status["type"], status["recovery_seal"]) == ("kmip", True)
        # The client certificate expires soon.
        assert f"{kms.home}/server.pem" in vault.cli("operator", "check").stdout
        kms.stop()
        vault.write("kv/b", value="2")

    server.configure(seal=kms.seal(second))
    with server.started("the server is unreachable") as vault:
        assert vault.ask("GET", "sys/seal-status")["sealed"]
        kms.start()
        assert_readable(vault)
        wait_for(lambda: keys(vault) == {f"kmip:{first}": ("kmip", True), f"kmip:{second}": ("kmip", False)})

    kms.client("destroy", first)
    with server.started() as vault:
        assert_readable(vault)
        # A running node outlives its key.
        kms.client("destroy", second)
        server.configure(seal=kms.seal(third))
        os.kill(server.pid, signal.SIGHUP)
        wait_for(lambda: keys(vault).get(f"kmip:{third}") and keys(vault).get(f"kmip:{second}", ("kmip", True))[1])
    with server.started() as vault:
        assert_readable(vault)

    kms.client("destroy", third)
    with server.started("the server has no key with this ID", graceful=False) as vault:
        assert vault.ask("GET", "sys/seal-status")["sealed"]


def test_a_cluster_migrates_from_shamir_and_back(kms, tmp_path):
    server, key = Server(tmp_path / "one"), kms.keys["active"]
    with server.started() as vault:
        initialized = vault.write("sys/init", secret_shares=1, secret_threshold=1)
        vault.token, share = initialized["root_token"], initialized["keys"][0]
        vault.write("sys/unseal", key=share)
        write_secret(vault)

    server.configure(seal=kms.seal(key))
    with server.started() as vault:
        vault.write("sys/unseal", key=share, migrate=True)
        wait_for(lambda: is_migrated(vault, "kmip"))
    with server.started() as vault:
        assert_readable(vault)

    server.configure(seal=kms.seal(key, disabled=True))
    with server.started() as vault:
        vault.write("sys/unseal", key=share, migrate=True)
        wait_for(lambda: is_migrated(vault, "shamir"))
        assert_readable(vault)


def test_errors_name_their_cause(kms, tmp_path):
    other = tmp_path / "other"
    make_certificates(other)
    server, key = Server(tmp_path / "one"), kms.keys["active"]
    for seal, expected in [
        (kms.seal(key, server_name="localhost", tls12_ciphers="TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"), "encrypts and decrypts"),
        (kms.seal("999"), "the server has no key with this ID"),
        (kms.seal(kms.keys["pre-active"]), "its state is Pre-Active"),
        (kms.seal(kms.keys["encrypt-only"]), "does not decrypt its own ciphertext"),
        (kms.seal(key, ca_cert=f"{other}/ca.pem"), "invalid peer certificate"),
        (kms.seal(key, server_name="kms.example.org"), "invalid peer certificate"),
        (kms.seal(key, client_cert=f"{other}/server.pem", client_key=f"{other}/server-key.pem"), "the client certificate"),
        (kms.seal(key, tls12_ciphers="TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"), "cipher suite"),
    ]:
        server.configure(seal=seal)
        output = subprocess.run(server.command("operator", "diagnose"), env={}, capture_output=True, text=True, check=False).stdout
        assert expected in " ".join(output.split()), output


@pytest.mark.full_tier
def test_a_snapshot_of_openbao_opens(kms, tmp_path):
    settings = kms.settings(kms.keys["active"])
    with raft_server("openbao", stanza("kmip", **settings)) as source:
        snapshot = filled_snapshot(source, tmp_path)
    # The snapshot names its key.
    assert_opens(dry_run(snapshot, seal=stanza("kmip", **settings | {"kms_key_id": "999"})))
    assert_refused(dry_run(snapshot, seal=stanza("kmip", **settings | {"endpoint": f"127.0.0.1:{free_port()}"})), "unreachable")
