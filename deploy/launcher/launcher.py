"""Starts Strongroom, Vault or OpenBao for the demo, the benchmarks and the tests.

The demo runs it on a bare Debian, so it imports only the standard library. Every Rust test
process loads it through serve.py, so it avoids slow imports such as urllib.request and dataclasses.
"""

import contextlib
import functools
import http.client
import json
import os
import resource
import shutil
import signal
import socket
import ssl
import subprocess
import time
import urllib.parse
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

REPO = Path(__file__).resolve().parents[2]
HAPROXY_CONFIG = REPO / "deploy/haproxy/haproxy.cfg"
SOFTHSM = "/usr/lib/softhsm/libsofthsm2.so"
# The health statuses of an unsealed node. A DR secondary returns 472.
UNSEALED = (200, 472)
# The key of a setting whose value is HCL text.
VERBATIM = ""
# For `openssl ca`, the only command of OpenSSL 3.0 that can backdate a certificate.
CA_CONFIG = """[ca]
default_ca = own
[own]
database = issued/index
new_certs_dir = issued
rand_serial = yes
default_md = sha256
copy_extensions = copy
policy = names
[names]
commonName = supplied
"""

Command = Sequence[str | Path]
Environment = Mapping[str, str]
Settings = Mapping[str, Any]
T = TypeVar("T")


class Error(Exception):
    """A failure with a message for the user."""


class Timeout(Error):
    """A condition did not hold in time."""


class PortInUse(Error):
    """Another program listens on the port."""


