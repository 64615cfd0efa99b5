"""The task pages of PKI: setting up a CA, roles, issuing, finding and revoking certificates."""

from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from tasks import MARKUP, confirm, download, error, mount, reveal, status, submit, tick

YEAR = timedelta(days=365)


def parse(pem):
    return x509.load_pem_x509_certificate(pem.encode())


def lasts(certificate, wanted):
    return abs(certificate.not_valid_after_utc - certificate.not_valid_before_utc - wanted) < timedelta(minutes=2)


def ca(server, path):
    """A mount with a root CA and the role `web`."""
    page = mount(server, "pki", path)
    server.write(f"sys/mounts/{path}/tune", max_lease_ttl="87600h")
    server.write(f"{path}/root/generate/internal", common_name=f"Root of {path}", key_type="ec", ttl="87600h")
    server.write(f"{path}/roles/web", allow_any_name=True, enforce_hostnames=False, key_type="ec")
    return page


def test_set_up_a_root_and_an_intermediate_and_issue(admin, server):
    for path in ("offline", "issuing"):
        admin.go("/ui/enable/secret").fill(type="pki", path=path).press("", "button.primary")
    admin.go("/ui/secrets/").press("offline/").press("Generate a root CA").fill(common_name="Example Root CA", organization="Example, Inc.")
    submit(admin).press("Continue").press("Example Root CA")
    root = parse(download(admin, "Download certificate")[1])
    assert root == parse(server.read("offline/cert/ca")["certificate"]) and lasts(root, 10 * YEAR)
    assert root.subject.rfc4514_string() == r"CN=Example Root CA,O=Example\, Inc."

    submit(admin.go("/ui/secrets/").press("issuing/").press("Generate an intermediate CA").fill(common_name="Example Issuing CA"))
    submit(admin.fill(parent="offline/"))
    intermediate = parse(server.read("issuing/cert/ca")["certificate"])
    intermediate.verify_directly_issued_by(root)
    assert lasts(intermediate, 5 * YEAR) and intermediate.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 0

    submit(admin.press("URLs").fill(crl_distribution_points="https://ca.example/crl")).press("Overview")
    submit(admin.press("Create role").fill(name="web", allowed_domains="example.com"))
    admin.press("Issue certificate").fill(common_name="www.example.com", alt_names="a.example.com\nb.example.com", ip_sans="10.0.0.7")
    submit(admin.fill(ttl="2", ttl_unit="days"))
    assert admin.fact("SANs").count("DNS: ") == 3 and "IP: 10.0.0.7" in admin.fact("SANs")
    name, pem = download(admin, "Download certificate")
    leaf = parse(pem)
    leaf.verify_directly_issued_by(intermediate)
    assert name == "www.example.com.pem" and lasts(leaf, timedelta(days=2))
    assert leaf.extensions.get_extension_for_class(x509.CRLDistributionPoints).value[0].full_name[0].value == "https://ca.example/crl"
    assert admin.fact("SHA-256 fingerprint") == leaf.fingerprint(hashes.SHA256()).hex(":")
    assert parse(server.read(f"issuing/cert/{admin.fact('Serial number')}")["certificate"]) == leaf
    assert x509.load_pem_x509_certificates(download(admin, "Download CA chain")[1].encode()) == [intermediate, root]
    key = download(admin, "Download private key")[1]
    assert serialization.load_pem_private_key(key.encode(), None).public_key() == leaf.public_key()
    assert reveal(admin, "private key").strip() == key.strip()


def test_a_ca_is_never_shortened_to_the_maximum_ttl(admin, server):
    admin.go(mount(server, "pki", "short")).press("Generate a root CA").fill(common_name="Short")
    assert "32 days" in error(submit(tick(admin, "Raise")))
    assert status(server, "LIST", "short/issuers") == 404
    submit(admin.fill(ttl="30", ttl_unit="days"))
    assert lasts(parse(server.read("short/cert/ca")["certificate"]), timedelta(days=30))
    assert server.read("sys/mounts/short/tune")["max_lease_ttl"] == 32 * 86400


def test_an_external_ca_signs_the_intermediate(admin, server):
    ca(server, "outside")
    submit(admin.go(mount(server, "pki", "inside")).press("Generate an intermediate CA").fill(common_name="Inside"))
    signed = server.write("outside/root/sign-intermediate", csr=download(admin, "Download CSR")[1], common_name="Inside")["data"]["certificate"]
    assert error(submit(admin.press("Import the signed certificate").fill(certificate="no PEM")))
    submit(admin.fill(certificate=signed))
    assert parse(server.read("inside/cert/ca")["certificate"]) == parse(signed)


def test_import_a_ca_and_make_it_the_default(admin, server):
    mount(server, "pki", "former")
    old = server.write("former/root/generate/exported", common_name="Former", key_type="ec")["data"]
    page = ca(server, "heir")
    admin.go(page).press("Issuers").press("Import an existing CA")
    submit(admin.fill(pem_bundle=old["private_key"] + "\n-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"))
    assert error(admin) and old["private_key"].splitlines()[1] not in admin.source
    submit(admin.fill(pem_bundle=f"{old['certificate']}\n{old['private_key']}"))
    admin.go(page).press("Former").press("Make default")
    assert parse(server.read("heir/cert/ca")["certificate"]) != parse(old["certificate"])
    confirm(admin)
    assert parse(server.read("heir/cert/ca")["certificate"]) == parse(old["certificate"])


