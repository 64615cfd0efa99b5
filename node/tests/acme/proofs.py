"""Gets certificates from a directory by dns-01 and tls-alpn-01, with the library that certbot is made of.

Arguments: address of the directory, port of the DNS server that this program is. Needs the right to listen at port 443.
"""
import datetime, socket, ssl, struct, sys, tempfile, threading

import josepy
from acme import challenges, client, crypto_util, messages
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

DIRECTORY, DNS_PORT = sys.argv[1], int(sys.argv[2])
TEXTS = {}


def serve_dns():
    """Answers questions for texts from TEXTS, and for addresses with this machine's."""
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", DNS_PORT))
    while True:
        query, client_address = server.recvfrom(4096)
        end, labels = 12, []
        while query[end]:
            labels.append(query[end + 1 : end + 1 + query[end]].decode())
            end += 1 + query[end]
        kind = struct.unpack(">H", query[end + 1 : end + 3])[0]
        text = TEXTS.get(".".join(labels))
        data = {1: b"\x7f\0\0\1", 16: text and bytes([len(text)]) + text.encode()}.get(kind)
        answer = b"\xc0\x0c" + struct.pack(">HHIH", kind, 1, 1, len(data)) + data if data else b""
        head = query[:2] + b"\x81\x80" + struct.pack(">HHHH", 1, bool(data), 0, 0)
        server.sendto(head + query[12 : end + 5] + answer, client_address)


def show_certificate(name, digest):
    """Shows a certificate with the acmeIdentifier extension (RFC 8737) to whoever comes to port 443."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.timezone.utc)
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(subject).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(now).not_valid_after(now + datetime.timedelta(days=1))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    proof = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31"), b"\x04\x20" + digest)
    certificate = builder.add_extension(proof, critical=True).sign(key, hashes.SHA256())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile() as file:
        file.write(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
        file.write(certificate.public_bytes(serialization.Encoding.PEM))
        file.flush()
        context.load_cert_chain(file.name)
    # RFC 8737 allows TLS 1.2; the unit tests cover 1.3 too.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["acme-tls/1"])
    listener = socket.create_server(("127.0.0.1", 443))

    def serve():
        while True:
            connection, _ = listener.accept()
            try:
                context.wrap_socket(connection, server_side=True).close()
            except OSError:
                connection.close()

    threading.Thread(target=serve, daemon=True).start()


def get(acme, key, name, kind):
    """A certificate for `name`."""
    own = rsa.generate_private_key(65537, 2048)
    own = own.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    order = acme.new_order(crypto_util.make_csr(own, [name]))
    offered = order.authorizations[0].body.challenges
    challenge = next(one for one in offered if one.chall.to_json()["type"] == kind)
    # The library does not know tls-alpn-01 any more; all challenges are answered in the same way.
    token = challenge.chall.to_json()["token"]
    authorization = token + "." + josepy.b64encode(key.thumbprint()).decode()
    digest = hashes.Hash(hashes.SHA256())
    digest.update(authorization.encode())
    digest = digest.finalize()
    if kind == "tls-alpn-01":
        show_certificate(name, digest)
    status = acme.answer_challenge(challenge, challenges.HTTP01Response(key_authorization=authorization)).body.status
    if kind == "dns-01":
        # The record appears only after the server's first attempt.
        assert status == messages.STATUS_PROCESSING, status
        TEXTS["_acme-challenge." + name.removeprefix("*.")] = josepy.b64encode(digest).decode()
    order = acme.poll_and_finalize(order)
    got = x509.load_pem_x509_certificate(order.fullchain_pem.encode())
    names = got.extensions.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName)
    assert names == [name], names
    print(kind, name)


threading.Thread(target=serve_dns, daemon=True).start()
key = josepy.JWKRSA(key=rsa.generate_private_key(65537, 2048))
network = client.ClientNetwork(key, verify_ssl=False)
acme = client.ClientV2(client.ClientV2.get_directory(DIRECTORY, network), net=network)
acme.new_account(messages.NewRegistration.from_data(terms_of_service_agreed=True))
get(acme, key, "*.wild.test", "dns-01")
get(acme, key, "alpn.test", "tls-alpn-01")