class HttpError(OSError):
    """A response whose status is not 2xx."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(f"status {code}: {message}")
        self.code = code


def poll(condition: Callable[[], T], seconds: float, pause: float = 0.05) -> T:
    """Returns the first true result, or the last one if the time is up."""
    deadline = time.monotonic() + seconds
    while not (result := condition()) and time.monotonic() < deadline:
        time.sleep(pause)
    return result


def wait_for(what: str, seconds: float, condition: Callable[[], T | None], pause: float = 0.1) -> T:
    """Returns the first true result. A failed request or an incomplete response counts as false."""

    def attempt() -> T | None:
        with contextlib.suppress(OSError, KeyError):
            return condition()
        return None

    if result := poll(attempt, seconds, pause):
        return result
    raise Timeout(f"timed out waiting for {what}")


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def run(command: Command, cwd: Path | None = None, **env: str) -> str:
    """Returns the output. An error omits the arguments, which may include a PIN."""
    done = subprocess.run(command, cwd=cwd, env=os.environ | env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Error(f"{command[0]} failed: {done.stderr.strip()}")
    return done.stdout


def make_certificates(tls: Path, names: str = "DNS:localhost,IP:127.0.0.1", days: int = 30) -> None:
    """Writes ca.pem, server.pem with server-key.pem, and lb.pem for HAProxy.

    The server's certificate is valid from yesterday, because tests set the clocks of nodes back.
    """
    issued = tls / "issued"
    issued.mkdir(parents=True, exist_ok=True)
    (issued / "index").write_text("")
    (issued / "config").write_text(CA_CONFIG)
    new = "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
    ca = "-addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign"
    leaf = f"-addext basicConstraints=CA:FALSE -addext keyUsage=digitalSignature -addext extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName={names}"
    validity = f"-startdate {time.strftime('%Y%m%d%H%M%SZ', time.gmtime(time.time() - 86400))} -days {days}"
    run([*f"{new} {ca} -x509 -days {days} -keyout ca-key.pem -out ca.pem -subj".split(), "/CN=Strongroom demo CA"], tls)
    run(f"{new} {leaf} -keyout server-key.pem -out issued/csr -subj /CN=localhost".split(), tls)
    run(f"openssl ca -batch -notext -config issued/config -cert ca.pem -keyfile ca-key.pem {validity} -in issued/csr -out server.pem".split(), tls)
    shutil.rmtree(issued)
    (tls / "lb.pem").write_text((tls / "server.pem").read_text() + (tls / "server-key.pem").read_text())


class SoftHsm:
    """One token. Each process needs its own copy: a kill during a login can destroy the files."""

    def __init__(self, tokens: Path, conf: Path) -> None:
        self.tokens, self.conf = tokens, conf

    @property
    def env(self) -> dict[str, str]:
        return {"SOFTHSM2_CONF": str(self.conf)}

    def configure(self) -> None:
        self.tokens.mkdir(0o700, parents=True, exist_ok=True)
        self.conf.write_text(f"directories.tokendir = {self.tokens}\nlog.level = ERROR\n")

    def create(self, label: str, pin: str, key_label: str = "", module: str = SOFTHSM) -> None:
        """With `key_label`, also generates a key."""
        self.configure()
        run(["softhsm2-util", "--init-token", "--free", "--label", label, "--so-pin", os.urandom(8).hex(), "--pin", pin], None, **self.env)
        if key_label:
            self.generate_key(label, pin, key_label, module)

    def generate_key(self, label: str, pin: str, key_label: str, module: str, key_id: str = "5352") -> None:
        """An AES-256 key that cannot leave the token."""
        keygen = "pkcs11-tool --login --pin env:PIN --keygen --key-type AES:32 --sensitive --private --usage-decrypt".split()
        run([*keygen, "--module", module, "--token-label", label, "--label", key_label, "--id", key_id], None, PIN=pin, **self.env)

    def copy_from(self, other: "SoftHsm") -> None:
        self.configure()
        shutil.copytree(other.tokens, self.tokens, dirs_exist_ok=True)


class Process:
    """A program that listens on `port`. `env` is its whole environment."""

    cwd: Path | None = None
    # If set, the process outlives this program, and a later one can stop it.
    pid_file: Path | None = None

    def __init__(self, argv: Command, port: int, log: Path, env: Environment) -> None:
        self.argv, self.port, self.log, self.env = argv, port, log, dict(env)
        self.process: subprocess.Popen[bytes] | None = None

    def live_pid(self) -> int | None:
        if self.process:
            return self.process.pid if self.process.poll() is None else None
        if self.pid_file:
            with contextlib.suppress(OSError, ValueError):
                pid = int(self.pid_file.read_text())
                # The pid may have been reused: the last argument must name the same configuration.
                last = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).rstrip("\0").rpartition("\0")[2]
                found, own = (os.path.realpath(str(word).removeprefix("-config=")) for word in (last, self.argv[-1]))
                return pid if found == own else None
        return None

    @property
    def pid(self) -> int:
        if pid := self.live_pid():
            return pid
        raise Error(f"{self.argv[0]} exited; {self.log} ends with:\n{self.tail(20)}")

    def tail(self, lines: int) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:]) if self.log.exists() else ""

    def start(self) -> None:
        """Does nothing if the process is running."""
        if self.live_pid():
            return
        # A killed process looks gone a moment before the kernel has closed its ports.
        if not poll(lambda: not listens(self.port), 2):
            raise PortInUse(f"port {self.port} on 127.0.0.1 is in use")
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self.argv, env=self.env, cwd=self.cwd, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=bool(self.pid_file)
            )
        if self.pid_file:
            self.pid_file.write_text(f"{self.process.pid}\n")

    def wait_until(self, what: str, condition: Callable[[], object], pause: float = 0.1) -> None:
        """Fails immediately if the process exits."""
        wait_for(f"127.0.0.1:{self.port} to {what}", 90, lambda: self.pid and condition(), pause)

    def stop(self, first: signal.Signals = signal.SIGTERM) -> None:
        stop_together([self], first)

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def processor_seconds(self) -> float:
        """User and system time, including that of children such as the HSM helper."""
        pid, total = self.pid, 0
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                fields = stat.read_bytes().rpartition(b")")[2].split()
                if pid in (int(stat.parent.name), int(fields[1])):
                    total += sum(map(int, fields[11:15]))
        return total / os.sysconf("SC_CLK_TCK")

    def reset_peak(self) -> None:
        """The server is not dumpable, so this needs root. Otherwise the earlier peak remains."""
        with contextlib.suppress(PermissionError):
            Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def resident_mib(self, field: str = "VmRSS") -> float:
        """`VmHWM` is the peak."""
        return int(Path(f"/proc/{self.pid}/status").read_text().partition(f"{field}:")[2].split()[0]) / 1024


def stop_together(processes: Sequence[Process], first: signal.Signals = signal.SIGTERM) -> None:
    """Signals all at once, so that the shutdown delays of nodes overlap. Kills those that have not exited after 30 seconds."""
    for number in (first, signal.SIGKILL):
        for process in processes:
            if pid := process.live_pid():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
        poll(lambda: not any(process.live_pid() for process in processes), 30, 0.005)
    for process in processes:
        if pid := process.live_pid():
            raise Error(f"process {pid} did not exit after SIGKILL")
        process.process = None
        if process.pid_file:
            process.pid_file.unlink(missing_ok=True)


def hcl_lines(settings: Settings) -> Iterator[str]:
    """A dictionary becomes a block, and a list becomes one block for each item."""
    width = max((len(name) for name, value in settings.items() if not isinstance(value, dict | list)), default=0)
    for name, value in settings.items():
        if name == VERBATIM:
            yield value
        elif name in ("listener", "seal", "storage"):
            yield from hcl_lines({f'{name} "{kind}"': block for kind, block in value.items()})
        elif isinstance(value, dict | list):
            for block in value if isinstance(value, list) else [value]:
                yield from (f"{name} {{", *(f"  {line}" for line in hcl_lines(block)), "}")
        else:
            yield f"{name:{width}} = {json.dumps(value, ensure_ascii=False)}"


def node_settings(address: str, cluster_address: str, tls: Path | None, join: Sequence[str], raft: Settings, listener: Settings, more: Settings) -> Settings:
    """A node's configuration. `join` has the URLs of nodes that share `tls`. A setting of None in `more` is omitted."""
    files = {"tls_cert_file": f"{tls}/server.pem", "tls_key_file": f"{tls}/server-key.pem"} if tls else {"tls_disable": True}
    joins = [{"leader_api_addr": url, "leader_ca_cert_file": f"{tls}/ca.pem"} for url in join]
    settings = {
        "api_addr": f"{'https' if tls else 'http'}://{address}",
        "cluster_addr": f"https://{cluster_address}",
        "disable_mlock": True,
        **more,
        "listener": {"tcp": {"address": address, **files, **listener}},
        "storage": {"raft": {**raft, **({"retry_join": joins} if joins else {})}},
    }
    return {name: value for name, value in settings.items() if value is not None}


