"""The database engine with an external plugin: the calls and responses of Vault, and what happens when the plugin or its database fails."""

import json
import os
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from hosts import is_running

ROOT_PASSWORD = "first/password"


class Database:
    """The other side of `database_plugin.py`. It keeps each user's password or public key, and records the calls."""

    def __init__(self):
        self.users, self.calls, self.created = {"root": ROOT_PASSWORD}, [], 0
        self.errors = {}
        self.changes_despite_error = False

    def handle(self, call):
        self.calls.append(call)
        method, error = call["method"], self.errors.get(call["method"])
        if method in ("Type", "Close") or (method == "Initialize" and not call.get("verify_connection")):
            return {}
        username, password = call["login"]
        if self.users.get(username) != password:
            return {"error": f"wrong password {password}"}
        if error and not self.changes_despite_error:
            return {"error": error}
        reply = {}
        if method == "NewUser":
            self.created += 1
            reply = {"username": f"user-{self.created}"}
            self.users[reply["username"]] = call.get("password") or call["public_key"]
        elif method == "UpdateUser" and (change := call.get("password") or call.get("public_key")):
            self.users[call["username"]] = change["value"]
        elif method == "DeleteUser":
            self.users.pop(call["username"], None)
        return {"error": error} if error else reply

    def called(self, method):
        return [call for call in self.calls if call["method"] == method]


@contextmanager
def engine(server, name, **entry):
    """Mounts the engine at `name`, and registers a plugin of that name with a database of its own."""
    database = Database()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            reply = database.handle(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode())

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as http:
        threading.Thread(target=http.serve_forever, args=[0.02], daemon=True).start()
        env = [f"TEST_DATABASE_URL=http://127.0.0.1:{http.server_port}", *entry.pop("env", [])]
        server.register("database", name, env=env, **entry)
        server.write(f"sys/mounts/{name}", type="database")
        try:
            yield database
        finally:
            http.shutdown()


def send(server, method, path, body=None, token=None):
    return server.http(method, f"/v1/{path}", json=body, headers={"X-Vault-Token": token or server.token})


def normalized(value):
    """Replaces generated credentials and times."""
    text = json.dumps(value)
    text = re.sub(r"-----BEGIN (\w+) KEY-----[^\"]*", r"\1 KEY", text)
    text = re.sub(r'"(password|value)": "[\w-]{20}"', r'"\1": "GENERATED"', text)
    text = re.sub(r'"last_vault_rotation": "[^"]*"', '"last_vault_rotation": "TIME"', text)
    text = re.sub(r'"ttl": \d+', '"ttl": "TTL"', text)
    text = re.sub(r'\{"seconds": (\d+)[^}]*\}', lambda match: f'"in {round((int(match[1]) - time.time()) / 600) * 10} minutes"', text)
    return json.loads(text)


def transcript(server):
    """Each step with its response, and with the plugin's calls other than those that manage instances."""
    steps, mount = {}, "compared-database"
    with engine(server, mount, version="v1.2.0") as database:

        def step(name, method, path, body=None, initializes=False):
            database.calls.clear()
            response = send(server, method, path if path.startswith("sys/") else f"{mount}/{path}", body)
            reply = response.json() if response.content else {}
            methods = ["NewUser", "UpdateUser", "DeleteUser", *["Initialize"] * initializes]
            calls = [{key: call[key] for key in call.keys() - {"instance", "pid", "login"}} for call in database.calls if call["method"] in methods]
            summary = {key: reply.get(key) for key in ("data", "lease_duration", "renewable")}
            steps[name] = normalized({"status": response.status_code, "calls": calls, "warns": bool(reply.get("warnings")), **summary})
            return reply

        details = {
            "username": "root", "password": ROOT_PASSWORD, "private_key": "key", "service_account_json": "{}", "auth_type": "other", "port": "a,b",
            "tls": {"modes": ["x", 1, 0.5, None, True]}, "timeout": 30, "nothing": None, "username_template": "{{range}}", "self_managed": False,
        }  # fmt: skip
        settings = {"plugin_name": mount, "allowed_roles": "*", "root_rotation_statements": ['{"root": 1}'], "rotation_period": 0}
        step("unknown plugin", "PUT", "config/db", settings | {"plugin_name": "unknown"})
        step("unknown version", "PUT", "config/db", settings | {"plugin_version": "v9.0.0"})
        step("wrong password", "PUT", "config/db", settings | {"username": "root", "password": "wrong"}, True)
        step("configure", "PUT", "config/db", settings | details, True)
        step("read", "GET", "config/db")
        step("update", "PUT", "config/db", {"timeout": "1m", "connection_url": "db://user:secret@host/a", "verify_connection": False}, True)
        step("read update", "GET", "config/db")

        statements = {f"{kind}_statements": [f'{{"{kind}": "a;b"}}', "c"] for kind in ("creation", "revocation", "rollback", "renew")}
        for role, fields in {"full": statements, "empty": {}, "key": {"credential_type": "rsa_private_key"}}.items():
            step(f"write {role}", "PUT", f"roles/{role}", {"db_name": "db", "default_ttl": "1h", **fields})
            lease = {"lease_id": step(f"issue {role}", "GET", f"creds/{role}")["lease_id"]}
            step(f"renew {role}", "PUT", "sys/leases/renew", lease | {"increment": "2h"})
            step(f"delete {role}", "DELETE", f"roles/{role}")
            step(f"revoke {role}", "PUT", "sys/leases/revoke", lease | {"sync": True})
        step("write refused", "PUT", "roles/refused", {"db_name": "db"})
        database.errors = {"NewUser": "no room"}
        assert "no room" in step("refused", "GET", "creds/refused")["errors"][0]
        database.errors = {}

        for role, fields in {"static": {"rotation_statements": ["{}"]}, "static-key": {"credential_type": "rsa_private_key"}}.items():
            step(f"write {role}", "PUT", f"static-roles/{role}", {"db_name": "db", "username": role, "rotation_period": "1h", **fields})
            step(f"rotate {role}", "PUT", f"rotate-role/{role}")
            step(f"read {role}", "GET", f"static-creds/{role}")

        step("keep only a password", "PUT", "config/db", {"connection_url": "db://host/a", "private_key": "", "verify_connection": True}, True)
        step("rotate root", "PUT", "rotate-root/db")
        assert database.users["root"] != ROOT_PASSWORD
        step("reset", "PUT", "reset/db", initializes=True)
        step("reload", "PUT", f"reload/{mount}", initializes=True)
        step("delete", "DELETE", "config/db")
    return steps


