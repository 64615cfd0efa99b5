"""Object storage on loopback: an S3 server, a proxy that injects outages, and mocks of GCS and Azure Blob Storage.

The S3 server is SeaweedFS, which checks signatures, if STRONGROOM_TEST_WEED is set, and otherwise STRONGROOM_TEST_MOTO.
Each bucket has `fields()`, Vault's parameters that point to it, with an explicit endpoint and credentials.
"""

import hmac
import json
import os
import re
import ssl
import subprocess
import threading
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from email.utils import formatdate
from hashlib import sha256
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socket import SHUT_RDWR, socket
from tempfile import TemporaryDirectory
from typing import Any, Literal
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit
from uuid import uuid4
from xml.etree import ElementTree
from xml.sax.saxutils import escape

import requests
from servers import free_port, running, stand_in, wait_for

REGION = "us-east-1"
ACCESS_KEY, SECRET_KEY = "AKIASTRONGROOMTEST00", "the-secret-key-of-the-s3-server"
# The tests' own identity. Only it may create buckets.
ADMIN_KEY = "AKIASTRONGROOMADMIN0"

Fields = dict[str, str | bool]
Reply = tuple[int, bytes, dict[str, str]]
Outage = Literal["refused", "hanging", "503", "cut"]


@dataclass(frozen=True)
class S3:
    url: str
    is_moto: bool

    def request(self, method: str, path: str, query: dict[str, str] | None = None, body: bytes = b"") -> requests.Response:
        """Signed with Signature Version 4."""
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), sha256(body).hexdigest()
        path, encoded = quote(path), urlencode(sorted((query or {}).items()), quote_via=quote)
        headers = {"host": urlsplit(self.url).netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
        names, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
        canonical = "\n".join([method, path, encoded, *(f"{name}:{value}" for name, value in headers.items()), "", names, digest])
        key = f"AWS4{SECRET_KEY}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{sha256(canonical.encode()).hexdigest()}"]:
            key = hmac.digest(key, part.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={ADMIN_KEY}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        return requests.request(method, f"{self.url}{path}?{encoded}", data=body, headers=headers, timeout=90)

    @contextmanager
    def bucket(self) -> Iterator["Bucket"]:
        bucket = Bucket(self, f"bucket-{uuid4().hex}")
        self.request("PUT", f"/{bucket.name}").raise_for_status()
        yield bucket

    @contextmanager
    def wrong_credentials(self) -> Iterator[Fields]:
        """Gives credentials that are rejected. Meanwhile, moto rejects all others too."""
        if self.is_moto:
            requests.post(f"{self.url}/moto-api/reset-auth", b"0", timeout=90).raise_for_status()
        try:
            yield {"aws_secret_access_key": "a-wrong-secret-key"}
        finally:
            if self.is_moto:
                requests.post(f"{self.url}/moto-api/reset-auth", b"1000000000", timeout=90).raise_for_status()


@dataclass(frozen=True)
class Bucket:
    server: S3
    name: str

    def fields(self, endpoint: str | None = None) -> Fields:
        endpoint = endpoint or self.server.url
        return {
            "storage_type": "aws-s3",
            "aws_s3_bucket": self.name,
            "aws_s3_region": REGION,
            "aws_s3_endpoint": endpoint,
            "aws_s3_disable_tls": endpoint.startswith("http:"),
            "aws_s3_force_path_style": True,
            "aws_access_key_id": ACCESS_KEY,
            "aws_secret_access_key": SECRET_KEY,
        }

    def send(self, method: str, key: str, query: dict[str, str] | None = None, body: bytes = b"") -> bytes:
        response = self.server.request(method, f"/{self.name}/{key}".removesuffix("/"), query, body)
        assert response.ok, response.text
        return response.content

    def put(self, key: str, body: bytes) -> None:
        self.send("PUT", key, body=body)

    def get(self, key: str) -> bytes:
        return self.send("GET", key)

    def delete(self, key: str) -> None:
        self.send("DELETE", key)

    def objects(self) -> list[str]:
        keys: list[str] = []
        query = {"list-type": "2"}
        while True:
            page = ElementTree.fromstring(self.send("GET", "", query))
            keys += [key.text or "" for key in page.iterfind("{*}Contents/{*}Key")]
            if page.findtext("{*}IsTruncated") != "true":
                return sorted(keys)
            query["continuation-token"] = page.findtext("{*}NextContinuationToken", "")

    def unfinished_uploads(self) -> list[str]:
        page = ElementTree.fromstring(self.send("GET", "", {"uploads": ""}))
        return [key.text or "" for key in page.iterfind("{*}Upload/{*}Key")]


@contextmanager
def s3_server() -> Iterator[S3]:
    port, weed = free_port(), os.environ.get("STRONGROOM_TEST_WEED")
    server = S3(f"http://127.0.0.1:{port}", is_moto=not weed)
    if not weed:
        with running([os.environ["STRONGROOM_TEST_MOTO"], "-p", str(port)], port):
            yield server
        return
    with TemporaryDirectory() as home:
        allowed = {ADMIN_KEY: ["Admin"], ACCESS_KEY: ["Read", "Write", "List"]}
        identities = [{"name": key, "credentials": [{"accessKey": key, "secretKey": SECRET_KEY}], "actions": allowed[key]} for key in allowed]
        Path(home, "s3.json").write_text(json.dumps({"identities": identities}))
        ports = ["master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc"]
        command = [weed, "server", f"-dir={home}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none"]
        command += ["-master.volumeSizeLimitMB=256", "-volume.max=1000", "-volume.minFreeSpace=0", "-volume.preStopSeconds=0"]
        command += ["-s3", f"-s3.port={port}", "-s3.ip.bind=127.0.0.1", "-s3.port.iceberg=0", f"-s3.config={home}/s3.json"]
        command += [f"-s3.localSocket={home}/s3.sock", f"-filer.localSocket={home}/filer.sock", *(f"-{name}={free_port()}" for name in ports)]
        with running(command, port), server.bucket() as probe:
            # It listens before it has a volume to write to.
            wait_for(lambda: server.request("PUT", f"/{probe.name}/probe", body=bytes(4096)).ok)
            yield server


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    query: dict[str, str]
    # Names are in lower case.
    headers: dict[str, str]

    @classmethod
    def of(cls, handler: BaseHTTPRequestHandler) -> "Request":
        url = urlsplit(handler.path)
        headers = {name.lower(): value for name, value in handler.headers.items()}
        return cls(handler.command, unquote(url.path), dict(parse_qsl(url.query, keep_blank_values=True)), headers)


class Proxy:
    """Forwards requests unchanged, so that their signatures stay valid, and records them."""

    def __init__(self, target: str, tls: ssl.SSLContext | None = None) -> None:
        self.target, self.tls, self.port = urlsplit(target).netloc, tls, free_port()
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        self.requests: list[Request] = []
        # Those that an outage has hit.
        self.failed: list[Request] = []
        self.current: Outage | None = None
        self.recovered = threading.Event()

    def __enter__(self) -> "Proxy":
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                # No connection is kept, so none survives into an outage.
                self.close_connection = True
                with suppress(OSError, HTTPException):
                    proxy.handle(self)

            do_HEAD = do_POST = do_PUT = do_DELETE = do_GET

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self.server.socket.listen(128)
        if self.tls:
            self.server.socket = self.tls.wrap_socket(self.server.socket, server_side=True)
        threading.Thread(target=self.server.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.server.shutdown()
        self.server.server_close()

    @contextmanager
    def outage(self, kind: Outage) -> Iterator[None]:
        """`cut` ends every upload in the middle of its body, except for the first part of a multipart upload."""
        self.recovered = threading.Event()
        self.current = kind
        if kind == "refused":
            self.__exit__()
        try:
            yield
        finally:
            self.current = None
            self.recovered.set()
            if kind == "refused":
                self.__enter__()

    def handle(self, client: BaseHTTPRequestHandler) -> None:
        request, outage = Request.of(client), self.current
        self.requests.append(request)
        length = int(request.headers.get("content-length", 0))
        is_cut = outage == "cut" and request.method == "PUT" and request.query.get("partNumber") != "1"
        body = client.rfile.read(length // 2 if is_cut else length)
        if is_cut or outage in ("hanging", "503"):
            self.failed.append(request)
        if outage == "hanging":
            self.recovered.wait()
            return
        if outage == "503":
            status, content, headers = 503, b"<Error><Code>ServiceUnavailable</Code></Error>", {}
        else:
            upstream = HTTPConnection(self.target, timeout=90)
            try:
                # moto stores a truncated body, which S3 never does, so a cut request is not forwarded.
                if is_cut or len(body) < length:
                    connection: socket = client.connection
                    connection.shutdown(SHUT_RDWR)
                    return
                upstream.request(request.method, client.path, body, request.headers)
                response = upstream.getresponse()
                status, content, headers = response.status, response.read(), {name.lower(): value for name, value in response.getheaders()}
            finally:
                upstream.close()
        headers.pop("transfer-encoding", None)
        client.send_response_only(status)
        for name, value in ({"content-length": str(len(content))} | headers | {"connection": "close"}).items():
            client.send_header(name, value)
        client.end_headers()
        client.wfile.write(content)


def openssl(arguments: str, folder: Path | None = None) -> str:
    return subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True, text=True).stdout


def private_ca(folder: Path, is_own_ca: bool = False) -> tuple[Path, ssl.SSLContext]:
    """Gives the certificate of a new CA, and a server context with a certificate for 127.0.0.1: one from the CA, or the CA's own."""
    create = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
    openssl(f"{create} -subj /CN=CA -addext subjectAltName=IP:127.0.0.1 -keyout ca.key -out ca.pem", folder)
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    openssl(f"{create} -subj /CN=s3 -CA ca.pem -CAkey ca.key {extensions} -keyout s3.key -out s3.pem", folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    name = "ca" if is_own_ca else "s3"
    context.load_cert_chain(folder / f"{name}.pem", folder / f"{name}.key")
    return folder / "ca.pem", context


class MockBucket:
    """Objects in memory, uploaded in one request each. Credentials must be present, but signatures are not verified."""

    name = "backups"
    page_size = 2
    # What the Authorization header starts with.
    scheme: str
    secret: str

    def __init__(self) -> None:
        self.url = ""
        self.stored: dict[str, bytes] = {}
        self.requests: list[Request] = []

    @contextmanager
    def serving(self) -> Iterator["MockBucket"]:
        with stand_in(self.handle) as self.url:
            yield self

    def put(self, key: str, body: bytes) -> None:
        self.stored[key] = body

    def get(self, key: str) -> bytes:
        return self.stored[key]

    def objects(self) -> list[str]:
        return sorted(self.stored)

    def handle(self, client: Any) -> Reply:
        request = Request.of(client)
        self.requests.append(request)
        bucket, _, key = request.path[1:].partition("/")
        headers = {"ETag": '"1"', "Last-Modified": formatdate(usegmt=True)}
        if not request.headers.get("authorization", "").startswith(self.scheme):
            return 403, b"", {}
        if bucket != self.name:
            return 404, b"", {}
        if not key:
            return self.handle_bucket(request, client.body)
        if request.query:
            return 501, b"", {}
        if request.method == "PUT":
            self.put(key, client.body)
            return 201, b"", headers
        if key not in self.stored:
            return 404, b"", {}
        if request.method == "DELETE":
            del self.stored[key]
            return 204, b"", {}
        body = self.get(key)
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("range", "")):
            start, end = int(wanted[1]), min(int(wanted[2] or len(body)), len(body) - 1)
            return 206, body[start : end + 1], headers | {"Content-Range": f"bytes {start}-{end}/{len(body)}"}
        return 200, body, headers

    def handle_bucket(self, request: Request, body: bytes) -> Reply:
        raise NotImplementedError

    def page(self, request: Request, marker: str) -> tuple[list[tuple[str, int]], str]:
        """Gives escaped keys with their sizes, and the marker of the next page, if there is one. Common prefixes are left out."""
        prefix, after, delimiter = (request.query.get(name, "") for name in ("prefix", marker, "delimiter"))
        found = [(key, len(body)) for key, body in sorted(self.stored.items()) if key.startswith(prefix) and key > after]
        found = [(escape(key), size) for key, size in found if not delimiter or delimiter not in key.removeprefix(prefix)]
        return found[: self.page_size], found[self.page_size - 1][0] if len(found) > self.page_size else ""


class GcsBucket(MockBucket):
    """The XML API of Google Cloud Storage."""

    scheme = "Bearer the-access-token"

    def __init__(self) -> None:
        super().__init__()
        self.private_key = openssl("genpkey -algorithm RSA")
        self.secret = self.private_key.splitlines()[5]

    def fields(self) -> Fields:
        account = {"type": "service_account", "client_email": "backup@bank.invalid", "private_key_id": "1", "private_key": self.private_key}
        return {
            "storage_type": "google-gcs",
            "google_gcs_bucket": self.name,
            "google_endpoint": self.url,
            "google_disable_tls": True,
            "google_service_account_key": json.dumps(account | {"token_uri": f"{self.url}/token"}),
        }

    def handle(self, client: Any) -> Reply:
        if client.path != "/token":
            return super().handle(client)
        if "assertion" not in dict(parse_qsl(client.body.decode())):
            return 400, b"", {}
        token = {"access_token": self.scheme.removeprefix("Bearer "), "token_type": "Bearer", "expires_in": 3600}
        return 200, json.dumps(token).encode(), {"Content-Type": "application/json"}

    def handle_bucket(self, request: Request, body: bytes) -> Reply:
        if request.query.get("list-type") != "2" or body:
            return 501, b"", {}
        found, marker = self.page(request, "continuation-token")
        xml = "".join(f"<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>" for key, size in found)
        if marker:
            xml += f"<IsTruncated>true</IsTruncated><NextContinuationToken>{marker}</NextContinuationToken>"
        return 200, f"<ListBucketResult>{xml}</ListBucketResult>".encode(), {}


class AzureContainer(MockBucket):
    """Azure Blob Storage, with a shared key."""

    scheme = "SharedKey bank:"
    secret = b64encode(b"the key of the storage account").decode()

    def fields(self) -> Fields:
        return {
            "storage_type": "azure-blob",
            "azure_container_name": self.name,
            "azure_endpoint": self.url,
            "azure_auth_mode": "shared",
            "azure_account_name": "bank",
            "azure_account_key": self.secret,
        }

    def handle_bucket(self, request: Request, body: bytes) -> Reply:
        if request.query.get("comp") == "batch":
            parts = ""
            for number, key in enumerate(re.findall(rf"^DELETE /{self.name}/(\S+) ", body.decode(), re.M)):
                status = "404 Not Found" if self.stored.pop(unquote(key), None) is None else "202 Accepted"
                parts += f"--batch\r\nContent-Type: application/http\r\nContent-ID: {number}\r\n\r\nHTTP/1.1 {status}\r\n\r\n"
            return 202, f"{parts}--batch--\r\n".encode(), {"Content-Type": "multipart/mixed; boundary=batch"}
        if request.query.get("comp") != "list":
            return 501, b"", {}
        found, marker = self.page(request, "marker")
        common = f"<Last-Modified>{formatdate(usegmt=True)}</Last-Modified><Content-Type>application/octet-stream</Content-Type>"
        blobs = "".join(f"<Blob><Name>{key}</Name><Properties>{common}<Content-Length>{size}</Content-Length></Properties></Blob>" for key, size in found)
        return 200, f"<EnumerationResults><Blobs>{blobs}</Blobs><NextMarker>{marker}</NextMarker></EnumerationResults>".encode(), {}
