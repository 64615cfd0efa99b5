"""A Nomad task logs in with its workload identity, under a templated policy, and renders a secret, a list and a certificate."""

import json
import os
import shutil
import tempfile
from pathlib import Path

import pytest
import requests
from conftest import UNPRIVILEGED, no_egress, program_path
from servers import free_port, running, wait_for

JOB = """
job "shop" {
  type = "batch"
  group "main" {
    restart { attempts = 0 }
    reschedule { attempts = 0 }
    task "print" {
      driver = "raw_exec"
      config {
        command = "/bin/cat"
        args    = ["local/rendered"]
      }
      vault { role = "workload" }
      template {
        destination = "local/rendered"
        data        = <<END
password={{ with secret "nomad-kv/data/shop/db" }}{{ .Data.data.password }}{{ end }}
keys={{ secrets "nomad-kv/metadata/shop/" | join "," }}
{{ with pkiCert "nomad-pki/issue/shop" "common_name=shop.test" }}{{ .Cert }}{{ end }}
END
      }
    }
  }
}
"""


def agent_config(home, server, mock):
    ports = {name: free_port() for name in ("http", "rpc", "serf")}
    vault = {"enabled": True, "address": server.address, "jwt_auth_backend_path": "nomad", "default_identity": {"aud": ["vault"], "ttl": "1h"}}
    if server.ca is not True:
        ca = home / "ca.pem"
        shutil.copyfile(server.ca, ca)
        vault["ca_file"] = str(ca)
    # Other fingerprinters and drivers call the clouds' metadata addresses, Consul and Docker.
    options = {"fingerprint.allowlist": "arch,cpu,host,memory,network,nomad,signal,storage,vault", "driver.allowlist": "raw_exec"}
    return {
        "data_dir": str(home / "data"),
        "bind_addr": "127.0.0.1",
        "advertise": dict.fromkeys(ports, "127.0.0.1"),
        "ports": ports,
        "log_level": "debug",
        "disable_update_check": True,
        "consul": [{"address": mock.removeprefix("http://"), "auto_advertise": False, "server_auto_join": False, "client_auto_join": False}],
        "server": {"enabled": True, "bootstrap_expect": 1},
        # On a nearly full disk, Nomad would delete the task's output as soon as it exits.
        "client": {"enabled": True, "network_interface": "lo", "cpu_total_compute": 1000, "gc_disk_usage_threshold": 100, "options": options},
        "plugin": [{"raw_exec": {"config": {"enabled": True}}}],
        "vault": [vault],
    }


@pytest.fixture
def agent(server, mock):
    """The URL of a Nomad server and client. It runs without root, so that it changes none of the machine's cgroups and mounts."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        home = Path(directory)
        binary = shutil.copy(program_path("nomad"), home)
        config = agent_config(home, server, mock)
        (home / "agent.json").write_text(json.dumps(config))
        if UNPRIVILEGED:
            for path in (*home.iterdir(), home):
                shutil.chown(path, "nobody")
        port = config["ports"]["http"]
        env = no_egress(mock) | {"PATH": os.defpath, "HOME": directory, "TMPDIR": directory, "CHECKPOINT_DISABLE": "1"}
        with running([*UNPRIVILEGED, binary, "agent", f"-config={home}/agent.json"], port, "node registration complete", env, graceful=True) as log:
            yield f"http://127.0.0.1:{port}"
            # pytest shows it if the test fails.
            print(log.read_text()[-6000:])


def trust_workloads(server, jwks_url):
    wait_for(lambda: requests.get(jwks_url, timeout=60).json().get("keys"))
    server.write("sys/auth/nomad", type="jwt")
    server.write("auth/nomad/config", jwks_url=jwks_url, jwt_supported_algs=["RS256", "EdDSA"])
    claims = {"user_claim": "/nomad_job_id", "user_claim_json_pointer": True, "claim_mappings": {"nomad_job_id": "job"}}
    server.write("auth/nomad/role/workload", role_type="jwt", bound_audiences=["vault"], token_policies=["nomad"], token_period="30m", **claims)
    job = "{{identity.entity.aliases." + server.read("sys/auth")["nomad/"]["accessor"] + ".metadata.job}}"
    rules = {f"nomad-kv/data/{job}/*": "read", f"nomad-kv/metadata/{job}/*": "list", f"nomad-pki/issue/{job}": "update"}
    server.write("sys/policies/acl/nomad", policy="\n".join(f'path "{path}" {{ capabilities = ["{name}"] }}' for path, name in rules.items()))


def test_nomad_renders_templates_with_a_workload_identity(agent, server, program, tmp_path):
    server.write("sys/mounts/nomad-kv", type="kv-v2")
    # Vault upgrades a new mount in the background.
    wait_for(lambda: server.http("GET", "/v1/nomad-kv/config", headers={"X-Vault-Token": server.token}).ok)
    for name in ("db", "queue"):
        server.write(f"nomad-kv/data/shop/{name}", data={"password": f"of-{name}"})
    server.write("sys/mounts/nomad-pki", type="pki")
    server.write("nomad-pki/root/generate/internal", common_name="Root", key_type="ec", ttl="700h")
    server.write("nomad-pki/roles/shop", allow_any_name=True, key_type="ec", ttl="1h")
    trust_workloads(server, f"{agent}/.well-known/jwks.json")

    nomad = program("nomad", NOMAD_ADDR=agent, VAULT_TOKEN="")
    (tmp_path / "shop.hcl").write_text(JOB)
    nomad("job run -detach shop.hcl")

    def finished():
        allocations = requests.get(f"{agent}/v1/job/shop/allocations", timeout=60).json()
        return [allocation for allocation in allocations if allocation["ClientStatus"] in ("complete", "failed")]

    wait_for(finished)
    [allocation] = finished()
    assert allocation["ClientStatus"] == "complete", allocation["TaskStates"]
    rendered = nomad(f"alloc fs {allocation['ID']} print/local/rendered")
    assert rendered.startswith("password=of-db\nkeys=db,queue\n-----BEGIN CERTIFICATE-----")
