"""The launcher for the Rust tests, whose client is jepsen-tests/src/launcher.rs.

Each line of input is `[FUNCTION, ARGUMENTS]` in JSON, and is answered by a line with
`{"result": …}` or `{"error": …}`. It keeps no state, and exits at the end of its input.
Commands are returned and not run, so that the test is the parent of every server.
"""

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

# With -I, Python does not search the script's directory.
sys.path.append(str(Path(__file__).parent))

import launcher
from launcher import VERBATIM, Settings


def certificates(directory: str, addresses: list[str]) -> None:
    names = ",".join(["DNS:localhost", *(f"IP:{address}" for address in ["127.0.0.1", *addresses])])
    # `operator diagnose` warns in the last 30 days.
    launcher.make_certificates(Path(directory), names, days=365)


def open_token(tokens: str, conf: str) -> None:
    launcher.SoftHsm(Path(tokens), Path(conf)).configure()


def create_token(tokens: str, conf: str, **arguments: str) -> None:
    launcher.SoftHsm(Path(tokens), Path(conf)).create(**arguments)


def generate_key(tokens: str, conf: str, **arguments: str) -> None:
    launcher.SoftHsm(Path(tokens), Path(conf)).generate_key(**arguments)


def seal_stanza(settings: Settings, more: str) -> str:
    return "\n".join(launcher.hcl_lines({"seal": {"pkcs11": {**settings, VERBATIM: more}}}))


def configuration(
    name: str, address: str, cluster_address: str, data: str, tls: str, join: list[str], log_level: str, listener_extra: str, storage_extra: str, extra: str
) -> str:
    raft = {"path": data, "node_id": name, "performance_multiplier": 1, VERBATIM: storage_extra}
    listener = {"cluster_address": cluster_address, VERBATIM: listener_extra}
    settings = launcher.node_settings(address, cluster_address, Path(tls), join, raft, listener, {"cluster_name": "strongroom-test", "log_level": log_level})
    return "\n".join([*launcher.hcl_lines(settings), extra, ""])


def server_command(program: str, config: str, tokens: str, conf: str) -> Settings:
    return {"argv": launcher.server_command(program, Path(config)), "env": launcher.SoftHsm(Path(tokens), Path(conf)).env}


def haproxy_command(directory: str, template: str, port: int, tls: str, addresses: list[str]) -> Settings:
    """Copies `template` into `directory`. A node beyond its slots gets a copy of the third one."""
    config, text = Path(directory, template), launcher.HAPROXY_CONFIG.with_name(template).read_text()
    third = [line for line in text.splitlines() if "STRONGROOM_NODE_3" in line][-1]
    lines = [third.replace("NODE_3", f"NODE_{n}").replace("node-3", f"node-{n}") for n in range(1, len(addresses) + 1) if f"NODE_{n}}}" not in text]
    config.write_text(text + "".join(f"{line}\n" for line in lines))
    process = launcher.haproxy(config, port, Path(tls), addresses, Path(directory, "haproxy.log"))
    return {"argv": process.argv, "env": process.env, "log": process.log}


def initialize(url: str, ca: str, shares: int, threshold: int) -> Any:
    return launcher.Api(Path(ca)).initialize(url, shares, threshold)


FUNCTIONS: list[Callable[..., object]] = [
    certificates,
    open_token,
    create_token,
    generate_key,
    seal_stanza,
    configuration,
    server_command,
    haproxy_command,
    initialize,
]

if __name__ == "__main__":
    by_name = {function.__name__: function for function in FUNCTIONS}
    for line in sys.stdin.buffer:
        try:
            name, arguments = json.loads(line)
            response = {"result": by_name[name](**arguments)}
        except Exception as error:
            response = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(response, default=str), flush=True)
