"""Scheduled rotation of a mount's own credential, with slapd and moto on three nodes."""

import threading
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from directories import INITIAL_PASSWORD, openldap
from faults import http_proxy, ldap_proxy
from interruptions import MARKS, NAMES
from moto_aws import IAM, moto
from three_nodes import eventually, three_nodes

pytestmark = MARKS


class RotatedMount:
    """`steps` is the number of calls in one rotation."""

    table, prefix = "mounts", ""

    def __init__(self, world):
        self.cluster, self.directory, self.aws, self.name = world.cluster, world.directory, world.aws, next(NAMES)
        self.path = self.prefix + self.name

    @contextmanager
    def mounted(self):
        self.cluster.write(f"sys/{self.table}/{self.name}", type=self.kind)
        with self.new_proxy() as self.proxy:
            self.initial = self.config()
            self.configure(**self.initial)
            yield self
            self.cluster.ask("DELETE", f"sys/{self.table}/{self.name}")

    def configure(self, **fields):
        self.cluster.write(f"{self.path}/{self.config_path}", **fields)

    def read_config(self):
        return self.cluster.ask("GET", f"{self.path}/{self.config_path}")


class LdapEngine(RotatedMount):
    kind, config_path, steps = "ldap", "config", 3

    def new_proxy(self):
        return ldap_proxy(self.directory)

    def config(self):
        return self.directory.config(self.name) | {"url": self.proxy.url}

    def is_rotated(self):
        return not self.directory.binds(self.name, INITIAL_PASSWORD)

    def works(self):
        self.cluster.write(f"{self.path}/role/r", **self.directory.dynamic_role())
        return self.cluster.read(f"{self.path}/creds/r")


class LdapAuth(LdapEngine):
    table, prefix = "auth", "auth/"

    def works(self):
        return self.cluster.write(f"{self.path}/login/ada", password=INITIAL_PASSWORD)["auth"]


class AwsEngine(RotatedMount):
    kind, config_path, steps = "aws", "config/root", 5

    def new_proxy(self):
        return http_proxy(self.aws.url)

    def config(self):
        return self.aws.config(self.name, self.proxy.url) | {"max_retries": 0}

    def is_rotated(self):
        return [self.initial["access_key"]] != self.aws.keys(self.name) == [self.read_config()["data"]["access_key"]]

    def works(self):
        self.cluster.write(f"{self.path}/roles/r", credential_type="session_token")
        return self.cluster.read(f"{self.path}/creds/r")


class AwsAuth(AwsEngine):
    table, prefix, config_path = "auth", "auth/", "config/client"

    def works(self):
        """The role's ARN is resolved with the mount's key."""
        self.cluster.write(f"{self.path}/role/r", bound_iam_principal_arn=f"{IAM}user/{self.name}")
        return self.cluster.read(f"{self.path}/role/r")["bound_iam_principal_id"]


MOUNTS = [LdapEngine, LdapAuth, AwsEngine, AwsAuth]


@pytest.fixture(scope="module")
def world():
    with openldap() as directory, moto() as aws, three_nodes() as cluster:
        directory.add_user("ada")
        yield SimpleNamespace(cluster=cluster, directory=directory, aws=aws)


@pytest.mark.parametrize("mount_type", MOUNTS)
def test_a_scheduled_rotation_survives_the_leader_at_each_step(world, mount_type):
    killed = threading.Event()

    def kill():
        world.cluster.kill_leader()
        killed.set()

    for step in range(mount_type.steps):
        with mount_type(world).mounted() as mount:
            killed.clear()
            mount.proxy.fail_at(step, applied=True, action=kill)
            mount.configure(rotation_period="5s")
            eventually(killed.is_set)
            mount.proxy.heal()
            world.cluster.heal()
            eventually(mount.is_rotated)
            mount.configure(disable_automated_rotation=True)
            eventually(mount.works)


@pytest.mark.parametrize("mount_type", MOUNTS)
def test_an_outage_is_reported_and_the_rotation_follows_it(world, mount_type):
    with mount_type(world).mounted() as disabled, mount_type(world).mounted() as mount:
        disabled.configure(rotation_period="5s", disable_automated_rotation=True)
        warnings = mount.read_config()["warnings"]
        mount.proxy.fail_at(0)
        mount.configure(rotation_period="5s")
        eventually(lambda: mount.read_config()["warnings"] != warnings)
        mount.proxy.heal()
        eventually(lambda: mount.is_rotated() and mount.read_config()["warnings"] == warnings)
        mount.configure(rotation_period=0)
        eventually(mount.works)
        assert disabled.proxy.calls == []


def test_a_cron_schedule_rotates_every_kind_of_mount(world):
    with ExitStack() as stack:
        mounts = [stack.enter_context(mount_type(world).mounted()) for mount_type in MOUNTS]
        for mount in mounts:
            mount.configure(rotation_schedule="* * * * *")
        for mount in mounts:
            eventually(mount.is_rotated)
            eventually(mount.works)
