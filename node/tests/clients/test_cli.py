"""The `vault` command line. A scenario is a list of shell commands, each with a regular expression that its output must contain."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from servers import wait_for

SCENARIOS = {
    "status": [
        ("vault status", r"Sealed +false"),
        ("vault version-history", r"Version"),
        ("vault operator key-status", r"Key Term"),
        ("vault operator members", r"Active Node"),
        ("vault operator usage", r"Entity Clients"),
        ("vault path-help sys/mounts", r"Matching Route"),
        ("vault read sys/replication/status", r"mode +disabled"),
    ],
    "kv": [
        ("vault secrets enable -path=cli-kv kv-v2", r"Success"),
        # Vault upgrades a new mount in the background.
        ("until vault read cli-kv/config; do :; done", r"max_versions"),
        ("vault kv put -mount=cli-kv db password=first user=shop", r"version +1"),
        ("vault kv patch cli-kv/db password=second", r"version +2"),
        ("vault kv get -field=password cli-kv/db", r"^second$"),
        ("vault kv rollback -version=1 cli-kv/db", r"version +3"),
        ("vault kv delete cli-kv/db && vault kv undelete -versions=3 cli-kv/db", r"Success"),
        ("vault kv destroy -versions=1 cli-kv/db && vault kv metadata get cli-kv/db", r"destroyed +true"),
        ("vault kv list cli-kv", r"^db$"),
        ("vault unwrap -field=data $(vault read -wrap-ttl=1m -field=wrapping_token cli-kv/data/db)", r"password:first"),
        ("vault secrets tune -description=Tuned cli-kv && vault secrets list -detailed", r"cli-kv/.*Tuned"),
        ("vault secrets disable cli-kv", r"Success"),
    ],
    "tokens": [
        ("""echo 'path "cli/*" { capabilities = ["read"] }' | vault policy write cli -""", r"Success"),
        ("vault policy read cli", r'path "cli/\*"'),
        ("vault token create -policy=cli -ttl=1h -field=token >token && vault token lookup $(cat token)", r"policies +\[cli default\]"),
        ("vault token capabilities $(cat token) cli/a", r"^read$"),
        ("vault token renew -increment=2h $(cat token)", r"token_duration +2h"),
        ("vault token revoke $(cat token) && ! VAULT_TOKEN=$(cat token) vault token lookup", r"invalid token"),
        ("vault auth enable -path=cli-users userpass && vault write auth/cli-users/users/alice password=secret", r"Success"),
        ("vault login -no-store -method=userpass -path=cli-users username=alice password=secret", r"token_meta_username +alice"),
        ("vault lease revoke -sync -prefix auth/cli-users/login", r"Success"),
        ("vault auth tune -default-lease-ttl=1h cli-users && vault auth list -detailed", r"cli-users/.* 3600 "),
        ("vault auth disable cli-users && vault policy delete cli", r"Deleted policy"),
    ],
    "audit": [
        ("vault audit enable -path=cli file file_path=$PWD/audit.log && vault audit list -detailed", r"cli/ +file"),
        ("vault audit disable cli", r"Success"),
    ],
    "pki": [
        ("vault secrets enable -path=cli-root pki && vault secrets enable -path=cli-ca pki", r"Success"),
        ("vault write cli-root/root/generate/internal common_name=Root key_type=ec issuer_name=root ttl=700h", r"BEGIN CERTIFICATE"),
        ("vault pki issue -issuer_name=ca cli-root/issuer/root cli-ca common_name=CA key_type=ec ttl=100h", r"issuer_name +ca"),
        ("vault pki verify-sign cli-root/issuer/root cli-ca/issuer/ca", r"signature_match +true"),
        ("vault pki list-intermediates cli-root/issuer/root", r"cli-ca/issuer/\S+ +true"),
        ("vault pki reissue -issuer_name=next cli-root/issuer/root cli-ca/issuer/ca cli-ca", r"issuer_name +next"),
        # The exit code is the worst verdict: 4 is critical, here because the CA expires soon.
        ("vault pki health-check cli-root; test $? = 4", r"ca_validity_period"),
        # This mount also has the root's certificate, without its key and therefore without a CRL.
        ("vault pki health-check cli-ca; test $? = 4", r"^ok +/cli-ca/issuer/\S+/crl "),
    ],
    "transit": [
        ("vault secrets enable -path=cli-transit transit", r"Success"),
        ("vault transit import cli-transit/keys/imported $(openssl rand -base64 32) type=aes256-gcm96", r"Success"),
        ("vault write -field=ciphertext cli-transit/encrypt/imported plaintext=c2VjcmV0 >ciphertext && cat ciphertext", r"^vault:v1:"),
        ("vault write -field=plaintext cli-transit/decrypt/imported ciphertext=@ciphertext", r"^c2VjcmV0$"),
    ],
    "plugins": [
        ("vault plugin list secret", r"^pki "),
        ("vault plugin info secret pki", r"builtin +true"),
        ("vault plugin runtime list", r"\A(?!.*Error)"),
        ("vault secrets enable -path=cli-reload pki && vault plugin reload -type=secret -plugin=pki", r"Success"),
        (f"vault plugin register -sha256={'0' * 64} -command=stub -args=a,b -env=KEY=value -version=1.0 secret cli-stub", r"Success"),
        ("vault plugin list -detailed secret", r"^cli-stub +secret +v1.0.0 +false +n/a$"),
        ("vault plugin info -version=1.0 secret cli-stub", r"^args +\[a,b\]$"),
        ("vault plugin deregister -version=1.0 secret cli-stub", r"Success"),
        ("vault plugin deregister -version=1.0 secret cli-stub", r"does not exist"),
    ],
    "raft": [
        ("vault operator raft list-peers", r"node-3 .* true"),
        ("vault operator raft autopilot state", r"Failure Tolerance: +1"),
        ("vault operator raft autopilot get-config", r"Min Quorum"),
        ("vault operator raft snapshot save snapshot && gzip -tv snapshot", r"OK"),
        ("vault operator step-down", r"Success"),
    ],
    "namespaces": [
        ("vault namespace create cli && vault namespace list", r"^cli/$"),
        ("vault namespace patch -custom-metadata=owner=shop cli && vault namespace lookup cli", r"owner:shop"),
        ("vault namespace lock cli", r"unlock_key"),
        ("vault namespace unlock cli && vault secrets list -namespace=cli", r"cubbyhole/"),
        ("vault namespace delete cli", r"status +in-progress"),
    ],
}
NO_CONTROL = {"raft", "namespaces"}


@pytest.fixture
def shell(vault_binary, client_env, tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/vault").symlink_to(Path(vault_binary).resolve())
    env = client_env | {"PATH": f"{tmp_path}/bin:{client_env['PATH']}"}

    def shell(line):
        return subprocess.run(["timeout", "90", "sh", "-c", line], cwd=tmp_path, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    return shell


@pytest.mark.parametrize("scenario", [pytest.param(name, marks=[pytest.mark.no_control] if name in NO_CONTROL else []) for name in SCENARIOS])
def test_commands(scenario, shell):
    failures = []
    for line, expected in SCENARIOS[scenario]:
        result = shell(line)
        if result.returncode != 0 or not re.search(expected, result.stdout, re.MULTILINE):
            failures.append(f"$ {line}\nexit code {result.returncode}, expected /{expected}/:\n{result.stdout[-2000:]}")
    if failures:
        pytest.fail("\n".join(failures), pytrace=False)


def test_debug_collects_until_the_end(shell, tmp_path):
    targets = " ".join(f"-target={target}" for target in ("config", "host", "metrics", "replication-status", "server-status"))
    result = shell(f"vault debug -duration=12s -interval=5s -metrics-interval=5s -compress=false -output=bundle {targets}")
    assert result.returncode == 0, result.stdout
    assert json.loads((tmp_path / "bundle/index.json").read_text())["errors"] == []
    for name in ("server_status", "replication_status", "metrics"):
        assert len(json.loads((tmp_path / f"bundle/{name}.json").read_text())) >= 2, name


def test_monitor_streams_the_log(vault_binary, client_env, server, tmp_path):
    # Each node streams its own log, so both requests must reach the same one.
    node = server.leader() if hasattr(server, "leader") else server
    output = tmp_path / "output"
    with output.open("wb") as out:
        process = subprocess.Popen([vault_binary, "monitor", "-log-level=debug"], env=client_env | {"VAULT_ADDR": node.address}, stdout=out, stderr=out)

    def has_logged():
        assert process.poll() is None, output.read_text()
        node.write("sys/mounts/cli-monitor", type="kv")
        node.ask("DELETE", "sys/mounts/cli-monitor")
        return re.search(r"INFO|DEBUG", output.read_text())

    try:
        wait_for(has_logged)
    finally:
        process.kill()
        process.wait()
