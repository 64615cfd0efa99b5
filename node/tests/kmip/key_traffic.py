"""Clients that create keys and read them back, with a new connection for each operation, as MongoDB's driver and OpenBao do."""

import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from kmip_client import Connection, Credential
from servers import launcher

CLIENTS = 2
PAUSE_SECONDS = 0.02


class KeyTraffic:
    """Nothing is retried."""

    def __init__(self, port: int, credential: Credential) -> None:
        self.port, self.credential = port, credential
        # For each name, the identifier that Create has returned. For each identifier, the material that Get has returned.
        self.identifiers: dict[str, str] = {}
        self.materials: dict[str, bytes] = {}
        self.failures: list[str] = []
        self.stopped = threading.Event()

    def run_client(self) -> None:
        while not self.stopped.wait(PAUSE_SECONDS):
            name = uuid.uuid4().hex
            try:
                with Connection(self.port, self.credential) as connection:
                    self.identifiers[name] = identifier = connection.create(name)
                with Connection(self.port, self.credential) as connection:
                    self.materials[identifier] = connection.key_material(identifier)
            except OSError as error:
                self.failures.append(f"{'Get' if name in self.identifiers else 'Create'}: {error!r}")

    def wait_for_more_keys(self) -> None:
        count = len(self.materials) + 10
        assert launcher.poll(lambda: len(self.materials) >= count, 90), f"the clients get no keys: {self.failures[-5:]}"

    @contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(CLIENTS) as pool:
            try:
                clients = [pool.submit(self.run_client) for _ in range(CLIENTS)]
                self.wait_for_more_keys()
                yield
            finally:
                self.stopped.set()
        for client in clients:
            client.result()

    def check(self) -> None:
        """Every key whose creation was confirmed exists exactly once, with the material that its client has received."""
        with Connection(self.port, self.credential) as connection:
            for name, identifier in self.identifiers.items():
                assert connection.locate(name) == [identifier]
                material = connection.key_material(identifier)
                assert material == self.materials.get(identifier, material)
