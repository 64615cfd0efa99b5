"""Entities, and a tenth as many groups. Each group has ten entities, and up to ten groups as members. Then one group with very many subgroups."""

from collections.abc import Iterator

from ..client import Request, pipeline, require
from ..meter import Meter
from ..site import Site
from ..step import Kind, Step
from .common import Run, after, create_secret, full_listing, pick, read_policy, read_secret

AREA = "identity"
MEMBERS = 10
# Groups between the user and its policy, at both sizes.
DEPTH = 5


def nested_user(site: Site) -> str:
    """Returns the token of an entity that may read the secret only through nested groups."""
    create_secret(site)
    site.call("PUT", "sys/policies/acl/reader", read_policy("app/secret"))
    site.call("POST", "sys/auth/approle", {"type": "approle"})
    site.call("POST", "auth/approle/role/user", {"token_ttl": "24h"})
    role_id = site.call("GET", "auth/approle/role/user/role-id").data["role_id"]
    secret_id = site.call("POST", "auth/approle/role/user/secret-id", {}).data["secret_id"]
    token = site.call("POST", "auth/approle/login", {"role_id": role_id, "secret_id": secret_id}, "").token
    require(site.call("GET", "app/secret", token=token, tolerate=403).status == 403, "the user can read the secret without a group")
    members = {"member_entity_ids": [site.call("GET", "auth/token/lookup-self", token=token).data["entity_id"]]}
    for level in range(1, DEPTH + 1):
        body = {"name": f"nested-{level}", "policies": ["reader"] if level == DEPTH else [], **members}
        members = {"member_group_ids": [site.call("POST", "identity/group", body).data["id"]]}
    return token


def single_records(site: Site, kind: str, ids: list[str]) -> Iterator[Step]:
    """`kind` is `entity` or `group`."""
    noun = "an entity" if kind == "entity" else "a group"

    def read(meter: Meter, sample: int) -> None:
        with meter.timed():
            response = site.call("GET", f"identity/{kind}/id/{pick(ids, sample)}")
        require(response.data["id"] == pick(ids, sample), f"another {kind} was returned")

    def update(meter: Meter, sample: int) -> None:
        path, metadata = f"identity/{kind}/id/{pick(ids, sample)}", {"sample": str(sample)}
        with meter.timed():
            site.call("POST", path, {"metadata": metadata})
        require(site.call("GET", path).data["metadata"] == metadata, f"the {kind} was not updated")

    def create(meter: Meter, sample: int) -> None:
        with meter.timed():
            response = site.call("POST", f"identity/{kind}", {"name": f"new-{sample}"})
        site.call("DELETE", f"identity/{kind}/id/{response.data['id']}")

    runs: dict[str, Run] = {"Read": read, "Update": update, "Create": create}
    for verb, run in runs.items():
        yield Step(AREA, f"{verb} {noun}", Kind.SINGLE, len(ids), run)


def wide_group(site: Site, size: int) -> Iterator[Step]:
    """One group with `size` direct subgroups."""
    path = "identity/group/name/wide"
    requests = (Request("POST", "identity/group", {"name": f"subgroup-{n}"}) for n in range(size))
    subgroups: list[str] = [response.data["id"] for response in site.responses(requests)]
    site.call("POST", path, {})

    def set_subgroups(meter: Meter, _: int) -> None:
        with meter.timed():
            site.call("POST", path, {"member_group_ids": subgroups})
        require(site.call("GET", path).data["member_group_ids"] == sorted(subgroups), "subgroups are missing")

    def update(meter: Meter, sample: int) -> None:
        # Checked by a change of name, because reading the group lists all subgroups, which would disturb the next sample.
        with meter.timed():
            site.call("POST", f"identity/group/id/{parent}", {"name": f"wide-{sample}", "policies": [f"unrelated-{sample}"]})
        renamed = site.call("POST", "identity/group", {"id": subgroups[0], "name": f"wide-{sample}"}, tolerate=400)
        require(renamed.status == 400, "the group was not updated")

    def delete_subgroup(meter: Meter, _: int) -> None:
        subgroup = f"identity/group/id/{subgroups.pop()}"
        require(site.call("GET", subgroup).data["parent_group_ids"] == [parent], "the group is not a subgroup")
        with meter.timed():
            site.call("DELETE", subgroup)
        require(site.call("GET", subgroup, tolerate=404).status == 404, "the subgroup was not deleted")

    parent = site.call("GET", path).data["id"]
    yield Step(AREA, "Set the subgroups of one group", Kind.ONCE, size, set_subgroups)
    yield Step(AREA, "Update a group with many subgroups", Kind.SINGLE, size, update)
    yield Step(AREA, "Delete one of many subgroups", Kind.SINGLE, size, delete_subgroup, max_samples=50)


