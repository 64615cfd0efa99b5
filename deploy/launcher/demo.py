"""The cluster commands of deploy/try-it: demo.py SCRIPT BINARY COMMAND [ARGUMENT]."""

import json
import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import Any

from launcher import HAPROXY_CONFIG, UNSEALED, Cluster, Error, PortInUse, Site, Timeout, haproxy, make_certificates, run, wait_for

SCRIPT, BINARY, COMMAND, ARGUMENT, *_ = (*sys.argv[1:], "")
DATA_HOME = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share")
HOME = Path(os.environ.get("STRONGROOM_DEMO_DIR") or DATA_HOME / "strongroom-demo").absolute()
PORT = int(os.environ.get("STRONGROOM_DEMO_PORT") or 8200)
# Only a directory with this file is ever deleted.
MARKER = HOME / "strongroom-demo"
DR_TOKEN = HOME / "dr-token"
CA = HOME / "tls/ca.pem"
DR = "sys/replication/dr"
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

    def __init__(self, name: str, numbers: range, suffix: str, port: int) -> None:
        super().__init__(BINARY, HOME, PORT, numbers, suffix)
        self.name, self.numbers, self.url = name, numbers, f"https://127.0.0.1:{port}"
        self.complete, self.keys = HOME / f"complete{suffix}", HOME / f"init{suffix}.json"
        self.balancer = haproxy(HOME / "haproxy.cfg", port, CA.parent, [node.host_port for node in self.nodes], HOME / f"haproxy{suffix}.log")
        self.balancer.pid_file = HOME / f"haproxy{suffix}.pid"
        for node in self.nodes:
            node.pid_file = node.home / "pid"
        self.processes = [self.balancer, *self.nodes]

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

    def bring_up(self) -> None:
        for index in range(len(self.nodes)):
            self.repair(index)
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
        return "\n".join([*lines, f"HAProxy  pid {self.balancer.live_pid() or '-':<8} {self.url}"])


A, B = DemoSite("A", range(1, 4), "", PORT), DemoSite("B", range(4, 7), "-b", PORT + 70)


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
    shutil.copyfile(HAPROXY_CONFIG, HOME / "haproxy.cfg")
    for site in (A, B) if has_dr else (A,):
        if not site.complete.exists():
            site.create()
            site.complete.touch()
        say(f"starting site {site.name}" if has_dr else "starting three nodes")
        site.bring_up()
    if has_dr:
        settle()
        if not DR_TOKEN.exists():
            replicate()
    enable_secret_mount()
    write_env()
    tour = Path(__file__).with_name("tour-dr.txt" if has_dr else "tour.txt").read_text()
    print("\n" + tour.format(script=SCRIPT, home=HOME, url=A.url, ports=" ".join(str(node.port) for node in A.nodes), status=status()), end="")


def stop(keep: bool) -> None:
    if not MARKER.exists():
        return note(f"nothing to stop in {HOME}")
    for process in B.processes + A.processes:
        process.stop()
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
        return "; set STRONGROOM_DEMO_PORT to the first of 32 free ports, or of 71 for two sites"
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
