"""Servers for the Python tests, started by deploy/launcher on loopback ports, each for as long as a `with` lasts."""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import requests

sys.path.append(str(Path(__file__).resolve().parents[3] / "deploy/launcher"))

import launcher
from launcher import Process, listens, make_certificates, poll

# Below the ports that the kernel gives to connections; every other one, since a cluster port is the next.
PORTS = count(12000 + os.getpid() % 50 * 100, 2)


def claim(port):
    """Keeps the port from test runs beside this one until this process exits, as jepsen-tests/src/machine.rs does."""
    name = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        name.bind(f"\0strongroom-test-port-{port}")
    except OSError:
        name.close()
        return False
    name.detach()
    return True


def free_port():
    return next(port for port in PORTS if claim(port) and not listens(port) and not listens(port + 1))


def wait_for(condition):
    assert poll(condition, 90), "waited in vain"


@contextmanager
def supervised(process, says, env, graceful):
    """Runs it with a new home directory and log. Gives the log, once the program listens and has said so.

    A graceful shutdown takes up to a second, which is wasted if the data is discarded.
    """
    with TemporaryDirectory() as home:
        process.log = Path(home, "log")
        process.env = {"HOME": home, "TMPDIR": home, "AWS_EC2_METADATA_DISABLED": "true", **(env or {})}
        process.start()
        try:
            process.wait_until("listen", lambda: says in process.log.read_text() and listens(process.port), 0.02)
            yield process.log
        finally:
            process.stop(signal.SIGTERM if graceful else signal.SIGKILL)


def running(command, port, says="", env=None, graceful=False):
    return supervised(Process(command, port, None, {}), says, env, graceful)


class Refused(Exception):
    """Status and errors of an answer."""


class Vault:
    def __init__(self, address, token="", log=None, ca=True):
        self.address, self.token, self.log, self.ca = address, token, log, ca
        self.session = requests.Session()
        self.session.trust_env = False

    def http(self, method, path, **more):
        return self.session.request(method, self.address + path, verify=self.ca, timeout=90, **more)

    def ask(self, method, path, body=None):
        answer = self.http(method, f"/v1/{path}", json=body, headers={"X-Vault-Token": self.token})
        if not answer.ok:
            raise Refused(f"{answer.status_code} {answer.json().get('errors')}")
        return answer.json() if answer.content else None

    def read(self, path):
        return self.ask("GET", path)["data"]

    def write(self, path, /, **body):
        return self.ask("POST", path, body)

    def init(self):
        """With one recovery share."""
        keys = self.write("sys/init", recovery_shares=1, recovery_threshold=1)
        self.token, self.share = keys["root_token"], keys["recovery_keys"][0]
        return self

    def log_in(self, path, /, **body):
        return Vault(self.address, None).write(path, **body)["auth"]

    def renew(self, auth):
        return self.write("auth/token/renew", token=auth["client_token"])

    def cli(self, *args, stdin="", **env):
        env = {"VAULT_ADDR": self.address, "VAULT_TOKEN": self.token, **env}
        return subprocess.run([os.environ["STRONGROOM_BIN"], *args], input=stdin, env=env, capture_output=True, text=True, check=False)

    def console_lets_in(self, **form):
        assert f'name="way" value="{form["way"]}"' in requests.get(f"{self.address}/ui/login", timeout=60).text
        headers = {"Origin": self.address, "Sec-Fetch-Site": "same-origin"}
        answer = requests.post(f"{self.address}/ui/login", form, headers=headers, allow_redirects=False, timeout=60)
        return answer.headers.get("Location") == "/ui/secrets/"

    @contextmanager
    def auth_method(self, kind):
        self.write(f"sys/auth/{kind}", type=kind)
        yield self
        self.ask("DELETE", f"sys/auth/{kind}")


class Server(launcher.Node, Vault):
    """One node on Raft storage in `home`, of Strongroom or of `program`. It is configured, and not started.

    `tls` is a folder of `make_certificates`. `raft`, `listener` and `settings` add to the configuration, as does the text `hcl`. None omits a setting.
    """

    def __init__(self, home, tls=None, raft=(), listener=(), hcl="", program=None, kmip_port=None, **settings):
        launcher.Node.__init__(self, program or os.environ["STRONGROOM_BIN"], home, free_port(), tls, {}, "node.json")
        Vault.__init__(self, self.url, log=self.log, ca=f"{tls}/ca.pem" if tls else True)
        self.kmip_port = kmip_port
        self.configure(raft=raft, listener=listener, **settings)
        if hcl:
            (home / "more.hcl").write_text(hcl)
            self.argv.append(f"-config={home}/more.hcl")

    def command(self, *words):
        program, _, *flags = self.argv
        return [program, *words, *flags]

    @contextmanager
    def started(self, says="", env=None, graceful=True):
        with supervised(self, says, env, graceful):
            yield self


@contextmanager
def dev_server(binary, env=None, flags=()):
    port = free_port()
    token = f"root-{port}"
    command = [binary, "server", "-dev", "-dev-no-store-token", f"-dev-root-token-id={token}", f"-dev-listen-address=127.0.0.1:{port}"]
    with running([*command, *flags], port, "Root Token:", env) as log:
        yield Vault(f"http://127.0.0.1:{port}", token, log)


@contextmanager
def slapd(entries, port, settings="", urls="", overlays=""):
    """OpenLDAP with `entries`, attributes by DN, the first of which is the root. The schema is not enforced."""
    with TemporaryDirectory() as home:
        config = Path(home, "slapd.conf")
        schemas = "".join(f"include /etc/ldap/schema/{name}.schema\n" for name in ["core", "cosine", "nis", "inetorgperson"])
        database = f'database mdb\ndbnosync\nsuffix "{next(iter(entries))}"\ndirectory {home}\n'
        config.write_text(f"{schemas}modulepath /usr/lib/ldap\nmoduleload back_mdb\n{settings}\n{database}{overlays}")
        lines = []
        for dn, attributes in entries.items():
            lines.append(f"\ndn: {dn}\n")
            for name, values in attributes.items():
                lines += [f"{name}: {value}\n" for value in (values if isinstance(values, list) else [values])]
        subprocess.run(["/usr/sbin/slapadd", "-s", "-f", config], input="".join(lines).lstrip().encode(), check=True)
        # It allocates for every file that it may open.
        command = ["/usr/bin/prlimit", "--nofile=1024", "/usr/sbin/slapd", "-d", "stats", "-f", config, "-h", f"{urls} ldap://127.0.0.1:{port}"]
        with running(command, port) as log:
            yield log


@contextmanager
def stand_in(answer, tls=None):
    """Gives the URL of a server that asks `answer(request)` for status and body: bytes, or what becomes JSON. Headers may follow. None hangs up."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if (response := answer(self)) is None:
                return
            status, body, *headers = response
            body = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response(status)
            self.send_header("Content-Length", len(body))
            if body.startswith(b"<"):
                self.send_header("Content-Type", "text/xml")
            for name, value in dict(*headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_PUT = do_PATCH = do_DELETE = do_GET

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", free_port()), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
