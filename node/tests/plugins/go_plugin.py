"""The plugin's side of go-plugin: the handshake, mutual TLS if the host asks for it, the broker, and the services that every plugin has.

Two variables, which a catalog entry's `env` sets, select its behavior: TEST_PLUGIN_MULTIPLEX=false for one instance in each process, and
TEST_PLUGIN_VERSION for the version that it reports.
"""

import asyncio
import base64
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
from wire import CONNECTION, EMPTY, FLAG, decode, encode, numbered

UNLIMITED = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]


class Plugin(grpc.GenericRpcHandler):
    """`methods` maps a gRPC method to the types of its arguments and its reply. Its calls go to `handle(name, instance_id, arguments)`.

    `name` is the method's last part, and `instance_id` is "" unless the plugin multiplexes. An exception becomes a gRPC error with its text.
    """

    def __init__(self, cookie, protocol, methods, handle):
        self.cookie, self.protocol, self.methods, self.handle = cookie, protocol, methods, handle
        self.multiplexed = os.environ.get("TEST_PLUGIN_MULTIPLEX") != "false"
        self.host_certificate = os.environ.get("PLUGIN_CLIENT_CERT")
        self.addresses, self.announced, self.stopped = {}, threading.Condition(), threading.Event()
        self.constants = {
            "/grpc.health.v1.Health/Check": encode(numbered(status=int), {"status": 1}),
            "/pluginutil.multiplexing.PluginMultiplexing/MultiplexingSupport": encode(FLAG, {"value": self.multiplexed}),
            "/logical.PluginVersion/Version": encode(numbered(version=str), {"version": os.environ.get("TEST_PLUGIN_VERSION")}),
        }

    def service(self, details):
        method = details.method
        if method == "/plugin.GRPCBroker/StartStream":
            return grpc.stream_stream_rpc_method_handler(self.receive_addresses)
        if method == "/plugin.GRPCController/Shutdown":
            return grpc.unary_unary_rpc_method_handler(lambda *_: self.stopped.set() or encode(EMPTY, {}))
        if method in self.constants:
            return grpc.unary_unary_rpc_method_handler(lambda *_: self.constants[method])
        if method in self.methods:
            return grpc.unary_unary_rpc_method_handler(lambda data, context: self.call(method, data, context))
        return None

    def call(self, method, data, context):
        arguments, reply = self.methods[method]
        instance_id = dict(context.invocation_metadata()).get("multiplex_id", "") if self.multiplexed else ""
        try:
            return encode(reply, self.handle(method.rpartition("/")[2], instance_id, decode(arguments, data)) or {})
        except Exception as error:
            return context.abort(grpc.StatusCode.UNKNOWN, str(error))

    def receive_addresses(self, messages, _context):
        for data in messages:
            message = decode(CONNECTION, data)
            with self.announced:
                self.addresses[message.get("service_id", 0)] = message["address"]
                self.announced.notify_all()
        yield from ()

    def dial(self, broker_id):
        """A channel to the services that the host has announced with this ID."""
        with self.announced:
            assert self.announced.wait_for(lambda: broker_id in self.addresses, 30), "the host announced no address"
            address = self.addresses.pop(broker_id)
        if self.host_certificate:
            address = self.tunnel(address, f"{self.home}/{broker_id}")
        return grpc.insecure_channel(f"unix:{address}", [*UNLIMITED, ("grpc.default_authority", "localhost")])

    def tunnel(self, address, plain_address):
        """Vault's certificate has a P-521 key, which grpcio does not accept, so Python's own TLS carries the connection."""
        tls = ssl.create_default_context(cadata=self.host_certificate)
        tls.load_cert_chain(f"{self.home}/cert", f"{self.home}/key")
        tls.set_alpn_protocols(["h2"])

        async def copy(reader, writer):
            while data := await reader.read(65536):
                writer.write(data)
            writer.close()

        async def relay(reader, writer):
            host_reader, host_writer = await asyncio.open_unix_connection(address, ssl=tls, server_hostname="localhost")
            await asyncio.gather(copy(reader, host_writer), copy(host_reader, writer), return_exceptions=True)

        loop = asyncio.new_event_loop()
        loop.run_until_complete(asyncio.start_unix_server(relay, plain_address))
        threading.Thread(target=loop.run_forever, daemon=True).start()
        return plain_address

    def listen(self, server, address):
        """Returns the certificate for the handshake line."""
        if not self.host_certificate:
            server.add_insecure_port(address)
            return ""
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout key -out cert -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        subprocess.run(["/usr/bin/openssl", *request.split()], cwd=self.home, capture_output=True, check=True)
        with open(f"{self.home}/key", "rb") as key, open(f"{self.home}/cert") as file:
            certificate = file.read()
            server.add_secure_port(address, grpc.ssl_server_credentials([(key.read(), certificate.encode())]))
        return base64.b64encode(ssl.PEM_cert_to_DER_cert(certificate)).decode().rstrip("=")

    def serve(self):
        """Exits when the host says so, or has gone."""
        name, value = self.cookie
        if os.environ.get(name) != value or str(self.protocol) not in os.environ.get("PLUGIN_PROTOCOL_VERSIONS", "").split(","):
            sys.exit("This program is a plugin for another protocol.")
        parent, self.home = os.getppid(), tempfile.mkdtemp(dir=os.environ.get("PLUGIN_UNIX_SOCKET_DIR") or None)
        server = grpc.server(ThreadPoolExecutor(64), [self], options=UNLIMITED)
        certificate = self.listen(server, f"unix:{self.home}/s")
        server.start()
        print(f"1|{self.protocol}|unix|{self.home}/s|grpc|{certificate}", flush=True)
        # Only Vault leaves its plugins behind when it is killed. Under Strongroom, a test checks that the host ends them.
        while not self.stopped.wait(0.2) and not (self.host_certificate and os.getppid() != parent):
            pass
        server.stop(0.2).wait()
        shutil.rmtree(self.home, ignore_errors=True)
        os._exit(0)
