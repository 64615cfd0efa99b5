"""Many namespaces, each with a KV mount and a secret."""

from collections.abc import Iterator

from ..client import require
from ..meter import Meter
from ..site import Site
from ..step import Kind, Step
from .common import after, create_secret, full_listing, pick, read_policy, read_secret

NAMESPACES = "sys/namespaces"


def steps(site: Site, size: int) -> Iterator[Step]:
    area, names = "namespaces", [f"team-{n}" for n in range(size)]

    def create_all(meter: Meter, _: int) -> None:
        with meter.timed():
            for name in names:
                site.call("POST", f"{NAMESPACES}/{name}")
                create_secret(site, f"{name}/")

    def read(meter: Meter, sample: int) -> None:
        with meter.timed():
            response = site.call("GET", f"{NAMESPACES}/{pick(names, sample)}")
        require(response.data["path"] == f"{pick(names, sample)}/", "another namespace was returned")

    def change(name: str, sample: int) -> None:
        metadata = {"sample": str(sample)}
        response = site.call("PATCH", f"{NAMESPACES}/{name}", {"custom_metadata": metadata})
        require(response.data["custom_metadata"] == metadata, "the namespace was not updated")

    def update(meter: Meter, sample: int) -> None:
        with meter.timed():
            change(pick(names, sample), sample)

    def mount(meter: Meter, sample: int) -> None:
        path = f"{pick(names, sample)}/sys/mounts/new"
        with meter.timed():
            site.call("POST", path, {"type": "kv"})
        site.call("DELETE", path)

    def create(meter: Meter, sample: int) -> None:
        with meter.timed():
            site.call("POST", f"{NAMESPACES}/new-{sample}")

    def delete_all(meter: Meter, _: int) -> None:
        with meter.until_done(lambda: set(site.names(NAMESPACES)).isdisjoint(f"{name}/" for name in names)):
            for name in names:
                site.call("DELETE", f"{NAMESPACES}/{name}")

    yield Step(area, "Create namespaces, each with a mount", Kind.ONCE, size, create_all)
    yield Step(area, "List namespaces", Kind.BULK, size, full_listing(site, NAMESPACES, [f"{name}/" for name in names]))
    yield Step(area, "Read a namespace", Kind.SINGLE, size, read)
    yield Step(area, "Update a namespace", Kind.SINGLE, size, update)
    yield Step(area, "Enable a mount in a namespace", Kind.SINGLE, size, mount)
    site.call("POST", f"{NAMESPACES}/user")
    create_secret(site, "user/")
    site.call("PUT", "user/sys/policies/acl/reader", read_policy("app/secret"))
    request = read_secret(site, site.call("POST", "user/auth/token/create", {"policies": ["reader"]}).token, "user/")
    yield Step(area, "Request in a namespace", Kind.SINGLE, size, request)
    yield Step(area, "Request in a namespace, after another one changed", Kind.SINGLE, size, after(lambda n: change(pick(names, n), -n), request))
    # Deleting each sample's namespace would add background work to the next sample, so they stay, and there are few.
    yield Step(area, "Create a namespace", Kind.SINGLE, size, create, max_samples=20)
    yield Step(area, "Delete namespaces", Kind.ONCE, size, delete_all)
