"""A copy of the data leaves an engine's other system alone, and takes over once it is promoted or activated."""

import os
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from directories import active_directory, openldap
from faults import FaultProxy, http_proxy, ldap_proxy
from importing import imported, raft_server
from kube import kube_apiserver
from moto_aws import moto
from servers import Refused, Server, Vault
from three_nodes import eventually

pytestmark = pytest.mark.full_tier
DR = "sys/replication/dr"
# Longer than the LDAP role's rotation period and the scheduler's poll interval together.
OBSERVED_SECONDS = 11


@dataclass
class Engine:
    """Mounted at `e`. The first of `changes`, the requests that reach the other system, returns a lease."""

    kind: str
    proxy: FaultProxy
    records: dict[str, dict]
    changes: list[tuple[str, str]]
    accepts: Callable[[dict], bool]
    static_path: str = ""

    def mount(self, server):
        """Returns a leased credential."""
        server.write("sys/mounts/e", type=self.kind)
        for path, body in self.records.items():
            server.write(f"e/{path}", **body)
        return self.issue(server)

    def issue(self, server):
        method, path = self.changes[0]
        issued = server.ask(method, f"e/{path}")
        assert eventually(lambda: self.accepts(issued["data"]))
        return issued

    def leave_revocation_pending(self, server, issued):
        self.proxy.fail_at(0)
        server.write("sys/leases/revoke", lease_id=issued["lease_id"], sync=False)

    def assert_left_alone_by(self, server, refusal, issued):
        """The proxy works again from here on."""
        self.proxy.heal()
        calls = len(self.proxy.calls)
        for method, path in self.changes:
            with pytest.raises(Refused, match=refusal):
                server.ask(method, f"e/{path}")
        for method, path in [("PUT", f"sys/leases/revoke/{issued['lease_id']}"), ("PUT", "sys/leases/revoke-prefix/e")]:
            server.http(method, f"/v1/{path}", headers={"X-Vault-Token": server.token})
        due = clock(server) + OBSERVED_SECONDS
        eventually(lambda: clock(server) >= due)
        assert self.proxy.calls[calls:] == []
        assert self.accepts(issued["data"])

    def assert_managed_by(self, server, issued):
        eventually(lambda: server.write("sys/leases/revoke", lease_id=issued["lease_id"]) or True)
        eventually(lambda: not self.accepts(issued["data"]))
        self.issue(server)
        for method, path in self.changes[1:]:
            server.ask(method, f"e/{path}")
        if self.static_path:
            eventually(lambda: self.accepts(server.read(f"e/{self.static_path}")))


def clock(server):
    return server.http("GET", "/v1/sys/health").json()["server_time_utc"]


def ldap_engine(stack):
    directory = stack.enter_context(openldap())
    proxy = stack.enter_context(ldap_proxy(directory))
    for name in ["app", "lent"]:
        directory.add_user(name)
    records = {
        "config": directory.config() | {"url": proxy.url},
        "role/r": directory.dynamic_role(),
        "library/l": {"service_account_names": ["lent"]},
        "static-role/s": {"username": "app", "rotation_period": "5s"},
    }
    posts = ["rotate-root", "rotate-role/s", "library/l/check-out", "library/l/check-in"]
    changes = [("GET", "creds/r"), *(("POST", path) for path in posts)]
    return Engine("ldap", proxy, records, changes, lambda data: directory.binds(data["username"], data["password"]), "static-cred/s")


def kubernetes_engine(stack):
    cluster = stack.enter_context(kube_apiserver())
    config = cluster.config()
    proxy = stack.enter_context(http_proxy(cluster.url, cluster.ca))
    cluster.namespace("apps")
    rules = '{"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]}'
    records = {"config": config | {"kubernetes_host": proxy.url}, "roles/r": {"allowed_kubernetes_namespaces": ["apps"], "generated_role_rules": rules}}
    return Engine("kubernetes", proxy, records, [("POST", "creds/r")], lambda data: cluster.accepts(data["service_account_token"]))


def aws_engine(stack):
    aws = stack.enter_context(moto())
    proxy = stack.enter_context(http_proxy(aws.url))
    aws.administer("CreateUser", UserName="app")
    policy = '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}'
    records = {
        "config/root": aws.config() | {"iam_endpoint": proxy.url, "sts_endpoint": proxy.url, "region": "us-east-1", "max_retries": 0},
        "roles/r": {"credential_type": "iam_user", "policy_document": policy},
        "roles/t": {"credential_type": "session_token"},
        "static-roles/s": {"username": "app", "rotation_period": "1m"},
    }
    changes = [("GET", "creds/r"), ("POST", "sts/t"), ("POST", "config/rotate-root")]
    return Engine("aws", proxy, records, changes, lambda data: aws.accepts(data["access_key"], data["secret_key"]), "static-creds/s")


