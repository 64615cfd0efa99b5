"""The cluster commands of deploy/try-it: demo.py SCRIPT BINARY COMMAND [ARGUMENT]."""

import contextlib
import json
import os
import shlex
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from launcher import (
    HAPROXY_CONFIG,
    UNSEALED,
    Cluster,
    Error,
    Node,
    PortInUse,
    Site,
    Timeout,
    haproxy,
    kmip_balancer_env,
    listens,
    make_certificates,
    run,
    stop_together,
    wait_for,
)
from traffic import CLIENTS, Traffic

SCRIPT, BINARY, COMMAND, ARGUMENT, *_ = (*sys.argv[1:], "")
DATA_HOME = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share")
HOME = Path(os.environ.get("STRONGROOM_DEMO_DIR") or DATA_HOME / "strongroom-demo").absolute()
PORT = int(os.environ.get("STRONGROOM_DEMO_PORT") or 8200)
# Only a directory with this file is ever deleted.
MARKER = HOME / "strongroom-demo"
DR_TOKEN = HOME / "dr-token"
KMIP_MARKER = HOME / "kmip"
HAS_KMIP = bool(os.environ.get("STRONGROOM_DEMO_KMIP")) or KMIP_MARKER.exists()
CA = HOME / "tls/ca.pem"
DR = "sys/replication/dr"
UPGRADE_MOUNT = "try-it-upgrade"
STATES = {0: "not running", 474: "no leader", 501: "not initialized", 503: "sealed or stopping"} | dict.fromkeys(UNSEALED, "unsealed")


def say(text: str) -> None:
    print(f"\033[1m==> {text}\033[0m", file=sys.stderr)


def note(text: str) -> None:
    print(f"    {text}", file=sys.stderr)


def require(condition: object, message: str) -> None:
    if not condition:
        raise Error(message)


def write_atomically(path: Path, text: str) -> None:
    new = Path(f"{path}.new")
    new.write_text(text)
    new.replace(path)


