"""Three nodes of STRONGROOM_BIN, each with its SoftHSM, behind HAProxy as deploy/haproxy has it; all by HTTPS."""

import json
import re
import shutil
from pathlib import Path

import requests
from servers import Server, Vault, free_port, launcher, listens, make_certificates, wait_for

REPO, MODULE = launcher.REPO, launcher.SOFTHSM
HSM = {"lib": MODULE, "token_label": "tests", "pin": "12345678", "key_label": "seal", "generate_key": True}


def hsm_in(home):
    return launcher.SoftHsm(home / "tokens", home / "hsm.conf")


def run(command, home):
    launcher.run(command.split(), home, **hsm_in(home).env)


class Api(Vault):
    """For what tests need beforehand, and check afterwards."""

    def http(self, method, path, **more):
        # Without a session: no cookie may carry over, and no connection to a node that gets killed.
        return requests.request(method, self.address + path, verify=self.ca, timeout=90, allow_redirects=False, **more)

    def form(self, path, fields, headers=(), **more):
        """As if a page had sent it."""
        return self.http("POST", path, data=fields, headers={"Origin": self.address, "Sec-Fetch-Site": "same-origin", **dict(headers)}, **more)

    def ask(self, method, path, body=None):
        answer = self.http(method, f"/v1/{path}", json=body, headers={"X-Vault-Token": self.token})
        assert answer.ok, f"{method} {path}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    def token_for(self, name, rights):
        """A token that has `default` and these rights: capabilities, with spaces between them, by path."""
        rules = [f'path "{path}" {{ capabilities = {json.dumps(may.split())} }}' for path, may in rights.items()]
        self.write(f"sys/policies/acl/{name}", policy="\n".join(rules))
        return self.write("auth/token/create", policies=[name], ttl="1h")["auth"]["client_token"]


class Node(Server, Api):
    """With the console and a SoftHSM, behind a load balancer. It can be killed and started again."""

    def __init__(self, home, tls=None, raft=(), listener=(), env=(), **settings):
        balancer = {"x_forwarded_for_authorized_addrs": "127.0.0.1", "x_forwarded_for_client_cert_header": "Client-Cert"}
        super().__init__(home, tls, raft, dict(listener) | balancer, cluster_name="bank", ui=True, **settings)
        self.cwd, self.env = home, hsm_in(home).env | dict(env)

    def make_token(self):
        hsm_in(self.home).create(HSM["token_label"], HSM["pin"])
        return self

    def start(self):
        super().start()
        self.wait_until("respond", lambda: listens(self.port) and self.http("GET", "/v1/sys/init").ok, 0.02)
        return self

    def serves(self):
        return self.http("GET", "/v1/sys/health?standbyok=true").ok

    def initialise(self):
        wait_for(self.init().serves)
        return self


class Cluster(Api):
    def __init__(self, home, **options):
        """`options` are for every Node."""
        self.home, self.options, self.port, self.nodes, self.balancer = home, options, free_port(), [], None
        super().__init__(f"https://127.0.0.1:{self.port}", ca=f"{home}/ca.pem")

    def start(self):
        make_certificates(self.home)
        self.token = self.node("node-1").make_token().start().initialise().token
        self.nodes[0].write("sys/storage/raft/autopilot/configuration", server_stabilization_time="1s")
        hsm_in(self.home).copy_from(hsm_in(self.nodes[0].home))
        for name in ("node-2", "node-3"):
            self.revive(self.node(name))
        for node in self.nodes:
            wait_for(node.serves)
        # A machine that is busy must not look like three that are gone. The statistics tell which nodes HAProxy uses.
        config = launcher.HAPROXY_CONFIG.read_text()
        config = config.replace("\nbackend nodes\n", "\nbackend nodes\n    timeout connect 20s\n    timeout check 20s\n    stats uri /balancer\n")
        (self.home / "haproxy.cfg").write_text(re.sub(r" inter \w+", " inter 20s", config))
        self.balancer = launcher.haproxy(self.home / "haproxy.cfg", self.port, self.home, [node.host_port for node in self.nodes], self.home / "haproxy.log")
        self.balancer.start()
        wait_for(lambda: listens(self.port))
        self.heal()

    def node(self, name, **raft):
        # The browser competes for the processors.
        raft["performance_multiplier"] = 4
        self.nodes.append(Node(self.home / name, self.home, raft, peers=self.nodes, seal={"pkcs11": HSM}, **self.options))
        self.nodes[-1].token = self.token
        return self.nodes[-1]

    def revive(self, node):
        # SoftHSM's files do not always outlast a kill.
        hsm_in(node.home).copy_from(hsm_in(self.home))
        return node.start()

    def replicate_keys(self):
        """What a cluster of HSMs does by itself."""
        for key in list(self.home.glob("node-*/tokens/*/*.object")):
            for home in [self.home, *(node.home for node in self.nodes)]:
                copy = home / "tokens" / key.parent.name / key.name
                if not copy.exists():
                    Path(shutil.copy(key, home / "key.part")).rename(copy)

    def state(self):
        return self.read("sys/storage/raft/autopilot/state")

    def leader(self):
        name = self.state()["leader"]
        return next(node for node in self.nodes if node.name == name)

    def heal(self):
        """Starts what was killed, and waits until a node may fail again."""
        for node in self.nodes:
            if not node.process:
                self.revive(node)
        wait_for(lambda: all(node.serves() for node in self.nodes))
        wait_for(lambda: sum(",UP," in line for line in self.http("GET", "/balancer;csv").text.splitlines() if ",node-" in line) == 3)
        wait_for(lambda: self.state()["failure_tolerance"] > 0)

    def stop(self):
        for node in self.nodes:
            node.kill()
        if self.balancer:
            self.balancer.kill()
