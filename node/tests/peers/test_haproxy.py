"""The health checks, slots, retries and reload of the shipped HAProxy configurations."""

import http.client
import http.server
import os
import signal
import socket
import socketserver
import ssl
import struct
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from servers import free_port, launcher, make_certificates

CONFIGS = ["haproxy.cfg", "haproxy-passthrough.cfg"]
EITHER_CONFIG = [CONFIGS[0], pytest.param(CONFIGS[1], marks=pytest.mark.full_tier)]


def wait_for_close(connection):
    with suppress(ConnectionError):
        while connection.recv(4096):
            pass


@pytest.mark.parametrize("config", EITHER_CONFIG)
def test_a_node_is_marked_down_only_after_several_stalled_handshakes(tmp_path, config):
    make_certificates(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "lb.pem")
    # The mock node does not read the PROXY protocol.
    (tmp_path / config).write_text(launcher.HAPROXY_CONFIG.with_name(config).read_text().replace(" send-proxy-v2", ""))

    with socket.create_server(("127.0.0.1", 0)) as node:
        node.settimeout(90)
        addresses = [f"127.0.0.1:{port}" for port in (node.getsockname()[1], free_port(), free_port())]
        haproxy = launcher.haproxy(tmp_path / config, free_port(), tmp_path, addresses, tmp_path / "log")
        haproxy.start()
        try:
            for _ in range(10):
                accepted, _ = node.accept()
                with suppress(OSError), tls.wrap_socket(accepted, server_side=True) as connection:
                    connection.recv(4096)
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                    wait_for_close(connection)

            offset, is_down = len(haproxy.log.read_text()), []
            for _ in range(8):
                with node.accept()[0] as connection:
                    is_down.append("node-1 is DOWN" in haproxy.log.read_text()[offset:])
                    wait_for_close(connection)
        finally:
            haproxy.stop()
    assert not any(is_down[:4]) and is_down[-1]


def test_an_idle_connection_survives_a_reload(tmp_path):
    make_certificates(tmp_path)
    config = tmp_path / "haproxy.cfg"
    config.write_text(launcher.HAPROXY_CONFIG.read_text() + "    http-request return status 200\n")
    haproxy = launcher.haproxy(config, free_port(), tmp_path, [f"127.0.0.1:{free_port()}"] * 3, tmp_path / "log")
    tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    haproxy.start()
    try:
        assert launcher.poll(lambda: launcher.listens(haproxy.port), 90)
        with closing(http.client.HTTPSConnection("127.0.0.1", haproxy.port, context=tls, timeout=90)) as client:
            client.request("GET", "/")
            client.getresponse().read()
            # A reload sends this signal to the old process.
            os.kill(haproxy.pid, signal.SIGUSR1)
            assert launcher.poll(lambda: not launcher.listens(haproxy.port), 90)
            client.request("GET", "/")
            response = client.getresponse()
            assert (response.status, response.will_close) == (200, True)
    finally:
        haproxy.stop()