@pytest.fixture(params=[ldap_engine, kubernetes_engine, aws_engine])
def engine(request):
    with ExitStack() as stack:
        yield request.param(stack)


@pytest.fixture
def sites(tmp_path):
    """Two initialized clusters of one node, with the same seal key."""
    seal = {"static": {"current_key_id": "tests", "current_key": os.urandom(32).hex()}}
    with ExitStack() as stack:
        servers = [Server(tmp_path / name, seal=seal, dr_startup_wait="unlimited") for name in "ab"]
        for server in servers:
            stack.enter_context(server.started(graceful=False))
            server.init()
        yield servers


def test_a_fenced_primary_and_a_secondary_wait_for_the_promotion(engine, sites):
    primary, secondary = sites
    issued = engine.mount(primary)
    engine.leave_revocation_pending(primary, issued)
    primary.write("sys/policy/dr", policy=f'path "{DR}/*" {{ capabilities = ["update"] }}')
    operator = primary.write("auth/token/create-orphan", type="batch", policies=["dr"])["auth"]["client_token"]
    primary.write(f"{DR}/primary/enable")
    activation = eventually(lambda: primary.write(f"{DR}/primary/secondary-token", id="b"))
    secondary.write(f"{DR}/secondary/enable", token=activation["wrap_info"]["token"])
    secondary.token = primary.token
    eventually(lambda: secondary.read(f"{DR}/status")["state"] == "stream-wals")
    secondary.stop()

    primary.kill()
    primary.start()
    eventually(lambda: primary.read(f"{DR}/status").get("fenced"))
    engine.assert_left_alone_by(primary, "fenced", issued)
    primary.kill()

    secondary.start()
    eventually(lambda: secondary.read(f"{DR}/status")["mode"] == "secondary")
    engine.assert_left_alone_by(secondary, "DR secondary", issued)
    Vault(secondary.address, operator).write(f"{DR}/secondary/promote", force=True)
    engine.assert_managed_by(secondary, issued)


def test_a_drill_waits_for_its_activation(engine, sites, tmp_path):
    original, drill = sites
    issued = engine.mount(original)
    engine.leave_revocation_pending(original, issued)
    file = str(tmp_path / "snapshot")
    original.cli("operator", "raft", "snapshot", "save", file).check_returncode()
    original.kill()
    restored = drill.cli("operator", "raft", "snapshot", "restore", "-paused", "-force", file)
    assert restored.returncode == 0, restored.stderr
    drill.token = original.token
    eventually(lambda: drill.read("sys/mounts/e"))
    engine.assert_left_alone_by(drill, "paused", issued)
    drill.write("sys/import/activate")
    engine.assert_managed_by(drill, issued)


def test_a_restore_locks_out_the_borrowers_that_it_forgets(sites, tmp_path):
    server, _ = sites
    names = ["kept", "revived", "lost"]

    def check_out():
        return server.write("ldap/library/l/check-out")["data"]["password"]

    with openldap(pwdLockout="TRUE") as directory:
        for name in names:
            directory.add_user(name)
        server.write("sys/mounts/ldap", type="ldap")
        server.write("ldap/config", **directory.config())
        server.write("ldap/library/l", service_account_names=names)
        kept = check_out()
        check_out()
        file = str(tmp_path / "snapshot")
        server.cli("operator", "raft", "snapshot", "save", file).check_returncode()
        directory.wait_for_next_second()
        server.write("ldap/library/l/check-in", service_account_names=["revived"])
        forgotten = {name: check_out() for name in names[1:]}
        assert all(directory.binds(*login) for login in forgotten.items())

        server.cli("operator", "raft", "snapshot", "restore", "-force", file).check_returncode()
        eventually(lambda: not any(directory.binds(*login) for login in forgotten.items()))
        eventually(lambda: server.read("ldap/library/l/status")["revived"]["available"])
        assert directory.binds("kept", kept)


