"""A three-node cluster that each scenario gets in its empty state, and what can be observed of it."""

import argparse
import contextlib
import json
import re
import shutil
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from cluster import strongroom_cluster

from .client import Connection, Request, Response, pipeline

CONNECTIONS = 64


class Site:
    """Requests go to the leader."""

    def __init__(self, args: argparse.Namespace, work: Path, port: int) -> None:
        work.mkdir()
        self.cluster, _ = strongroom_cluster(args, work, port)
        try:
            self.cluster.wait_ready()
        finally:
            self.cluster.stop()
        self.directories = [node.home for node in self.cluster.nodes]
        for directory in self.directories:
            shutil.copytree(directory / "data", directory / "empty")
        self.connection: Connection | None = None

    def reset(self) -> None:
        """Starts new processes on the empty data, so that no scenario inherits tombstones, caches or memory."""
        self.stop()
        for directory in self.directories:
            shutil.rmtree(directory / "data")
            shutil.copytree(directory / "empty", directory / "data")
        self.cluster.start()
        self.cluster.wait_ready()
        self.find_leader()
        self.term = self._current_term()
        self.idle_load = min(self._load() for _ in range(3))

    def stop(self) -> None:
        if self.connection:
            self.connection.close()
        # The data is discarded, so an orderly shutdown would only take time.
        for node in self.cluster.nodes:
            node.kill()

    def find_leader(self) -> None:
        if self.connection:
            self.connection.close()
        self.url = self.cluster.leader().url
        self.connection = self._connect()

    def _connect(self) -> Connection:
        return Connection(self.url, self.cluster.api.tls, self.cluster.api.token)

    def call(self, method: str, path: str, body: object = None, token: str | None = None, tolerate: int | None = None) -> Response:
        assert self.connection, "the cluster is not running"
        self.connection.send(Request(method, path, body, token, tolerate))
        return self.connection.receive()

    @contextlib.contextmanager
    def pool(self, connections: int = CONNECTIONS) -> Iterator[list[Connection]]:
        """Connections for `pipeline`. Open them before a measurement, to leave the handshakes out of it."""
        with contextlib.ExitStack() as stack:
            yield [stack.enter_context(contextlib.closing(self._connect())) for _ in range(connections)]

    def responses(self, requests: Iterable[Request], connections: int = CONNECTIONS) -> Iterator[Response]:
        """Sends the requests concurrently. Any that fails raises `Failure`."""
        with self.pool(connections) as pool:
            yield from pipeline(pool, requests)

    def send_all(self, requests: Iterable[Request], connections: int = CONNECTIONS) -> None:
        for _ in self.responses(requests, connections):
            pass

    def names(self, path: str) -> list[str]:
        response = self.call("LIST", path, tolerate=404)
        return [] if response.status == 404 else list(response.data.get("keys") or [])

    def committed_index(self) -> int:
        return int(json.loads(self.call("GET", "sys/leader").body)["raft_committed_index"])

    def _current_term(self) -> int:
        metrics = self.call("GET", "sys/metrics?format=prometheus").body.decode()
        return int(re.findall(r"^vault_raft_storage_stats_term\S* (\d+)", metrics, re.MULTILINE)[0])

    def take_leader_changes(self) -> int:
        """Returns how far the Raft term has advanced since the last call or reset."""
        before, self.term = self.term, self._current_term()
        if self.term != before:
            self.find_leader()
        return self.term - before

    def cpu_seconds(self) -> float:
        """CPU time of all nodes, without their HSM helper processes."""
        # /proc counts in steps of 10 ms, so this reads the clock whose ID clock_getcpuclockid(3) returns on Linux.
        return sum(time.clock_gettime(~node.pid << 3 | 2) for node in self.cluster.nodes)

    def reset_peak_memory(self) -> bool:
        """Returns whether it was allowed: the server is not dumpable, so that needs root."""
        try:
            for node in self.cluster.nodes:
                Path(f"/proc/{node.pid}/clear_refs").write_text("5")
        except PermissionError:
            return False
        return True

    def peak_mib(self) -> list[float]:
        """Each node's highest resident memory since the last reset of the peak."""
        return [node.resident_mib("VmHWM") for node in self.cluster.nodes]

    def settle(self) -> None:
        """Waits up to 10 seconds until the nodes are nearly idle: a compaction that follows a fill is not the cost of the next operation."""
        for _ in range(100):
            if self.is_idle(self._load()):
                return

    def is_idle(self, processors: float) -> bool:
        """Whether this load is hardly more than that of the empty cluster."""
        return processors < 1.5 * self.idle_load + 0.1

    def _load(self) -> float:
        """The processors that the nodes use during the next 100 ms."""
        before = self.cpu_seconds()
        time.sleep(0.1)
        return (self.cpu_seconds() - before) / 0.1
