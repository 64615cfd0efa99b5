"""Vault's metrics move when their events happen, and docs/reference/metrics.md lists exactly what is exported."""

import os
import re
import socket
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import requests
from servers import Refused, Server, Vault, dev_server, free_port, stand_in, wait_for

BINARY = os.environ["STRONGROOM_BIN"]
REPO = Path(__file__).resolve().parents[3]
PAGE_PATH = REPO / "docs/reference/metrics.md"
PAGE = PAGE_PATH.read_text()
ROWS = re.findall(r"^\| `(\w+)` \| (counter|gauge|summary|histogram) \|(.*?)\|", PAGE, re.M)
DOCUMENTED = {name: (kind, set(re.findall(r"\w+", labels))) for name, kind, labels in ROWS}
ROUTE = "vault_route_OPERATION_MOUNT_"
NAME_LITERAL = r'"(?P<name>(?:strongroom|vault|process)\.[\w.-]+)"'
HELP_LITERAL = r'"(?P<help>[A-Z1][^"]*)"'


def documented_name(name):
    return re.sub(r"^vault_route_(create|read|update|patch|delete|list)_\w+_$", ROUTE, name)


class Metrics:
    """One scrape. Every scrape of every test is checked against the page."""

    def __init__(self, server):
        response = requests.get(f"{server.address}/v1/sys/metrics?format=prometheus", timeout=60)
        response.raise_for_status()
        self.kinds = dict(re.findall(r"^# TYPE (\w+) (\w+)$", response.text, re.M))
        lines = re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", response.text, re.M)
        assert len({line[:2] for line in lines}) == len(lines), "a series appears twice"
        self.series = [(name, dict(re.findall(r'(\w+)="(.*?)"', labels)), float(value)) for name, labels, value in lines]
        self.help = dict(re.findall(r"^# HELP (\w+) (.*)$", response.text, re.M))
        assert [name for name, text in self.help.items() if text == name] == [], "no description"
        for name, labels, _ in self.series:
            if name not in self.kinds:
                name = re.sub("_(bucket|sum|count)$", "", name)
            assert DOCUMENTED.get(documented_name(name)) == (self.kinds[name], labels.keys() - {"le", "quantile"}), name

    def sum(self, metric, /, **labels):
        """None if there is no such series."""
        values = [value for name, own, value in self.series if name == metric and labels.items() <= own.items()]
        return sum(values) if values else None


def value(server, metric, /, **labels):
    return Metrics(server).sum(metric, **labels)


@contextmanager
def growth(*servers):
    """Gives a function that tells, after the block, how much a metric has grown on all `servers`."""
    before, after = [Metrics(server) for server in servers], []

    def grown(metric, /, **labels):
        return sum((new.sum(metric, **labels) or 0) - (old.sum(metric, **labels) or 0) for old, new in zip(before, after, strict=True))

    yield grown
    after += [Metrics(server) for server in servers]


@pytest.fixture
def server():
    """A server of its own, so that counts are exact."""
    with dev_server(BINARY) as started:
        yield started


def add_user(server):
    server.write("sys/auth/people", type="userpass")
    server.write("auth/people/users/app", password="right", token_ttl="90m")


def test_requests_and_logins(server):
    add_user(server)
    with growth(server) as grown:
        server.log_in("auth/people/login/app", password="right")
        pytest.raises(Refused, server.log_in, "auth/people/login/app", password="wrong")
        pytest.raises(Refused, server.read, "secret/data/absent")
        server.ask("GET", "sys/health")
    assert grown("vault_core_handle_login_request_count") == 2
    assert grown("vault_core_handle_request_count") == 1
    assert grown("vault_core_check_token_count") == 3
    assert grown("vault_core_response_status_code", code="404", type="4xx") == 1
    # The histogram is in seconds, and has the health check and a scrape too.
    assert 0.01 < grown("vault_core_handle_login_request_sum") / grown("strongroom_http_request_seconds_sum") / 1000 <= 1
    labels = {"auth_method": "userpass", "mount_point": "auth/people/", "namespace": "root", "token_type": "service", "creation_ttl": "2h"}
    assert grown("vault_token_creation", **labels) == grown("vault_token_creation") == 1


