"""Many ACL policies."""

from collections.abc import Iterator

from ..client import Request, pipeline, require
from ..meter import Meter
from ..site import Site
from ..step import Kind, Step
from .common import after, create_secret, full_listing, pick, read_policy, read_secret

ACL = "sys/policies/acl"


def steps(site: Site, size: int) -> Iterator[Step]:
    area, names = "policies", [f"team-{n}" for n in range(size)]

    def create_all(meter: Meter, _: int) -> None:
        with site.pool() as pool, meter.timed():
            list(pipeline(pool, (Request("PUT", f"{ACL}/{name}", read_policy(f"{name}/*")) for name in names)))

    def read(meter: Meter, sample: int) -> None:
        with meter.timed():
            response = site.call("GET", f"{ACL}/{pick(names, sample)}")
        require(f"{pick(names, sample)}/" in response.data["policy"], "another policy was returned")

    def update(meter: Meter, sample: int) -> None:
        path, body = f"{ACL}/{pick(names, sample)}", read_policy(f"changed-{sample}/*")
        with meter.timed():
            site.call("PUT", path, body)
        require(site.call("GET", path).data["policy"] == body["policy"], "the policy was not updated")

    def create(meter: Meter, sample: int) -> None:
        with meter.timed():
            site.call("PUT", f"{ACL}/new-{sample}", read_policy("new/*"))
        site.call("DELETE", f"{ACL}/new-{sample}")

    def change_other(sample: int) -> None:
        site.call("PUT", f"{ACL}/{pick(names, sample)}", read_policy(f"unrelated-{sample}/*"))

    builtin = site.names(ACL)
    yield Step(area, "Create policies", Kind.ONCE, size, create_all)
    yield Step(area, "List policies", Kind.BULK, size, full_listing(site, ACL, builtin + names))
    yield Step(area, "Read a policy", Kind.SINGLE, size, read)
    yield Step(area, "Update a policy", Kind.SINGLE, size, update)
    yield Step(area, "Create a policy", Kind.SINGLE, size, create)
    create_secret(site)
    site.call("PUT", f"{ACL}/reader", read_policy("app/secret"))
    request = read_secret(site, site.call("POST", "auth/token/create", {"policies": ["reader"]}).token)
    yield Step(area, "Request with a policy", Kind.SINGLE, size, request)
    yield Step(area, "Request with a policy, after another policy changed", Kind.SINGLE, size, after(change_other, request))
