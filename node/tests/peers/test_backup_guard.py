"""A restore relies on the continuous backup only if the bucket has all changes."""

import requests
from servers import wait_for
from test_continuous_backup import applied, catch_up, start, status
from test_retention import S3Bucket, changing_listings, faulty, vault  # noqa: F401
from test_snapshot_buckets import save

# Fixtures are imported.
# ruff: noqa: F811


def restore(vault, snapshot):
    return requests.post(f"{vault.address}/v1/sys/storage/raft/snapshot", snapshot, headers={"X-Vault-Token": vault.token}, timeout=120)


def test_a_write_during_the_last_listing_is_backed_up(vault):
    with faulty(S3Bucket) as bucket:
        start(vault, bucket.fields(), interval="1h")
        snapshot, timeline, indexes = save(vault), status(vault)["timeline"], []

        def write(listing):
            if status(vault)["timeline"] == timeline:
                vault.write("kv/late", value="during a listing")
                indexes.append(applied(vault))
            return listing

        bucket.fault = changing_listings(write)
        restore(vault, snapshot).raise_for_status()
        wait_for(lambda: (now := status(vault))["timeline"] != timeline and now["chains"] and now["restorable_ranges"])
        [before] = [found for found in status(vault)["restorable_ranges"] if found["timeline"] == timeline]
        assert indexes and before["until_index"] >= max(indexes)


def test_a_restore_is_refused_if_the_replacement_of_a_chain_is_corrupt(vault):
    def truncate(request, reply):
        if request.command == "PUT":
            request.body = request.body[:-10]
        return reply()

    with faulty(S3Bucket) as bucket:
        start(vault, bucket.fields())
        snapshot = save(vault)
        vault.write("kv/late", value="in no backup")
        catch_up(vault)
        bucket.fault = truncate
        del bucket.stored[min(key for key in bucket.objects() if key.endswith(".changes"))]

        refused = restore(vault, snapshot)
        assert refused.status_code == 400 and "lacks the latest changes" in refused.text
        assert vault.read("kv/late") == {"value": "in no backup"}