def test_barrier_and_seal(server):
    server.write("sys/mounts/kv", type="kv")
    with growth(server) as grown:
        server.write("kv/a", v="1")
        server.read("kv/a")
        server.ask("LIST", "kv/")
        server.ask("DELETE", "kv/a")
        # The seal encrypts root tokens.
        server.write("auth/token/create")
    for operation in ["get", "put", "list", "delete"]:
        assert grown(f"vault_barrier_{operation}_count") >= 1
        assert grown(f"vault_raft_storage_{operation}_count") >= 1
    assert grown("vault_barrier_estimated_encryptions", term="1") >= 2
    assert grown("vault_token_create_root") == 1
    assert grown("vault_seal_encrypt") == grown("vault_seal_encrypt_time_count") >= 1
    assert value(server, "vault_seal_encrypt_error") == 0


@pytest.mark.full_tier
def test_tokens_are_counted_by_namespace_until_they_expire(server):
    server.write("sys/namespaces/team")
    server.write("team/identity/entity", name="app")
    with growth(server) as grown:
        server.write("auth/token/create", policies=["default"], ttl="1h")
        server.write("auth/token/create", policies=["default"], ttl="1h", type="batch")
        for ttl in ["1h", "1h", "1s"]:
            server.write("team/auth/token/create", policies=["default"], ttl=ttl)
    assert grown("vault_token_creation", namespace="root", token_type="batch") == 1
    assert grown("vault_token_creation", namespace="team", auth_method="token", mount_point="auth/token/", creation_ttl="1h") == 2
    wait_for(lambda: value(server, "vault_expire_lease_expiration", namespace="team") == 1)
    wait_for(lambda: value(server, "vault_token_count", namespace="team") == 2)
    # Leases are counted after tokens, and not atomically with them.
    wait_for(lambda: value(server, "vault_expire_num_leases") == 3)
    metrics = Metrics(server)
    assert metrics.sum("vault_identity_num_entities") == metrics.sum("vault_identity_entity_count", namespace="team") == 1


@pytest.mark.full_tier
def test_a_lease_that_cannot_be_revoked(server):
    status = {"GET": 404, "PUT": 204, "DELETE": 400}
    with stand_in(lambda request: (status[request.command], b"")) as url:
        server.write("sys/mounts/queue", type="rabbitmq")
        server.write("queue/config/connection", connection_uri=url, username="admin", password="right", verify_connection=False)
        server.write("queue/config/lease", ttl="1s")
        server.write("queue/roles/app", tags="management")
        wait_for(lambda: value(server, "vault_expire_num_irrevocable_leases") == 0)
        server.read("queue/creds/app")
        assert value(server, "vault_secret_lease_creation", secret_engine="rabbitmq", mount_point="queue/", creation_ttl="1m") == 1
        wait_for(lambda: value(server, "vault_expire_num_irrevocable_leases") == 1)
        wait_for(lambda: value(server, "strongroom_lease_revocations_pending") == 1)
        metrics = Metrics(server)
        assert metrics.sum("strongroom_leases_to_take_back") == metrics.sum("vault_expire_lease_expiration", namespace="root") == 1
        assert metrics.sum("vault_expire_lease_expiration_error", namespace="root") >= 1
        assert metrics.sum("vault_expire_revoke_count") >= 1
        status["DELETE"] = 204
        server.write("sys/leases/revoke-prefix/queue")
        wait_for(lambda: value(server, "vault_expire_num_irrevocable_leases") == 0)
        assert value(server, "strongroom_lease_revocations_total", outcome="succeeded") == 1


def test_quotas(server):
    server.write("sys/quotas/rate-limit/slow", path="secret/", rate=1, interval="1h")
    server.write("sys/quotas/lease-count/few", path="auth/token/", max_leases=1)
    # The node loads changed quotas, and restarts their counts, with the next request.
    server.read("sys/quotas/config")
    for path, body in [("secret/data/a", {"data": {}}), ("auth/token/create", {"policies": ["default"]})]:
        server.write(path, **body)
        pytest.raises(Refused, server.write, path, **body).match("429")
    metrics = Metrics(server)
    assert metrics.sum("vault_quota_rate_limit_violation", name="slow") == 1
    assert metrics.sum("vault_quota_lease_count_violation", name="few") == 1
    assert metrics.sum("strongroom_requests_rejected_total", reason="rate_limit_quota") == metrics.sum("strongroom_refused_total", why="rate") == 1