def server_command(program: str | Path, config: Path) -> Command:
    return [program, "server", f"-config={config}"]


class Node(Process):
    """A server with Raft storage in `home`. Its cluster port is `port + 1`.

    `tls` is a directory of `make_certificates`, or None for plain HTTP.
    """

    # If set before `configure`, the node also serves the mount `kmip` to KMIP clients.
    kmip_port: int | None = None

    def __init__(self, program: str | Path, home: Path, port: int, tls: Path | None, env: Environment, config: str = "strongroom.hcl") -> None:
        self.home, self.name, self.tls, self.config = home, home.name, tls, home / config
        self.host_port = f"127.0.0.1:{port}"
        self.url = f"{'https' if tls else 'http'}://{self.host_port}"
        super().__init__(server_command(program, self.config), port, home / "log", env)

    def configure(self, peers: Sequence["Node"] = (), raft: Settings | None = None, listener: Settings | None = None, **settings: Any) -> None:
        """Writes JSON or HCL, by the file's suffix. A setting of None is omitted."""
        join = [peer.url for peer in peers if peer is not self]
        raft = {"path": f"{self.home}/data", "node_id": self.name, **(raft or {})}
        config = node_settings(self.host_port, f"127.0.0.1:{self.port + 1}", self.tls, join, raft, listener or {}, settings)
        if self.kmip_port:
            config["listener"]["kmip"] = {"address": f"127.0.0.1:{self.kmip_port}", "mount": "kmip"}
        (self.home / "data").mkdir(0o700, parents=True, exist_ok=True)
        self.config.write_text(json.dumps(config) if self.config.suffix == ".json" else "\n".join([*hcl_lines(config), ""]))