class DemoSite(Site):
    """A site behind HAProxy, whose processes outlive this program."""

    def __init__(self, name: str, numbers: range, suffix: str, port: int, kmip_port: int) -> None:
        super().__init__(BINARY, HOME, PORT, numbers, suffix)
        self.kmip_port = kmip_port
        self.name, self.numbers, self.url = name, numbers, f"https://127.0.0.1:{port}"
        self.complete, self.keys = HOME / f"complete{suffix}", HOME / f"init{suffix}.json"
        slots = [node for generation in (1, 2) for node in self.generation(generation).nodes]
        self.balancer = haproxy(HOME / "haproxy.cfg", port, CA.parent, [node.host_port for node in slots], HOME / f"haproxy{suffix}.log")
        if HAS_KMIP:
            self.balancer.env |= kmip_balancer_env(kmip_port, slots)
        self.balancer.pid_file = HOME / f"haproxy{suffix}.pid"
        # The current generation, followed by the previous one until that has been replaced.
        self.generations = HOME / f"generations{suffix}"
        self.load_generations()

    def generation(self, number: int) -> Site:
        site = Site(BINARY, HOME, PORT, self.numbers, self.suffix, number)
        if HAS_KMIP:
            site.add_kmip_listeners()
        for node in site.nodes:
            node.pid_file = node.home / "pid"
        return site

    def load_generations(self) -> None:
        self.current, *previous = map(int, self.generations.read_text().split()) if self.generations.exists() else [1]
        site = self.generation(self.current)
        self.nodes, self.hsms = site.nodes, site.hsms
        self.old = self.generation(previous[0]) if previous else None
        self.processes = [self.balancer, *self.nodes, *(self.old.nodes if self.old else [])]

    def add_generation(self) -> None:
        new = self.generation(self.current + 1)
        for port in (node.port + offset for node in new.nodes for offset in (0, 1)):
            if listens(port):
                raise PortInUse(f"port {port} on 127.0.0.1 is in use")
        for hsm, old in zip(new.hsms, self.hsms, strict=True):
            hsm.copy_from(old if old.tokens.is_dir() else self.golden)
        new.configure([*self.nodes, *new.nodes], {}, enable_response_header_raft_node_id=True)
        write_atomically(self.generations, f"{self.current + 1} {self.current}\n")
        self.load_generations()

    def retire_old_generation(self) -> None:
        """Stops its nodes at once, and deletes them if the others still serve."""
        if not (old := self.old):
            return
        say("sending SIGTERM to the three old nodes at once")
        with ThreadPoolExecutor() as pool:
            list(pool.map(Node.stop, old.nodes))
        # A health check notices a lost quorum only after some seconds. A secondary accepts no root token.
        if self.dr().get("mode") != "secondary" and not self.dr().get("fenced"):
            self.wait_ready()
        say("deleting the old nodes")
        write_atomically(self.generations, f"{self.current}\n")
        self.old = None
        for number, node, hsm in zip(self.numbers, old.nodes, old.hsms, strict=True):
            run(["rm", "-rf", node.home, hsm.tokens, hsm.conf, HOME / f"hsm/away-{number}"])

    def require_complete(self) -> None:
        require(A.complete.exists(), f"no demo cluster in {HOME}; run {SCRIPT} first")
        require(self.complete.exists(), f"the demo has no site B (nodes 4 to 6); run {SCRIPT} dr first")

    def dr(self, index: int = 0) -> dict[str, Any]:
        """A node's DR status, which is empty if the request fails."""
        try:
            return dict(self.api.call("GET", f"{self.nodes[index].url}/v1/{DR}/status")["data"])
        except OSError:
            return {}

    def repair(self, index: int) -> None:
        hsm = self.hsms[index]
        if not self.nodes[index].live_pid() and any(file.stat().st_size == 0 for file in hsm.tokens.rglob("*.object")):
            note(f"node {self.numbers[index]}'s software HSM was damaged by a kill: restoring it")
            shutil.rmtree(hsm.tokens)
            hsm.copy_from(self.golden)

    def start(self) -> None:
        for index in range(len(self.nodes)):
            self.repair(index)
        super().start()

    def bring_up(self) -> None:
        if self.old:
            say("completing an interrupted upgrade")
            self.old.start()
        self.start()
        if not self.keys.exists():
            first = self.nodes[0].url
            if self.api.call("GET", f"{first}/v1/sys/init")["initialized"]:
                raise Error(f"the cluster is initialized, but an interrupted start did not save its root token: run {SCRIPT} stop, then start again")
            say("initializing (strongroom operator init)")
            write_atomically(self.keys, run([BINARY, "operator", "init", "-format=json"], STRONGROOM_ADDR=first, STRONGROOM_CACERT=str(CA)))
        self.api.token = json.loads(self.keys.read_text())["root_token"]
        say("waiting for all three nodes to join, unseal and become voters")
        self.wait_unsealed()
        self.retire_old_generation()
        # Replication starts only after all nodes vote, and a secondary accepts no root token.
        if not DR_TOKEN.exists() and self.dr().get("mode") not in ("primary", "secondary"):
            self.wait_ready()
        self.balancer.start()
        # HAProxy sends no traffic to a DR secondary, or to a primary that waits for its secondary.
        self.balancer.wait_until("see a healthy node", lambda: self.api.healthy(self.url) or self.dr()["mode"] == "secondary" or self.dr()["fenced"])

    def status(self) -> str:
        lines = [f"Site {self.name}"] if B.complete.exists() else []
        for index, node in enumerate(self.nodes):
            code = self.api.health(node.url)
            state = STATES.get(code, str(code))
            if code in UNSEALED and (dr := self.dr(index)).get("state"):
                state += f", DR {dr['mode']} ({dr['state']})"
            lines.append(f"node {self.numbers[index]}   pid {node.live_pid() or '-':<8} {node.url}   {state}")
        if self.old:
            lines.append(f"An upgrade has not yet deleted the old nodes. If it was interrupted, run {SCRIPT} to complete it.")
        kmip = f"   KMIP on 127.0.0.1:{self.kmip_port}" if KMIP_MARKER.exists() else ""
        return "\n".join([*lines, f"HAProxy  pid {self.balancer.live_pid() or '-':<8} {self.url}{kmip}"])