def test_audit_failures(server):
    server.write("sys/mounts/kv", type="kv")
    # Alerts on an increase need the 0.
    assert value(server, "vault_audit_log_request_failure") == value(server, "vault_audit_log_response_failure") == 0
    with socket.create_server(("127.0.0.1", free_port())) as collector:
        server.write("sys/audit/socket", type="socket", options={"address": f"127.0.0.1:{collector.getsockname()[1]}"})
        with growth(server) as grown:
            server.write("kv/a", v="1")
        assert grown("vault_audit_log_request_count") == grown("vault_audit_log_response_count") == 1
        assert grown("vault_audit_sink_success") == 2
        assert grown("vault_audit_sink_failure") == 0
    with growth(server) as grown:
        pytest.raises(Refused, server.write, "kv/a", v="2")
    assert (grown("vault_audit_log_request_failure"), grown("vault_audit_log_response_failure")) == (1, 0)
    assert grown("vault_audit_sink_failure") == 1
    # A read queues both of its records before it waits.
    with growth(server) as grown:
        pytest.raises(Refused, server.read, "kv/a")
    assert (grown("vault_audit_log_request_failure"), grown("vault_audit_log_response_failure")) == (1, 1)


@pytest.mark.full_tier
def test_the_number_of_series_is_bounded(server):
    for number in range(260):
        server.write(f"sys/namespaces/n{number}")
        server.write(f"n{number}/auth/token/create", policies=["default"])
    wait_for(lambda: value(server, "vault_expire_num_leases") == 260)
    metrics = Metrics(server)
    assert sum(name == "vault_token_creation" for name, _, _ in metrics.series) == 257
    assert metrics.sum("vault_token_creation", namespace="(other)") >= 3
    assert metrics.sum("vault_token_creation") == 260


@pytest.mark.full_tier
def test_route_timers_follow_the_mounts(server, tmp_path):
    def routes():
        return {name for name in Metrics(server).kinds if name.startswith("vault_route_")}

    server.write("sys/namespaces/team")
    for mount in ["sys/mounts/a/b.c", "sys/mounts/a_b-c", "sys/mounts/gone", "sys/mounts/old", "team/sys/mounts/kv"]:
        server.write(mount, type="kv")
    server.write("sys/audit/file", type="file", options={"file_path": str(tmp_path / "audit.log")})
    for path in ["a/b.c/x", "a_b-c/x", "gone/x", "old/x", "team/kv/x", "team/kv/x"]:
        server.write(path, v="1")
    server.read("team/kv/x")
    server.ask("LIST", "team/kv/")
    server.ask("DELETE", "team/kv/x")
    pytest.raises(Refused, server.read, "team/kv/x")
    metrics = Metrics(server)
    counts = [metrics.sum(f"vault_route_{operation}_team_kv__count") for operation in ["create", "update", "read", "list", "delete"]]
    assert counts == [1, 1, 2, 1, 1]
    assert metrics.sum("vault_route_create_a_b_c__count") == 2

    before = routes()
    pytest.raises(Refused, server.read, "no-such-mount/x")
    pytest.raises(Refused, Vault(server.address, "invalid").read, "gone/x")
    assert routes() == before

    server.write("team/sys/mounts/kv/tune", description="still the same mount")
    server.ask("DELETE", "sys/mounts/gone")
    server.write("sys/remount", **{"from": "old", "to": "new"})
    wait_for(lambda: not routes() & {"vault_route_create_gone_", "vault_route_create_old_"})
    server.read("new/x")
    assert value(server, "vault_route_read_new__count") == 1
    assert value(server, "vault_route_read_team_kv__count") == 2


