"""A listener's TLS as OpenSSL sees it: reloads, algorithms, and what operators learn about failures. The nodes stay uninitialized."""

import re
import shutil
import signal
import socket
import ssl
import subprocess
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from tempfile import TemporaryDirectory

import pytest
from cryptography import x509
from servers import Server, Vault, free_port, make_certificates, wait_for

TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
PROXY = b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n"


@pytest.fixture(scope="module")
def issuers(tmp_path_factory):
    """Two CAs, each with a certificate for servers and clients."""
    old, new = tmp_path_factory.mktemp("old"), tmp_path_factory.mktemp("new")
    make_certificates(old, days=5)
    make_certificates(new, days=50)
    return old, new


class Node(Server):
    """Has a second, plain listener for its metrics."""

    def __init__(self, home, tls, **listener):
        self.plain_port = free_port()
        plain = f'listener "tcp" {{\naddress = "127.0.0.1:{self.plain_port}"\ntls_disable = true\ntelemetry {{ unauthenticated_metrics_access = true }}\n}}'
        super().__init__(home, tls, listener=listener, hcl=plain, seal={"static": {"current_key_id": "1", "current_key": "ab" * 32}})

    @contextmanager
    def serving(self, **env):
        """Waits for the notification that it listens and handles signals."""
        with TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind(f"{folder}/notify")
            with self.started(env={"NOTIFY_SOCKET": f"{folder}/notify", **env}, graceful=False):
                assert b"READY=1" in notifications.recv(100)
                yield self

    def metric(self, name, label=""):
        text = Vault(f"http://127.0.0.1:{self.plain_port}").http("GET", "/v1/sys/metrics?format=prometheus").text
        return sum(map(float, re.findall(rf"^strongroom_listener_{name}{{.*{label}.*}} (\S+)$", text, re.M)))

    def logs(self, text, times=1):
        wait_for(lambda: self.log.read_text().count(text) >= times)

    def connect(self, context, name="localhost", session=None):
        return context.wrap_socket(socket.create_connection(("127.0.0.1", self.port), 60), server_hostname=name, session=session)

    def accepts(self, context, **options):
        with suppress(ssl.SSLError, ConnectionError), self.connect(context, **options) as stream:
            return responds(stream)
        return False

    @contextmanager
    def failure(self, reason):
        before = self.metric("handshake_failures_total", reason)
        yield
        wait_for(lambda: self.metric("handshake_failures_total", reason) > before)
        self.logs(f"client=127.0.0.1 reason={reason}")


def client(trusts, identity=None, version=TLS13, ciphers="DEFAULT"):
    context = ssl.create_default_context(cafile=trusts / "ca.pem")
    context.maximum_version = version
    context.set_ciphers(ciphers)
    if identity:
        context.load_cert_chain(identity / "lb.pem")
    return context


def responds(stream):
    stream.sendall(b"GET /v1/sys/init HTTP/1.1\r\nHost: a\r\n\r\n")
    with HTTPResponse(stream) as response:
        response.begin()
        return b"initialized" in response.read()


def expiry(file):
    return x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc.timestamp()


def test_a_changed_secret_is_loaded_without_a_signal(tmp_path, issuers):
    """The kubelet replaces a link to the directory, and the chart sets this variable."""
    old, new = issuers

    def publish(folder):
        (tmp_path / "next").symlink_to(folder)
        (tmp_path / "next").rename(tmp_path / "tls")

    publish(old)
    with Node(tmp_path, tmp_path / "tls", tls_auto_reload_interval="100ms").serving(STRONGROOM_TLS_AUTO_RELOAD="true") as node:
        node.logs("expires soon")
        stream = node.connect(client(old))
        assert responds(stream)
        renewed = (new / "server.pem").read_text()
        for content, cause in [(renewed[:300], "no matching END line"), (renewed, "is not the key of the certificate")]:
            broken = shutil.copytree(old, tmp_path / f"broken-{len(content)}")
            (broken / "server.pem").write_text(content)
            publish(broken)
            node.logs(cause)
            assert node.accepts(client(old))
            assert node.metric("tls_reload_failing") == 1
            assert node.metric("certificate_expiry_timestamp_seconds", "tls_cert_file") == expiry(old / "server.pem")

        publish(new)
        node.logs("reloaded the TLS certificates")
        assert node.accepts(client(new))
        assert responds(stream)
        assert node.metric("tls_reload_failing") == 0
        assert node.metric("certificate_expiry_timestamp_seconds", "tls_cert_file") == expiry(new / "server.pem")


@pytest.mark.parametrize("version, setting", [(TLS12, "tls_verify_client_cert_if_given"), (TLS13, "tls_require_and_verify_client_cert")])
def test_a_removed_client_ca_loses_its_sessions_and_connections(tmp_path, issuers, version, setting):
    old, new = issuers
    cas = tmp_path / "clients.pem"
    cas.write_text((new / "ca.pem").read_text() + (old / "ca.pem").read_text())
    removed, kept = client(old, old, version), client(old, new, version)
    with Node(tmp_path, old, tls_client_ca_file=str(cas), **{setting: True}).serving() as node:
        first, other = node.connect(removed), node.connect(kept)
        assert responds(first) and responds(other)
        resumed = node.connect(removed, session=first.session)
        assert responds(resumed) and resumed.session_reused
        assert node.metric("certificate_expiry_timestamp_seconds", "tls_client_ca_file") == expiry(old / "ca.pem")

        shutil.copy(new / "ca.pem", cas)
        node.process.send_signal(signal.SIGHUP)
        node.logs("reloaded the TLS certificates")
        assert not node.accepts(removed, session=resumed.session)
        assert not node.accepts(removed)
        assert first.recv(1) == resumed.recv(1) == b""
        assert responds(other) and node.accepts(kept)
        wait_for(lambda: node.metric("handshake_failures_total", "client_certificate") == 4)
        assert node.metric("certificate_expiry_timestamp_seconds", "tls_client_ca_file") == expiry(new / "ca.pem")