def haproxy(config: Path, port: int, tls: Path, addresses: Sequence[str], log: Path) -> Process:
    """`config` is a copy or a variant of HAPROXY_CONFIG, with a server for each of `addresses`."""
    env = {f"STRONGROOM_NODE_{n}": address for n, address in enumerate(addresses, 1)}
    env |= {"STRONGROOM_LB_BIND": f"127.0.0.1:{port}", "STRONGROOM_LB_CERT": f"{tls}/lb.pem", "STRONGROOM_LB_CA": f"{tls}/ca.pem"}
    return Process([shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config], port, log, env)


def kmip_balancer_env(port: int, nodes: Sequence[Node]) -> dict[str, str]:
    """With these further variables, `haproxy` also passes KMIP connections on `port` to the healthy ones among `nodes`."""
    env = {"STRONGROOM_LB_KMIP_BIND": f"127.0.0.1:{port}"}
    for n, node in enumerate(nodes, 1):
        env |= {f"STRONGROOM_KMIP_{n}": f"127.0.0.1:{node.kmip_port}", f"STRONGROOM_KMIP_CHECK_{n}": str(node.port)}
    return env


class Api:
    """A minimal client, which uses no proxy and follows no redirect. A failed request raises OSError."""

    def __init__(self, ca: Path | None) -> None:
        self.ca, self.token, self.tls = ca, "", ssl.create_default_context(cafile=ca)

    def call(self, method: str, url: str, body: object = None, timeout: float = 10) -> Any:
        scheme, host, *_ = urllib.parse.urlsplit(url)
        connect = functools.partial(http.client.HTTPSConnection, context=self.tls) if scheme == "https" else http.client.HTTPConnection
        data = None if body is None else json.dumps(body).encode()
        headers = {"Connection": "close"} | ({"X-Vault-Token": self.token} if self.token else {})
        try:
            with contextlib.closing(connect(host, timeout=timeout)) as connection:
                connection.request(method, url.removeprefix(f"{scheme}://{host}"), data, headers)
                with connection.getresponse() as response:
                    if response.status >= 300:
                        raise HttpError(response.status, f"{method} {url}: {response.read(1000).decode(errors='replace')}")
                    return json.loads(response.read() or "{}")
        except http.client.HTTPException as error:
            raise ConnectionError(f"{method} {url}: {type(error).__name__}") from error

    def initialize(self, url: str, shares: int, threshold: int) -> Any:
        """Returns the response, which has recovery keys if the node auto-unseals, and otherwise unseal keys."""
        kind = "recovery" if self.call("GET", f"{url}/v1/sys/seal-status", timeout=90)["recovery_seal"] else "secret"
        return self.call("PUT", f"{url}/v1/sys/init", {f"{kind}_shares": shares, f"{kind}_threshold": threshold}, timeout=90)

    def health(self, url: str) -> int:
        """The status, which is 200 on a standby too, or 0 without a response."""
        try:
            self.call("GET", f"{url}/v1/sys/health?standbyok=true&perfstandbyok=true", timeout=2)
        except OSError as error:
            return error.code if isinstance(error, HttpError) else 0
        return 200

    def healthy(self, url: str) -> bool:
        return self.health(url) == 200

    def is_leader(self, url: str) -> bool:
        return bool(self.call("GET", f"{url}/v1/sys/leader").get("is_self"))


