"""Audit records, log lines and JSON metrics, compared field by field with those of real Vault (STRONGROOM_TEST_VAULT)."""

import functools
import json
import os
import re
import socket
import time
import uuid
from contextlib import ExitStack, contextmanager
from datetime import datetime

import pytest
from audited_requests import ISSUER, WRONG, audit, other_systems
from servers import Refused, Server, dev_server, stand_in, wait_for
from three_nodes import eventually

# Patterns of a request's name and of a field, and why that field differs from Vault's.
AUDIT_DIFFERENCES = [
    (".*", r"\w+\.chain\..*", "Vault has no hash chain"),
    (".*", r"\w+\.auth\.policy_results\.granting_policies\..*", "a compiled ACL does not keep the policy that each rule comes from"),
    (".*", r"\w+\.request\.headers\.user-agent\.0", "no header is audited by default"),
    (".*", r"\w+\.auth\.display_name", "Vault's development server creates the root token of -dev-root-token-id as an ordinary one"),
    (".*", r"\w+\.request\.mount_accessor|response\.response\.mount_\w+", "Vault names the mount only after it has responded"),
    ("missing endpoint|(?!missing).*", r"response\.response\.data\.error", "every failure has its hashed message, because `error` has only a fixed text"),
    ("login|.*: .*", r"response\.auth\.policy_results\.allowed", "the response record repeats the decision of the request record"),
    ("login", r"response\.(response\.)?auth\.(entity_created|token_issue_time)", "an issued token is recorded like a caller's"),
    ("read", r"response\.response\.secret", "a response without a lease has no empty `secret`"),
    ("no token|unknown token|token of a disabled entity|.*: .*", r"\w+\.auth\.token_type", "every record without a caller has the type `default`"),
    ("token of a disabled entity", r"\w+\.request\.client_token_accessor", "such a token counts as invalid"),
    ("deleted version|patch of a missing secret", r"response\.response\.data\..*", "Vault records these responses as raw HTTP"),
    ("invalid field", r"\w+\.(auth\..*|request\.(client_id|operation))|request\.error", "Vault rejects it before authentication, and quotes the value"),
    ("unknown wrapping token", ".*", "Vault rejects it before authentication, and writes no response record"),
    ("mount in use|github: rejected token|approle: no role ID|ldap: no password", r"response\.error", "Vault records the message, which could quote a secret"),
    (
        "(userpass|approle|jwt|kubernetes|gcp|azure): unknown .*|approle: no secret ID|(jwt|cert|aws): .*",
        r"response\.error",
        "Vault records no error, so the login looks like a successful one; here it has `invalid credentials`",
    ),
]
# Fields that have their own value on every server.
GENERATED = r".*\.(time|token_issue_time|id|entity_id|client_id|remote_port|mount_accessor|mount_running_\w*version)"
LOG_KEYS = {"@timestamp", "@level", "@module", "@message"}
RELEASED_LOG_KEYS = {"timestamp", "level", "target", "fields"}
LOG_LINE = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}(Z|[+-]\d{4}) \[(TRACE\]|DEBUG\]|INFO\] |WARN\] |ERROR\]) \S.*"
# The types into which Telegraf's Vault input decodes. It rejects the whole response if an integer is written as `1.0`.
NUMBER = (int, float)
METRIC_FIELDS = {
    "Gauges": {"Name": str, "Labels": dict, "Value": int},
    "Counters": {"Name": str, "Labels": dict} | dict.fromkeys(["Count", "Sum", "Min", "Max"], int) | dict.fromkeys(["Rate", "Mean", "Stddev"], NUMBER),
    "Samples": {"Name": str, "Labels": dict, "Count": int} | dict.fromkeys(["Rate", "Sum", "Min", "Max", "Mean", "Stddev"], NUMBER),
}
# The cache and Raft metrics of public dashboards that a healthy cluster exports in every interval.
DASHBOARD_METRICS = [
    *(f"cache.{name}" for name in ["hit", "miss", "write"]),
    *(f"raft.{name}" for name in ["apply", "commitTime", "get", "list"]),
    *(f"raft.replication.{name}" for name in ["appendEntries.logs", "appendEntries.rpc", "heartbeat"]),
    *(f"raft.rpc.{name}" for name in ["appendEntries", "appendEntries.storeLogs", "processHeartbeat"]),
    "raft-storage.delete",
    "raft_storage.stats.term",
]
# Patterns of metrics that have another kind or other labels, and of Vault's cache and Raft metrics that are not exported, and why.
METRIC_DIFFERENCES = [
    (r"vault\.barrier\.estimated_encryptions", "a gauge of the whole cluster's total, because every node encrypts"),
    (r"vault\.core\.replication\.dr\.\w+", "released without the label cluster"),
    (r"vault\.raft\.(state\..*|transition\..*|rpc\.requestVote|leader\.lastContact)", "exported, but only in an interval with an election or a sample"),
    (r".*\.bolt(db)?\..*", "there is no BoltDB"),
    (r"vault\.raft\.(thread\..*|net\..*|fsm\.enqueue|rpc\.appendEntries\.processLogs)", "a stage of Vault's Raft library"),
    (r"vault\.raft\.replication\..*\.second", "the older form of a metric that has the label peer_id"),
    (r"vault\.raft\.(commitNumLogs|leader\.dispatchNumLogs|leader\.oldestLogAge)", "not measured"),
    (r"vault\.raft-storage\.entry_size", "not measured"),
    (r"vault\.raft_storage\.fsm\.(get|list)", "the same as vault.raft.get and vault.raft.list"),
]
each_program = pytest.mark.parametrize("name", ["vault", "strongroom"])


