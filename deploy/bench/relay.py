"""Network latency without netem or privileges: a TCP relay on 127.0.0.1 that delays each direction by half a round trip.

The kernel accepts and refuses connections at once, so the relay adds those round trips elsewhere: one to the first bytes of a connection,
and one to its end, after which a follower probes the leader's port. There is no loss, bandwidth limit or congestion window.
"""

import contextlib
import queue
import socket
import statistics
import threading
import time

HOST = "127.0.0.1"


def pump(source: socket.socket, sink: socket.socket, round_trip: float, not_before: float = 0) -> None:
    """Receives while earlier chunks wait, so that their delays do not add up."""
    chunks: queue.Queue[tuple[float, bytes]] = queue.Queue(1024)

    def receive() -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                chunks.put((max(time.monotonic(), not_before) + round_trip / 2, data))
        chunks.put((time.monotonic() + round_trip * 1.5, b""))

    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    threading.Thread(target=receive, daemon=True).start()
    while True:
        due, data = chunks.get()
        time.sleep(max(due - time.monotonic(), 0))
        if not data:
            break
        with contextlib.suppress(OSError):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


class Relay:
    def __init__(self, port: int, target: int, round_trip_ms: float) -> None:
        self.port, self.target, self.round_trip = port, target, round_trip_ms / 1000
        self.open()

    def open(self) -> None:
        self.listener = socket.create_server((HOST, self.port))
        threading.Thread(target=self.accept, args=(self.listener,), daemon=True).start()

    def close(self) -> None:
        """Refuses new connections, as the port of a dead process does. Existing ones continue."""
        with self.listener, contextlib.suppress(OSError):
            # Closing alone leaves the port open while a thread waits in `accept`.
            self.listener.shutdown(socket.SHUT_RDWR)

    def accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.forward, args=(listener.accept()[0],), daemon=True).start()

    def forward(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection((HOST, self.target)) as server:
            responses = threading.Thread(target=pump, args=(server, client, self.round_trip), daemon=True)
            responses.start()
            pump(client, server, self.round_trip, time.monotonic() + self.round_trip)
            responses.join()


def measure_round_trip(round_trip_ms: float) -> float:
    """The median time of an echo through a relay with this setting, in milliseconds."""
    times = []
    with (
        socket.create_server((HOST, 0)) as listener,
        contextlib.closing(Relay(0, listener.getsockname()[1], round_trip_ms)) as relay,
        socket.create_connection(relay.listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        for _ in range(50):
            started = time.monotonic()
            client.sendall(b"x")
            server.sendall(server.recv(1))
            client.recv(1)
            times.append((time.monotonic() - started) * 1000)
    return statistics.median(times)
