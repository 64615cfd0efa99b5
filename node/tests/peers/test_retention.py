"""Retention and restores with a bucket that misbehaves; backups and expiry with a clock that steps."""

import os
import subprocess
from base64 import b64encode
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

import pytest
from object_stores import AzureContainer, GcsBucket
from servers import Refused, Server, wait_for
from test_continuous_backup import BACKUP, catch_up, events, start, status, succeeded, write_and_tell_time
from test_snapshot_buckets import AUTO, Schedule, key_of, old_snapshot, own_server, save

DAY = 24 * 3600
HTML = b"<html><head><title>Maintenance</title></head><body>Back soon</body></html>"


class S3Bucket(GcsBucket):
    """S3 lists like the XML API of Google Cloud Storage."""

    scheme = "AWS4-HMAC-SHA256"

    def fields(self):
        keys = {"aws_access_key_id": "id", "aws_secret_access_key": "secret"}
        return {"storage_type": "aws-s3", "aws_s3_bucket": self.name, "aws_s3_endpoint": self.url, "aws_s3_region": "r", **keys}


@contextmanager
def faulty(kind):
    """A bucket whose `fault(request, reply)` can replace a reply. `reply()` executes the request."""

    class Faulty(kind):
        fault = None

        def handle(self, client):
            execute = super().handle
            return self.fault(client, lambda: execute(client)) if self.fault else execute(client)

    with Faulty().serving() as bucket:
        yield bucket


def changing_listings(change):
    def fault(request, reply):
        code, body, headers = reply()
        is_listing = "list-type=2" in request.path or "comp=list" in request.path
        return code, change(body) if is_listing else body, headers

    return fault


def without_token(body):
    for name in [b"NextContinuationToken", b"NextMarker"]:
        body = body.replace(name, b"Other")
    return body


@pytest.fixture
def vault():
    with own_server() as started:
        yield started


@pytest.mark.parametrize("kind", [S3Bucket, GcsBucket, AzureContainer])
@pytest.mark.parametrize(("change", "error"), [(lambda _: HTML, "not a listing"), (without_token, "incomplete")], ids=["html", "truncated"])
def test_a_schedule_refuses_an_incomplete_listing(vault, kind, change, error):
    with faulty(kind) as bucket:
        for number in range(3):
            bucket.put(old_snapshot(number), save(vault))
        before, bucket.fault = bucket.objects(), changing_listings(change)
        with Schedule(vault, bucket.fields()) as schedule:
            assert error in schedule.failed()
        assert bucket.objects() == before


def test_a_restore_refuses_an_incomplete_listing(vault):
    with faulty(S3Bucket) as bucket:
        start(vault, bucket.fields())
        for name in "abcd":
            vault.write(f"kv/events/{name}", value=name)
            catch_up(vault)
        vault.ask("DELETE", f"{BACKUP}/config")
        bucket.fault = changing_listings(without_token)
        options = [f"-from-option={name}={value}" for name, value in bucket.fields().items() if name not in ("storage_type", "aws_s3_bucket")]
        done = vault.cli("operator", "raft", "snapshot", "restore", f"-from=s3://{bucket.name}/site/a", *options, AWS_EC2_METADATA_DISABLED="true")
        assert done.returncode != 0 and "incomplete" in done.stderr, done
        assert events(vault) == list("abcd")


@pytest.mark.full_tier
def test_a_refused_deletion_is_repeated_without_another_snapshot(vault):
    with faulty(S3Bucket) as bucket:
        old = [old_snapshot(number) for number in range(3)]
        for key in old:
            bucket.put(key, save(vault))
        bucket.fault = lambda request, reply: (403, b"", {}) if request.command == "DELETE" else reply()
        with Schedule(vault, bucket.fields(), interval="24h", retain=3) as schedule:
            failed = schedule.first_attempt()
            bucket.fault = None
            assert "could not be deleted" in failed["last_snapshot_error"] and failed["consecutive_errors"] == 1
            recovered = schedule.recovered()
            assert bucket.objects() == [*old[1:], recovered]
            assert key_of(failed) == recovered
            assert schedule.status()["next_snapshot_start"] == failed["next_snapshot_start"]