A, B = DemoSite("A", range(1, 4), "", PORT, PORT + 1), DemoSite("B", range(4, 7), "-b", PORT + 70, PORT + 2)


def status() -> str:
    A.require_complete()
    return "\n".join(site.status() for site in (A, B) if site.complete.exists())


def settle() -> None:
    wait_for("the former primary to demote itself", 30, lambda: any(site.dr().get("mode") != "primary" for site in (A, B)))
    wait_for("the primary to hear from its secondary", 60, lambda: not any(site.dr().get("fenced") for site in (A, B)))


def replicate() -> None:
    """Makes site B the secondary of site A. It continues after an interruption."""
    say("replicating from site A to site B")
    primary, secondary = (wait_for(f"the DR status of site {site.name}", 30, site.dr) for site in (A, B))
    if primary["mode"] == "disabled":
        A.call("POST", f"{DR}/primary/enable", {})
    A.call("PUT", "sys/policies/acl/dr-operator", {"policy": f'path "{DR}/secondary/*" {{ capabilities = ["update"] }}\n'})
    if secondary["mode"] == "disabled":
        if any(known["node_id"] == "site-b" for known in primary.get("secondaries", [])):
            A.call("POST", f"{DR}/primary/revoke-secondary", {"id": "site-b"})
        key = B.call("POST", f"{DR}/secondary/generate-public-key", {})["data"]["secondary_public_key"]
        token = A.call("POST", f"{DR}/primary/secondary-token", {"id": "site-b", "secondary_public_key": key})["data"]["token"]
        B.call("POST", f"{DR}/secondary/enable", {"token": token})
    wait_for("site B to have a complete copy", 90, lambda: (dr := B.dr())["promotable"] and dr["state"] == "stream-wals")
    created = A.call("POST", "auth/token/create-orphan", {"type": "batch", "policies": ["dr-operator"], "ttl": "720h"})
    write_atomically(DR_TOKEN, created["auth"]["client_token"])


def enable_secret_mount() -> None:
    """The manual's examples use `secret/`. It is enabled once, at the site that accepts writes."""
    done = HOME / "secret-mount"
    if done.exists() or os.environ.get("STRONGROOM_DEMO_EMPTY"):
        return
    mounts = (B if A.dr().get("mode") == "secondary" else A).nodes[0].url + "/v1/sys/mounts"
    try:
        if "secret/" not in A.api.call("GET", mounts, timeout=60)["data"]:
            A.api.call("POST", f"{mounts}/secret", {"type": "kv", "options": {"version": "2"}}, timeout=60)
        done.touch()
    except OSError as error:
        note(f"the KV mount secret/ could not be enabled: {error}")


def write_env() -> None:
    binary = os.path.abspath(shutil.which(BINARY) or BINARY)
    # CURL_CA_BUNDLE replaces the system's CAs, which other commands in the same terminal need.
    bundle = HOME / "tls/bundle.pem"
    bundle.write_bytes(b"".join(file.read_bytes() for file in (Path("/etc/ssl/certs/ca-certificates.crt"), CA) if file.exists()))
    (HOME / "env").write_text(
        # These take precedence over VAULT_*, so `VAULT_TOKEN=… strongroom …` would have no effect.
        "unset STRONGROOM_ADDR STRONGROOM_CACERT STRONGROOM_TOKEN\n"
        f"export VAULT_ADDR={A.url} VAULT_CACERT={shlex.quote(str(CA))} VAULT_TOKEN='{A.api.token}'\n"
        f"export CURL_CA_BUNDLE={shlex.quote(str(bundle))}\n"
        f'[ "$(command -v strongroom)" -ef {shlex.quote(binary)} ] || export PATH={shlex.quote(os.path.dirname(binary))}:"$PATH"\n'
        + (f"SITE_A={A.nodes[0].url} SITE_B={B.nodes[0].url} DR_TOKEN='{DR_TOKEN.read_text().strip()}'\n" if DR_TOKEN.exists() else "")
    )


