"""Real KMIP clients. Each `write`s data under a new key of the KMIP server, and `check`s that a new process or client can read all of it."""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

from kmip_client import Connection, Credential
from servers import Server, free_port, running


class Application(Protocol):
    def write(self) -> None: ...

    def check(self) -> None: ...


class OpenBao:
    """Servers with `seal "kmip"`, which run only during a call."""

    def __init__(self, home: Path, port: int, credential: Credential) -> None:
        self.home, self.port, self.credential = home, port, credential
        self.servers: dict[str, Server] = {}

    def write(self) -> None:
        secret = secrets.token_hex()
        with Connection(self.port, self.credential) as connection:
            key = connection.create(f"openbao-{len(self.servers)}")
            connection.activate(key)
        client = str(self.credential.client)
        seal = {"endpoint": f"127.0.0.1:{self.port}", "kms_key_id": key, "client_cert": client, "client_key": client, "ca_cert": str(self.credential.ca)}
        home, program = self.home / f"openbao-{len(self.servers)}", os.environ["STRONGROOM_TEST_BAO"]
        server = Server(home, raft={"performance_multiplier": 1}, program=program, seal={"kmip": seal}, disable_mlock=None)
        with server.started(graceful=False):
            server.init()
            wait_until_active(server)
            server.write("cubbyhole/secret", value=secret)
        self.servers[secret] = server

    def check(self) -> None:
        for secret, server in self.servers.items():
            with server.started(graceful=False):
                wait_until_active(server)
                assert server.read("cubbyhole/secret") == {"value": secret}


def wait_until_active(server: Server) -> None:
    server.wait_until("unseal", lambda: server.http("GET", "/v1/sys/health").ok)


class MongoDb:
    """Field encryption by MongoDB's driver. With a delegated master key, the KMIP server encrypts the data key; otherwise the driver does."""

    def __init__(self, database_port: int, port: int, credential: Credential) -> None:
        self.url, self.providers = f"mongodb://127.0.0.1:{database_port}", {"kmip": {"endpoint": f"127.0.0.1:{port}"}}
        self.tls = {"kmip": {"tlsCAFile": str(credential.ca), "tlsCertificateKeyFile": str(credential.client)}}
        self.written: list[str] = []

    @contextmanager
    def connect(self) -> Iterator[tuple[Any, Any]]:
        """Gives the collection, and a new encryption client, which has cached no data key."""
        # Only the full tier installs the driver.
        from pymongo import MongoClient
        from pymongo.encryption import ClientEncryption

        with MongoClient[Any](self.url) as client:
            with ClientEncryption(self.providers, "encryption.keys", client, client.codec_options, self.tls) as encryption:
                yield client.bank.accounts, encryption

    def write(self) -> None:
        with self.connect() as (accounts, encryption):
            for master_key in ({}, {"delegated": True}):
                number, key = secrets.token_hex(), encryption.create_data_key("kmip", master_key)
                assert encryption.get_key(key)["masterKey"].get("delegated") == master_key.get("delegated")
                accounts.insert_one({"_id": len(self.written), "number": encryption.encrypt(number, "AEAD_AES_256_CBC_HMAC_SHA_512-Random", key)})
                self.written.append(number)

    def check(self) -> None:
        with self.connect() as (accounts, encryption):
            assert [encryption.decrypt(account["number"]) for account in accounts.find().sort("_id")] == self.written


@contextmanager
def mongodb(home: Path, port: int, credential: Credential) -> Iterator[MongoDb]:
    database_port, data = free_port(), home / "mongodb"
    data.mkdir()
    options = ["--bind_ip=127.0.0.1", f"--port={database_port}", "--nounixsocket", f"--dbpath={data}", "--wiredTigerCacheSizeGB=0.25"]
    with running([os.environ["STRONGROOM_TEST_MONGOD"], *options], database_port, "Waiting for connections"):
        yield MongoDb(database_port, port, credential)