def steps(site: Site, size: int) -> Iterator[Step]:
    entities: list[str] = []
    groups: list[str] = []
    names = [f"entity-{n}" for n in range(size)]

    def create_entities(meter: Meter, _: int) -> None:
        requests = (Request("POST", "identity/entity", {"name": name}) for name in names)
        with site.pool() as pool, meter.timed():
            entities.extend(response.data["id"] for response in pipeline(pool, requests))

    def create_groups(meter: Meter, _: int) -> None:
        count, below = size // MEMBERS, list[str]()

        def create(number: int, position: int) -> str:
            own, nested = entities[number * MEMBERS : (number + 1) * MEMBERS], below[position * MEMBERS : (position + 1) * MEMBERS]
            return str(site.call("POST", "identity/group", {"name": f"group-{number}", "member_entity_ids": own, "member_group_ids": nested}).data["id"])

        # From the bottom up: each level has nine tenths of the remaining groups.
        with meter.timed():
            while len(groups) < count:
                level = max(1, (count - len(groups)) * 9 // 10)
                below = [create(len(groups) + n, n) for n in range(level)]
                groups.extend(below)
        require(len(site.names("identity/group/id")) == count, "groups are missing")

    def change_entity(sample: int) -> None:
        site.call("POST", f"identity/entity/id/{pick(entities, sample)}", {"policies": [f"unrelated-{sample}"]})

    def change_group(sample: int) -> None:
        site.call("POST", f"identity/group/id/{pick(groups, sample)}", {"policies": [f"unrelated-{sample}"]})

    def create_large_group(meter: Meter, _: int) -> None:
        with meter.timed():
            site.call("POST", "identity/group", {"name": "everyone", "member_entity_ids": entities})
        require(len(site.call("GET", "identity/group/name/everyone").data["member_entity_ids"]) == size, "members are missing")

    def delete_entities(meter: Meter, _: int) -> None:
        with meter.timed():
            site.call("POST", "identity/entity/batch-delete", {"entity_ids": entities})
        require(len(site.names("identity/entity/id")) == 1, "entities other than the user's are left")

    yield Step(AREA, "Create entities", Kind.ONCE, size, create_entities)
    require(len(entities) == size, "the entities were not created")
    yield Step(AREA, "Create nested groups", Kind.ONCE, size // MEMBERS, create_groups)
    yield Step(AREA, "List entity names", Kind.BULK, size, full_listing(site, "identity/entity/name", names))
    read = read_secret(site, nested_user(site))
    yield Step(AREA, "Request through nested groups", Kind.SINGLE, size, read)
    yield Step(AREA, "Request through nested groups, after another entity changed", Kind.SINGLE, size, after(change_entity, read))
    yield Step(AREA, "Request through nested groups, after another group changed", Kind.SINGLE, size, after(change_group, read))
    yield from single_records(site, "entity", entities)
    yield from single_records(site, "group", groups)
    yield Step(AREA, "Create a group of all entities", Kind.ONCE, size, create_large_group)
    yield Step(AREA, "Delete all entities with batch-delete", Kind.ONCE, size, delete_entities)
    yield from wide_group(site, size)
