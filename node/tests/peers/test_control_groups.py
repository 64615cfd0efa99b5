"""Control groups: the same steps on OpenBao and on Strongroom, and approved requests on three nodes."""

import json
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from uuid import uuid4

import pytest
from servers import Refused, Vault, dev_server, stand_in
from three_nodes import eventually, three_nodes

GROUPS = {"managers": ["requester", "ann", "bob"], "auditors": ["bob", "cat"]}
USERS = ["requester", "ann", "bob", "cat", "outsider"]
ALL = "create read update delete list"


def rule(path, *factors):
    """A factor is its groups, the number of approvals, and the controlled capabilities."""
    blocks = [
        f'factor "{groups}-{approvals}" {{\ncontrolled_capabilities = {json.dumps(controlled.split())}\n'
        f"identity {{\ngroup_names = {json.dumps(groups.split())}\napprovals = {approvals}\n}}\n}}\n"
        for groups, approvals, controlled in factors
    ]
    control = f'control_group = {{\nttl = "1h"\n{"".join(blocks)}}}\n' if factors else ""
    return f'path "{path}" {{\ncapabilities = {json.dumps(ALL.split())}\n{control}}}\n'


class Team:
    """The users and groups on one server."""

    def __init__(self, server):
        self.server, self.logins = server, {}
        server.write("sys/mounts/kv", type="kv")
        server.write("sys/auth/approle", type="approle")
        server.write("sys/policies/acl/approve", policy=rule("sys/control-group/*"))
        for name in USERS:
            server.write(f"auth/approle/role/{name}", role_id=name, token_policies="approve,controlled")
            secret_id = server.write(f"auth/approle/role/{name}/secret-id")["data"]["secret_id"]
            self.logins[name] = server.write("auth/approle/login", role_id=name, secret_id=secret_id)["auth"]
        for name, members in GROUPS.items():
            server.write("identity/group", name=name, member_entity_ids=[self.logins[member]["entity_id"] for member in members])

    def set_policy(self, text):
        self.server.write("sys/policies/acl/controlled", policy=text)

    def client(self, name, node=None):
        return Vault((node or self.server).address, self.logins[name]["client_token"], ca=self.server.ca)

    def approve(self, held, name, node=None):
        return self.client(name, node).write("sys/control-group/authorize", accessor=held["accessor"])["data"]["approved"]

    def status(self, held):
        data = self.client("requester").write("sys/control-group/request", accessor=held["accessor"])["data"]
        entities = {one["entity_id"] for one in data["authorizations"]}
        return data["approved"], data["request_path"], {name for name, login in self.logins.items() if login["entity_id"] in entities}

    def unwrap(self, held, node=None, headers=()):
        client = self.client("requester", node)
        return client.http("POST", "/v1/sys/wrapping/unwrap", json={"token": held["token"]}, headers={"X-Vault-Token": client.token, **dict(headers)})


@pytest.fixture(scope="module")
def both():
    bao = os.environ.get("STRONGROOM_TEST_BAO") or pytest.skip("STRONGROOM_TEST_BAO is not set")
    with dev_server(bao) as oracle, dev_server(os.environ["STRONGROOM_BIN"]) as ours:
        yield Team(oracle), Team(ours)


def observe(team, policy, method, path, approvers):
    """What clients see after each step. Error responses differ, so only their effect counts."""

    def stored():
        return {name: team.server.read(f"kv/d/{name}") for name in team.server.ask("LIST", "kv/d")["data"]["keys"]}

    team.set_policy(policy)
    team.server.ask("DELETE", "kv/d/new")
    for name in ("old", "other"):
        team.server.write(f"kv/d/{name}", value="before")
    response = team.client("requester").ask(method, path, {"value": "after"} if method == "POST" else None) or {}
    held = response.get("wrap_info")
    yield response.get("data"), held and (held["ttl"], held["creation_path"]), stored()
    for name in approvers if held else ():
        with suppress(Refused):
            team.approve(held, name)
        yield name, team.status(held), stored()
        unwrapped = team.unwrap(held)
        yield unwrapped.ok, (unwrapped.json().get("data") if unwrapped.content else None) or None, stored()
        if unwrapped.ok:
            return


POLICIES = {
    "two of one group": rule("kv/*", ("managers", 2, ALL)),
    "two of either group": rule("kv/*", ("managers auditors", 2, ALL)),
    "two factors": rule("kv/*", ("managers", 2, ALL), ("auditors", 1, ALL)),
    # With different groups, OpenBao would also list approvals for the factor that does not apply.
    "a factor for each capability": rule("kv/*", ("managers", 1, "read create"), ("managers", 2, "update delete")),
    "only updates": rule("kv/*", ("managers", 1, "update")),
    "only with the requester": rule("kv/*", ("managers", 3, ALL)),
    "an unknown group": rule("kv/*", ("nobody", 1, ALL)),
    "a more specific rule": rule("kv/*", ("managers", 1, ALL)) + rule("kv/d/old"),
}
# OpenBao is no oracle for a controlled list, which fails there, or for a second unwrap, which succeeds.
REQUESTS = ["GET kv/d/old", "POST kv/d/old", "POST kv/d/new", "DELETE kv/d/old"]


