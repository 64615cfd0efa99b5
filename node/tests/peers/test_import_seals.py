"""`operator import -dry-run` opens snapshots of real servers with each seal, and says why it cannot open others."""

import base64
import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
import requests
from importing import Source, empty_target, raft_server, run_import
from servers import Vault, free_port, running

STATIC_KEY = "ab" * 32


def stanza(kind, **settings):
    return f'seal "{kind}" {{\n' + "".join(f'  {name} = "{value}"\n' for name, value in settings.items()) + "}\n"


def dry_run(snapshot, shares=(), seal=None, target=None, **env):
    flags = ["-dry-run", "-format=json"]
    if seal is not None:
        config = snapshot.with_suffix(".hcl")
        config.write_text(seal)
        flags.append(f"-from-seal={config}")
    return run_import(target or Vault(f"http://127.0.0.1:{free_port()}", "target-token"), snapshot, shares, *flags, **env)


def assert_opens(done):
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["mounts"]["kv/"]["converted"] == 2


def assert_refused(done, *expected):
    assert done.returncode == 1, done.stdout + done.stderr
    assert all(text in done.stderr for text in expected), done.stderr


def filled_snapshot(source, folder):
    """Has a secret in each of two key terms."""
    source.write("sys/mounts/kv", type="kv")
    source.write("kv/old", value="1")
    source.write("sys/rotate")
    source.write("kv/new", value="2")
    return source.save_snapshot(folder / "source.snap")


def rekey(source, shares, threshold):
    path, settings = "sys/rekey" if source.product == "vault" else "sys/rotate/root", {"secret_shares": shares, "secret_threshold": threshold}
    started = source.write(f"{path}/init", **settings)
    for share in source.shares:
        done = source.write(f"{path}/update", key=share, nonce=started.get("data", started)["nonce"])
    source.shares = done.get("data", done)["keys_base64"][:threshold]


def repacked(snapshot, path, change, new_sums=True):
    """`change` edits the members. It has no key, so `SHA256SUMS.sealed` stays."""
    with tarfile.open(snapshot) as archive:
        members = {member.name: archive.extractfile(member).read() for member in archive}
    change(members)
    if new_sums:
        members["SHA256SUMS"] = "".join(f"{hashlib.sha256(members[name]).hexdigest()}  {name}\n" for name in ["meta.json", "state.bin"]).encode()
    with tarfile.open(path, "w:gz", format=tarfile.USTAR_FORMAT) as archive:
        for name, data in members.items():
            header = tarfile.TarInfo(name)
            header.size = len(data)
            archive.addfile(header, io.BytesIO(data))
    return path


def replacing(name, old, new):
    def change(members):
        assert old in members[name]
        members[name] = members[name].replace(old, new)

    return change


def appending(path, value):
    """A short record whose path sorts last."""
    record = bytes([10, len(path)]) + path + bytes([18, len(value)]) + value
    return lambda members: members.update({"state.bin": members["state.bin"] + bytes([len(record)]) + record})


@pytest.fixture(scope="module", params=["vault", "openbao"])
def shamir(request, tmp_path_factory):
    """Snapshots with their shares: after a rotation, after each of two rekeys, and with an unknown version."""
    folder = tmp_path_factory.mktemp("shamir")
    with raft_server(request.param, "raw_storage_endpoint = true") as source:
        taken = {"rotated": (filled_snapshot(source, folder), source.shares)}
        for name, shares, threshold in [("rekeyed", 5, 3), ("single", 1, 1)]:
            rekey(source, shares, threshold)
            taken[name] = source.save_snapshot(folder / f"{name}.snap"), source.shares
        source.write("sys/raw/core/versions/3.0.0", value='{"Version":"3.0.0"}')
        taken["future"] = source.save_snapshot(folder / "future.snap"), source.shares
    return taken


@pytest.mark.parametrize("name", ["rotated", "rekeyed", "single"])
def test_shares_open_a_snapshot(shamir, name):
    snapshot, shares = shamir[name]
    assert_opens(dry_run(snapshot, shares))
    assert_opens(dry_run(snapshot, [base64.b64decode(share).hex() for share in shares]))