def test_a_restored_password_is_replaced_despite_a_restart_or_an_expired_lock(sites: list[Server], tmp_path: Path) -> None:
    server, _ = sites

    def check_out(name: str) -> str:
        return str(server.write(f"ldap/library/{name}/check-out")["data"]["password"])

    with openldap(pwdLockout="TRUE", pwdLockoutDuration=60) as directory:
        server.write("sys/mounts/ldap", type="ldap")
        server.write("ldap/config", **directory.config())
        for name in ("wanted", "idle"):
            directory.add_user(name)
            server.write(f"ldap/library/{name}", service_account_names=[name])
        file = str(tmp_path / "snapshot")
        server.cli("operator", "raft", "snapshot", "save", file).check_returncode()
        forgotten = check_out("wanted")
        idle = directory.values("idle", "userPassword")
        lock = "replace: pwdAccountLockedTime\npwdAccountLockedTime: 20200101000000Z"
        directory.run("ldapmodify", ldif=f"dn: {directory.dn('idle')}\nchangetype: modify\n{lock}\n")
        server.stop()
        server.start()
        eventually(lambda: server.read("ldap/config"))

        server.cli("operator", "raft", "snapshot", "restore", "-force", file).check_returncode()
        assert eventually(lambda: check_out("wanted")) != forgotten
        # A bind would clear the lock.
        eventually(lambda: directory.values("idle", "userPassword") != idle)


@pytest.mark.parametrize("start", [partial(openldap, pwdLockout="TRUE"), pytest.param(active_directory, marks=pytest.mark.samba)])
def test_a_restore_repairs_only_a_lost_rotation(start: Callable, sites: list[Server], tmp_path: Path) -> None:
    server, _ = sites

    def password(name: str) -> str:
        return str(server.read(f"ldap/static-cred/{name}")["password"])

    with start() as directory:
        server.write("sys/mounts/ldap", type="ldap")
        server.write("ldap/config", **directory.config())
        # Roles are tested in the order in which they are due.
        for name, period in [("restricted", "1h"), ("locked", "2h"), ("lost", "3h")]:
            directory.add_user(name)
            server.write(f"ldap/static-role/{name}", username=name, rotation_period=period)
        attribute, value = ("userAccountControl", "514") if directory.schema == "ad" else ("pwdAccountLockedTime", "000001010000Z")
        directory.run("ldapmodify", ldif=f"dn: {directory.dn('locked')}\nchangetype: modify\nreplace: {attribute}\n{attribute}: {value}\n")
        kept = {name: password(name) for name in ["restricted", "locked"]}
        file = str(tmp_path / "snapshot")
        server.cli("operator", "raft", "snapshot", "save", file).check_returncode()
        directory.wait_for_next_second()
        server.write("ldap/rotate-role/lost")

        server.cli("operator", "raft", "snapshot", "restore", "-force", file).check_returncode()
        eventually(lambda: directory.binds("lost", password("lost")))
        assert {name: password(name) for name in kept} == kept
        assert not directory.binds("locked", kept["locked"])


def test_an_import_rotates_no_account_that_cannot_bind() -> None:
    with openldap() as directory, raft_server("vault") as source:
        directory.add_user("restricted")
        source.write("sys/mounts/ldap", type="ldap")
        source.write("ldap/config", **directory.config())
        source.write("ldap/static-role/app", username="restricted", rotation_period="720h")
        with imported(source) as done:
            done.target.write("sys/import/activate")
            failures = eventually(lambda: done.target.ask("LIST", "ldap/rotation-failures"))
            assert "was not rotated" in failures["data"]["key_info"]["app"]["error"]
            findings = done.target.ask("GET", "sys/check")["data"]["findings"]
            assert [finding["fix"] for finding in findings if finding["id"] == "rotation-failing"] == ["strongroom list -detailed ldap/rotation-failures"]


def test_a_rehearsal_waits_for_its_activation(engine):
    with ExitStack() as stack:
        with raft_server("vault") as source:
            issued = engine.mount(source)
            engine.proxy.fail_at(0)
            target = stack.enter_context(imported(source)).target
        engine.assert_left_alone_by(target, "activate", issued)
        target.write("sys/import/activate")
        engine.assert_managed_by(target, issued)


def test_a_half_disabled_mount_can_have_its_connection_repaired(engine, sites):
    server, _ = sites
    issued = engine.mount(server)
    engine.proxy.fail_at(0)
    with pytest.raises(Refused, match="cannot be removed yet"):
        server.ask("DELETE", "sys/mounts/e")
    with pytest.raises(Refused, match="404"):
        engine.issue(server)
    path, config = next(iter(engine.records.items()))
    server.write(f"e/{path}", **config)
    engine.proxy.heal()
    eventually(lambda: server.ask("DELETE", "sys/mounts/e") or True)
    eventually(lambda: not engine.accepts(issued["data"]))
