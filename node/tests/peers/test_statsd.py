"""Metrics reach each kind of StatsD sink, and the filter applies."""

import socket

from servers import Server


def test_each_sink_receives_the_allowed_metrics(tmp_path):
    with socket.socket(type=socket.SOCK_DGRAM) as statsd, socket.socket(type=socket.SOCK_DGRAM) as dog, socket.socket() as statsite:
        telemetry = {"filter_default": False, "prefix_filter": ["+vault.core.unsealed"], "dogstatsd_tags": ["env:test"]}
        for setting, sink in {"statsd_address": statsd, "dogstatsd_addr": dog, "statsite_address": statsite}.items():
            sink.bind(("127.0.0.1", 0))
            sink.settimeout(90)
            telemetry[setting] = f"127.0.0.1:{sink.getsockname()[1]}"
        statsite.listen()

        with Server(tmp_path / "node", telemetry=telemetry).started(graceful=False), statsite.accept()[0] as connection:
            want = f"vault.{socket.gethostname()}.core.unsealed.:0|g\n"
            assert connection.makefile().read() == want
            assert statsd.recv(2000).decode() == want
            assert dog.recv(2000) == b"vault.core.unsealed:0|g|#env:test,cluster:\n"