def test_unusable_shares_are_refused(shamir):
    (snapshot, shares), (_, later) = shamir["rotated"], shamir["rekeyed"]
    assert_refused(dry_run(snapshot, later), "unseal keys do not open")
    assert_refused(dry_run(snapshot, shares[:1]), "too few unseal keys", "needs 2")
    assert_refused(dry_run(snapshot, shares[:1] * 2), "already provided")
    assert_refused(dry_run(snapshot, ["no share"]), "key 1 is not valid")
    assert_refused(dry_run(snapshot, seal=stanza("static")), "omit -from-seal")


def test_shares_are_prompted_at_a_terminal(shamir):
    snapshot, (first, second) = shamir["rotated"]
    command = f"{os.environ['STRONGROOM_BIN']} operator import -dry-run"

    def typed(line, *answers):
        terminal = Path(__file__).parents[1] / "docs/terminal.py"
        done = subprocess.run([sys.executable, terminal, line, *answers], capture_output=True, text=True, check=False)
        assert first not in done.stdout
        return done.returncode, done.stdout

    code, shown = typed(f"{command} {snapshot}", first[:-4], first, first, second)
    assert code == 0 and "That key is not valid" in shown and "That key was already provided" in shown, shown
    code, shown = typed(f"{command} {snapshot}", "a", "b", "c")
    assert code == 1 and "unseal key 1 is not valid" in shown, shown
    piped = f"cat {snapshot} | {command} /dev/stdin"
    code, shown = typed(piped, first, second)
    assert code == 0, shown
    detached = subprocess.run(["bash", "-c", piped], start_new_session=True, capture_output=True, text=True, check=False)
    assert_refused(detached, "standard input is the snapshot")


def test_an_unknown_version_is_refused(shamir):
    assert_refused(dry_run(*shamir["future"]), "3.0.0", "not known")


def test_a_damaged_file_is_refused(shamir, tmp_path):
    (snapshot, shares), other = shamir["rotated"], tmp_path / "other.snap"
    whole = snapshot.read_bytes()
    for length in [len(whole) // 2, len(whole) - 1]:
        other.write_bytes(whole[:length])
        assert_refused(dry_run(other), "truncated")
    other.write_bytes(whole + shamir["single"][0].read_bytes())
    assert_refused(dry_run(other), "was appended")
    change = replacing("state.bin", b"/old", b"/olf")
    assert_refused(dry_run(repacked(snapshot, other, change, new_sums=False)), "do not match SHA256SUMS")
    assert_refused(dry_run(repacked(snapshot, other, change), shares), "altered", "SHA256SUMS.sealed")
    assert_refused(dry_run(snapshot, shares, TMPDIR=str(tmp_path / "missing")), "TMPDIR")


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (replacing("meta.json", b'"Version":1', b'"Version":2'), ["archive version 2"]),
        (replacing("meta.json", b"bolt-snapshot", b"2-9-1700000000"), ["Consul"]),
        (replacing("state.bin", b'"type":"shamir"', b'"type":"pkcs11"'), ['"pkcs11" seal']),
        (replacing("state.bin", b'"type":"shamir"', b'"type":"awskms"'), ["seal migration"]),
        (appending(b"zz/secret", b"\x0a\x03abc\x20\x01s"), ["seal-wrapped", '1 in all: "zz/secret"']),
    ],
)
def test_what_cannot_be_imported_is_named_before_shares_are_read(shamir, tmp_path, change, expected):
    assert_refused(dry_run(repacked(shamir["rotated"][0], tmp_path / "other.snap", change)), *expected)


def test_other_files_are_named(tmp_path):
    file = tmp_path / "other.snap"
    file.write_text("no snapshot")
    assert_refused(dry_run(file), "not a Raft snapshot")
    with empty_target() as target:
        Source(target.address, target.token).save_snapshot(file)
    assert_refused(dry_run(file), "operator raft snapshot restore")