def test_token_and_policy_timers(server):
    with growth(server) as grown:
        server.write("sys/policies/acl/app", policy='path "a" { capabilities = ["read"] }')
        tokens = [server.write("auth/token/create", policies=["app"], ttl="1h")["auth"]["client_token"] for _ in range(2)]
        Vault(server.address, tokens[0]).write("auth/token/renew-self")
        server.write("auth/token/revoke", token=tokens[0])
        server.write("auth/token/revoke-orphan", token=tokens[1])
        server.ask("DELETE", "sys/policies/acl/app")
    for timer in ["policy_set_policy", "policy_delete_policy", "expire_renew_token", "token_revoke_tree", "token_revoke"]:
        assert grown(f"vault_{timer}_count") == 1, timer
    assert grown("vault_token_create_count") == 2
    assert grown("vault_token_lookup_count") == 7
    assert grown("vault_policy_get_policy_count") >= 1


@pytest.mark.full_tier
def test_json_has_vaults_names(server):
    def names():
        metrics = server.ask("GET", "sys/metrics")
        return {one["Name"] for kind in ["Gauges", "Counters", "Samples"] for one in metrics[kind]}

    def has_all():
        server.write("auth/token/create", policies=["default"], type="batch")
        return {"vault.expire.num_leases", "vault.token.creation", "vault.core.handle_request"} <= names()

    wait_for(has_all)


def node(folder, name, leader=None, **telemetry):
    listener = {"telemetry": {"unauthenticated_metrics_access": True}}
    raft = {"performance_multiplier": 4, "retry_join": [{"leader_api_addr": leader.address}] if leader else []}
    seal = {"static": {"current_key_id": "1", "current_key": "01" * 32}}
    server = Server(folder / name, None, raft, listener, seal=seal, cluster_name="bank", telemetry={"usage_gauge_period": "1s"} | telemetry)
    server.token = leader and leader.token
    return server.started("not initialized")


@contextmanager
def single_node(folder, **telemetry):
    with node(folder, "only", **telemetry) as server:
        server.init()
        wait_for(lambda: value(server, "vault_token_count") == 1)
        yield server


def by(server, metric, label, **labels):
    return {own[label]: count for name, own, count in Metrics(server).series if name == metric and labels.items() <= own.items()}


def test_tokens_by_auth_method_policy_and_ttl(tmp_path):
    with single_node(tmp_path) as server:
        add_user(server)
        server.write("sys/namespaces/team")
        server.write("sys/policies/acl/app", policy='path "a" { capabilities = ["read"] }')
        server.log_in("auth/people/login/app", password="right")
        server.write("auth/token/create", policies=["app", "absent"], ttl="1h")
        server.write("auth/token/create", policies=["app"], ttl="1h", type="batch")
        server.write("team/auth/token/create", policies=["app"], ttl="10m")
        wait_for(lambda: by(server, "vault_token_count_by_ttl", "creation_ttl") == {"+Inf": 1, "2h": 1, "1h": 1, "10m": 1})
        assert by(server, "vault_token_count_by_auth", "auth_method", namespace="root") == {"token": 2, "userpass": 1}
        assert by(server, "vault_token_count_by_policy", "policy", namespace="root") == {"root": 1, "default": 2, "app": 1}
        assert by(server, "vault_token_count_by_policy", "policy", namespace="team") == {"default": 1}
        assert by(server, "vault_identity_entity_alias_count", "mount_point", auth_method="userpass") == {"auth/people/": 1}
        assert value(server, "vault_policy_configured_count", policy_type="acl") == 3

        server.ask("DELETE", "sys/auth/people")
        server.ask("DELETE", "sys/policies/acl/app")
        wait_for(lambda: by(server, "vault_token_count_by_policy", "policy", namespace="root") == {"root": 1, "default": 1})
        assert by(server, "vault_token_count_by_auth", "auth_method", namespace="root") == {"token": 2}
        # That count may have read the mount table before the deletion.
        wait_for(lambda: value(server, "vault_identity_entity_alias_count") is None)


