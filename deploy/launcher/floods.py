"""Floods of requests that make a node hold as much memory as one client can, for the benchmark and the tests."""

import collections
import contextlib
import http.client
import json
import multiprocessing
import resource
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Literal

from launcher import Cluster, Node

# The limit in the Helm chart.
MEMORY_LIMIT_BYTES = 1 << 30
POLICY = 'path "flood/*" { capabilities = ["create", "update", "read"] }\npath "sys/tools/hash" { capabilities = ["update"] }'


def limit_memory(node: Node) -> None:
    """Has the kernel refuse the node's allocations beyond the limit. This needs no cgroup, and is stricter: it also counts unused stack."""
    node.argv = ["/usr/bin/prlimit", f"--data={MEMORY_LIMIT_BYTES}", *node.argv]


def secret(size: int) -> bytes:
    return json.dumps({"data": {"value": "x" * size}}).encode()


@dataclass(frozen=True)
class Flood:
    title: str
    connections: int
    # The method, and the path below /v1/. `{n}` stands for the number of the connection.
    request: str
    body: bytes = b""
    # Each connection repeats the request; or sends it once and stays open, after the response, without reading it, or within the headers.
    client: Literal["repeats", "idles", "does not read", "stalls"] = "repeats"
    has_token: bool = True
    header_bytes: int = 0

    def head(self, token: str, number: int) -> bytes:
        method, path = self.request.replace("{n}", str(number)).split()
        lines = [f"{method} /v1/{path} HTTP/1.1", "Host: localhost", f"Content-Length: {len(self.body)}", "X-Padding: " + "x" * self.header_bytes]
        lines += [f"X-Vault-Token: {token}"] if self.has_token else []
        return "\r\n".join(lines if self.client == "stalls" else [*lines, "", ""]).encode()


def all_floods() -> dict[str, Flood]:
    nested = json.dumps({"data": {"value": [{"a": 0}] * 60_000}}).encode()
    return {
        "writes": Flood("Writes of 200 KB", 1280, "POST flood/data/{n}", secret(200_000)),
        "huge": Flood("Bodies of 30 MB", 48, "POST sys/tools/hash", json.dumps({"input": "x" * 30_000_000}).encode()),
        "nested": Flood("Writes of 60,000 JSON objects", 128, "POST flood/data/{n}", nested),
        "reads": Flood("Reads of 900 KB", 1280, "GET flood/data/large"),
        "unread": Flood("Responses of 900 KB that are not read", 2000, "GET flood/data/large", client="does not read"),
        "logins": Flood("Logins of 250 KB", 1280, "POST auth/flood/login", json.dumps({"role_id": "x" * 250_000}).encode(), has_token=False),
        "headers": Flood("Headers of 380 KB that do not end", 3000, "GET sys/health", client="stalls", has_token=False, header_bytes=380_000),
        "idle": Flood("Idle connections that have sent 500 KB", 8000, "POST sys/tools/hash", json.dumps({"input": "x" * 500_000}).encode(), "idles"),
    }


@dataclass
class Outcome:
    # The number of responses by status; 0 is a connection that the server has closed.
    flood: collections.Counter[int] = field(default_factory=collections.Counter)
    bystander: collections.Counter[int] = field(default_factory=collections.Counter)
    slowest_bystander_seconds: float = 0


class Flooder:
    """Sends floods with one token. A bystander with another token reads and writes meanwhile."""

    def __init__(self, cluster: Cluster) -> None:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        self.tls: ssl.SSLContext = cluster.api.tls
        cluster.call("POST", "sys/mounts/flood", {"type": "kv-v2", "seal_wrap": True})
        cluster.call("POST", "sys/auth/flood", {"type": "approle"})
        cluster.call("POST", "sys/policies/acl/flood", {"policy": POLICY})
        cluster.call("POST", "flood/data/large", json.loads(secret(900_000)))
        self.token, self.bystander_token = (cluster.call("POST", "auth/token/create", {"policies": ["flood"]})["auth"]["client_token"] for _ in range(2))

    def connect(self, node: Node) -> ssl.SSLSocket:
        return self.tls.wrap_socket(socket.create_connection(("127.0.0.1", node.port), timeout=120), server_hostname="localhost")

    @staticmethod
    def exchange(connection: ssl.SSLSocket, flood: Flood, token: str, number: int) -> int | None:
        """Returns the status, if the client reads a response."""
        try:
            connection.sendall(flood.head(token, number))
            connection.sendall(flood.body)
            if flood.client in ("does not read", "stalls"):
                return None
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                response.read()
                return response.status
        except (OSError, http.client.HTTPException):
            return 0

    @contextlib.contextmanager
    def bystander(self, node: Node, outcome: Outcome) -> Iterator[None]:
        requests = [Flood("", 1, "POST flood/data/other", secret(size)) for size in (100, 200_000)] + [Flood("", 1, "GET flood/data/other")]
        # A process of its own, so that it does not wait for the flood's threads to release Python's lock.
        context = multiprocessing.get_context("fork")
        stop, (receiver, sender) = context.Event(), context.Pipe(duplex=False)

        def work() -> None:
            results, is_last_round = [], False
            with self.connect(node) as connection:
                sender.send("connected")
                while not is_last_round:
                    is_last_round = stop.wait(0.05)
                    for request in requests:
                        started = time.monotonic()
                        results.append((self.exchange(connection, request, self.bystander_token, 0) or 0, time.monotonic() - started))
            sender.send(results)

        process = context.Process(target=work, daemon=True)
        process.start()
        sender.close()
        receiver.recv()
        try:
            yield
        finally:
            stop.set()
        for status, seconds in receiver.recv():
            outcome.bystander[status] += 1
            outcome.slowest_bystander_seconds = max(outcome.slowest_bystander_seconds, seconds)
        process.join()

    def run(self, node: Node, flood: Flood, rounds: int) -> Outcome:
        """All connections stay open until the bystander's last request. Those that repeat start together."""
        outcome, repeats = Outcome(), flood.client == "repeats"
        start = threading.Barrier(flood.connections if repeats else 1)

        def work(number: int) -> list[int | None]:
            connection = opened[number] if opened else stack.enter_context(self.connect(node))
            start.wait()
            return [self.exchange(connection, flood, self.token, number) for _ in range(rounds if repeats else 1)]

        with contextlib.ExitStack() as stack:
            opened = [stack.enter_context(self.connect(node)) for _ in range(flood.connections if repeats else 0)]
            with self.bystander(node, outcome), ThreadPoolExecutor(flood.connections if repeats else 8) as pool:
                for statuses in pool.map(work, range(flood.connections)):
                    outcome.flood.update(status for status in statuses if status is not None)
        return outcome
