"""HTTPS clients for what wrk cannot do: full TLS handshakes, exact counts, and waiting for slow requests that are still in flight."""

import collections
import contextlib
import http.client
import itertools
import json
import math
import ssl
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

# Longer than the server's own limit for a request, so that its response is what gets counted.
TIMEOUT_SECONDS = 100
# Without a pause, refused clients would load the server with refusals.
BACKOFF_SECONDS = 0.05
# With their names in OpenSSL.
KEY_EXCHANGES = {"X25519": "X25519", "P-256": "prime256v1", "P-384": "secp384r1"}


@dataclass(frozen=True)
class Target:
    url: str
    ca: Path | None
    token: str
    # The only group that the client offers. Without one, the machine's OpenSSL configuration decides.
    key_exchange: str | None = None

    def tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca)
        if self.key_exchange:
            context.set_ecdh_curve(KEY_EXCHANGES[self.key_exchange])
        return context


@dataclass(frozen=True)
class Request:
    method: str
    # Below /v1/. `{n}` stands for the number of the operation.
    path: str
    body: bytes | None = None


def post(path: str, body: object) -> Request:
    return Request("POST", path, json.dumps(body).encode())


class Client:
    """One connection, opened on demand. Python resumes no TLS session unless it is given one, so every handshake is a full one."""

    def __init__(self, target: Target, tls: ssl.SSLContext, keep_alive: bool = True) -> None:
        self.connection = http.client.HTTPSConnection(target.url.removeprefix("https://"), context=tls, timeout=TIMEOUT_SECONDS)
        self.headers = {"X-Vault-Token": target.token} if target.token else {}
        if not keep_alive:
            self.headers["Connection"] = "close"
        self.keep_alive = keep_alive
        # The `X-Vault-Index` header of the last response.
        self.vault_index = ""

    def send(self, request: Request, number: int = 0) -> tuple[str | None, bytes]:
        """Returns the cause of a failure, if any, and the response body. A redirect is a failure."""
        try:
            self.connection.request(request.method, "/v1/" + request.path.replace("{n}", str(number)), request.body, self.headers)
            response = self.connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            return type(error).__name__, b""
        self.vault_index = response.getheader("X-Vault-Index", "")
        if not self.keep_alive:
            self.close()
        return (None if 200 <= response.status < 300 else f"status {response.status}"), body

    def close(self) -> None:
        self.connection.close()


@dataclass
class Samples:
    """The latency of each operation that succeeded, and the number of failures by cause."""

    latencies_ms: list[float] = field(default_factory=list)
    failures: collections.Counter[str] = field(default_factory=collections.Counter)
    seconds: float = 0

    def __add__(self, other: "Samples") -> "Samples":
        return Samples(self.latencies_ms + other.latencies_ms, self.failures + other.failures, self.seconds + other.seconds)

    def percentile(self, percent: int) -> float | None:
        """By nearest rank."""
        ordered = sorted(self.latencies_ms)
        return ordered[math.ceil(len(ordered) * percent / 100) - 1] if ordered else None

    def summary(self) -> dict[str, Any]:
        return {
            "served": len(self.latencies_ms),
            "failed": self.failures.total(),
            "failures": dict(self.failures),
            "per_second": len(self.latencies_ms) / self.seconds,
            "p50_ms": self.percentile(50),
            "p99_ms": self.percentile(99),
            "max_ms": self.percentile(100),
        }


def repeat(target: Target, operation: Sequence[Request], clients: int, seconds: float, *, pause: float = 0, keep_alive: bool = True) -> Samples:
    """Each client repeats the operation until the time is up, and finishes the last one. An operation succeeds if all its requests do."""
    tls, numbers, started = target.tls(), itertools.count(), time.monotonic()

    def work(_: int) -> Samples:
        samples = Samples()
        with contextlib.closing(Client(target, tls, keep_alive)) as client:
            if keep_alive:
                # The handshake is no part of the first sample. If it fails, the first request reports that.
                try:
                    client.connection.connect()
                except OSError:
                    client.close()
            while True:
                number, begun = next(numbers), time.monotonic()
                cause = next(filter(None, (client.send(request, number)[0] for request in operation)), None)
                if cause:
                    samples.failures[cause] += 1
                else:
                    samples.latencies_ms.append((time.monotonic() - begun) * 1000)
                if time.monotonic() >= started + seconds:
                    return samples
                if cause or pause:
                    time.sleep(BACKOFF_SECONDS if cause else pause)

    with ThreadPoolExecutor(clients) as pool:
        total = sum(pool.map(work, range(clients)), Samples())
    total.seconds = time.monotonic() - started
    return total


def send_all(target: Target, requests: Sequence[Request], clients: int = 16) -> list[Any]:
    """Sends each request once, and returns the decoded responses in no particular order. For setup: a failure ends the benchmark."""
    tls = target.tls()

    def work(first: int) -> Iterator[Any]:
        with contextlib.closing(Client(target, tls)) as client:
            for request in requests[first::clients]:
                cause, body = client.send(request)
                if cause:
                    sys.exit(f"{request.method} {target.url}/v1/{request.path} failed: {cause} {body.decode(errors='replace')}")
                yield json.loads(body) if body else {}

    with ThreadPoolExecutor(clients) as pool:
        return list(itertools.chain.from_iterable(pool.map(list, map(work, range(clients)))))