@pytest.mark.full_tier
def test_counts_span_several_pages_and_do_not_use_the_seal(tmp_path):
    with single_node(tmp_path) as server:
        server.write("sys/mounts/empty", type="kv")
        server.write("sys/mounts/kv", type="kv", seal_wrap=True)
        for number in range(530):
            server.write(f"kv/{number % 7}/{number}", v="1")
            server.write("auth/token/create", policies=["default"])
        wait_for(lambda: value(server, "vault_token_count_by_policy", policy="default") == 530)
        assert by(server, "vault_secret_kv_count", "mount_point") == {"kv/": 530, "empty/": 0}

        # Secrets of version 1 stay where they are until they are changed.
        server.write("sys/mounts/kv/tune", options={"version": "2"})
        for number in range(400):
            server.write(f"kv/data/{number % 7}/{number}", data={"v": "2"})
        server.write("kv/data/new", data={})
        server.ask("DELETE", "kv/data/new")
        server.write("auth/token/create")
        with growth(server) as grown:
            server.ask("DELETE", "sys/mounts/empty")
            wait_for(lambda: by(server, "vault_secret_kv_count", "mount_point") == {"kv/": 531})
        assert value(server, "vault_token_count_by_policy", policy="root") == 2
        # The periodic check that the node could unseal may decrypt its keys.
        assert grown("vault_seal_decrypt") < 5
        wait_for(lambda: by(server, "vault_core_mount_table_num_entries", "type", local="false") == {"auth": 1, "logical": 3})


def test_maximum_gauge_cardinality(tmp_path):
    with single_node(tmp_path, maximum_gauge_cardinality=2) as server:
        for count in range(1, 5):
            server.write(f"sys/mounts/kv{count}", type="kv")
            for number in range(count):
                server.write(f"kv{count}/{number}", v="1")
        wait_for(lambda: by(server, "vault_secret_kv_count", "mount_point") == {"kv4/": 4, "kv3/": 3, "(other)": 3})


@pytest.mark.full_tier
def test_usage_gauges_can_be_disabled(tmp_path):
    with single_node(tmp_path, usage_gauge_period="none") as server:
        server.write("auth/token/create", policies=["default"])
        wait_for(lambda: value(server, "vault_token_count") == 2)
        assert value(server, "vault_token_count_by_auth") is None


def test_a_cluster(tmp_path):
    with ExitStack() as stack:
        first = stack.enter_context(node(tmp_path, "first"))
        assert value(first, "vault_core_unsealed", cluster="") == 0
        first.init()
        wait_for(lambda: value(first, "vault_core_active", cluster="bank") == 1)
        first.write("sys/storage/raft/autopilot/configuration", server_stabilization_time="1s", last_contact_threshold="2s")
        second = stack.enter_context(node(tmp_path, "second", first))
        with node(tmp_path, "third", first) as third:
            wait_for(lambda: value(first, "vault_autopilot_failure_tolerance") == value(first, "vault_autopilot_healthy") == 1)
            wait_for(lambda: value(second, "vault_core_post_unseal_count") == value(third, "vault_core_post_unseal_count") == 1)
            assert value(second, "vault_seal_decrypt", seal_wrapper_name="static") >= 1

            # Whichever node executes a request, the cluster counts it once.
            add_user(first)
            first.write("sys/mounts/kv", type="kv")
            with growth(first, second, third) as grown:
                for one in [first, second, third]:
                    one.log_in("auth/people/login/app", password="right")
                    pytest.raises(Refused, one.log_in, "auth/people/login/app", password="wrong")
                    one.write("auth/token/create", policies=["default"], type="batch")
                    one.write("kv/a", v="1")
            assert grown("vault_token_creation", cluster="bank") == 6
            assert grown("vault_core_handle_login_request_count") == grown("vault_core_handle_request_count") == 6
            assert grown("vault_route_update_auth_people__count") == 6
            assert grown("vault_route_update_kv__count") == grown("vault_route_update_auth_token__count") == 3
            assert grown("vault_token_create_count") == 6
            wait_for(lambda: value(first, "vault_secret_kv_count") == 1)
            assert grown("vault_raft_apply") == grown("vault_raft_commitTime_count") >= 6

            with growth(first) as old, growth(second) as new:
                assert value(first, "vault_core_leadership_lost_count") == 0
                first.write("sys/step-down", to="second")
                wait_for(lambda: value(second, "vault_expire_num_leases") == 3 and value(first, "vault_core_leadership_lost_count") == 1)
            assert old("vault_core_step_down_count") == new("vault_raft_state_leader") == 1
            assert new("vault_raft_state_candidate") >= 1
            assert old("vault_raft_state_candidate") == 0
            for metric in ["vault_expire_num_leases", "vault_token_count", "vault_autopilot_healthy", "vault_token_count_by_auth", "vault_secret_kv_count"]:
                assert value(first, metric) is None
            wait_for(lambda: value(second, "vault_secret_kv_count") == 1)

            # A follower that gets no request drops the timers too.
            second.ask("DELETE", "sys/auth/people")
            wait_for(lambda: [value(one, "vault_route_update_auth_people__count") for one in [first, second, third]] == [None] * 3)

        wait_for(lambda: value(second, "vault_autopilot_node_healthy", node_id="third") == 0)
        second.write("kv/a", v="2")
        metrics = Metrics(second)
        assert metrics.sum("vault_autopilot_healthy") == metrics.sum("vault_autopilot_failure_tolerance") == 0
        assert metrics.sum("vault_raft_storage_follower_last_heartbeat_ms", peer_id="third") >= 2000
        assert metrics.sum("vault_raft_storage_follower_applied_index_delta", peer_id="third") >= 1
        assert metrics.sum("vault_raft_leader_lastContact_count") >= 1


