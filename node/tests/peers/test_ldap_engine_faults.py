"""No password is lost and no account is left behind, wherever a conversation with slapd breaks off."""

from functools import partial

import pytest
from directories import INITIAL_PASSWORD, openldap
from faults import ldap_proxy
from interruptions import FAULTS, MARKS, interrupt_each_step, revoke_all
from three_nodes import eventually, three_nodes

pytestmark = MARKS


class Scenarios:
    """`name` is that of the mount, and of its one account."""

    def __init__(self, directory):
        self.directory = directory

    def mount(self, cluster, name, url):
        cluster.write(f"sys/mounts/{name}", type="ldap")
        cluster.write(f"{name}/config", **self.directory.config(f"manager-{name}") | {"url": url})
        cluster.write(f"{name}/role/r", **self.directory.dynamic_role(), username_template=f"v-{name}-{{{{random 8}}}}")
        self.directory.add_user(name)

    def static_password_binds(self, cluster, name):
        return self.directory.binds(name, cluster.read(f"{name}/static-cred/s")["password"])

    def check_out_binds(self, cluster, name):
        return self.directory.binds(name, cluster.write(f"{name}/library/l/check-out")["data"]["password"])

    def dynamic_users(self, name):
        return {user for user in self.directory.names() if user.startswith(f"v-{name}-")}

    def create_static_role(self, cluster, name, url):
        self.mount(cluster, name, url)
        yield "POST", f"{name}/static-role/s", {"username": name, "rotation_period": "24h"}
        yield lambda: self.directory.binds(name, INITIAL_PASSWORD) or self.static_password_binds(cluster, name)
        cluster.write(f"{name}/static-role/s", username=name, rotation_period="24h")
        eventually(lambda: self.static_password_binds(cluster, name))

    def rotate_role(self, cluster, name, url):
        self.mount(cluster, name, url)
        cluster.write(f"{name}/static-role/s", username=name, rotation_period="24h")
        yield "POST", f"{name}/rotate-role/s", {}
        yield lambda: self.static_password_binds(cluster, name)

    def rotate_root(self, cluster, name, url):
        self.mount(cluster, name, url)
        yield "POST", f"{name}/rotate-root", {}
        yield lambda: cluster.read(f"{name}/creds/r")
        cluster.write(f"{name}/rotate-root")
        assert not self.directory.binds(f"manager-{name}", INITIAL_PASSWORD)
        assert cluster.read(f"{name}/creds/r")

    def create_user(self, cluster, name, url):
        self.mount(cluster, name, url)
        response = yield "GET", f"{name}/creds/r", None
        yield lambda: self.dynamic_users(name) == ({response["data"]["username"]} if response else set())

    def revoke_user(self, cluster, name, url):
        self.mount(cluster, name, url)
        yield "POST", "sys/leases/revoke", {"lease_id": cluster.ask("GET", f"{name}/creds/r")["lease_id"], "sync": True}
        yield lambda: revoke_all(cluster, name) or not self.dynamic_users(name)

    def create_set(self, cluster, name, url):
        self.mount(cluster, name, url)
        yield "POST", f"{name}/library/l", {"service_account_names": [name]}
        yield lambda: self.directory.binds(name, INITIAL_PASSWORD) or self.check_out_binds(cluster, name)

    def check_out(self, cluster, name, url):
        self.mount(cluster, name, url)
        cluster.write(f"{name}/library/l", service_account_names=[name])
        response = yield "POST", f"{name}/library/l/check-out", {}
        yield lambda: self.directory.binds(name, response["data"]["password"]) if response else self.check_out_binds(cluster, name)

    def check_in(self, cluster, name, url):
        self.mount(cluster, name, url)
        cluster.write(f"{name}/library/l", service_account_names=[name])
        password = cluster.write(f"{name}/library/l/check-out")["data"]["password"]
        yield "POST", f"{name}/library/l/check-in", {}
        assert not (cluster.read(f"{name}/library/l/status")[name]["available"] and self.directory.binds(name, password))
        yield lambda: revoke_all(cluster, name) or not self.directory.binds(name, password)
        assert self.check_out_binds(cluster, name)


@pytest.mark.parametrize("fault", FAULTS)
def test_each_step_can_be_interrupted(fault):
    with openldap() as directory, three_nodes() as cluster:
        of = Scenarios(directory)
        scenarios = [of.create_user, of.check_out, of.create_static_role, of.rotate_role, of.rotate_root, of.revoke_user, of.create_set, of.check_in]
        interrupt_each_step(cluster, fault, partial(ldap_proxy, directory), scenarios)
