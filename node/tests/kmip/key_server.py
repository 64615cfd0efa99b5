"""One node with a KMIP listener and its secrets engine."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kmip_client import Credential, create_scope, enable_engine
from servers import Server, free_port


class KeyServer(Server):
    def __init__(self, home: Path) -> None:
        seal = {"static": {"current_key_id": "tests", "current_key": os.urandom(32).hex()}}
        super().__init__(home, kmip_port=free_port(), seal=seal)

    def create_scope(self, name: str) -> Credential:
        return create_scope(self.ask, name, self.home)


@contextmanager
def key_server(home: Path) -> Iterator[KeyServer]:
    server = KeyServer(home)
    with server.started(graceful=False):
        server.init()
        server.wait_until("unseal", lambda: server.http("GET", "/v1/sys/health").ok)
        enable_engine(server.ask)
        yield server