def test_a_key_is_kept_while_its_snapshots_are_unknown(tmp_path):
    def stanza(**keys):
        return 'seal "static" {\n' + "".join(f'{name}_key_id = "{key}"\n{name}_key = "{key * 64}"\n' for name, key in keys.items()) + "}"

    def wait_reason(code):
        def codes():
            try:
                keys = vault.read("sys/sealwrap/keys")["keys"]
            except Refused:
                return None
            return {reason["code"] for key in keys if key["label"] == "a" for reason in key["reasons"]} & {"snapshot", "snapshot_unknown"}

        wait_for(lambda: codes() == {code})

    with faulty(S3Bucket) as bucket:
        with Server(tmp_path / "one", hcl=stanza(current="a")).started() as vault:
            token = vault.init().token
            wait_for(lambda: not vault.ask("GET", "sys/seal-status")["sealed"])
            with Schedule(vault, bucket.fields()) as schedule:
                schedule.saved()
        bucket.fault = lambda request, reply: reply() if "?" in request.path else (404, b"", {})
        with Server(tmp_path / "one", hcl=stanza(current="b", previous="a")).started() as vault:
            vault.token = token
            wait_reason("snapshot_unknown")
            bucket.fault = None
            wait_reason("snapshot")
            bucket.fault = changing_listings(lambda _: HTML)
            wait_reason("snapshot_unknown")
            bucket.fault = None

            damaged = vault.home / "data/snapshot-buckets.json"
            damaged.write_text("damaged")
            with Schedule(vault, bucket.fields(), file_prefix="other") as schedule:
                assert schedule.first_attempt()["last_snapshot_error"] == ""
            assert damaged.read_text() == "damaged"
            wait_reason("snapshot_unknown")
            damaged.unlink()
            wait_reason("snapshot")


@pytest.fixture
def stepping(tmp_path):
    """A server, and a function that sets its wall clock to an offset in seconds from the real time."""
    offset = tmp_path / "offset"

    def step(by):
        (tmp_path / "next").write_text(str(by))
        os.replace(tmp_path / "next", offset)

    step(0)
    library = tmp_path / "stepping_clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("stepping_clock.c")], check=True)
    with own_server(LD_PRELOAD=str(library), CLOCK_OFFSET_FILE=str(offset)) as vault:
        yield vault, step


@pytest.mark.parametrize("by", [pytest.param(20 * DAY, marks=pytest.mark.full_tier), -20 * DAY])
def test_a_schedule_goes_on_after_a_clock_step(stepping, tmp_path, by):
    vault, step = stepping
    with Schedule(vault, {"storage_type": "local"}, path_prefix=str(tmp_path), interval="2s") as schedule:
        url = schedule.first_attempt()["last_snapshot_url"]
        for offset in [by, by, 0, 0]:
            step(offset)
            url = schedule.wait(lambda now, last=url: now["last_snapshot_url"] != last)["last_snapshot_url"]
        # The schedule keeps running: a change of it would cancel the retention of an attempt in flight.
        wait_for(lambda: [f"file://{file}" for file in tmp_path.glob("*.snap")] == [vault.read(f"{AUTO}/status/{schedule.name}")["last_snapshot_url"]])


@pytest.mark.parametrize("by", [3600, 20 * DAY])
def test_a_clock_step_is_reported_and_no_time_after_it_is_guessed(stepping, tmp_path, by):
    vault, step = stepping

    def restore(until):
        return vault.cli("operator", "raft", "snapshot", "restore", f"-from={tmp_path}", f"-until={until}")

    start(vault, {"storage_type": "local"}, path_prefix=str(tmp_path))
    before = write_and_tell_time(vault, "a")
    write_and_tell_time(vault, "b")
    chain = catch_up(vault)["chain"]
    step(by)
    catch_up(vault)
    if by > vault.read(f"{BACKUP}/config")["base_interval"]:
        # The step has made a new chain due. If its base got the correct time, it would end the error.
        wait_for(lambda: status(vault)["chain"] != chain)
    step(0)
    wanted = write_and_tell_time(vault, "c")
    write_and_tell_time(vault, "d")
    catch_up(vault)

    refused = restore(wanted)
    assert refused.returncode != 0 and "a clock was wrong" in refused.stderr, refused
    wait_for(lambda: status(vault)["failing"] and "ahead of the leader's clock" in status(vault)["last_error"])
    assert events(vault) == list("abcd")
    succeeded(restore(before))
    assert events(vault) == ["a"]


def is_download(request):
    return request.command == "GET" and "?" not in request.path


