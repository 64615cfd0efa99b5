"""The task pages of the KMIP engine."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from tasks import confirm, download, error, mount, status, submit, tick


@pytest.mark.scripts
def test_a_new_mount_issues_and_revokes_a_client_certificate(admin, server):
    submit(admin.go("/ui/enable/secret").fill(type="kmip", path="arrays"))
    assert "is generated when" in admin.go("/ui/tasks/arrays/ca").text
    submit(admin.press("Configuration").press("Configure").inspect("kmip-config").fill(server_hostnames="kmip.example.com"))
    assert server.read("arrays/config")["server_hostnames"] == ["kmip.example.com"]
    _, ca = download(admin.go("/ui/tasks/arrays/ca").inspect("kmip-ca"), "Download CA")
    assert ca.strip() == server.read("arrays/ca")["ca_pem"]

    submit(admin.press("Scopes").press("Create scope").fill(name="role"))
    admin.press("Create role").press("Selected operations").inspect("kmip-role-form").fill(name="db")
    submit(tick(tick(admin, "Locate"), "Query"))
    role = "arrays/scope/role/role/db"
    assert server.read(role) == {"operation_locate": True, "operation_query": True}
    submit(tick(tick(admin.press("Edit"), "Query"), "Encrypt"))
    assert server.read(role) == {"operation_locate": True, "operation_encrypt": True}

    submit(admin.press("Issue certificate")).inspect("kmip-issued")
    certificate = x509.load_pem_x509_certificate(download(admin, "Download certificate")[1].encode())
    certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(ca.encode()))
    assert load_pem_private_key(download(admin, "Download private key")[1].encode(), None).public_key() == certificate.public_key()
    assert str(certificate.serial_number) in admin.press("Back to the role").inspect("kmip-role").text
    assert "no certificates" in confirm(admin.press("Revoke", "main td a")).text
    assert status(server, "LIST", f"{role}/credential") == 404

    confirm(admin.press("Scopes").inspect("kmip-scopes").press("Delete", "main td a"))
    assert status(server, "LIST", "arrays/scope") == 404


def test_a_user_who_may_only_sign_gets_a_certificate_for_a_csr(admin, server):
    def csr(key):
        return x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, SHA256()).public_bytes(Encoding.PEM).decode()

    page = mount(server, "kmip", "tapes")
    server.write("tapes/config", default_tls_client_key_bits=256)
    server.write("tapes/scope/backup")
    submit(admin.go(f"{page}/scope/backup").press("Create role").press("All operations").fill(name="library"))
    assert server.read("tapes/scope/backup/role/library") == {"operation_all": True}

    admin.log_in(server.token_for("kmip-signer", {"tapes/scope/backup/role/library/credential/sign": "update"}))
    admin.go(f"{page}/scope/backup/role/library").press("Issue certificate")
    assert "the role requires" in error(submit(admin.fill(csr=csr(ec.generate_private_key(ec.SECP384R1())))))
    key = ec.generate_private_key(ec.SECP256R1())
    submit(admin.fill(csr=csr(key)))
    assert x509.load_pem_x509_certificate(admin.fact("Certificate").encode()).public_key() == key.public_key()
