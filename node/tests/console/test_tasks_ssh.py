"""The task pages of the SSH engine."""

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat, load_ssh_public_identity
from tasks import confirm, download, error, mount, reveal, status, submit, tick


def openssh(public_key):
    return public_key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


PUBLIC_KEY = openssh(Ed25519PrivateKey.generate().public_key())


def verified(text, ca):
    certificate = load_ssh_public_identity(text.strip().encode())
    certificate.verify_cert_signature()
    assert openssh(certificate.signature_key()) == ca.strip()
    return certificate


@pytest.mark.scripts
def test_a_new_ca_signs_the_key_of_a_user_who_may_only_sign(admin, server):
    page = mount(server, "ssh", "shell")
    _, ca = download(submit(admin.go(page).press("Create CA")).inspect("ssh-ca"), "Download public key")
    assert "already has CA keys" in error(submit(admin.go(f"{page}/ca?do=create")))
    submit(admin.press("Roles").press("Create role").press("Certificates").inspect("ssh-role").fill(name="ops", allowed_users="deploy\nweb"))
    admin.press("Edit")
    role = server.read("shell/roles/ops") | {"allowed_user_key_lengths": {"ed25519": [0]}, "max_ttl": 3600}
    server.write("shell/roles/ops", **role)
    submit(admin.fill(default_user="deploy"))
    assert server.read("shell/roles/ops") == {**role, "default_user": "deploy"}

    admin.log_in(server.token_for("ssh-signer", {"shell/sign/ops": "update"}))
    assert error(submit(admin.go(f"{page}/roles/ops").press("Sign a key").fill(public_key=PUBLIC_KEY, valid_principals="root")))
    name, text = download(submit(admin.fill(valid_principals="web")).inspect("ssh-signed"), "Download certificate")
    certificate = verified(text, ca)
    assert (name, certificate.valid_principals, list(certificate.extensions)) == ("id_ed25519-cert.pub", [b"web"], [b"permit-pty"])


def test_an_imported_ca_signs_a_host_key(admin, server):
    page, key = mount(server, "ssh", "hosts"), Ed25519PrivateKey.generate()
    private, public = key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode(), openssh(key.public_key())
    assert "does not match" in error(submit(admin.go(page).press("Import CA").fill(private_key=private, public_key=PUBLIC_KEY)))
    assert "PRIVATE KEY" not in admin.source
    submit(admin.fill(private_key=private, public_key=public))
    admin.go(f"{page}/roles?do=create&type=ca").press("More options").fill(name="hosts", allowed_domains="example.com")
    submit(tick(tick(tick(admin, "Sign user keys"), "Sign host keys"), "Allow their subdomains"))
    submit(admin.press("Sign a key").fill(public_key=PUBLIC_KEY, valid_principals="db.example.com"))
    assert verified(admin.fact("Certificate"), public).type.name == "HOST"
    admin.go(page).press("Delete")
    server.write("hosts/issuers/import", key_type="ed25519", set_default=True)
    assert "has been replaced" in confirm(admin).text
    confirm(admin.go(page).press("Delete"))
    assert status(server, "GET", "hosts/config/ca") == 400


def test_a_one_time_password(admin, server):
    admin.go(mount(server, "ssh", "one-time")).press("Roles").press("Create role").press("One-time")
    submit(admin.fill(name="ops", default_user="deploy", cidr_list="192.0.2.0/24"))
    password = reveal(submit(admin.press("Generate password").fill(ip="192.0.2.7")), "password")
    assert server.write("one-time/verify", otp=password)["data"]["username"] == "deploy"