class Testbed(ExitStack):
    """HAProxy in front of mock nodes, which always pass their health check."""

    __test__ = False

    def __init__(self, home: Path) -> None:
        super().__init__()
        make_certificates(home)
        self.home, self.port = home, free_port()
        # The statuses of the next responses of any node. Later ones are 200.
        self.statuses: list[int] = []
        # The node, request ID and body of each request.
        self.received: list[tuple[str, str, bytes]] = []

    def serve(self, server: socketserver.TCPServer) -> str:
        self.enter_context(server)
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        self.callback(server.shutdown)
        return "{}:{}".format(*server.socket.getsockname())

    def start_node(self, host: str = "127.0.0.1", port: int = 0) -> str:
        testbed = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                status = 200
                if "sys/health" not in self.path:
                    testbed.received.append((address, self.headers["X-Strongroom-Request-Id"], self.rfile.read(int(self.headers["Content-Length"]))))
                    status = testbed.statuses.pop(0) if testbed.statuses else 200
                self.wfile.write(f"HTTP/1.0 {status} Mock\r\nContent-Length: 4\r\n\r\nnode".encode())

            def do_PUT(self) -> None:
                self.do_GET()

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.home / "lb.pem")
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler, bind_and_activate=False)
        server.socket.close()
        server.socket = tls.wrap_socket(socket.create_server((host, port)), server_side=True, do_handshake_on_connect=False)
        address = self.serve(server)
        return address

    def start_name_server(self, hosts: list[str]) -> str:
        """Every name has the current `hosts` as its A records."""

        class Handler(socketserver.DatagramRequestHandler):
            def handle(self) -> None:
                query = self.rfile.read()
                question = query[12 : query.index(0, 12) + 5]
                records = [struct.pack("!HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(host) for host in hosts]
                self.wfile.write(query[:2] + struct.pack("!5H", 0x8180, 1, len(records), 0, 0) + question + b"".join(records))

        return self.serve(socketserver.UDPServer(("127.0.0.1", 0), Handler))

    def start_haproxy(self, config: str, addresses: list[str], **env: str) -> None:
        (self.home / config).write_text(launcher.HAPROXY_CONFIG.with_name(config).read_text().replace(" send-proxy-v2", ""))
        haproxy = launcher.haproxy(self.home / config, self.port, self.home, addresses, self.home / "log")
        haproxy.env |= env
        haproxy.start()
        self.callback(haproxy.stop)
        haproxy.wait_until("listen", lambda: launcher.listens(self.port))

    def request(self, method: str, path: str) -> tuple[int, bytes]:
        tls = ssl.create_default_context(cafile=self.home / "ca.pem")
        with closing(http.client.HTTPSConnection("127.0.0.1", self.port, context=tls, timeout=90)) as client:
            client.request(method, f"/v1/{path}", b"body")
            response = client.getresponse()
            return response.status, response.read()

    def wait_for_traffic(self, nodes: list[str]) -> None:
        """Waits until requests reach all of `nodes`, and no other."""

        def is_balanced() -> bool:
            self.received.clear()
            for _ in range(20):
                self.request("GET", "secret/app")
            return {node for node, _, _ in self.received} == set(nodes)

        launcher.wait_for(f"requests to reach {nodes}", 90, is_balanced)


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[Testbed]:
    with Testbed(tmp_path) as started:
        yield started


@pytest.mark.parametrize("config", CONFIGS)
def test_a_node_that_starts_in_a_spare_slot_gets_requests(testbed: Testbed, config: str) -> None:
    ports = [free_port() for _ in range(10)]
    nodes = [testbed.start_node(port=port) for port in ports[:3]]
    testbed.start_haproxy(config, [f"127.0.0.1:{port}" for port in ports])
    testbed.wait_for_traffic(nodes)
    testbed.wait_for_traffic(nodes + [testbed.start_node(port=port) for port in ports[3:]])


@pytest.mark.parametrize("config", CONFIGS)
def test_every_slot_detects_a_lost_host(config: str) -> None:
    lines = launcher.HAPROXY_CONFIG.with_name(config).read_text().splitlines()
    assert [" tcp-ut " in line for line in lines if "${STRONGROOM_NODE_" in line] == [True] * 10


@pytest.mark.parametrize("config", EITHER_CONFIG)
def test_slots_follow_the_addresses_of_a_name(testbed: Testbed, config: str) -> None:
    port, hosts = free_port(), [f"127.0.0.{n}" for n in range(1, 7)]
    nodes = [testbed.start_node(host, port) for host in hosts]
    records = hosts[:3]
    testbed.start_haproxy(config, [f"localhost:{port}"] * 6, STRONGROOM_LB_DNS=testbed.start_name_server(records))
    for listed in (slice(0, 3), slice(0, 6), slice(3, 6)):
        records[:] = hosts[listed]
        testbed.wait_for_traffic(nodes[listed])


def test_kmip_connections_reach_only_nodes_whose_api_is_healthy(testbed: Testbed) -> None:
    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            self.request.sendall("{}:{}".format(*self.request.getsockname()).encode())

    listeners = [testbed.serve(socketserver.TCPServer(("127.0.0.1", 0), Handler)) for _ in range(3)]
    nodes = [testbed.start_node(), f"127.0.0.1:{free_port()}", testbed.start_node()]
    port = free_port()
    env = {"STRONGROOM_LB_KMIP_BIND": f"127.0.0.1:{port}"}
    for slot, (listener, node) in enumerate(zip(listeners, nodes, strict=True), 1):
        env |= {f"STRONGROOM_KMIP_{slot}": listener, f"STRONGROOM_KMIP_CHECK_{slot}": node.split(":")[1]}
    testbed.start_haproxy("haproxy.cfg", nodes, **env)

    def reached() -> str:
        with socket.create_connection(("127.0.0.1", port), timeout=90) as connection:
            return connection.recv(100).decode()

    launcher.wait_for("only healthy nodes to be reached", 90, lambda: {reached() for _ in range(20)} == {listeners[0], listeners[2]})


def test_only_a_refusal_without_an_effect_is_retried(testbed: Testbed) -> None:
    nodes = [testbed.start_node() for _ in range(3)]
    testbed.start_haproxy("haproxy.cfg", nodes)
    testbed.wait_for_traffic(nodes)
    sent_once = ["sys/init", "sys/unseal", "sys/seal", "sys/rekey/update", "sys/replication/dr/primary/demote"]
    for method, path, statuses in [
        ("PUT", "secret/app", [503, 200]),
        ("PUT", "secret/app", [503] * 4),
        ("PUT", "secret/app", [500]),
        ("PUT", "secret/app", [429]),
        ("GET", "sys/replication/dr/status", [503, 200]),
        *(("PUT", path, [503]) for path in sent_once),
    ]:
        testbed.statuses, testbed.received = list(statuses), []
        assert testbed.request(method, path) == (statuses[-1], b"node"), path
        tried, ids, bodies = zip(*testbed.received, strict=True)
        assert bodies == (b"body",) * len(statuses)
        assert ids[0] and len(set(ids)) == 1
        assert tried[0] not in tried[1:2]
