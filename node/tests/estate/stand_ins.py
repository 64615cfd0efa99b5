"""Stand-ins for the systems that the server connects to: PostgreSQL, LDAP, DNS, and HTTP for RabbitMQ, GitHub, OIDC, EC2 and Azure.

Their address is part of the stored data, so `check` must listen where `fill` did. It is a random address in 127.0.0.0/8, which
no other program uses; two checks of the same data take turns.

A topic can add a mock to SERVICES. One that keeps its state in S starts every `check` as `fill` left it, so no check may replace
a credential that a later run needs.
"""

import contextlib
import errno
import hashlib
import http.server
import json
import secrets
import socketserver
import struct
import threading
import urllib.parse

from crypto import der
from harness import S, b64, eventually, number


class Postgres(socketserver.StreamRequestHandler):
    """Checks the password, records statements, and accepts them; at one with the word FAIL it closes the connection."""

    statements = []

    def send(self, kind, body=b""):
        self.wfile.write(kind + struct.pack(">I", len(body) + 4) + body)

    def receive(self):
        return self.rfile.read(max(number(self.rfile.read(4)) - 4, 0))

    def handle(self):
        with contextlib.suppress(OSError):
            self.receive()
            self.send(b"R", b"\0\0\0\5salt")
            inner = hashlib.md5((S["service_password"] + "vault").encode()).hexdigest()
            if (self.rfile.read(1), self.receive()) != (b"p", b"md5%s\0" % hashlib.md5(inner.encode() + b"salt").hexdigest().encode()):
                return self.send(b"E", b"SFATAL\0C28P01\0Mwrong password\0\0")
            self.send(b"R", bytes(4))
            for setting in (b"client_encoding\0UTF8\0", b"standard_conforming_strings\0on\0", b"server_version\00016.0\0"):
                self.send(b"S", setting)
            self.send(b"Z", b"I")
            while (kind := self.rfile.read(1)) not in (b"", b"X"):
                body = self.receive()
                if kind in b"QP":
                    self.statements.append(body.decode(errors="replace"))
                if kind in b"QP" and b"FAIL" in body:
                    return
                if kind == b"D" and body[:1] == b"S":
                    self.send(b"t", b"\0\1\0\0\0\x19" if "$1" in self.statements[-1] else b"\0\0")
                for reply in {b"Q": "CZ", b"P": "1", b"B": "2", b"D": "n", b"E": "C", b"C": "3", b"S": "Z"}.get(kind, ""):
                    self.send(reply.encode(), {"C": b"OK\0", "Z": b"I"}.get(reply, b""))


def tlv(tag, *parts):
    """One DER element of less than 64 KiB."""
    content = b"".join(parts)
    size = len(content)
    return bytes([tag]) + (bytes([size]) if size < 128 else b"\x81" + bytes([size]) if size < 256 else b"\x82" + size.to_bytes(2, "big")) + content


def result(tag, code):
    """An LDAP response."""
    return tlv(tag, tlv(0x0A, bytes([code])), tlv(4), tlv(4))


class Ldap(socketserver.BaseRequestHandler):
    """Has one user, who may bind with the password, and whom every search finds. It confirms a modification and ignores it."""

    def handle(self):
        while data := self.request.recv(65536):
            (message_id, _), (operation, content), *_ = der(der(data)[0][1])
            replies = self.replies(operation[0], content)
            if not replies:
                return
            for reply in replies:
                self.request.sendall(tlv(0x30, message_id, reply))

    def replies(self, tag, content):
        """Without a reply, the connection is closed."""
        if tag == 0x60:
            return [result(0x61, 0 if content.endswith(S["service_password"].encode()) else 49)]
        if tag == 0x63:
            attributes = tlv(0x30, tlv(0x30, tlv(4, b"uid"), tlv(0x31, tlv(4, b"carol"))))
            return [tlv(0x64, tlv(4, b"uid=carol,dc=estate"), attributes), result(0x65, 0)]
        return [result(0x67, 0)] if tag == 0x66 else []


