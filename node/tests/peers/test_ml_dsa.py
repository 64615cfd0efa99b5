"""ML-DSA in PKI, checked by STRONGROOM_TEST_OPENSSL (3.5 or later) and by OpenBao."""

import json
import os
import re
import subprocess
import uuid
from itertools import count

import pytest
from importing import imported, raft_server
from servers import Server, free_port, wait_for
from three_nodes import eventually, three_nodes

MOUNTS = count()


def ml_dsa(bits):
    return {"key_type": "mldsa", "key_bits": bits}


class OpenSsl:
    def __init__(self, program, folder):
        self.program, self.folder = program, folder

    def __call__(self, arguments, stdin="", succeeds=True, **files):
        """Writes each of `files` as NAME.pem first. Returns both outputs."""
        for name, text in files.items():
            (self.folder / f"{name}.pem").write_text(text + "\n")
        command = [self.program, *arguments.split()]
        done = subprocess.run(command, input=stdin, cwd=self.folder, capture_output=True, text=True, timeout=60, check=False)
        assert succeeds is None or (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done.stdout + done.stderr

    def read(self, name):
        return (self.folder / f"{name}.pem").read_text()

    def csr(self, algorithm, more=""):
        self(f"req -new -newkey {algorithm} -noenc -keyout key.pem -out csr.pem -subj /CN=localhost {more}")
        return self.read("csr")

    def verify(self, root, issued, more="", succeeds=True, **files):
        arguments = f"verify -x509_strict -check_ss_sig -CAfile root.pem -untrusted chain.pem {more} leaf.pem"
        return self(arguments, succeeds=succeeds, root=root, chain="\n".join(issued["ca_chain"]), leaf=issued["certificate"], **files)

    def key_usage(self, issued):
        return self("x509 -in leaf.pem -noout -ext keyUsage", leaf=issued["certificate"]).splitlines()[1].strip()

    def ocsp_status(self, ca, root, issued):
        arguments = f"ocsp -CAfile root.pem -issuer issuer.pem -verify_other issuer.pem -cert leaf.pem -url {ca.url}/ocsp -no_proxy 127.0.0.1"
        output = self(arguments, root=root, issuer=issued["issuing_ca"], leaf=issued["certificate"])
        assert "Response verify OK" in output
        return re.search(r"leaf.pem: (\w+)", output)[1]


@pytest.fixture
def openssl(tmp_path):
    if not (program := os.environ.get("STRONGROOM_TEST_OPENSSL")):
        pytest.skip("STRONGROOM_TEST_OPENSSL is not set")
    return OpenSsl(program, tmp_path)


class Ca:
    """A PKI mount. A new one has the roles `any`, and `r` for ML-DSA-65."""

    def __init__(self, server, path=None):
        self.server, self.path = server, path or f"ml-dsa-{next(MOUNTS)}"
        self.url = f"{server.address}/v1/{self.path}"
        if not path:
            server.write(f"sys/mounts/{self.path}", type="pki")
            self.write("roles/any", allow_any_name=True, key_type="any", ttl="1h")
            self.write("roles/r", allow_any_name=True, ttl="1h", **ml_dsa(65))

    def write(self, path, **body):
        return (self.server.write(f"{self.path}/{path}", **body) or {}).get("data")

    def text(self, path):
        return self.server.http("GET", f"/v1/{self.path}/{path}").text

    def generate_root(self, **key):
        return self.write("root/generate/internal", common_name=self.path, ttl="700h", **key)["certificate"]

    def sign_child(self, child, **key):
        csr = child.write("intermediate/generate/internal", common_name=child.path, **key)["csr"]
        signed = self.write("root/sign-intermediate", csr=csr, common_name=child.path, ttl="100h", format="pem_bundle")
        child.write("intermediate/set-signed", certificate=signed["certificate"])
        return child

    def issue(self, **more):
        return self.write("issue/r", common_name="localhost", **more)

    def revoke(self, issued):
        self.write("revoke", serial_number=issued["serial_number"])


def assert_revocation_works(openssl, ca, root, issued):
    openssl.verify(root, issued, "-crl_check -CRLfile crl.pem", crl=ca.text("crl/pem"))
    assert openssl.ocsp_status(ca, root, issued) == "good"
    ca.revoke(issued)
    assert "certificate revoked" in openssl.verify(root, issued, "-crl_check -CRLfile crl.pem", succeeds=False, crl=ca.text("crl/pem"))
    assert openssl.ocsp_status(ca, root, issued) == "revoked"


@pytest.mark.parametrize(
    ("root_key", "intermediate_key"),
    [(ml_dsa(87), ml_dsa(65)), (ml_dsa(44), {"key_type": "ec"}), ({"key_type": "rsa"}, ml_dsa(44)), ({"key_type": "ed25519"}, ml_dsa(87))],
)
def test_chains_crls_and_ocsp(server, openssl, root_key, intermediate_key):
    parent = Ca(server)
    root = parent.generate_root(**root_key)
    ca = parent.sign_child(Ca(server), **intermediate_key)
    issued = ca.issue()
    assert len(issued["ca_chain"]) == 2
    assert openssl.key_usage(issued) == "Digital Signature"
    assert openssl("pkey -in key.pem -pubout", key=issued["private_key"]) == openssl("x509 -in leaf.pem -noout -pubkey")
    assert_revocation_works(openssl, ca, root, issued)


def test_delta_and_resigned_crls(server, openssl):
    ca = Ca(server)
    root = ca.generate_root(**ml_dsa(65))
    ca.write("config/crl", auto_rebuild=True, enable_delta=True)
    issued = ca.issue()
    ca.revoke(issued)
    delta = ca.text("crl/delta/pem")
    resigned = ca.write("issuer/default/resign-crls", crls=[ca.text("crl/pem"), delta], crl_number=9, next_update="1h")["crl"]
    for crl in [delta, resigned]:
        output = openssl("crl -in crl.pem -CAfile root.pem -noout -text", crl=crl, root=root)
        assert "verify OK" in output
        assert issued["serial_number"].replace(":", "").upper() in output


@pytest.mark.parametrize("bits", [44, 65, 87])
def test_csrs_in_both_directions(server, openssl, bits):
    ca = Ca(server)
    root = ca.generate_root(**ml_dsa(bits))
    csr = openssl.csr(f"ML-DSA-{bits}", "-addext keyUsage=digitalSignature,keyEncipherment")
    for path in ["sign/any", "sign-verbatim"]:
        issued = ca.write(path, csr=csr, ttl="1h")
        openssl.verify(root, issued)
        assert openssl.key_usage(issued) == "Digital Signature"
        ca.write("revoke-with-key", serial_number=issued["serial_number"], private_key=openssl.read("key"))
    ours = ca.write("intermediate/generate/internal", common_name="Sub", **ml_dsa(bits))["csr"]
    assert "verify OK" in openssl("req -in csr.pem -noout -verify", csr=ours)


@pytest.mark.parametrize("encoding", ["seed-priv", "seed-only", "priv-only"])
def test_a_ca_of_openssl_signs(server, openssl, encoding):
    openssl(f"genpkey -algorithm ML-DSA-87 -provparam ml-dsa.output_formats={encoding} -out key.pem")
    openssl("req -x509 -key key.pem -subj /CN=Root -addext keyUsage=critical,keyCertSign,cRLSign -out root.pem")
    ca, root = Ca(server), openssl.read("root")
    ca.write("config/ca", pem_bundle=openssl.read("key") + root)
    assert_revocation_works(openssl, ca, root, ca.issue())


def test_a_classical_root_cross_signs_an_ml_dsa_root(server, openssl):
    old, new = Ca(server), Ca(server)
    old_root, new_root = old.generate_root(key_type="ec"), new.generate_root(**ml_dsa(87))
    csr = new.write("intermediate/cross-sign", common_name=new.path)["csr"]
    by_csr = old.write("root/sign-intermediate", csr=csr, use_csr_values=True, ttl="100h")
    for signed in [by_csr, old.write("root/sign-self-issued", certificate=new_root)]:
        openssl.verify(old_root, {**new.issue(), "ca_chain": [signed["certificate"]]})


def test_tls_and_cert_login_with_crl_and_ocsp(server, openssl, tmp_path):
    ca, port = Ca(server), free_port()
    root = ca.generate_root(**ml_dsa(87))
    ca.write("config/urls", ocsp_servers=f"{ca.url}/ocsp")
    own, good, revoked = ca.issue(), ca.issue(), ca.issue()
    ca.revoke(revoked)
    (tmp_path / "listener.pem").write_text(f"{own['certificate']}\n{own['private_key']}\n")
    listener = f'listener "tcp" {{\naddress = "127.0.0.1:{port}"\ntls_cert_file = "{tmp_path}/listener.pem"\ntls_key_file = "{tmp_path}/listener.pem"\n}}'
    node = Server(tmp_path / "node", hcl=listener, seal={"static": {"current_key_id": "1", "current_key": "ab" * 32}})

    def logs_in(mount, client):
        request = f"POST /v1/auth/{mount}/login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        arguments = f"s_client -quiet -connect 127.0.0.1:{port} -CAfile root.pem -verify_hostname localhost -verify_return_error -cert leaf.pem -key key.pem"
        output = openssl(arguments, request, succeeds=None, root=root, leaf=client["certificate"], key=client["private_key"])
        assert "HTTP/1.1 " in output, output
        return "client_token" in output

    with node.started(graceful=False):
        node.init()
        wait_for(lambda: node.http("GET", "/v1/sys/health").status_code == 200)
        for mount in ["plain", "crl", "ocsp", "pinned"]:
            node.write(f"sys/auth/{mount}", type="cert")
        node.write("auth/plain/certs/r", certificate=root)
        node.write("auth/crl/certs/r", certificate=root)
        node.write("auth/crl/crls/r", url=f"{ca.url}/crl")
        node.write("auth/ocsp/certs/r", certificate=root, ocsp_enabled=True)
        for name, client in [("good", good), ("revoked", revoked)]:
            node.write(f"auth/pinned/certs/{name}", certificate=client["certificate"], ocsp_enabled=True, ocsp_ca_certificates=root)

        assert logs_in("plain", revoked)
        for mount in ["crl", "ocsp", "pinned"]:
            assert logs_in(mount, good), mount
            assert not logs_in(mount, revoked), mount


def test_the_imported_cas_of_openbao_sign(openssl):
    with raft_server("openbao") as source:
        parent = Ca(source)
        root = parent.generate_root(**ml_dsa(87))
        parent.write("root/generate/internal", common_name="Other", **ml_dsa(65))
        old = parent.sign_child(Ca(source), **ml_dsa(44))
        old.write("issuer/default", revocation_signature_algorithm="MLDSA44")
        earlier = old.issue()
        with imported(source, "-activate") as result:
            for mount in [parent, old]:
                assert set(result.findings(f"{mount.path}/")) == {f"{mount.path}/"}, "only the note that every PKI mount gets"
                for issuer in source.ask("LIST", f"{mount.path}/issuers")["data"]["keys"]:
                    assert not result.differences(f"{mount.path}/issuer/{issuer}")
            ca = Ca(result.target, old.path)
            for issued in [earlier, ca.issue()]:
                assert_revocation_works(openssl, ca, root, issued)
            child = Ca(result.target, parent.path).sign_child(Ca(result.target), **ml_dsa(65))
            openssl.verify(root, child.issue())


def test_openbao_accepts_our_keys_and_signatures(server):
    parent = Ca(server)
    root = parent.write("root/generate/exported", common_name="Root", ttl="700h", format="pem_bundle", **ml_dsa(87))
    child = parent.sign_child(Ca(server), **ml_dsa(44))
    with raft_server("openbao") as bao:
        theirs = Ca(bao)
        theirs.write("config/ca", pem_bundle=root["certificate"])
        assert len(theirs.sign_child(Ca(server), **ml_dsa(65)).issue()["ca_chain"]) == 2

    command = [os.environ["STRONGROOM_TEST_BAO"], "pki", "verify-sign", "-format=json", f"{parent.path}/issuer/default", f"{child.path}/issuer/default"]
    done = subprocess.run(command, env={"BAO_ADDR": server.address, "BAO_TOKEN": server.token}, capture_output=True, text=True, check=True)
    assert all(json.loads(done.stdout).values()), done.stdout


@pytest.mark.full_tier
def test_a_retry_after_a_failover_gets_its_certificate():
    with three_nodes() as cluster:
        ca = Ca(cluster)
        ca.generate_root(**ml_dsa(87))
        for _ in range(3):
            ca = ca.sign_child(Ca(cluster), **ml_dsa(87))
        headers = {"X-Vault-Token": cluster.token, "X-Strongroom-Request-Id": str(uuid.uuid4())}

        def issue():
            return cluster.http("POST", f"/v1/{ca.path}/issue/r", json={"common_name": "a", "format": "pem_bundle"}, headers=headers)

        first = issue()
        assert len(first.content) > 100_000
        cluster.kill_leader()
        assert eventually(issue).json()["data"] == first.json()["data"]