def test_calls_and_responses_are_those_of_vault(strongroom, vault):
    with ThreadPoolExecutor() as pool:
        ours, theirs = pool.map(transcript, [strongroom, vault])
    for name in theirs:
        assert ours[name] == theirs[name], name


def configure(server, mount, connection="db"):
    server.write(f"{mount}/config/{connection}", plugin_name=mount, allowed_roles="*", username="root", password=ROOT_PASSWORD)
    server.write(f"{mount}/roles/app", db_name=connection)


def test_a_lease_is_revoked_when_a_killed_plugin_returns(strongroom):
    with engine(strongroom, "killed-database") as database:
        configure(strongroom, "killed-database")
        lease_id = send(strongroom, "GET", "killed-database/creds/app").json()["lease_id"]
        send(strongroom, "DELETE", "killed-database/roles/app")
        os.kill(database.calls[-1]["pid"], signal.SIGKILL)
        send(strongroom, "PUT", "sys/leases/revoke", {"lease_id": lease_id, "sync": False})
        strongroom.wait_until("revoke the lease", lambda: "user-1" not in database.users, 0.05)
        assert len(database.called("Initialize")) == 2


def test_a_user_is_deleted_if_its_lease_is_refused(strongroom):
    with engine(strongroom, "unleased-database") as database:
        configure(strongroom, "unleased-database")
        token = strongroom.write("auth/token/create", num_uses=1)["auth"]["client_token"]
        assert send(strongroom, "GET", "unleased-database/creds/app", token=token).status_code == 400
        assert (database.created, list(database.users)) == (1, ["root"])


def test_the_root_password_survives_an_error_after_its_change(strongroom):
    with engine(strongroom, "rotated-database") as database:
        configure(strongroom, "rotated-database")
        database.errors = {"UpdateUser": "connection lost"}
        assert send(strongroom, "PUT", "rotated-database/rotate-root/db").status_code == 500
        database.changes_despite_error = True
        strongroom.write("rotated-database/rotate-root/db")
        assert database.users["root"] != ROOT_PASSWORD
        assert strongroom.read("rotated-database/creds/app")["username"] in database.users


@pytest.mark.parametrize("multiplexes", [True, False])
def test_processes_end_with_their_connections(strongroom, multiplexes):
    name = f"deleted-database-{int(multiplexes)}"
    with engine(strongroom, name, env=[f"TEST_PLUGIN_MULTIPLEX={str(multiplexes).lower()}"]) as database:
        for connection in "ab":
            configure(strongroom, name, connection)
        pids = {call["pid"] for call in database.called("Initialize")}
        assert len(pids) == (1 if multiplexes else 2)
        for connection in "ab":
            send(strongroom, "DELETE", f"{name}/config/{connection}")
        strongroom.wait_until("end the plugin", lambda: not any(map(is_running, pids)), 0.05)


def test_deregistering_warns_of_the_connections_that_use_the_version(strongroom):
    name = "deregistered-database"
    with engine(strongroom, name):
        strongroom.register("database", name, version="v2.0.0")
        for connection in "ab":
            configure(strongroom, name, connection)
        unused, used = (send(strongroom, "DELETE", f"sys/plugins/catalog/database/{name}{query}") for query in ("?version=v2.0.0", ""))
    assert (unused.status_code, used.status_code) == (204, 204)
    assert "this plugin" not in str(unused.headers)
    assert "2 database connection(s) use this plugin" in str(used.headers)
