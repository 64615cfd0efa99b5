"""DR replication between two single-node sites, each with its own SoftHSM token, through the `vault` command line and hvac."""

import json
import os
import subprocess
from types import SimpleNamespace

import hvac
import pytest
from cluster import HSM, Node
from servers import wait_for

pytestmark = pytest.mark.no_control

DR = "sys/replication/dr"
DISABLED = "path disabled in replication DR secondary mode"


@pytest.fixture
def sites(tmp_path):
    """Two initialized clusters. The first has a secret in a seal-wrapped mount."""
    # These listeners trust a proxy, so by default they accept no shares without a token.
    listeners = {"east": {}, "west": {"disable_unauthed_generate_root_endpoints": False}}
    nodes = [Node(tmp_path / name, listener=listener, seal={"pkcs11": HSM}) for name, listener in listeners.items()]
    try:
        for node in nodes:
            node.make_token().start().initialise()
        nodes[0].write("sys/mounts/kv", type="kv", seal_wrap=True)
        nodes[0].write("kv/app", password="replicated")
        yield SimpleNamespace(primary=nodes[0], secondary=nodes[1])
    finally:
        for node in nodes:
            node.kill()


def is_streaming(status):
    return status.get("state") == "stream-wals" and status["promotable"]


def test_vault_command_line(vault_binary, sites, tmp_path):
    primary, secondary = sites.primary, sites.secondary

    def vault(node, *args, token=None, code=0):
        token = node.token if token is None else token
        env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "CHECKPOINT_DISABLE": "1", "VAULT_ADDR": node.address, "VAULT_TOKEN": token}
        result = subprocess.run([vault_binary, *args], env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=90, check=False)
        assert result.returncode == code, f"{args[:3]}: {result.stdout}{result.stderr}"
        return result.stderr if code else result.stdout.strip()

    def status(node):
        return json.loads(vault(node, "read", "-format=json", f"{DR}/status", token=""))["data"]

    def generate(*args):
        return json.loads(vault(secondary, "operator", "generate-root", "-dr-token", "-format=json", *args, token=""))

    vault(primary, "write", "-force", f"{DR}/primary/enable")
    activation = vault(primary, "write", "-field=wrapping_token", f"{DR}/primary/secondary-token", "id=west")
    vault(secondary, "write", f"{DR}/secondary/enable", f"token={activation}")
    wait_for(lambda: is_streaming(status(secondary)))
    assert status(primary)["known_secondaries"] == ["west"]
    assert "west" in vault(primary, "read", "sys/replication/status")
    assert json.loads(vault(secondary, "status", "-format=json", token=""))["sealed"] is False
    assert DISABLED in vault(secondary, "read", "kv/app", token=primary.token, code=2)

    generate("-init")
    vault(secondary, "operator", "generate-root", "-dr-token", "-cancel", token="")
    assert generate("-status")["started"] is False
    attempt = generate("-init")
    encoded = generate(f"-nonce={attempt['nonce']}", primary.share)["encoded_token"]
    operation = generate(f"-decode={encoded}", f"-otp={attempt['otp']}")["token"]

    vault(secondary, "operator", "raft", "list-peers", "-dr-token=wrong", token="", code=2)
    peers = vault(secondary, "operator", "raft", "list-peers", f"-dr-token={operation}", token="")
    assert "west" in peers and "east" not in peers
    for command in ("state", "get-config"):
        vault(secondary, "operator", "raft", "autopilot", command, f"-dr-token={operation}", token="")

    vault(primary, "write", "-force", f"{DR}/primary/demote")
    assert "this listener does not accept" in vault(primary, "operator", "generate-root", "-dr-token", "-init", token="", code=2)
    vault(secondary, "write", f"{DR}/secondary/promote", f"dr_operation_token={operation}", token="")
    assert status(secondary)["mode"] == "primary"
    assert vault(secondary, "kv", "get", "-field=password", "kv/app", token=primary.token) == "replicated"


def test_hvac(sites):
    """hvac has no methods for replication, so applications use its generic ones."""
    primary = hvac.Client(sites.primary.address, token=sites.primary.token)
    secondary = hvac.Client(sites.secondary.address, token=sites.secondary.token)
    primary.write_data(f"{DR}/primary/enable")
    primary.sys.create_or_update_policy("failover", f'path "{DR}/secondary/promote" {{ capabilities = ["update"] }}')
    batch = primary.auth.token.create(policies=["failover"], type="batch", no_parent=True, ttl="1h")["auth"]["client_token"]
    public_key = secondary.write_data(f"{DR}/secondary/generate-public-key")["data"]["secondary_public_key"]
    activation = primary.write_data(f"{DR}/primary/secondary-token", data={"id": "west", "secondary_public_key": public_key})["data"]["token"]
    secondary.write_data(f"{DR}/secondary/enable", data={"token": activation})
    wait_for(lambda: is_streaming(secondary.read(f"{DR}/status")["data"]))

    assert secondary.sys.read_health_status().status_code == 472
    assert secondary.sys.read_health_status(method="GET", dr_secondary_code=200)["replication_dr_mode"] == "secondary"
    secondary.token = primary.token
    with pytest.raises(hvac.exceptions.InvalidRequest, match=DISABLED):
        secondary.secrets.kv.v1.read_secret("app", mount_point="kv")

    sites.primary.kill()
    secondary.write_data(f"{DR}/secondary/promote", data={"dr_operation_token": batch})
    assert secondary.sys.read_health_status(method="GET")["replication_dr_mode"] == "primary"
    assert secondary.secrets.kv.v1.read_secret("app", mount_point="kv")["data"] == {"password": "replicated"}
