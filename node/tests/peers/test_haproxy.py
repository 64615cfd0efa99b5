"""The health checks and the reload of the shipped HAProxy configurations."""

import http.client
import os
import signal
import socket
import ssl
from contextlib import closing, suppress

import pytest
from servers import free_port, launcher, make_certificates


def wait_for_close(connection):
    with suppress(ConnectionError):
        while connection.recv(4096):
            pass


@pytest.mark.parametrize("config", ["haproxy.cfg", "haproxy-passthrough.cfg"])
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
