"""Three nodes of STRONGROOM_BIN, each with its SoftHSM, behind HAProxy as deploy/haproxy has it; all by HTTPS."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from servers import Server, Vault, free_port, listens, make_certificates, spawn, wait_for

REPO = Path(__file__).resolve().parents[3]
MODULE = "/usr/lib/softhsm/libsofthsm2.so"
HSM = {"lib": MODULE, "token_label": "tests", "pin": "12345678", "key_label": "seal", "generate_key": True}


def run(command, home):
    subprocess.run(command.split(), cwd=home, env={**os.environ, "SOFTHSM2_CONF": f"{home}/hsm.conf"}, check=True, capture_output=True)


class Api(Vault):
    """For what tests need beforehand, and check afterwards."""

    def http(self, method, path, **more):
        return super().http(method, path, allow_redirects=False, **more)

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
        self.process, self.env = None, {"SOFTHSM2_CONF": f"{home}/hsm.conf", **dict(env)}
        (home / "tokens").mkdir(0o700)
        (home / "hsm.conf").write_text(f"directories.tokendir = {home}/tokens\nlog.level = ERROR\n")

    def make_token(self):
        run(f"softhsm2-util --init-token --free --label tests --so-pin 87654321 --pin {HSM['pin']}", self.home)
        return self

    def start(self):
        self.process = spawn(self.command("server"), self.home / "log", self.env, cwd=self.home)
        wait_for(lambda: self.process.poll() is not None or (listens(self.port) and self.http("GET", "/v1/sys/init").ok))
        assert self.process.poll() is None, (self.home / "log").read_text()
        return self

    def serves(self):
        return self.http("GET", "/v1/sys/health?standbyok=true").ok

    def initialise(self):
        wait_for(self.init().serves)
        return self

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None


class Cluster(Api):
    def __init__(self, home, **options):
        """`options` are for every Node."""
        self.home, self.options, self.port, self.nodes, self.balancer = home, options, free_port(), [], None
        super().__init__(f"https://127.0.0.1:{self.port}", ca=f"{home}/ca")

    def start(self):
        make_certificates(self.home)
        shutil.copy(self.home / "key", self.home / "cert.key")
        self.token = self.node("node-1").make_token().start().initialise().token
        self.nodes[0].write("sys/storage/raft/autopilot/configuration", server_stabilization_time="1s")
        shutil.copytree(self.nodes[0].home / "tokens", self.home / "tokens")
        for name in ("node-2", "node-3"):
            self.revive(self.node(name))
        for node in self.nodes:
            wait_for(node.serves)
        env = {f"STRONGROOM_NODE_{at + 1}": f"127.0.0.1:{node.port}" for at, node in enumerate(self.nodes)}
        env |= {"STRONGROOM_LB_BIND": f"127.0.0.1:{self.port}", "STRONGROOM_LB_CERT": f"{self.home}/cert", "STRONGROOM_LB_CA": self.ca}
        # A machine that is busy must not look like three that are gone. The statistics tell which nodes HAProxy uses.
        config = (REPO / "deploy/haproxy/haproxy.cfg").read_text()
        config = config.replace("\nbackend nodes\n", "\nbackend nodes\n    timeout connect 20s\n    timeout check 20s\n    stats uri /balancer\n")
        (self.home / "haproxy.cfg").write_text(re.sub(r" inter \w+", " inter 20s", config))
        self.balancer = spawn(["/usr/sbin/haproxy", "-db", "-f", self.home / "haproxy.cfg"], self.home / "haproxy.log", env)
        wait_for(lambda: listens(self.port))
        self.heal()

    def node(self, name, **raft):
        # The browser competes for the processors.
        raft["performance_multiplier"] = 4
        raft["retry_join"] = [{"leader_api_addr": node.address, "leader_ca_cert_file": self.ca} for node in self.nodes]
        self.nodes.append(Node(self.home / name, self.home, raft, seal={"pkcs11": HSM}, **self.options))
        self.nodes[-1].token = self.token
        return self.nodes[-1]

    def revive(self, node):
        # SoftHSM's files do not always outlast a kill.
        shutil.copytree(self.home / "tokens", node.home / "tokens", dirs_exist_ok=True)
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
            self.balancer.wait()