def test_failed_handshakes_are_explained(tmp_path, issuers):
    old, new = issuers
    with Node(tmp_path, old).serving() as node:
        for body in [None, b"x" * 100_000]:
            with node.failure("plain_http"), closing(HTTPConnection(node.host_port, timeout=60)) as plain:
                plain.request("PUT", "/v1/kv/hidden", body, {"X-Vault-Token": "hidden"})
                response = plain.getresponse()
                assert response.status == 400 and b"HTTP request to an HTTPS server" in response.read()
        for reason, port, opening in [
            ("proxy_protocol", node.port, PROXY),
            ("proxy_protocol", node.port, b"\r\n\r\n\0\r\nQUIT\n"),
            ("proxy_protocol", node.plain_port, PROXY),
            ("unexpected_tls", node.plain_port, b"\x16\x03\x01\x02\x00"),
            ("malformed", node.port, b"SSH-2.0-hidden\r\n"),
            ("disconnected", node.port, b"\x16\x03"),
        ]:
            with node.failure(reason), socket.create_connection(("127.0.0.1", port), 60) as raw:
                raw.sendall(opening)
        with node.failure("client_alert"):
            assert not node.accepts(client(new, version=TLS12))

        for _ in range(40):
            assert not node.accepts(client(old), name="hidden.example:8200")
        wait_for(lambda: node.metric("handshake_failures_total", "server_name") == 40)
        node.logs("must not include the port", 5)
        log = node.log.read_text()
        assert log.count("reason=server_name") < 40 and "hidden" not in log
        # The launcher's probes of the port sent nothing.
        assert node.metric("handshake_failures_total") == 49

        for count, status in [(250, 200), (260, 431)]:
            assert node.http("GET", "/v1/sys/init", headers={f"X-{n}": "a" for n in range(count)}).status_code == status


def test_only_the_listed_algorithms_are_negotiated(tmp_path, issuers):
    tls = issuers[1]
    suites = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS13_AES_128_GCM_SHA256"
    with Node(tmp_path, tls, tls_cipher_suites=suites, tls_prefer_server_cipher_suites=True, tls_key_exchange_preferences=["CurveP256"]).serving() as node:
        assert node.connect(client(tls, version=TLS12)).cipher()[0] == "ECDHE-ECDSA-AES128-GCM-SHA256"
        assert node.connect(client(tls)).cipher()[0] == "TLS_AES_128_GCM_SHA256"
        other_curve = client(tls)
        other_curve.set_ecdh_curve("secp384r1")
        for context in [client(tls, version=TLS12, ciphers="CHACHA20"), other_curve]:
            with node.failure("incompatible"):
                assert not node.accepts(context)


def test_a_renewal_that_disables_tls12_is_reported(tmp_path, issuers):
    tls = shutil.copytree(issuers[1], tmp_path / "tls")
    with Node(tmp_path, tls, tls_cipher_suites="TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384").serving() as node:
        renew = "openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=a -keyout server-key.pem -out server.pem"
        subprocess.run(renew.split(), cwd=tls, capture_output=True, check=True)
        node.process.send_signal(signal.SIGHUP)
        node.logs("no client can use TLS 1.2")


@pytest.mark.parametrize(
    "settings, is_valid, message",
    [
        ({"tls_cipher_suites": "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", "tls_max_version": "tls12"}, True, "Success"),
        ({"tls_cipher_suites": "TLS_RSA_WITH_AES_128_CBC_SHA"}, True, "is not supported, so it is not offered"),
        ({"tls_cipher_suites": "TLS_AES_128_GCM_SHA256"}, True, "no client can use TLS 1.2"),
        ({"tls_cipher_suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "tls_max_version": "tls12"}, False, "the type of the key"),
        ({"tls_key_exchange_preferences": "MLKEM1024"}, True, "Success"),
        ({"tls_key_exchange_preferences": "X25519MLKEM768", "tls_max_version": "tls12"}, False, "has no supported group"),
        ({"tls_auto_reload_interval": "5s"}, True, "has no effect without tls_auto_reload"),
        ({"tls_prefer_server_cipher_suites": "yes", "custom_response_headers": ""}, True, "ignored: "),
        ({"chroot_namespace": "a/../b"}, False, "chroot_namespace must be"),
        ({"custom_response_headers": {"default": {"X-Vault-Token": ["a"]}}}, True, "only the server can set"),
    ],
)
def test_validation(tmp_path, issuers, settings, is_valid, message):
    command = Node(tmp_path, issuers[1], **settings).command("operator", "validate-config")
    done = subprocess.run(command, env={}, capture_output=True, text=True, check=False)
    assert message in done.stdout + done.stderr
    assert (done.returncode == 0) == is_valid