class Dns(socketserver.BaseRequestHandler):
    """Responds to every query with one TXT record."""

    text = b""

    def handle(self):
        query, socket = self.request
        question = query[12 : query.index(0, 12) + 5]
        record = b"\xc0\x0c" + struct.pack(">HHIHB", 16, 1, 0, len(self.text) + 1, len(self.text)) + self.text
        socket.sendto(query[:2] + struct.pack(">5H", 0x8180, 1, 1, 0, 0) + question + record, self.client_address)


INSTANCE = (
    "<DescribeInstancesResponse><reservationSet><item><ownerId>123456789012</ownerId><instancesSet><item>"
    "<instanceId>i-1</instanceId><imageId>ami-1</imageId><instanceState><name>running</name></instanceState>"
    "<subnetId>subnet-1</subnetId><vpcId>vpc-1</vpcId><tagSet><item><key>Role</key><value>{tag}</value></item></tagSet>"
    "</item></instancesSet></item></reservationSet></DescribeInstancesResponse>"
)


class Web(http.server.BaseHTTPRequestHandler):
    """RabbitMQ's management API below /api, and fixed documents elsewhere."""

    requests = []

    def respond(self):
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = urllib.parse.unquote(self.path.partition("?")[0])
        status, body = self.route(path, sent)
        text = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(text))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_POST = do_PUT = do_DELETE = respond

    def route(self, path, sent):
        return self.broker(path) if path.startswith("/api/") else self.document(path, sent)

    def broker(self, path):
        if self.headers["Authorization"] != "Basic " + b64(f"admin:{S['service_password']}".encode()):
            return 401, {}
        self.requests.append(f"{self.command} {path}")
        return 404 if self.command == "GET" and path != "/api/users/admin" else 200, {}

    def document(self, path, sent):
        if path == "/estate/oauth2/v2.0/token":
            return (200, {"access_token": "estate", "expires_in": 1}) if S["service_password"].encode() in sent else (401, {})
        base, organization = "http://" + address("web"), {"id": 1, "login": "estate"}
        documents = {
            "/user": {"id": 5, "login": "dave"},
            "/user/orgs": [organization],
            "/user/teams": [{"name": "On Call", "slug": "on-call", "organization": organization}],
            "/.well-known/openid-configuration": {
                "issuer": base,
                "jwks_uri": base + "/keys",
                "authorization_endpoint": base + "/auth",
                "token_endpoint": base + "/token",
            },
            "/keys": {"keys": S.get("jwks")},
            "/ec2": INSTANCE.format(tag=S.get("role_tag")).encode(),
            "/v1.0/applications(appId='vault')": {"id": "vault", "passwordCredentials": [{"keyId": "former"}]},
            "/v1.0/applications/vault/addPassword": {"secretText": S["service_password"]},
        }
        return (200, documents[path]) if path in documents else (404, {})

    def log_message(self, *_):
        pass


class TcpServer(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


SERVICES = {"postgres": (TcpServer, Postgres), "ldap": (TcpServer, Ldap), "web": (TcpServer, Web), "dns": (socketserver.UDPServer, Dns)}


def address(service):
    return f"{S['host']}:{S['ports'][service]}"


def listen(service):
    """Returns False while another check has the address."""
    server_class, handler = SERVICES[service]
    try:
        server = server_class((S["host"], S["ports"].get(service, 0)), handler)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    S["ports"][service] = server.server_address[1]
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return True


def start():
    S.setdefault("host", "127." + ".".join(str(2 + secrets.randbelow(250)) for _ in range(3)))
    S.setdefault("ports", {})
    S.setdefault("service_password", secrets.token_hex(12))
    for service in SERVICES:
        eventually("the address of the stand-in for " + service, lambda service=service: listen(service))
