"""A minimal HTTP/1.1 client. It shares the processors with the servers, and `http.client` costs as much as a server does for a write."""

import collections
import json
import socket
import ssl
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

# Longer than the server's own deadline for a request, so that its error is the one reported.
TIMEOUT = 120
# The server closes a connection that has been idle for 10 seconds.
MAX_IDLE = 5


class Failure(Exception):
    """A request failed, or the server did not do the work."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


@dataclass(slots=True)
class Request:
    method: str
    path: str
    # Bytes are sent as they are, and anything else as JSON.
    body: object = None
    # None stands for the root token.
    token: str | None = None
    # An error status that is a valid outcome.
    tolerate: int | None = None


@dataclass(slots=True)
class Response:
    status: int
    body: bytes

    @property
    def data(self) -> Any:
        return json.loads(self.body)["data"]

    @property
    def token(self) -> str:
        return str(json.loads(self.body)["auth"]["client_token"])


class Connection:
    """A keep-alive connection with one request at a time."""

    def __init__(self, url: str, tls: ssl.SSLContext, root_token: str) -> None:
        self.address, self.tls, self.root_token = urlsplit(url), tls, root_token
        self._connect()

    def _connect(self) -> None:
        plain = socket.create_connection((self.address.hostname, self.address.port or 443), TIMEOUT)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = self.tls.wrap_socket(plain, server_hostname=self.address.hostname)
        self.reader = self.socket.makefile("rb")
        self.pending: Request | None = None
        self.used_at = time.monotonic()

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, request: Request) -> None:
        if self.pending or time.monotonic() - self.used_at > MAX_IDLE:
            self.close()
            self._connect()
        body = request.body if isinstance(request.body, bytes) else b"" if request.body is None else json.dumps(request.body).encode()
        head = f"{request.method} /v1/{request.path} HTTP/1.1\r\nHost: {self.address.netloc}\r\nContent-Length: {len(body)}\r\n"
        if token := self.root_token if request.token is None else request.token:
            head += f"X-Vault-Token: {token}\r\n"
        if request.method == "PATCH":
            head += "Content-Type: application/merge-patch+json\r\n"
        self.pending = request
        self.socket.sendall(head.encode() + b"\r\n" + body)

    def receive(self) -> Response:
        """Returns the response to the request that was sent last. An error status raises `Failure`."""
        request, first = self.pending, self.reader.readline()
        assert request, "no request was sent"
        require(first, f"{request.method} {request.path}: the server closed the connection")
        headers = {}
        while line := self.reader.readline().strip().lower():
            name, _, value = line.partition(b":")
            headers[name] = value.strip()
        is_chunked = headers.get(b"transfer-encoding") == b"chunked"
        body = b"".join(self._chunks()) if is_chunked else self._read(int(headers.get(b"content-length", 0)))
        status = int(first.split()[1])
        if headers.get(b"connection") != b"close":
            self.pending, self.used_at = None, time.monotonic()
        if status >= 300 and status != request.tolerate:
            raise Failure(f"{request.method} {request.path}: {status} {body[:200].decode(errors='replace')}")
        return Response(status, body)

    def _read(self, length: int) -> bytes:
        data = self.reader.read(length)
        require(len(data) == length, "the response is truncated")
        return data

    def _chunks(self) -> Iterator[bytes]:
        while length := int(self.reader.readline(), 16):
            yield self._read(length)
            self._read(2)
        while self.reader.readline().strip():
            pass


def pipeline(connections: list[Connection], requests: Iterable[Request]) -> Iterator[Response]:
    """Keeps a request in flight on each connection, and yields the responses in the order of the requests."""
    idle = list(connections)
    busy: collections.deque[Connection] = collections.deque()
    for request in requests:
        connection = idle.pop()
        connection.send(request)
        busy.append(connection)
        if not idle:
            idle.append(busy.popleft())
            yield idle[0].receive()
    for connection in busy:
        yield connection.receive()