def up(has_dr: bool) -> None:
    if (HOME / "port").exists() and (port := (HOME / "port").read_text().strip()) != str(PORT):
        raise Error(f"{HOME} was created with STRONGROOM_DEMO_PORT={port}; use the same port, or run {SCRIPT} stop")
    if not A.complete.exists():
        # Left by an interrupted start: nothing ran from it.
        if MARKER.exists():
            run(["rm", "-rf", HOME])
        HOME.mkdir(parents=True, exist_ok=True)
        require(not any(HOME.iterdir()), f"{HOME} contains other files; set STRONGROOM_DEMO_DIR")
        say(f"creating certificates, the software HSMs and the configuration in {HOME}")
        HOME.chmod(0o700)
        MARKER.touch()
        make_certificates(CA.parent)
        (HOME / "port").write_text(f"{PORT}\n")
        if HAS_KMIP:
            KMIP_MARKER.touch()
    require(KMIP_MARKER.exists() == HAS_KMIP, f"{HOME} was created without STRONGROOM_DEMO_KMIP; unset it, or run {SCRIPT} stop")
    shutil.copyfile(HAPROXY_CONFIG, HOME / "haproxy.cfg")
    for site in (A, B) if has_dr else (A,):
        if not site.complete.exists():
            site.create()
            site.complete.touch()
        if not all(node.live_pid() for node in site.nodes):
            say(f"starting site {site.name}" if has_dr else "starting three nodes")
        site.bring_up()
    if has_dr:
        settle()
        if not DR_TOKEN.exists():
            replicate()
    enable_secret_mount()
    write_env()


def print_tour() -> None:
    tour = Path(__file__).with_name("tour-dr.txt" if B.complete.exists() else "tour.txt").read_text()
    ports = " ".join(str(node.port) for node in A.nodes)
    print("\n" + tour.format(script=SCRIPT, home=HOME, url=A.url, ports=ports, node_2=A.nodes[1].home, status=status()), end="")


def replace_nodes(site: DemoSite, traffic: Traffic) -> None:
    """As an autoscaling group would: it sends the cluster no command, and reads the votes only to show them."""
    began, shown = time.monotonic(), ""

    def show_votes() -> None:
        nonlocal shown
        with contextlib.suppress(OSError):
            servers = site.api.call("GET", f"{site.url}/v1/sys/storage/raft/configuration")["data"]["config"]["servers"]
            votes = ", ".join(server["node_id"] + (" (leader)" if server["leader"] else "") for server in servers if server["voter"])
            if votes != shown:
                note(f"{time.monotonic() - began:4.1f} s  voters: {votes}")
            shown = votes

    def wait_for_requests() -> None:
        count = len(traffic.durations) + 200
        wait_for("the clients' requests", 90, lambda: len(traffic.durations) >= count)

    say(f"{CLIENTS} clients write and read seal-wrapped secrets through HAProxy, and never retry")
    with traffic.running(show_votes):
        wait_for_requests()
        site.add_generation()
        say("starting three new nodes, and waiting until they pass HAProxy's health check")
        site.start()
        wait_for("HAProxy to use the new nodes", 90, lambda: all(node.pid and node.name in traffic.responders for node in site.nodes))
        site.retire_old_generation()
        wait_for_requests()


