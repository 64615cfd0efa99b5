"""Applications that send each request once, and check its response. Their live data is bounded, so any growth is the server's."""

import base64
import contextlib
import json
import random
import threading
import time
from typing import Any

from clients import Client, Request, Target, post
from launcher import Error

from .testbed import REDIS_PORT, Testbed

CLIENTS = 32
KEYS_PER_CLIENT = 8
TOKEN_SECONDS = 60
LEASE_SECONDS = 20
PATHS = ("secret/data/*", "transit/encrypt/soak", "transit/decrypt/soak", "database/creds/soak", "sys/leases/revoke")


def prepare(testbed: Testbed) -> dict[str, str]:
    """Creates the mounts. Returns what an application logs in with."""
    role = "auth/approle/role/soak"
    redis = {"host": "127.0.0.1", "port": REDIS_PORT, "username": "default", "password": testbed.redis_password}
    writes = {
        "sys/mounts/secret": {"type": "kv", "seal_wrap": True, "options": {"version": "2"}},
        "secret/config": {"max_versions": 3},
        "sys/mounts/transit": {"type": "transit"},
        "transit/keys/soak": {},
        "sys/mounts/database": {"type": "database"},
        "database/config/redis": {"plugin_name": "redis-database-plugin", "allowed_roles": "soak", **redis},
        "database/roles/soak": {"db_name": "redis", "creation_statements": ['["+@read"]'], "default_ttl": LEASE_SECONDS},
        "sys/policies/acl/soak": {"policy": "\n".join(f'path "{path}" {{ capabilities = ["create", "read", "update"] }}' for path in PATHS)},
        "sys/auth/approle": {"type": "approle"},
        role: {"token_ttl": TOKEN_SECONDS, "token_policies": "soak"},
    }
    for path, body in writes.items():
        testbed.call("POST", path, body)
    role_id = testbed.call("GET", f"{role}/role-id")["data"]["role_id"]
    return {"role_id": role_id, "secret_id": testbed.call("POST", f"{role}/secret-id", {})["data"]["secret_id"]}


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Error(f"{what}: expected {expected!r:.80}, found {found!r:.80}")


class Application:
    """The only writer of its keys, so it knows what each read must return."""

    def __init__(self, number: int, target: Target, credentials: dict[str, str]) -> None:
        self.client, self.credentials, self.random = Client(target, target.tls()), credentials, random.Random(number)
        self.paths = [f"secret/data/{number}/{n}" for n in range(KEYS_PER_CLIENT)]
        # The version and data of each path, as last acknowledged.
        self.secrets: dict[str, tuple[int, dict[str, str]]] = {}
        # The first ciphertext and plaintext under each version of the transit key.
        self.encrypted: dict[str, tuple[str, str]] = {}
        self.failures = 0
        self.requests, self.slowest, self.login_due = 0, 0.0, 0.0

    def send(self, path: str, body: object = None) -> Any:
        started = time.monotonic()
        cause, response = self.client.send(Request("GET", path) if body is None else post(path, body))
        self.requests += 1
        self.slowest = max(self.slowest, time.monotonic() - started)
        if cause:
            raise Error(f"{path}: {cause} {response[:300].decode(errors='replace').strip()}")
        return json.loads(response or "{}")

    def login(self) -> None:
        """The previous token is left to expire."""
        self.client.headers, self.login_due = {}, 0
        self.client.headers["X-Vault-Token"] = self.send("auth/approle/login", self.credentials)["auth"]["client_token"]
        self.login_due = time.monotonic() + TOKEN_SECONDS / 2

    def renew(self) -> None:
        expect("the token's policies", self.send("auth/token/renew-self", {})["auth"]["policies"], ["default", "soak"])

    def logout(self) -> None:
        self.login_due = 0
        self.send("auth/token/revoke-self", {})
        self.client.close()

    def write(self) -> None:
        path, data = self.random.choice(self.paths), {"value": self.random.randbytes(128).hex()}
        # After a failed write, the value is unknown.
        previous = self.secrets.pop(path, None)
        version = self.send(path, {"data": data})["data"]["version"]
        self.secrets[path] = version, data
        if previous:
            expect(f"the new version of {path}", version, previous[0] + 1)

    def check_secret(self, path: str) -> None:
        found = self.send(path)["data"]
        expect(path, (found["metadata"]["version"], found["data"]), self.secrets[path])

    def read(self) -> None:
        if self.secrets:
            self.check_secret(self.random.choice(list(self.secrets)))

    def check_ciphertext(self, ciphertext: str, plaintext: str) -> None:
        expect("the plaintext", self.send("transit/decrypt/soak", {"ciphertext": ciphertext})["data"]["plaintext"], plaintext)

    def encrypt(self) -> None:
        plaintext = base64.b64encode(self.random.randbytes(32)).decode()
        ciphertext = self.send("transit/encrypt/soak", {"plaintext": plaintext})["data"]["ciphertext"]
        self.encrypted.setdefault(ciphertext.split(":")[1], (ciphertext, plaintext))
        self.check_ciphertext(ciphertext, plaintext)

    def lease(self) -> None:
        """Half of the leases are left to expire."""
        lease = {"lease_id": self.send("database/creds/soak")["lease_id"]}
        expect("the renewed lease", self.send("sys/leases/renew", lease)["lease_id"], lease["lease_id"])
        if self.random.random() < 0.5:
            self.send("sys/leases/revoke", lease)

    def run(self, rate: float, stop: threading.Event) -> None:
        mix = {self.write: 50, self.read: 30, self.login: 10, self.encrypt: 5, self.lease: 2, self.renew: 2, self.logout: 1}
        started = time.monotonic() + self.random.random() / rate
        with contextlib.closing(self.client):
            while not stop.wait(started + self.requests / rate - time.monotonic()):
                operation = self.login if time.monotonic() >= self.login_due else self.random.choices(list(mix), list(mix.values()))[0]
                try:
                    operation()
                except (Error, LookupError, TypeError, ValueError) as error:
                    self.failures += 1
                    if self.failures <= 5:
                        print(f"{time.strftime('%T')} FAILED {operation.__name__}: {error!r}", flush=True)

    def check_copy(self, target: Target) -> None:
        """Another cluster must have everything that was acknowledged."""
        self.client = Client(target, target.tls())
        with contextlib.closing(self.client):
            self.login()
            for path in self.secrets:
                self.check_secret(path)
            for pair in self.encrypted.values():
                self.check_ciphertext(*pair)
