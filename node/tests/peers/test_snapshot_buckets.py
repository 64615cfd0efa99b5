"""Scheduled snapshots in object storage."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from uuid import uuid4

import pytest
import requests
from object_stores import SECRET_KEY, AzureContainer, GcsBucket, Proxy, private_ca, s3_server
from servers import Refused, Server, dev_server, wait_for
from test_awskms import REGION, aws, create_key, keys, kms  # noqa: F401

AUTO = "sys/storage/raft/snapshot-auto"
# More than one part of a multipart upload.
LARGE_MIB = 9


@pytest.fixture(scope="module")
def s3():
    with s3_server() as started:
        yield started


@pytest.fixture
def bucket(s3):
    with s3.bucket() as created:
        yield created


@pytest.fixture
def proxy(s3):
    with Proxy(s3.url) as started:
        yield started


@contextmanager
def own_server(**env):
    """A restore must not disturb the server that other files share."""
    with dev_server(os.environ["STRONGROOM_BIN"], env) as started:
        started.write("sys/mounts/kv", type="kv")
        yield started
        assert SECRET_KEY not in started.log.read_text()


@pytest.fixture(scope="module")
def vault():
    with own_server() as started:
        yield started


@pytest.fixture(scope="module")
def large():
    with own_server() as started:
        started.values = {f"kv/{number}": os.urandom(1 << 18).hex() for number in range(2 * LARGE_MIB)}
        for path, value in started.values.items():
            started.write(path, value=value)
        yield started


class Schedule:
    """Takes one snapshot at once, and no other unless `interval` is given."""

    def __init__(self, vault, fields, **more):
        self.vault, self.name = vault, uuid4().hex
        self.path, self.fields = f"{AUTO}/config/{self.name}", {"interval": "1h", "path_prefix": "site/a", **fields, **more}

    def __enter__(self):
        self.update()
        return self

    def __exit__(self, *_):
        self.vault.ask("DELETE", self.path)

    def update(self, **changes):
        self.fields |= changes
        self.vault.write(self.path, **self.fields)

    def status(self):
        return self.vault.read(f"{AUTO}/status/{self.name}")

    def wait(self, condition):
        seen = []
        try:
            wait_for(lambda: seen.append(self.status()) or condition(seen[-1]))
        except AssertionError:
            pytest.fail(f"the status is still {seen[-1]}")
        return seen[-1]

    def first_attempt(self):
        return self.wait(lambda status: status["last_snapshot_end"])

    def saved(self):
        status = self.first_attempt()
        assert (status["last_snapshot_error"], status["consecutive_errors"]) == ("", 0)
        return key_of(status)

    def failed(self):
        status = self.first_attempt()
        assert status["consecutive_errors"] > 0 and status["last_snapshot_url"] == "", status
        return status["last_snapshot_error"]

    def recovered(self):
        status = self.wait(lambda status: status["last_snapshot_url"] and status["consecutive_errors"] == 0)
        assert status["last_snapshot_error"] == ""
        return key_of(status)


def failing_schedules(vault):
    response = requests.get(f"{vault.address}/v1/sys/metrics?format=prometheus", headers={"X-Vault-Token": vault.token}, timeout=60)
    found = re.search(r"^strongroom_snapshot_schedules_failing (\S+)$", response.text, re.M)
    return found and float(found[1])


def key_of(status):
    found = re.search(r"/(site/a/vault-snapshot-\d+\.snap)$", status["last_snapshot_url"])
    assert found, status
    return found[1]


def old_snapshot(number):
    return f"site/a/vault-snapshot-{1_600_000_000_000_000_000 + number}.snap"


def save(vault):
    response = requests.get(f"{vault.address}/v1/sys/storage/raft/snapshot", headers={"X-Vault-Token": vault.token}, timeout=120)
    assert response.ok, response.text
    return response.content


def restore(vault, snapshot):
    vault.write("kv/later", value="written after the snapshot")
    response = requests.post(f"{vault.address}/v1/sys/storage/raft/snapshot", snapshot, headers={"X-Vault-Token": vault.token}, timeout=120)
    assert response.ok, response.text

    def is_restored():
        with suppress(Refused):
            return "later" not in vault.ask("LIST", "kv/")["data"]["keys"]

    wait_for(is_restored)


def test_a_snapshot_arrives_and_restores(vault, bucket):
    vault.write("kv/a", value="a value in plaintext")
    with Schedule(vault, bucket.fields()) as schedule:
        key = schedule.saved()
        assert bucket.name in schedule.status()["last_snapshot_url"]
        assert bucket.objects() == [key]
        vault.write("kv/a", value="changed")
        restore(vault, bucket.get(key))
        assert vault.read("kv/a") == {"value": "a value in plaintext"}


def test_a_large_snapshot_is_uploaded_in_parts_and_restores(large, bucket, proxy):
    with Schedule(large, bucket.fields(proxy.url), aws_s3_server_side_encryption=True) as schedule:
        key = schedule.saved()
        assert {"1", "2"} <= {request.query.get("partNumber") for request in proxy.requests}
        starts = [request for request in proxy.requests if request.method == "POST" and "uploads" in request.query]
        assert [request.headers.get("x-amz-server-side-encryption") for request in starts] == ["AES256"]
        assert (bucket.objects(), bucket.unfinished_uploads()) == ([key], [])
        large.ask("DELETE", "kv/0")
        restore(large, bucket.get(key))
        assert [path for path, value in large.values.items() if large.read(path)["value"] != value] == []


@pytest.mark.full_tier
def test_retention_reads_every_page_and_deletes_only_its_own_snapshots(vault, bucket, proxy):
    # These share the prefix of the snapshots, sort before them and fill the first page.
    foreign = [f"site/a/vault-snapshot-0-report-{number}" for number in range(1001)]
    foreign += [f"site/a/{name}" for name in ["vault-snapshot-daily-1.snap", "vault-snapshot-1.snap.bak", "vault-snapshot-x.snap", "other-1.snap"]]
    foreign += [f"{folder}vault-snapshot-1.snap" for folder in ["", "site/", "site/ab/", "site/b/", "site/a/below/"]]
    own = [old_snapshot(number) for number in range(5)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: bucket.put(key, b"old"), foreign))
    for key in own:
        bucket.put(key, save(vault))
    with Schedule(vault, bucket.fields(proxy.url), retain=3, delete_earlier_timelines=True) as schedule:
        key = schedule.saved()
    assert bucket.objects() == sorted([*foreign, *own[-2:], key])
    assert any("continuation-token" in request.query for request in proxy.requests)


@pytest.mark.parametrize("outage", ["refused", "503", "cut", "hanging"])
def test_an_outage_is_reported_blocks_nothing_and_ends_by_itself(vault, bucket, proxy, tmp_path, outage):
    bucket.put(old_snapshot(0), save(vault))
    schedule = Schedule(vault, bucket.fields(proxy.url), interval="2s", retain=1, delete_earlier_timelines=True)
    local = Schedule(vault, {"storage_type": "local"}, path_prefix=str(tmp_path))
    try:
        with proxy.outage(outage):
            schedule.update()
            wait_for(lambda: outage == "refused" or proxy.failed)
            vault.write("kv/during", value=outage)
            with local:
                assert local.first_attempt()["last_snapshot_url"].startswith(f"file://{tmp_path}/")
            if outage == "hanging":
                # The local schedule has not waited for the timeout.
                assert schedule.status()["last_snapshot_end"] is None
            else:
                assert bucket.name in schedule.failed()
                wait_for(lambda: failing_schedules(vault) == 1)
            assert bucket.objects() == [old_snapshot(0)]
        schedule.recovered()
        wait_for(lambda: failing_schedules(vault) == 0)
        assert old_snapshot(0) not in bucket.objects()
    finally:
        vault.ask("DELETE", schedule.path)


def test_a_multipart_upload_that_is_cut_is_aborted(large, bucket, proxy):
    with proxy.outage("cut"), Schedule(large, bucket.fields(proxy.url)) as schedule:
        assert bucket.name in schedule.failed()
        assert any("partNumber" in request.query for request in proxy.failed)
        wait_for(lambda: bucket.unfinished_uploads() == [])
        assert bucket.objects() == []


def test_wrong_credentials_are_reported_without_the_secret(vault, s3, bucket):
    with s3.wrong_credentials() as wrong, Schedule(vault, bucket.fields(), **wrong) as schedule:
        error = schedule.failed()
    assert re.search("InvalidAccessKeyId|SignatureDoesNotMatch", error) and bucket.name in error, error
    assert wrong["aws_secret_access_key"] not in error + vault.log.read_text()
    assert bucket.objects() == []


def test_a_missing_bucket_is_named(vault, bucket):
    with Schedule(vault, bucket.fields(), aws_s3_bucket="never-created") as schedule:
        error = schedule.failed()
    # SeaweedFS denies an upload, which would create the bucket.
    code = "NoSuchBucket" if bucket.server.is_moto else "NoSuchBucket|AccessDenied"
    assert "never-created" in error and re.search(code, error) and SECRET_KEY not in error, error


def test_a_read_returns_no_credentials(vault, bucket, proxy):
    token = "the-session-token"
    with Schedule(vault, bucket.fields(proxy.url), aws_session_token=token) as schedule:
        # SeaweedFS rejects a token that it has not issued, so the attempt may fail.
        status, config = schedule.first_attempt(), vault.read(schedule.path)
    assert {request.headers.get("x-amz-security-token") for request in proxy.requests} == {token}
    assert (config["storage_type"], config["aws_s3_bucket"], config["aws_s3_endpoint"]) == ("aws-s3", bucket.name, proxy.url)
    for secret in [SECRET_KEY, token]:
        assert secret not in f"{config} {status} {vault.log.read_text()}"


@pytest.mark.parametrize(
    ("fields", "algorithm", "kms_key"),
    [
        ({}, None, None),
        ({"aws_s3_server_side_encryption": True}, "AES256", None),
        ({"aws_s3_enable_kms": True}, "aws:kms", None),
        ({"aws_s3_enable_kms": True, "aws_s3_kms_key": "alias/backups"}, "aws:kms", "alias/backups"),
    ],
)
def test_server_side_encryption_is_requested(vault, bucket, proxy, fields, algorithm, kms_key):
    with Schedule(vault, bucket.fields(proxy.url), **fields) as schedule:
        # SeaweedFS has no KMS here, so the attempt may fail.
        schedule.first_attempt()
    uploads = [request.headers for request in proxy.requests if request.method == "PUT"]
    sent = {(headers.get("x-amz-server-side-encryption"), headers.get("x-amz-server-side-encryption-aws-kms-key-id")) for headers in uploads}
    assert sent == {(algorithm, kms_key)}


@pytest.mark.parametrize("is_own_ca", [False, True], ids=["issued", "self-signed"])
def test_https_needs_the_private_ca(vault, s3, bucket, tmp_path, is_own_ca):
    ca, tls = private_ca(tmp_path, is_own_ca)
    with Proxy(s3.url, tls) as proxy:
        with Schedule(vault, bucket.fields(proxy.url)) as schedule:
            assert "certificate" in schedule.failed()
        assert proxy.requests == []
        with own_server(SSL_CERT_FILE=str(ca)) as trusting, Schedule(trusting, bucket.fields(proxy.url)) as schedule:
            key = schedule.saved()
    assert bucket.objects() == [key]


def test_a_snapshot_in_a_bucket_keeps_a_seal_key_from_being_destroyed(aws, bucket, tmp_path):  # noqa: F811
    old, new = create_key(aws), create_key(aws)
    kms(aws, "CreateAlias", AliasName="alias/seal", TargetKeyId=old.rpartition("/")[2])
    settings = {"kms_key_id": "alias/seal", "region": REGION, "endpoint": aws.url, "access_key": aws.own[0], "secret_key": aws.own[1]}

    def reasons():
        return [reason for key in vault.read("sys/sealwrap/keys")["keys"] if key["label"] == old for reason in key["reasons"]]

    with Server(tmp_path / "one", seal={"awskms": settings}).started() as vault:
        vault.init()
        wait_for(lambda: keys(vault))
        with Schedule(vault, bucket.fields()) as schedule:
            key = schedule.saved()
            kms(aws, "UpdateAlias", AliasName="alias/seal", TargetKeyId=new.rpartition("/")[2])
            vault.write("sys/rotate/seal")
            wait_for(lambda: (now := reasons()) and {reason["code"] for reason in now} == {"snapshot"} and key in str(now))
            assert keys(vault)[old] == ("awskms", "decrypt-only", False)
            # Retention replaces it with a snapshot that needs only the new key.
            schedule.update(interval="2s")
            wait_for(lambda: keys(vault)[old] == ("awskms", "decrypt-only", True))
            assert key not in bucket.objects()


@pytest.mark.parametrize("kind", [GcsBucket, AzureContainer])
def test_other_clouds_write_list_and_delete(vault, kind):
    vault.write("kv/a", value=kind.__name__)
    with kind().serving() as bucket:
        foreign = ["site/a/other-1.snap", "site/a/report", "site/ab/vault-snapshot-1.snap"]
        for key in [*foreign, *map(old_snapshot, range(4))]:
            bucket.put(key, save(vault))
        with Schedule(vault, bucket.fields(), retain=2, delete_earlier_timelines=True) as schedule:
            key = schedule.saved()
            assert bucket.objects() == sorted([*foreign, old_snapshot(3), key])
            assert bucket.secret not in f"{vault.read(schedule.path)} {vault.log.read_text()}"
            restore(vault, bucket.get(key))
            assert vault.read("kv/a") == {"value": kind.__name__}