def test_a_bucket_with_object_lock_gets_checksums(vault):
    def fault(request, reply):
        checksum = b64encode(sha256(request.body).digest()).decode()
        if request.command == "PUT" and request.headers.get("x-amz-checksum-sha256") != checksum:
            return 400, b"<Error><Code>InvalidRequest</Code></Error>", {}
        return reply()

    with faulty(S3Bucket) as bucket:
        bucket.fault = fault
        with Schedule(vault, bucket.fields()) as schedule:
            assert [schedule.saved()] == bucket.objects()
        start(vault, bucket.fields())
        assert catch_up(vault)["last_error"] == ""


def test_a_snapshot_that_is_damaged_on_the_way_supersedes_nothing(vault):
    def fault(request, reply):
        if request.command == "PUT":
            request.body = request.body[:-100]
        return reply()

    with faulty(S3Bucket) as bucket:
        bucket.put(old_snapshot(0), save(vault))
        bucket.fault = fault
        with Schedule(vault, bucket.fields(), retain=1) as schedule:
            assert "was damaged when it was read back" in schedule.first_attempt()["last_snapshot_error"]
        assert old_snapshot(0) in bucket.objects()


def test_an_older_snapshot_that_is_damaged_does_not_count(vault):
    with faulty(S3Bucket) as bucket:
        for number in range(2):
            bucket.put(old_snapshot(number), save(vault))
        bucket.put(old_snapshot(2), save(vault)[:-100])
        with Schedule(vault, bucket.fields(), retain=2) as schedule:
            first = schedule.first_attempt()
        assert f"{Path(old_snapshot(2)).name} is kept" in first["last_snapshot_error"]
        assert bucket.objects() == [old_snapshot(1), old_snapshot(2), key_of(first)]


def test_a_bucket_that_loses_every_upload_is_reported(vault):
    with faulty(S3Bucket) as bucket:
        bucket.fault = lambda request, reply: (200, b"", {"ETag": '"1"'}) if request.command == "PUT" else reply()
        vault.write(f"{BACKUP}/config", path_prefix="site/a", **bucket.fields())
        wait_for(lambda: (now := status(vault))["failing"] and "is missing" in now["last_error"] and not now["chain"])


def test_a_missing_read_permission_is_reported_at_once(vault):
    with faulty(S3Bucket) as bucket:
        bucket.fault = lambda request, reply: (403, b"", {}) if is_download(request) else reply()
        with Schedule(vault, bucket.fields()) as schedule:
            assert "could not be read back" in schedule.first_attempt()["last_snapshot_error"]
        start(vault, bucket.fields())
        wait_for(lambda: "could not be read back" in status(vault)["last_error"])
        bucket.fault = None
        wait_for(lambda: (now := status(vault))["verified_index"] and not now["failing"])


def test_a_lower_retain_frees_a_full_destination(vault):
    def bases():
        return [key for key in bucket.objects() if "backup-base-" in key]

    with faulty(S3Bucket) as bucket:
        start(vault, bucket.fields(), base_interval="1s", retain=100)
        wait_for(lambda: len(bases()) >= 5)
        bucket.fault = lambda request, reply: (403, b"", {}) if request.command == "PUT" and len(bases()) > 3 else reply()
        vault.write("kv/a", value="needs space")
        start(vault, bucket.fields(), retain=2)
        # The last base may be newer than the chain that is continued.
        assert catch_up(vault)["chains"] in (2, 3)


def test_a_rejected_token_is_replaced(vault):
    with faulty(GcsBucket) as bucket:
        tokens = []

        def fault(request, reply):
            if request.path == "/token":
                tokens.append(request)
            elif len(tokens) == 1:
                return 401, b"", {}
            return reply()

        bucket.fault = fault
        start(vault, bucket.fields())
        assert len(tokens) == 2


def test_a_token_survives_a_forward_step_that_is_corrected(stepping):
    vault, step = stepping

    def create(ttl: str) -> str:
        return str(vault.write("auth/token/create", ttl=ttl, policies=["default"])["auth"]["client_token"])

    def look_up(token: str) -> int:
        return int(vault.http("GET", "/v1/auth/token/lookup-self", headers={"X-Vault-Token": token}).status_code)

    token = create("1h")
    step(DAY)
    assert look_up(token) == 403
    # A namespace is deleted at the end of a sweep.
    for _ in range(2):
        vault.write("sys/namespaces/brief")
        vault.ask("DELETE", "sys/namespaces/brief")
        wait_for(lambda: vault.http("GET", "/v1/sys/namespaces/brief", headers={"X-Vault-Token": vault.token}).status_code == 404)
    step(0)
    assert look_up(token) == 200
