"""Proxies that lose a chosen request, or its response, on the way to another system."""

import socket
import threading
from contextlib import contextmanager, suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer
from urllib.parse import urlsplit

from servers import Vault, free_port, stand_in

LDAP_REQUESTS = {0x60: "bind", 0x63: "search", 0x66: "modify", 0x68: "add", 0x4A: "delete", 0x77: "extended"}
# A search's entries and references, which precede its result.
LDAP_PARTIAL_RESPONSES = (0x64, 0x73)


class FaultProxy:
    def __init__(self):
        self.url, self.calls, self.lock = "", [], threading.Lock()
        self.heal()

    def fail_at(self, step, applied=False, action=lambda: None):
        """After `step` more requests, one gets no response and `action` runs. Later ones are dropped until `heal`."""
        with self.lock:
            self.failing_call, self.applied, self.action = len(self.calls) + step, applied, action

    def heal(self):
        with self.lock:
            self.failing_call = float("inf")

    def relay(self, name, forward):
        """The response, or None if it is lost."""
        with self.lock:
            number = len(self.calls)
            self.calls.append(name)
            if number < self.failing_call:
                return forward()
            if number == self.failing_call:
                if self.applied:
                    forward()
                self.action()
            return None


def read_ldap_message(stream):
    """The tag of its operation, and all its bytes."""
    header = stream.read(2)
    if len(header) < 2:
        raise ConnectionResetError
    long_length = stream.read(header[1] & 0x7F) if header[1] & 0x80 else b""
    body = stream.read(int.from_bytes(long_length) or header[1])
    return body[2 + body[1]], header + long_length + body


@contextmanager
def ldap_proxy(directory):
    proxy = FaultProxy()

    class Handler(StreamRequestHandler):
        def forward(self):
            self.upstream.write(self.message)
            self.upstream.flush()
            responses = [read_ldap_message(self.upstream)]
            while responses[-1][0] in LDAP_PARTIAL_RESPONSES:
                responses.append(read_ldap_message(self.upstream))
            return b"".join(message for _, message in responses)

        def handle(self):
            address = ("127.0.0.1", urlsplit(directory.url).port)
            with suppress(OSError), socket.create_connection(address) as connection, connection.makefile("rwb") as self.upstream:
                while True:
                    tag, self.message = read_ldap_message(self.rfile)
                    response = tag in LDAP_REQUESTS and proxy.relay(LDAP_REQUESTS[tag], self.forward)
                    if not response:
                        return
                    self.wfile.write(response)

    class Listener(ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

    with Listener(("127.0.0.1", free_port()), Handler) as listener:
        proxy.url = f"ldap://127.0.0.1:{listener.server_address[1]}"
        threading.Thread(target=listener.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield proxy
        finally:
            listener.shutdown()


def forward_http(request, url, ca=True):
    """Sends a request that a `stand_in` has received to `url`. Its Host header stays, because a signature may cover it."""
    response = Vault(url, ca=ca).http(request.command, request.path, data=request.body, headers=dict(request.headers))
    return response.status_code, response.content, {"Content-Type": response.headers.get("Content-Type", "text/plain")}


@contextmanager
def http_proxy(url, ca=True):
    proxy = FaultProxy()
    with stand_in(lambda request: proxy.relay(f"{request.command} {request.path}", lambda: forward_http(request, url, ca))) as proxy.url:
        yield proxy