def test_a_static_seal_opens_with_its_current_or_previous_key(tmp_path):
    seal = stanza("static", current_key_id="one", current_key=STATIC_KEY)
    with raft_server("openbao", seal) as source:
        snapshot = filled_snapshot(source, tmp_path)
    assert_opens(dry_run(snapshot, seal=seal))
    assert_opens(dry_run(snapshot, seal=stanza("static"), BAO_STATIC_SEAL_CURRENT_KEY_ID="one", BAO_STATIC_SEAL_CURRENT_KEY=STATIC_KEY))
    newer = {"current_key_id": "two", "current_key": "cd" * 32}
    assert_opens(dry_run(snapshot, seal=stanza("static", **newer, previous_key_id="one", previous_key=STATIC_KEY)))
    assert_refused(dry_run(snapshot, seal=stanza("static", **newer)), 'static key "one"')
    assert_refused(dry_run(snapshot, seal=stanza("static", current_key_id="one", current_key="cd" * 32)), "does not open")
    assert_refused(dry_run(snapshot, seal=stanza("transit")), '"static" seal', 'seal "transit"')
    assert_refused(dry_run(snapshot, ["a recovery key"]), "recovery keys", "-from-seal")


@pytest.mark.parametrize("product", ["vault", "openbao"])
def test_a_transit_seal_opens_without_the_targets_variables(product, tmp_path):
    with raft_server(product) as keeper:
        keeper.write("sys/mounts/transit", type="transit")
        keeper.write("transit/keys/seal")
        key = {"mount_path": "transit", "key_name": "seal"}
        seal = stanza("transit", address=keeper.address, token=keeper.token, **key)
        with raft_server(product, seal) as source:
            snapshot = filled_snapshot(source, tmp_path)
        assert_opens(dry_run(snapshot, seal=f'ui = true\nstorage "consul" {{}}\n{seal}', VAULT_NAMESPACE="target"))
        assert_refused(dry_run(snapshot, seal=stanza("transit", **key), target=keeper), "address must be set", "token must be set")
        assert_refused(dry_run(snapshot, seal=seal.replace(keeper.token, "wrong")), "transit seal failed", "403")
        assert_refused(dry_run(snapshot, seal=seal.replace('"seal"', '"other"')), "transit seal failed")
        assert keeper.ask("LIST", "transit/keys")["data"]["keys"] == ["seal"]
    assert_refused(dry_run(snapshot, seal=seal), "transit seal failed", keeper.address)


def test_an_awskms_seal_opens(tmp_path):
    if not os.environ.get("STRONGROOM_TEST_MOTO"):
        pytest.skip("STRONGROOM_TEST_MOTO is not set")
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    with running([os.environ["STRONGROOM_TEST_MOTO"], "-p", str(port)], port):
        headers = {
            "Authorization": "AWS4-HMAC-SHA256 Credential=a/20200101/eu-west-1/kms/aws4_request, SignedHeaders=host, Signature=0",
            "X-Amz-Target": "TrentService.CreateKey",
            "Content-Type": "application/x-amz-json-1.1",
        }
        key = requests.post(url, json={}, headers=headers, timeout=90).json()["KeyMetadata"]["KeyId"]
        seal = stanza("awskms", region="eu-west-1", access_key="a", secret_key="b", kms_key_id=key, endpoint=url)
        with raft_server("vault", seal) as source:
            snapshot = filled_snapshot(source, tmp_path)
        assert_opens(dry_run(snapshot, seal=seal, AWS_EC2_METADATA_DISABLED="true"))
    assert_refused(dry_run(snapshot, seal=seal, AWS_EC2_METADATA_DISABLED="true"), "awskms seal failed to decrypt")


def test_a_namespace_with_its_own_seal_is_reported(tmp_path):
    with raft_server("openbao") as source:
        source.write("sys/namespaces/own", seal=stanza("shamir", shares=1, threshold=1))
        done = dry_run(filled_snapshot(source, tmp_path), source.shares)
    assert done.returncode == 3, done.stdout + done.stderr
    report = json.loads(done.stdout)
    assert [one["subject"] for one in report["findings"] if one["effect"] == "not_imported"] == ["own/"]
    assert report["mounts"]["kv/"]["converted"] == 2