def programs():
    vault = os.environ.get("STRONGROOM_TEST_VAULT") or pytest.skip("STRONGROOM_TEST_VAULT is not set")
    return {"vault": vault, "strongroom": os.environ["STRONGROOM_BIN"]}


def fields(value, path=""):
    """Every value by its dotted path."""
    if isinstance(value, dict | list) and value:
        items = value.items() if isinstance(value, dict) else enumerate(value)
        return {name: leaf for key, item in items for name, leaf in fields(item, f"{path}.{key}").items()}
    path = path.removeprefix(".")
    if re.fullmatch(GENERATED, path):
        return {path: type(value)}
    return {path: "hashed" if str(value).startswith("hmac-sha256:") else value}


def unlisted(found, listed):
    """The differences whose keys match the patterns of no row."""
    return {key: values for key, values in found.items() if not any(all(map(re.fullmatch, row[:-1], key)) for row in listed)}


def test_audit_records(tmp_path):
    results = {}
    with other_systems() as (directory, web):
        for name, program in programs().items():
            with dev_server(program, env=dict.fromkeys(["HTTP_PROXY", "HTTPS_PROXY"], web) | {"GCE_METADATA_HOST": web.removeprefix("http://")}) as server:
                results[name] = audit(server, tmp_path / name, directory, web)
                if name == "strongroom":
                    assert "all intact" in server.cli("audit", "verify", tmp_path / name).stdout
    assert WRONG not in (tmp_path / "strongroom").read_text()

    found = {}
    for request, (response, records) in results["strongroom"].items():
        vaults, ours = (fields({record["type"]: record for record in pair}) for pair in (results["vault"][request][1], records))
        found |= {(request, field): (vaults.get(field), ours.get(field)) for field in vaults | ours if vaults.get(field) != ours.get(field)}
        if "/login" in response.url and response.status_code == 400:
            assert ours["response.error"] == "invalid credentials", request
    assert unlisted(found, AUDIT_DIFFERENCES) == {}
    assert [row for row in AUDIT_DIFFERENCES if unlisted(found, [row]) == found] == [], "these no longer differ"


