"""The clients of `try-it upgrade`."""

import contextlib
import http.client
import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from launcher import Api

CLIENTS = 4
PAUSE_SECONDS = 0.02


class Traffic:
    """Each client writes a secret through the load balancer and reads it back, on one connection. Nothing is retried."""

    def __init__(self, api: Api, port: int, mount: str) -> None:
        self.api, self.port, self.mount = api, port, mount
        self.durations: list[float] = []
        self.failures: list[str] = []
        # The nodes that have named themselves in a response.
        self.responders: set[str] = set()
        self.stopped = threading.Event()

    def request(self, connection: http.client.HTTPSConnection, method: str, name: str, secret: dict[str, str]) -> None:
        began = time.monotonic()
        try:
            connection.request(method, f"/v1/{self.mount}/{name}", json.dumps(secret) if method == "PUT" else None, {"X-Vault-Token": self.api.token})
            response = connection.getresponse()
            body = response.read().decode(errors="replace")
            if response.status >= 300 or (method == "GET" and json.loads(body)["data"] != secret):
                self.failures.append(f"{method}: status {response.status}: {body.strip()}")
            self.responders.add(response.getheader("X-Vault-Raft-Node-ID", ""))
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            self.failures.append(f"{method}: {error!r}")
        self.durations.append(time.monotonic() - began)

    def run_client(self, name: str) -> None:
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", self.port, context=self.api.tls, timeout=30)) as connection:
            while not self.stopped.wait(PAUSE_SECONDS):
                secret = {"value": str(time.monotonic_ns())}
                for method in ("PUT", "GET"):
                    self.request(connection, method, name, secret)

    def repeat(self, action: Callable[[], None]) -> None:
        while not self.stopped.wait(0.05):
            action()

    @contextlib.contextmanager
    def running(self, observe: Callable[[], None]) -> Iterator[None]:
        """Also calls `observe` repeatedly."""
        with ThreadPoolExecutor(CLIENTS + 1) as pool:
            try:
                tasks = [pool.submit(self.repeat, observe), *(pool.submit(self.run_client, f"client-{n}") for n in range(CLIENTS))]
                yield
            finally:
                self.stopped.set()
        for task in tasks:
            task.result()

    def summary(self) -> str:
        return f"{len(self.durations)} requests sent, {len(self.failures)} failed; the slowest took {max(self.durations, default=0):.2f} s"