def upgrade() -> None:
    if (pid := A.balancer.live_pid()) and b"STRONGROOM_NODE_4=" not in Path(f"/proc/{pid}/environ").read_bytes():
        say("restarting the demo, because an earlier version started it")
        stop(keep=True)
    up(B.complete.exists())
    site = B if B.complete.exists() and B.dr().get("mode") == "primary" else A
    site.api.token = A.api.token
    site.balancer.wait_until("see a healthy node", lambda: site.api.healthy(site.url))
    if f"{UPGRADE_MOUNT}/" not in site.call("GET", "sys/mounts")["data"]:
        site.call("POST", f"sys/mounts/{UPGRADE_MOUNT}", {"type": "kv", "seal_wrap": True})
    traffic = Traffic(site.api, site.balancer.port, UPGRADE_MOUNT)
    try:
        replace_nodes(site, traffic)
    finally:
        print(f"\n{traffic.summary()}\n", flush=True)
        write_env()
    site.call("DELETE", f"sys/mounts/{UPGRADE_MOUNT}")
    print(f"{status()}\n\nThe demo keeps running on the new nodes, until {SCRIPT} stop. To use it:\n\n    source '{HOME}/env'")
    require(not traffic.failures, "\n".join(["requests failed, starting with:", *traffic.failures[:5]]))


def stop(keep: bool) -> None:
    if not MARKER.exists():
        return note(f"nothing to stop in {HOME}")
    for site in (B, A):
        stop_together(site.processes)
    if not keep:
        run(["rm", "-rf", HOME])
    note(f"stopped; the data is still in {HOME}" if keep else f"stopped; {HOME} is deleted")


def site_command(command: str, name: str) -> None:
    require(name in ("a", "b"), "specify the site: a or b")
    site = A if name == "a" else B
    site.require_complete()
    if command == "kill-site":
        for process in site.processes:
            process.kill()
        return note(f"site {site.name} was killed")
    site.bring_up()
    if B.complete.exists():
        settle()
    note(f"site {site.name} is running")


def node_command(command: str, number: str) -> None:
    require(number in list("123456"), "specify the node: 1, 2 or 3, or 4, 5 or 6 at site B")
    site = A if int(number) in A.numbers else B
    site.require_complete()
    index = site.numbers.index(int(number))
    node, hsm, away = site.nodes[index], site.hsms[index], HOME / f"hsm/away-{number}"
    match command:
        case "start-node":
            site.repair(index)
            node.start()
            Cluster([node]).wait_unsealed()
            note(f"node {number} is unsealed")
        case "stop-node":
            node.stop()
            note(f"node {number} has stopped")
        case "kill-node":
            node.kill()
            note(f"node {number} was killed")
        case "hsm-away":
            require(hsm.tokens.is_dir(), f"node {number}'s HSM is already disconnected")
            hsm.tokens.rename(away)
        case "hsm-back":
            require(away.is_dir(), f"node {number}'s HSM is already connected")
            shutil.rmtree(hsm.tokens, ignore_errors=True)
            away.rename(hsm.tokens)


def main() -> None:
    match COMMAND:
        case "up" | "dr":
            up(COMMAND == "dr" or B.complete.exists())
            print_tour()
        case "upgrade":
            require(not ARGUMENT, f"upgrade accepts no argument (try {SCRIPT} --help)")
            upgrade()
        case "status":
            print(status())
        case "stop":
            if sys.argv[4:] not in ([], ["--keep"]):
                raise Error(f"stop accepts only --keep, not: {' '.join(sys.argv[4:])}; nothing was stopped or deleted")
            stop(ARGUMENT == "--keep")
        case "start-site" | "kill-site":
            site_command(COMMAND, ARGUMENT)
        case "start-node" | "stop-node" | "kill-node" | "hsm-away" | "hsm-back":
            node_command(COMMAND, ARGUMENT)
        case _:
            raise Error(f"unknown command: {COMMAND} (try {SCRIPT} --help)")


def advice(error: Exception) -> str:
    if isinstance(error, PortInUse):
        return "; set STRONGROOM_DEMO_PORT to the first of 34 free ports, or of 71 for two sites"
    if isinstance(error, Timeout):
        logs = "\n".join(node.tail(8) for node in (*A.nodes, *B.nodes)).strip()
        return f"\n{logs}\n(logs: {HOME}/node-*/log, {HOME}/haproxy*.log; {SCRIPT} stop stops the cluster)"
    return ""


if __name__ == "__main__":
    try:
        main()
    except (Error, OSError) as error:
        sys.exit(f"\033[1;31merror:\033[0m {error}{advice(error)}")
    except KeyboardInterrupt:
        sys.exit(130)
