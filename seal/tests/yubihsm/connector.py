"""A mock of yubihsm-connector and of the device's secure channel (GlobalPlatform SCP03), for tests of Yubico's PKCS#11 module.

    connector.py PORT

The authentication key is the factory's: ID 1, with the password `password`. Sessions never expire, so that a test sees each one that a client abandons.

    GET /mock/sessions     the number of open sessions
    GET /mock/logins       the number of sessions that were ever authenticated
    POST /mock/log-full    with the body `true`, commands fail as they do when a forced audit log is full
"""

import hashlib
import os
import struct
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.cmac import CMAC
from device import DEVICE_INFO, Code, Device, DeviceError, aes_cbc

CREATE_SESSION, AUTHENTICATE_SESSION, SESSION_MESSAGE, GET_DEVICE_INFO, CLOSE_SESSION = 0x03, 0x04, 0x05, 0x06, 0x40
RESPONSE, ERROR = 0x80, 0x7F
MAX_SESSIONS = 16
MAC_BYTES = 8
AUTHENTICATION_KEY = hashlib.pbkdf2_hmac("sha256", b"password", b"Yubico", 10_000, 32)


def frame(command: int, body: bytes) -> bytes:
    return struct.pack(">BH", command, len(body)) + body


def cmac(key: bytes, data: bytes) -> bytes:
    mac = CMAC(AES(key))
    mac.update(data)
    return mac.finalize()


class Channel:
    """The keys and the position of one session."""

    def __init__(self, challenges: bytes) -> None:
        def derive(key: bytes, purpose: int, length: int) -> bytes:
            return cmac(key, struct.pack(">11xBxHB", purpose, length * 8, 1) + challenges)[:length]

        self.cipher_key = derive(AUTHENTICATION_KEY[:16], 4, 16)
        self.request_key = derive(AUTHENTICATION_KEY[16:], 6, 16)
        self.response_key = derive(AUTHENTICATION_KEY[16:], 7, 16)
        self.cryptogram = derive(self.request_key, 0, 8)
        self.chain = bytes(16)
        self.counter = 0

    def verifies(self, request: bytes) -> bool:
        self.chain = cmac(self.request_key, self.chain + request[:-MAC_BYTES])
        return self.chain[:MAC_BYTES] == request[-MAC_BYTES:]

    def iv(self) -> bytes:
        return aes_cbc(self.cipher_key, bytes(16), self.counter.to_bytes(16), encrypt=True)

    def decrypt(self, request: bytes) -> bytes:
        self.counter += 1
        return aes_cbc(self.cipher_key, self.iv(), request[4:-MAC_BYTES], encrypt=False).rstrip(b"\0")[:-1]

    def encrypt(self, session: int, response: bytes) -> bytes:
        padded = response + b"\x80" + bytes(15 - len(response) % 16)
        body = bytes([session]) + aes_cbc(self.cipher_key, self.iv(), padded, encrypt=True)
        header = struct.pack(">BH", SESSION_MESSAGE | RESPONSE, len(body) + MAC_BYTES)
        return body + cmac(self.response_key, self.chain + header + body)[:MAC_BYTES]


class Connector(ThreadingHTTPServer):
    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.lock = threading.Lock()
        self.device = Device()
        self.sessions: dict[int, Channel] = {}
        self.logins = 0

    def respond(self, request: bytes) -> bytes:
        try:
            with self.lock:
                return frame(request[0] | RESPONSE, self.execute(request))
        except DeviceError as error:
            return frame(ERROR, bytes(error.args))

    def execute(self, request: bytes) -> bytes:
        if request[0] == GET_DEVICE_INFO:
            return DEVICE_INFO
        if request[0] == CREATE_SESSION:
            return self.create_session(request[5:])
        if request[0] not in (AUTHENTICATE_SESSION, SESSION_MESSAGE):
            raise DeviceError(Code.INVALID_COMMAND)

        session = request[3]
        if (channel := self.sessions.get(session)) is None:
            raise DeviceError(Code.INVALID_SESSION)
        if not channel.verifies(request):
            del self.sessions[session]
            raise DeviceError(Code.AUTHENTICATION_FAILED)
        if request[0] == AUTHENTICATE_SESSION:
            self.logins += 1
            return b""
        return channel.encrypt(session, self.respond_in_session(session, channel.decrypt(request)))

    def create_session(self, host_challenge: bytes) -> bytes:
        free = set(range(MAX_SESSIONS)) - self.sessions.keys()
        if not free:
            raise DeviceError(Code.SESSIONS_FULL)
        session, challenge = min(free), os.urandom(8)
        self.sessions[session] = Channel(host_challenge + challenge)
        return bytes([session]) + challenge + self.sessions[session].cryptogram

    def respond_in_session(self, session: int, request: bytes) -> bytes:
        if request[0] == CLOSE_SESSION:
            del self.sessions[session]
            return frame(CLOSE_SESSION | RESPONSE, b"")
        try:
            return frame(request[0] | RESPONSE, self.device.execute(request[0], request[3:]))
        except DeviceError as error:
            return frame(ERROR, bytes(error.args))


class Handler(BaseHTTPRequestHandler):
    server: Connector
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        pages = {"/connector/status": "status=OK", "/mock/sessions": len(self.server.sessions), "/mock/logins": self.server.logins}
        self.send(f"{pages[self.path]}\n".encode())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/mock/log-full":
            self.server.device.is_log_full = body == b"true"
            self.send(b"")
        else:
            self.send(self.server.respond(body))

    def send(self, body: bytes) -> None:
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    Connector(int(sys.argv[1])).serve_forever()
