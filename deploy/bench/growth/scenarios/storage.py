"""Operations on all stored data: deleting a mount, rewrap, and snapshots. They use a cluster that another scenario has filled."""

from collections.abc import Iterator

from cluster import wait_for

from ..client import require
from ..meter import DEADLINE, Meter
from ..site import Site
from ..step import Kind, Step
from .common import require_names

SNAPSHOT = "sys/storage/raft/snapshot"


def rotate_barrier_key(site: Site) -> None:
    site.call("POST", "sys/rotate")


def is_rewrapped(site: Site) -> bool:
    return not site.call("GET", "sys/sealwrap/rewrap").data["is_running"]


def delete_mount(site: Site, size: int, mount: str) -> Step:
    def run(meter: Meter, _: int) -> None:
        with meter.until_done(lambda: f"{mount}/" not in site.call("GET", "sys/mounts").data):
            site.call("DELETE", f"sys/mounts/{mount}")
        # No listing reaches the data of a deleted mount, but a rewrap counts every stored value.
        rotate_barrier_key(site)
        wait_for("the rewrap", DEADLINE, lambda: is_rewrapped(site))
        left = site.call("GET", "sys/sealwrap/rewrap").data["entries"]["processed"]
        require(left < 100, f"{left:,} values are still stored")

    return Step("mount", "Delete a mount", Kind.ONCE, size, run)


def rewrap(site: Site, size: int) -> Step:
    def run(meter: Meter, _: int) -> None:
        rotate_barrier_key(site)
        meter.background(lambda: is_rewrapped(site))
        entries = site.call("GET", "sys/sealwrap/rewrap").data["entries"]
        require(entries["succeeded"] >= size and not entries["failed"], f"the rewrap ended with {entries}")

    return Step("rewrap", "Rewrap after a barrier key rotation", Kind.ONCE, size, run)


def snapshots(site: Site, size: int, folder: str, names: list[str]) -> Iterator[Step]:
    snapshot = b""

    def save(meter: Meter, _: int) -> None:
        nonlocal snapshot
        with meter.timed():
            snapshot = site.call("GET", SNAPSHOT).body
        require(len(snapshot) > 256 * size, f"the snapshot has only {len(snapshot):,} bytes")

    def restore(meter: Meter, _: int) -> None:
        site.call("DELETE", f"{folder}/{names[0]}")
        with meter.timed():
            site.call("POST", SNAPSHOT, snapshot)
            # Each node holds requests until it has loaded the restored keys.
            for node in site.cluster.nodes:
                site.cluster.api.call("GET", f"{node.url}/v1/{folder}/{names[0]}", timeout=60)
        require_names(site.names(folder), names)

    yield Step("snapshot", "Save a snapshot", Kind.BULK, size, save)
    yield Step("snapshot", "Restore a snapshot", Kind.BULK, size, restore)