@pytest.mark.parametrize("capabilities", ["read list update patch", "read list update"])
def test_a_role_is_not_overwritten_and_an_edit_changes_one_field(browser, server, capabilities):
    path = f"roles-{len(capabilities)}"
    page = ca(server, path)
    server.write(f"{path}/roles/web", allowed_domains="a.example", max_ttl="72h", ttl="90m", ou="Web", key_type="ec", key_bits=384, require_cn=False)
    before = server.read(f"{path}/roles/web")
    browser.log_in(server.token_for(path, {f"{path}/*": capabilities})).go(f"{page}/roles")
    assert "already exists" in error(submit(browser.press("Create role").fill(name="web")))
    browser.press("Cancel").press("web")
    assert browser.fact("Default validity") == "90 minutes"
    assert "Nothing was changed" in submit(browser.press("Edit")).text
    assert server.read(f"{path}/roles/web") == before
    browser.press("Edit")
    server.ask("POST", f"{path}/roles/web", {**before, "allow_bare_domains": True})
    submit(browser.fill(ttl="2", ttl_unit="hours", key_type="rsa:3072"))
    assert server.read(f"{path}/roles/web") == {**before, "allow_bare_domains": True, "ttl": 7200, "key_type": "rsa", "key_bits": 3072}


def test_sign_a_csr_with_no_other_capability(browser, server):
    page = ca(server, "signing")
    key = ec.generate_private_key(ec.SECP256R1())
    csr = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string("CN=api.example")).sign(key, hashes.SHA256())
    browser.log_in(server.token_for("signer", {"signing/sign/web": "update"})).go(page).press("Issue certificate").press("More options")
    submit(browser.fill(role="web", csr=csr.public_bytes(serialization.Encoding.PEM).decode()))
    assert parse(download(browser, "Download certificate")[1]).public_key() == key.public_key() and "private key" not in browser.text
    serial = browser.fact("Serial number")
    assert browser.press("Certificates").fill(open=serial).press("Open").fact("Subject") == "CN=api.example"
    assert browser.texts("main .danger") == []


def test_find_what_expires_and_revoke(admin, server):
    page = ca(server, "stock")
    validity = {"later.example": "2000h", "soon.example": "480h", "sooner.example": "48h", MARKUP: "4000h"}
    issued = {name: server.write("stock/issue/web", common_name=name, ttl=ttl, exclude_cn_from_sans=True)["data"] for name, ttl in validity.items()}
    assert admin.go(page).texts("[aria-label=Certificates] td a") == ["sooner.example", "soon.example"]
    assert admin.press("Certificates").texts("td a") == ["sooner.example", "soon.example", "later.example", MARKUP, "Root of stock"]
    assert not admin.press(MARKUP).all("#planted") and MARKUP in admin.fact("Subject")
    assert admin.press("Certificates").fill(show="7").press("Filter").texts("td a") == ["sooner.example"]
    admin.fill(show="", find="SOON.").press("Filter").press("soon.example").press("Revoke")
    path = f"stock/cert/{issued['soon.example']['serial_number']}"
    assert server.read(path)["revocation_time"] == 0
    assert confirm(admin).fact("Status") == "Revoked" and server.read(path)["revocation_time"] > 0
    assert admin.press("Certificates").fill(show="revoked").press("Filter").texts("td a") == ["soon.example"]
    assert admin.go(page).texts("[aria-label=Certificates] td a") == ["sooner.example"]


def test_more_options(admin, server):
    admin.go(mount(server, "pki", "options")).press("Generate a root CA").press("More options").fill(common_name="Options", key_type="ed25519:0")
    submit(admin.fill(ou="IT", country="DE", issuer_name="first", max_path_length="1", permitted_dns_domains="a.example\nb.example"))
    root = parse(server.read("options/issuer/first")["certificate"])
    assert root.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 1 and "C=DE" in root.subject.rfc4514_string()
    assert len(root.extensions.get_extension_for_class(x509.NameConstraints).value.permitted_subtrees) == 2
    admin.press("Roles").press("Create role").press("More options").fill(name="any", allowed_domains="a.example", key_type="any:0")
    submit(tick(admin.fill(issuer_ref="first", allowed_uri_sans="spiffe://a.example/*"), "For TLS clients"))
    role = server.read("options/roles/any")
    assert (role["issuer_ref"], role["client_flag"], role["server_flag"]) == ("first", False, True)
    assert (admin.fact("Key type"), admin.fact("For TLS clients")) == ("Any", "No")
    admin.press("Issue certificate").press("More options")
    submit(admin.fill(common_name="www.a.example", uri_sans="spiffe://a.example/www", key_type="rsa:2048"))
    assert admin.fact("Key") == "RSA 2048" and "URI: spiffe://a.example/www" in admin.fact("SANs")


def test_an_ml_dsa_ca_issues_an_ml_dsa_certificate(admin, server):
    submit(admin.go(mount(server, "pki", "quantum")).press("Generate a root CA").press("More options").fill(common_name="Root", key_type="mldsa:87"))
    assert server.read("quantum/issuer/default")["revocation_signature_algorithm"] == "MLDSA87"
    submit(admin.press("Roles").press("Create role").press("More options").fill(name="web", allowed_domains="a.example", key_type="mldsa:65"))
    submit(admin.press("Issue certificate").fill(common_name="www.a.example"))
    assert admin.fact("Key") == "ML-DSA-65"


def test_certificates_are_issued_listed_and_revoked_without_access_to_the_ca(browser, server):
    page = ca(server, "delegated")
    rights = {"roles": "list", "roles/*": "read", "issue/web": "update", "certs/detailed": "list", "certs/revoked": "list", "revoke": "update"}
    browser.log_in(server.token_for("certificates", {f"delegated/{path}": may for path, may in rights.items()}))
    submit(browser.go(f"{page}/certificates?do=issue").fill(common_name="www.example.com", ttl="1"))
    confirm(browser.go(f"{page}/certificates").press("www.example.com").press("Revoke"))
    assert "www.example.com" in browser.go(f"{page}/certificates?show=revoked").text
