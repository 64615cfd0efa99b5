"""KV 2 writes at a fixed rate, and their CPU cost: the load of `--backup` and `--dr`."""

import argparse
import base64
import contextlib
import json
import math
import sys
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from clients import Client, Samples, post
from production import DATA, Deployment

CLIENTS = 32

Row = dict[str, Any]


class Acknowledgment(NamedTuple):
    time: float
    # Decoded after the load, which shares the processors with the servers.
    vault_index: str

    @property
    def log_index(self) -> int:
        return int(json.loads(base64.b64decode(self.vault_index))["value"])


def write_at_rate(args: argparse.Namespace, deployment: Deployment, data: str = DATA, acknowledged: list[Acknowledgment] | None = None) -> Samples:
    """A client that is late catches up, but only until the time is up. Successful writes are added to `acknowledged`."""
    target = deployment.target(deployment.cluster.leader(), deployment.token)
    request = post(data + "/paced-{n}", {"data": {"value": "x" * args.size}})
    tls, started = target.tls(), time.monotonic()

    def work(first: int) -> Samples:
        samples = Samples()
        with contextlib.closing(Client(target, tls)) as client:
            for n in range(first, args.rate * args.seconds, CLIENTS):
                time.sleep(max(started + n / args.rate - time.monotonic(), 0))
                begun = time.monotonic()
                if begun > started + args.seconds:
                    break
                if cause := client.send(request, n % args.keys)[0]:
                    samples.failures[cause] += 1
                    continue
                now = time.monotonic()
                samples.latencies_ms.append((now - begun) * 1000)
                if acknowledged is not None:
                    acknowledged.append(Acknowledgment(now, client.vault_index))
        return samples

    with ThreadPoolExecutor(CLIENTS) as pool:
        total = sum(pool.map(work, range(CLIENTS)), Samples())
    total.seconds = time.monotonic() - started
    return total


def warm_up(args: argparse.Namespace, deployment: Deployment, data: str = DATA) -> None:
    """Creates the keys, so that all measured writes are updates."""
    write_at_rate(argparse.Namespace(**{**vars(args), "seconds": math.ceil(args.keys / args.rate)}), deployment, data)


def cost(parts: Sequence[tuple[Samples, float]]) -> Row:
    """Summarizes measurements, each of which has its writes and its CPU seconds."""
    row = sum((samples for samples, _ in parts), Samples()).summary()
    if not row["served"]:
        sys.exit(f"no write succeeded: {row['failures']}")
    return row | {"cpu_us": 1e6 * sum(seconds for _, seconds in parts) / row["served"]}


def warn_if_slow(args: argparse.Namespace, rows: Iterable[Row]) -> None:
    if min(row["per_second"] for row in rows) < 0.95 * args.rate:
        print("The rate was not reached: these figures are for a lower one.")
