"""`vault agent` and `vault proxy` with AppRole auto-auth. Tokens last an hour, so only the server's 403 can make them log in again."""

import json
from contextlib import contextmanager

import pytest
import requests
from servers import free_port, running, wait_for


@pytest.fixture
def name(request, server):
    """The name of a KV mount with the secret `db`, and of an AppRole mount whose role `app` may read it."""
    name = request.node.name.split("_")[1]
    server.write(f"sys/mounts/{name}", type="kv-v2")
    # Vault upgrades a new mount in the background.
    wait_for(lambda: server.http("GET", f"/v1/{name}/config", headers={"X-Vault-Token": server.token}).ok)
    server.write(f"{name}/data/db", data={"password": "first"})
    server.write(f"sys/policies/acl/{name}", policy=f'path "{name}/data/db" {{ capabilities = ["read"] }}')
    server.write(f"sys/auth/{name}", type="approle")
    server.write(f"auth/{name}/role/app", token_policies=[name], token_ttl="1h")
    return name


@pytest.fixture
def start(name, server, vault_binary, client_env, tmp_path):
    (tmp_path / "role-id").write_text(server.read(f"auth/{name}/role/app/role-id")["role_id"])
    (tmp_path / "secret-id").write_text(server.write(f"auth/{name}/role/app/secret-id")["data"]["secret_id"])
    files = {"role_id_file_path": f"{tmp_path}/role-id", "secret_id_file_path": f"{tmp_path}/secret-id", "remove_secret_id_file_after_reading": False}
    auto_auth = {
        "method": [{"type": "approle", "mount_path": f"auth/{name}", "config": files}],
        "sinks": [{"sink": {"type": "file", "config": {"path": f"{tmp_path}/token"}}}],
    }
    del client_env["VAULT_TOKEN"]

    @contextmanager
    def start(port, **config):
        config |= {"auto_auth": auto_auth, "listener": [{"tcp": {"address": f"127.0.0.1:{port}", "tls_disable": True}}]}
        (tmp_path / "config.json").write_text(json.dumps(config))
        with running([vault_binary, name, f"-config={tmp_path}/config.json"], port, "token written", client_env) as log:
            try:
                yield
            finally:
                # pytest shows it if the test fails.
                print(log.read_text()[-3000:])

    return start


def test_agent_renders_a_template_and_logs_in_again(name, start, server, tmp_path):
    rendered, sink = tmp_path / "password", tmp_path / "token"
    template = {"contents": '{{ with secret "agent/data/db" }}{{ .Data.data.password }}{{ end }}', "destination": str(rendered)}
    with start(free_port(), template=[template], template_config={"static_secret_render_interval": "1s"}):
        wait_for(lambda: rendered.exists() and rendered.read_text() == "first")
        revoked = sink.read_text()
        server.write("auth/token/revoke", token=revoked)
        server.write(f"{name}/data/db", data={"password": "second"})
        wait_for(lambda: rendered.read_text() == "second")
        wait_for(lambda: sink.read_text() != revoked)


def test_proxy_adds_its_token_and_logs_in_again(name, start, server, tmp_path):
    port, sink = free_port(), tmp_path / "token"

    def read(path):
        return requests.get(f"http://127.0.0.1:{port}/v1/{path}", timeout=60)

    def password():
        response = read(f"{name}/data/db")
        return response.ok and response.json()["data"]["data"]["password"]

    with start(port, api_proxy={"use_auto_auth_token": True}):
        wait_for(lambda: password() == "first")
        # These words would make the proxy log in again at every request that a policy denies.
        denied = read(f"{name}/data/other")
        assert denied.status_code == 403 and "invalid token" not in denied.text
        revoked = sink.read_text()
        server.write("auth/token/revoke", token=revoked)
        server.write(f"{name}/data/db", data={"password": "second"})
        wait_for(lambda: password() == "second")
        wait_for(lambda: sink.read_text() != revoked)