@pytest.mark.parametrize("log_raw", ["false", "true"])
def test_a_clients_text_does_not_choose_the_error(tmp_path, log_raw):
    with dev_server(os.environ["STRONGROOM_BIN"]) as server:
        server.write("sys/namespaces/team")
        server.write("team/sys/auth/ci", type="jwt")
        server.write("team/auth/ci/config", jwt_validation_pubkeys=ISSUER.export_to_pem().decode())
        server.write("sys/audit/file", type="file", options={"file_path": str(tmp_path / "audit"), "log_raw": log_raw})
        for path, body, error in [
            ("team/auth/ci/login", {"role": "internal error", "jwt": "a"}, "invalid credentials"),
            ("sys/mounts/kv", {"type": "permission denied"}, "1 error occurred:\n\t* invalid request\n\n"),
        ]:
            pytest.raises(Refused, server.write, path, **body).match("400")
            assert json.loads((tmp_path / "audit").read_text().splitlines()[-1])["error"] == error


def test_a_response_record_has_its_own_time(tmp_path):
    times = []

    def respond_in_a_later_millisecond(_):
        arrived = time.time()
        wait_for(lambda: time.time() > arrived + 0.002)
        times.append(arrived)
        return 200, {"id": 1}

    with dev_server(os.environ["STRONGROOM_BIN"]) as server, stand_in(respond_in_a_later_millisecond) as url:
        server.write("sys/auth/github", type="github")
        server.write("sys/audit/file", type="file", options={"file_path": str(tmp_path / "audit")})
        server.write("auth/github/config", organization="bank", base_url=url)
    request, response = (datetime.fromisoformat(json.loads(line)["time"]).timestamp() for line in (tmp_path / "audit").read_text().splitlines()[-2:])
    assert request <= times[-1] < response


@contextmanager
def two_nodes(home, program):
    """A leader that logs JSON and a follower that logs text. Both audit to `home/audit`."""
    listener = {
        "proxy_protocol_behavior": "allow_authorized",
        "proxy_protocol_authorized_addrs": "127.0.0.1",
        "x_forwarded_for_authorized_addrs": "127.0.0.1",
        "x_forwarded_for_reject_not_present": False,
        "telemetry": {"unauthenticated_metrics_access": True},
    }
    settings = {"listener": listener, "disable_mlock": True, "telemetry": {"disable_hostname": True}}
    first = Server(home / "first", program=program, raft={"performance_multiplier": 2}, log_format="json", **settings)
    second = Server(home / "second", program=program, raft={"retry_join": [{"leader_api_addr": first.address}]}, **settings)
    with ExitStack() as stack:
        stack.enter_context(first.started(graceful=False))
        keys = eventually(lambda: first.write("sys/init", secret_shares=1, secret_threshold=1))
        first.token = second.token = keys["root_token"]
        eventually(lambda: first.write("sys/unseal", key=keys["keys"][0]) and first.read("sys/mounts"))
        stack.enter_context(second.started(graceful=False))
        eventually(lambda: second.write("sys/unseal", key=keys["keys"][0]) and second.read("sys/mounts"))
        first.write("sys/mounts/kv", type="kv")
        first.write("sys/audit/file", type="file", options={"file_path": str(home / "audit")})
        yield first, second


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """Gives a function that returns a program's directory and nodes, which it starts at their first use."""
    with ExitStack() as stack:

        @functools.cache
        def cluster(name):
            home = tmp_path_factory.mktemp(name)
            return home, stack.enter_context(two_nodes(home, programs()[name] if name == "vault" else None))

        yield cluster


def audited_client(node, file, proxy_header="", header=""):
    """Sends a request that only the leader executes. Returns the connection's port, and the address and port in its records."""
    with socket.create_connection(("127.0.0.1", node.port), 60) as connection:
        port = connection.getsockname()[1]
        connection.sendall(f"{proxy_header}DELETE /v1/sys/mounts/from-{port} HTTP/1.1\r\nHost: a\r\nX-Vault-Token: {node.token}\r\n{header}\r\n".encode())
        assert connection.makefile().readline().startswith("HTTP/1.1 204")
    requests = [json.loads(line)["request"] for line in file.read_text().splitlines() if f"/from-{port}" in line]
    return port, {(request["remote_address"], request.get("remote_port")) for request in requests}