class Cluster:
    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = nodes
        self.unseal_keys: list[str] = []

    @functools.cached_property
    def api(self) -> Api:
        tls = self.nodes[0].tls
        return Api(tls and tls / "ca.pem")

    def wait_for_each(self, what: str, condition: Callable[[str], object], pause: float = 0.1) -> None:
        """`condition` gets a node's URL."""
        for node in self.nodes:
            node.wait_until(what, functools.partial(condition, node.url), pause)

    def start(self) -> None:
        for node in self.nodes:
            node.start()
        self.wait_for_each("respond", lambda url: self.api.call("GET", f"{url}/v1/sys/init"))

    def initialize(self, shares: int = 1, threshold: int = 1) -> None:
        """Also unseals every node. Keeps the root token, and as many unseal keys as are needed."""
        call = functools.partial(self.api.call, timeout=90)
        keys = self.api.initialize(self.nodes[0].url, shares, threshold)
        self.api.token, self.unseal_keys = keys["root_token"], (keys.get("keys_base64") or [])[-threshold:]
        if self.unseal_keys:
            self.wait_for_each("accept the keys", lambda url: not all(call("PUT", f"{url}/v1/sys/unseal", {"key": k})["sealed"] for k in self.unseal_keys), 1)
        self.wait_unsealed()

    def wait_unsealed(self) -> None:
        self.wait_for_each("unseal", lambda url: self.api.health(url) in UNSEALED)

    def all_vote(self) -> bool:
        servers = self.api.call("GET", f"{self.nodes[0].url}/v1/sys/storage/raft/configuration")["data"]["config"]["servers"]
        return len([server for server in servers if server["voter"]]) == len(self.nodes)

    def wait_ready(self) -> None:
        self.wait_unsealed()
        wait_for("all nodes to become voters", 90, self.all_vote)
        self.leader()

    def find_leader(self) -> Node | None:
        return next((node for node in self.nodes if self.api.is_leader(node.url)), None)

    def leader(self) -> Node:
        return wait_for("a leader", 90, self.find_leader)

    def call(self, method: str, path: str, body: object = None) -> Any:
        """A request to the leader, for a path below /v1/."""
        return self.api.call(method, f"{self.leader().url}/v1/{path}", body, timeout=60)

    def stop(self) -> None:
        stop_together(self.nodes)


class Site(Cluster):
    """Strongroom nodes that auto-unseal with one HSM key. Node N listens on `port + 10 * N`.

    The demo restarts directories of earlier releases, so the file names must not change. Sites
    in one directory share its `tls`, and differ in `numbers` and `suffix`. Each `generation` of a
    site replaces the one before: it has other names, and an even one listens two ports higher.
    """

    TOKEN_LABEL, KEY_LABEL = "strongroom-demo", "strongroom-seal"

    def __init__(self, program: str | Path, home: Path, port: int, numbers: Sequence[int] = (1, 2, 3), suffix: str = "", generation: int = 1) -> None:
        self.suffix, self.pin = suffix, home / f"hsm/pin{suffix}"
        self.golden = SoftHsm(home / f"hsm/golden{suffix}", home / f"hsm/golden{suffix}.conf")
        tag = f"-gen{generation}" if generation > 1 else ""
        port += 0 if generation % 2 else 2
        self.hsms = [SoftHsm(home / f"hsm/tokens-{n}{tag}", home / f"hsm/node-{n}{tag}.conf") for n in numbers]
        nodes = zip(numbers, self.hsms, strict=True)
        super().__init__([Node(program, home / f"node-{n}{tag}", port + 10 * n, home / "tls", os.environ | hsm.env) for n, hsm in nodes])

    def add_kmip_listeners(self) -> None:
        """Five ports below each node's API. Call it before `create` or `configure`."""
        for node in self.nodes:
            node.kmip_port = node.port - 5

    def create(self, **more_seal_settings: object) -> None:
        """Writes the tokens and the configuration, replacing those of an interrupted attempt."""
        for hsm in (self.golden, *self.hsms):
            shutil.rmtree(hsm.tokens, ignore_errors=True)
        pin = os.urandom(8).hex()
        self.golden.create(self.TOKEN_LABEL, pin, self.KEY_LABEL)
        self.pin.touch(0o600)
        self.pin.write_text(pin)
        for hsm in self.hsms:
            hsm.copy_from(self.golden)
        self.configure(self.nodes, more_seal_settings)

    def configure(self, peers: Sequence[Node], more_seal_settings: Settings, **more: object) -> None:
        seal = {"lib": SOFTHSM, "token_label": self.TOKEN_LABEL, "pin": f"file://{self.pin}", "key_label": self.KEY_LABEL, **more_seal_settings}
        may_lock = os.geteuid() == 0 or resource.getrlimit(resource.RLIMIT_MEMLOCK)[0] == resource.RLIM_INFINITY
        settings = {"cluster_name": f"strongroom-demo{self.suffix}", "disable_mlock": not may_lock, "ui": True, **more, "seal": {"pkcs11": seal}}
        # A DR secondary may have no valid token, so recovery keys must work without one.
        listener = {"x_forwarded_for_authorized_addrs": "127.0.0.1", "disable_unauthed_generate_root_endpoints": False}
        for node in self.nodes:
            node.configure(peers, None, listener, **settings)