def sources():
    """The Rust files that define metrics, without their tests."""
    for folder in ["api/core/src", "api/external/src", "api/kit/src/cpu_pool", "node/server/src", "node/telemetry/src", "raft/src", "seal/src"]:
        for file in sorted((REPO / folder).rglob("*.rs")):
            yield file.read_text().split("\nmod tests {")[0]


def help_texts(code):
    """Yields each metric's name with the help text that follows it in the same call, or is bound to `help` beside it."""
    code = re.sub(r"\\\n\s*", "", code)
    for constant, literal, _ in re.findall(rf"const (\w+): &str =\s*({NAME_LITERAL});", code):
        code = re.sub(rf"\b{constant}\b", literal, code)
    other_arguments = r'(?:[^";]|"[a-z_]+")*'
    for pattern in [
        rf"{NAME_LITERAL},{other_arguments}{HELP_LITERAL}",
        rf"{NAME_LITERAL};\s*let help = {HELP_LITERAL}",
        rf'let help = {HELP_LITERAL};[^";]*{NAME_LITERAL}',
    ]:
        for found in re.finditer(pattern, code):
            yield re.sub("[.-]", "_", found["name"]), found["help"]


def test_the_descriptions_are_the_help_texts(server):
    """With STRONGROOM_WRITE_DOCS=1, this rewrites them. A scrape supplies the texts of composed names."""
    server.read("sys/mounts")
    texts = {documented_name(name): text for name, text in Metrics(server).help.items()}
    for code in sources():
        texts.update(help_texts(code))
    tables, heading, rest = PAGE.partition("\n## Aliases\n")
    tables = re.sub(r"^(\| `(\w+)` \| \w+ \|.*?\|).*", lambda row: f"{row[1]} {texts[row[2]].removesuffix('.')} |", tables, flags=re.M)
    page = tables + heading + rest
    if os.environ.get("STRONGROOM_WRITE_DOCS"):
        PAGE_PATH.write_text(page)
    assert PAGE_PATH.read_text().splitlines() == page.splitlines(), "run this test with STRONGROOM_WRITE_DOCS=1"


def test_the_page_lists_exactly_the_metrics_that_exist(server):
    """Metrics that need an HSM or a rare event are found in the source; those whose names are composed, in a scrape."""
    in_source = {re.sub("[.-]", "_", name) for code in sources() for name in re.findall(NAME_LITERAL, code)}
    # A file name, and a prefix.
    in_source -= {"vault_log", "vault_route_"}
    server.read("sys/mounts")
    assert len(ROWS) == len(DOCUMENTED)
    assert sorted((in_source | set(map(documented_name, Metrics(server).kinds))) ^ DOCUMENTED.keys()) == []
