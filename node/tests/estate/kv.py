"""The KV engines."""

import hashlib

from harness import LONG, PLAIN, S, case, check, fields, fill, get, moment, mount, names, put, refused, same, view

ODD = "odd/with space/ünï+%41#?"
BIG = {"blob": hashlib.shake_128(b"estate").hexdigest(100_000)}


def version(name, at):
    return get("kv2/data/" + name, query=f"?version={at}")["data"]


@fill
def _():
    mount("kv1", "kv")
    mount("kv2", "kv", options={"version": "2"})
    mount("sealed", "kv", seal_wrap=True)
    for path in ("kv1/app/db", "kv1/app/forbidden", "kv1/" + ODD, "sealed/key"):
        put(path, **PLAIN)
    put("kv1/big", **BIG)
    put("kv2/config", max_versions=15)
    put("kv2/metadata/app/pruned", max_versions=2)
    put("kv2/metadata/app/expiring", delete_version_after=f"{LONG}s")
    for name, count in (("app/history", 4), ("app/oops", 2), ("app/pruned", 17), ("app/expiring", 1), (ODD, 1)):
        for at in range(1, count + 1):
            put("kv2/data/" + name, data={**PLAIN, "v": at})
    put("kv2/delete/app/history", versions=[2])
    put("kv2/destroy/app/history", versions=[3])
    put("kv2/delete/app/oops", versions=[2])
    put("kv2/metadata/app/history", custom_metadata={"owner": "payments"}, cas_required=True)


def times(name, which):
    return {at: moment(one[which]) for at, one in get("kv2/metadata/" + name)["versions"].items()}


case("kv1_secret", lambda: same(get("kv1/app/db"), PLAIN))
case("kv1_odd_name", lambda: same(get("kv1/" + ODD), PLAIN))
case("kv1_large_secret", lambda: same(get("kv1/big"), BIG))
case("kv2_current_version", lambda: same(version("app/history", 0), {**PLAIN, "v": 4}))
case("kv2_pinned_version", lambda: same(version("app/history", 1), {**PLAIN, "v": 1}))
case("kv2_odd_name", lambda: same(version(ODD, 1)["v"], 1))
case("kv2_deleted_and_destroyed_stay_hidden", lambda: (version("app/history", 1), [refused(lambda at=at: version("app/history", at)) for at in (2, 3)]))
view("kv2_listing", lambda: names("kv2/metadata/app"))
view("kv2_pruned_numbers", lambda: sorted(times("app/pruned", "created_time")))
view("kv2_created_times", lambda: times("app/history", "created_time"))
view("kv2_deletion_times", lambda: times("app/history", "deletion_time"))
view("kv2_scheduled_deletion", lambda: times("app/expiring", "deletion_time"))
fields("kv2_metadata", "kv2/metadata/app/history", "custom_metadata cas_required current_version max_versions")
fields("kv2_config", "kv2/config", "max_versions")
fields("mount_tuning", "sys/mounts/kv2/tune", "description max_lease_ttl options")
view("mount_seal_wrapped", lambda: [get("sealed/key"), get("sys/mounts")["sealed/"]["seal_wrap"]])


@check
def kv2_undelete():
    put("kv2/undelete/app/oops", versions=[2])
    same(version("app/oops", 2)["v"], 2)
    put("kv2/delete/app/oops", versions=[2])


@fill
def _():
    # Mounts that were changed after they had data.
    for path in ("upgraded", "wrapped-later", "before-move"):
        mount(path, "kv")
        put(path + "/key", **PLAIN)
    put("sys/mounts/upgraded/tune", options={"version": "2"})
    put("sys/mounts/wrapped-later/tune", seal_wrap=True)
    S["move"] = put("sys/remount", **{"from": "before-move", "to": "moved"})["migration_id"]
    mount("sealed2", "kv", options={"version": "2"}, seal_wrap=True)
    put("sealed2/data/key", data=PLAIN)


case("kv1_upgraded_to_kv2", lambda: same(get("upgraded/data/key")["data"], PLAIN))
case("kv1_seal_wrapped_later", lambda: same(get("wrapped-later/key"), PLAIN))
case("kv1_moved", lambda: same(get("moved/key"), PLAIN))
case("kv2_seal_wrapped", lambda: same(get("sealed2/data/key")["data"], PLAIN))
view("remount_status", lambda: get("sys/remount/status/" + S["move"]))