@each_program
def test_the_clients_port(clusters, name):
    home, nodes = clusters(name)
    for node in nodes:
        for proxy_header, header, address, proxied_port in [
            ("", "", "127.0.0.1", None),
            ("", "X-Strongroom-Client: 192.0.2.3\r\nX-Strongroom-Client: 1\r\n", "127.0.0.1", None),
            ("", "X-Forwarded-For: 192.0.2.2\r\n", "192.0.2.2", None),
            ("PROXY TCP4 192.0.2.1 127.0.0.1 4711 8200\r\n", "", "192.0.2.1", 4711),
        ]:
            port, clients = audited_client(node, home / "audit", proxy_header, header)
            assert clients == {(address, proxied_port or port)}


@each_program
def test_log_lines(clusters, name):
    _, (first, second) = clusters(name)

    def lines(node):
        """Without Vault's banner."""
        return node.log.read_text().split("Log data will stream in below:\n\n")[-1].splitlines()

    assert lines(second) and [line for line in lines(second) if not re.fullmatch(LOG_LINE, line)] == []
    assert any(re.search(r"\] +[\w.:]+: [^=]+: \w+=\S", line) for line in lines(second))

    records = [json.loads(line) for line in lines(first)]
    assert any(record.keys() >= LOG_KEYS for record in records)
    for record in records:
        assert re.fullmatch(r"[\d-]{10}T[\d:]{8}\.\d{6}(Z|[+-]\d\d:\d\d)", record["@timestamp"])
        assert record["@level"] in ["trace", "debug", "info", "warn", "error"] and isinstance(record["@message"], str)
        assert {key for key in record if key.startswith("@")} <= LOG_KEYS
        if name == "strongroom":
            flat = {key: record[key] for key in record["fields"].keys() - RELEASED_LOG_KEYS - {"message"}}
            assert record["fields"] | flat | {"message": record["@message"]} == record["fields"]
            assert [record["timestamp"], record["level"], record["target"]] == [record["@timestamp"], record["@level"].upper(), record["@module"]]


def json_metrics(nodes, awaited):
    """Sends requests until the nodes have exported the `awaited` metrics. Checks every field, and returns the kind and labels by name."""
    labels = {}

    def has_all():
        secret = f"kv/{uuid.uuid4()}"
        for method in ["POST", "GET", "LIST", "POST", "DELETE"]:
            nodes[0].ask(method, "kv/" if method == "LIST" else secret, {"v": "1"} if method == "POST" else None)
        for node in nodes:
            page = node.http("GET", "/v1/sys/metrics").json()
            assert page.keys() == {"Timestamp", "Points", *METRIC_FIELDS}
            assert re.fullmatch(r"[\d-]{10} [\d:]{8} [+-]\d{4} [A-Z]{3,4}", page["Timestamp"])
            for kind, types in METRIC_FIELDS.items():
                for metric in page[kind]:
                    assert metric.keys() == types.keys() and all(isinstance(metric[field], types[field]) for field in types), metric
                    assert all(isinstance(value, str) for value in metric["Labels"].values())
                    labels[metric["Name"]] = (kind, sorted(metric["Labels"]))
        return labels.keys() >= {f"vault.{name}" for name in awaited}

    wait_for(has_all)
    return labels


def test_json_metrics_have_the_types_that_telegraf_decodes(clusters):
    json_metrics(clusters("strongroom")[1], [*DASHBOARD_METRICS, "cache.delete"])


@pytest.mark.full_tier
def test_json_metrics(clusters):
    vaults, ours = (json_metrics(clusters(name)[1], DASHBOARD_METRICS) for name in ["vault", "strongroom"])
    compared = [name for name in vaults if name in ours or re.match(r"vault\.(cache|raft)", name)]
    found = {(name,): (vaults[name], ours.get(name)) for name in compared if vaults[name] != ours.get(name)}
    assert unlisted(found, METRIC_DIFFERENCES) == {}