@pytest.mark.parametrize("line", REQUESTS)
@pytest.mark.parametrize("policy", [name if name == "two factors" else pytest.param(name, marks=pytest.mark.full_tier) for name in POLICIES])
def test_requests_are_held_and_released_as_by_openbao(both, policy, line):
    first, *others = random.Random(policy + line).sample(["ann", "bob", "cat"], 3)
    approvers = ["requester", "outsider", first, first, *others]
    oracle, ours = (list(observe(team, POLICIES[policy], *line.split(), approvers)) for team in both)
    assert ours == oracle


@pytest.fixture(scope="module")
def cluster_team():
    with three_nodes() as cluster:
        cluster.write("sys/mounts/transit", type="transit")
        yield Team(cluster)


@pytest.fixture
def team(cluster_team):
    cluster_team.server.heal()
    cluster_team.set_policy("".join(rule(f"{mount}/*", ("managers", 2, ALL)) for mount in ("kv", "transit", "rabbitmq")))
    return cluster_team


def approved(team, method, path):
    """Each step goes to another node."""
    first, second, third = team.server.nodes
    held = team.client("requester", first).ask(method, path)["wrap_info"]
    assert not team.approve(held, "ann", second)
    assert team.approve(held, "bob", third)
    return held


@pytest.mark.full_tier
def test_concurrent_unwraps_on_all_nodes_run_a_request_once(team):
    cluster = team.server
    cluster.write("transit/keys/raced")
    for method, path in [("POST", "transit/keys/raced/rotate"), ("GET", "transit/keys/raced")] * 5:
        held = approved(team, method, path)
        with ThreadPoolExecutor(9) as pool:
            statuses = [response.status_code for response in pool.map(team.unwrap, [held] * 9, cluster.nodes * 3)]
        assert sorted(statuses) == [200] + [400] * 8
    assert cluster.read("transit/keys/raced")["latest_version"] == 6


@pytest.mark.full_tier
def test_every_node_checks_the_requester_again_and_none_replays(team):
    team.server.write("kv/a", value="secret")
    entity = f"identity/entity/id/{team.logins['ann']['entity_id']}"
    for node in team.server.nodes:
        held = approved(team, "GET", "kv/a")
        team.set_policy(rule("other"))
        assert team.unwrap(held, node).status_code == 403
        team.set_policy(rule("kv/*", ("managers", 2, ALL)))
        team.server.write(entity, disabled=True)
        assert team.unwrap(held, node).status_code == 400
        team.server.write(entity, disabled=False)
        headers = {"X-Strongroom-Request-Id": str(uuid4())}
        assert team.unwrap(held, node, headers).json()["data"] == {"value": "secret"}
        assert not any(team.unwrap(held, other, headers).ok for other in team.server.nodes)


@pytest.mark.full_tier
def test_each_step_survives_the_leader(team):
    cluster = team.server
    cluster.write("transit/keys/failover")
    held = team.client("requester").write("transit/keys/failover/rotate")["wrap_info"]
    for step in (lambda: not team.approve(held, "ann"), lambda: team.approve(held, "bob"), lambda: team.unwrap(held).ok, lambda: not team.unwrap(held).ok):
        cluster.kill_leader()
        cluster.heal()
        assert step()
    assert cluster.read("transit/keys/failover")["latest_version"] == 2


@pytest.mark.full_tier
def test_a_request_that_reached_another_system_is_not_run_again_by_the_next_leader(team):
    cluster, created, killed = team.server, [], threading.Event()

    def rabbitmq(request):
        if request.command == "PUT" and request.path.startswith("/api/users/"):
            created.append(request.path)
            cluster.kill_leader()
            killed.set()
        return 404 if request.command == "GET" else 204, b""

    with stand_in(rabbitmq) as url:
        cluster.write("sys/mounts/rabbitmq", type="rabbitmq")
        cluster.write("rabbitmq/config/connection", connection_uri=url, username="admin", password="secret", verify_connection=False)
        cluster.write("rabbitmq/roles/r", tags="monitoring")
        held = approved(team, "GET", "rabbitmq/creds/r")
        response = team.unwrap(held)
        assert created and not response.ok, response.text
        eventually(killed.is_set)
        cluster.heal()
        assert [team.unwrap(held, node).status_code for node in cluster.nodes] == [400] * 3
    assert len(created) == 1
