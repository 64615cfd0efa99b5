"""Imports the PKI, database and RabbitMQ engines of a real Vault and OpenBao."""

import base64
import hashlib
import hmac
import json
from types import SimpleNamespace

import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils
from cryptography.x509 import ocsp
from importing import imported, raft_server
from servers import Refused, free_port

EC = {"key_type": "ec", "key_bits": 256}
ROLE = {
    **EC,
    **dict.fromkeys(["allow_bare_domains", "allow_glob_domains", "allow_subdomains", "allowed_domains_template", "use_pss"], True),
    **dict.fromkeys(["allowed_uri_sans_template", "basic_constraints_valid_for_non_ca", "code_signing_flag"], True),
    **dict.fromkeys(["allow_ip_sans", "allow_localhost", "allow_wildcard_certificates", "client_flag", "enforce_hostnames"], False),
    **dict.fromkeys(["require_cn", "server_flag", "use_csr_common_name", "use_csr_sans"], False),
    **{name: ["One, Inc.", "two"] for name in ["country", "locality", "organization", "ou", "postal_code", "province", "street_address"]},
    "allowed_domains": ["example.test"],
    "allowed_other_sans": ["1.2.3;UTF8:*"],
    "allowed_serial_numbers": ["a*"],
    "allowed_uri_sans": ["spiffe://*"],
    "allowed_user_ids": ["u*"],
    "cn_validations": ["hostname"],
    "email_protection_flag": True,
    "ext_key_usage": ["TimeStamping"],
    "ext_key_usage_oids": ["1.2.3.4"],
    "generate_lease": True,
    "issuer_ref": "root",
    "key_usage": [],
    "max_ttl": "2h",
    "not_before_duration": "5m",
    "policy_identifiers": '[{"oid":"1.2.3","cps":"https://example.test/cps"},{"oid":"1.2.4"}]',
    "serial_number_source": "json",
    "signature_bits": 384,
    "ttl": "1h",
}


def b64(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def certificate(pem):
    return x509.load_pem_x509_certificate(pem.encode())


class AcmeClient:
    def __init__(self):
        self.key, self.id = ec.generate_private_key(ec.SECP256R1()), None
        point = self.key.public_key().public_numbers()
        self.jwk = {"crv": "P-256", "kty": "EC", "x": b64(point.x.to_bytes(32)), "y": b64(point.y.to_bytes(32))}

    def post(self, server, path, body):
        base = f"{server.address}/v1/pki/acme"
        header = {"alg": "ES256", "nonce": requests.head(f"{base}/new-nonce", timeout=60).headers["Replay-Nonce"], "url": f"{base}/{path}"}
        header |= {"kid": f"{base}/account/{self.id}"} if self.id else {"jwk": self.jwk}
        jws = {"protected": b64(json.dumps(header).encode()), "payload": b64(json.dumps(body).encode())}
        r, s = utils.decode_dss_signature(self.key.sign(".".join(jws.values()).encode(), ec.ECDSA(hashes.SHA256())))
        response = requests.post(header["url"], json={**jws, "signature": b64(r.to_bytes(32) + s.to_bytes(32))}, timeout=60)
        assert response.ok, response.text
        return response

    def register(self, server, eab):
        header = {"alg": "HS256", "kid": eab["id"], "url": f"{server.address}/v1/pki/acme/new-account"}
        jws = {"protected": b64(json.dumps(header).encode()), "payload": b64(json.dumps(self.jwk).encode())}
        mac = hmac.digest(base64.urlsafe_b64decode(eab["key"] + "=="), ".".join(jws.values()).encode(), hashlib.sha256)
        body = {"contact": ["mailto:a@example.test"], "termsOfServiceAgreed": True, "externalAccountBinding": {**jws, "signature": b64(mac)}}
        self.id = self.post(server, "new-account", body).headers["Location"].rsplit("/", 1)[1]

    def order(self, server):
        return self.post(server, "new-order", {"identifiers": [{"type": "dns", "value": "acme.example.test"}]})


def set_cluster(server):
    server.write("pki/config/cluster", path=f"{server.address}/v1/pki", aia_path="http://aia.example.test")


def fill_pki(source):
    def write(path, **body):
        return (source.write(f"pki/{path}", **body) or {}).get("data")

    def intermediate(name):
        csr = write("intermediate/generate/internal", common_name=name, **EC)["csr"]
        signed = write("issuer/root/sign-intermediate", csr=csr, common_name=name, ttl="100h")["certificate"]
        return write("intermediate/set-signed", certificate=signed)["imported_issuers"][0]

    def issue(issuer):
        return write(f"issuer/{issuer}/issue/plain", common_name="a.example.test", ttl="1h")

    source.write("sys/mounts/pki", type="pki", config={"allowed_response_headers": ["Replay-Nonce", "Link", "Location"]})
    root = write("root/generate/internal", common_name="Root", issuer_name="root", key_name="root-key", ttl="700h", **EC)["certificate"]
    write("keys/generate/internal", key_name="pending", key_type="ed25519")
    only_openbao = {"allowed_ip_sans_cidr": ["10.0.0.0/8", "fd00::/64"], "not_before_bound": "duration", "not_after_bound": "forbid"}
    write("roles/full", **ROLE, **(only_openbao if source.product == "openbao" else {}))
    write("roles/plain", allow_any_name=True, **EC)
    set_cluster(source)
    write("config/urls", crl_distribution_points=["{{cluster_aia_path}}/{{issuer_id}}"], enable_templating=True)
    tuned, revoked, deleted = intermediate("Tuned"), intermediate("Revoked"), intermediate("Deleted")
    write(
        f"issuer/{tuned}",
        issuer_name="tuned",
        leaf_not_after_behavior="truncate",
        manual_chain=["self"],
        ocsp_servers=["http://ocsp.example.test/{{issuer_id}}"],
        enable_aia_url_templating=True,
        revocation_signature_algorithm="ECDSAWithSHA256",
        usage="issuing-certificates,crl-signing",
    )
    leaves = {"good": issue("root"), "revoked": issue("root"), "other": issue("tuned"), "orphan": issue(deleted)}
    for name in ["revoked", "other", "orphan"]:
        write("revoke", serial_number=leaves[name]["serial_number"])
    write(f"issuer/{revoked}/revoke")
    source.ask("DELETE", f"pki/issuer/{deleted}")
    write("config/crl", expiry="48h", ocsp_expiry="1h", auto_rebuild=True, auto_rebuild_grace_period="2h", enable_delta=True)
    leaves["delta"] = issue("root")
    write("revoke", serial_number=leaves["delta"]["serial_number"])
    source.read("pki/crl/rotate-delta")
    write("config/auto-tidy", enabled=True, interval_duration="5h", tidy_cert_store=True, safety_buffer="9h", pause_duration="1s")
    write("tidy", tidy_cert_store=True, tidy_revoked_certs=True)
    write("config/acme", enabled=True, eab_policy="always-required", allowed_roles=["plain"], default_directory_policy="role:plain")
    client = AcmeClient()
    client.register(source, write("acme/new-eab"))
    client.order(source)
    return SimpleNamespace(root=root, leaves=leaves, client=client, eab=write("acme/new-eab"))


def fill_cross_signed(source):
    """Two roots, each reissued and cross-signed by the other, so that chains have many possible orders."""
    source.write("sys/mounts/cross", type="pki")
    for name in "ab":
        source.write("cross/root/generate/internal", common_name=name, issuer_name=name, key_name=name, ttl="700h", **EC)
        source.write("cross/issuers/generate/root/existing", common_name=name, key_ref=name, ttl="600h")
    for name, parent in ["ab", "ba"]:
        csr = source.write("cross/intermediate/cross-sign", common_name=name, key_ref=name)["data"]["csr"]
        signed = source.write(f"cross/issuer/{parent}/sign-intermediate", csr=csr, common_name=name, ttl="100h")
        source.write("cross/intermediate/set-signed", certificate=signed["data"]["certificate"])


def fill_others(source):
    source.write("sys/mounts/db", type="database")
    common = {"verify_connection": False, "allowed_roles": ["a*"], "username": "admin", "password": "secret"}
    source.write(
        "db/config/postgres",
        plugin_name="postgresql-database-plugin",
        connection_url=f"postgresql://{{{{username}}}}:{{{{password}}}}@127.0.0.1:{free_port()}/db",
        max_open_connections="7",
        max_connection_lifetime="1h",
        password_authentication="scram-sha-256",
        root_rotation_statements=["SELECT 1, 2"],
        username_template="u{{random 8}}",
        **common,
    )
    dsn = f"{{{{username}}}}:{{{{password}}}}@tcp(127.0.0.1:{free_port()})/"
    source.write("db/config/mysql", plugin_name="mysql-database-plugin", connection_url=dsn, **common)
    statements = {f"{kind}_statements": [f"SELECT '{kind}', 1"] for kind in ["creation", "revocation", "rollback", "renew"]}
    source.write("db/roles/app", db_name="postgres", default_ttl="1h", max_ttl="2h", **statements)
    source.write("sys/mounts/mq", type="rabbitmq")
    source.write("mq/config/connection", connection_uri=f"http://127.0.0.1:{free_port()}", username="a", password="b", verify_connection=False)
    source.write("mq/config/lease", ttl=60, max_ttl=120)
    source.write("mq/roles/app", tags="management", vhosts='{"/":{"read":".*"}}', vhost_topics='{"/":{"amq.topic":{"write":"a"}}}')


@pytest.fixture(scope="module", params=["vault", "openbao"])
def estate(request):
    with raft_server(request.param) as source:
        held = fill_pki(source)
        fill_cross_signed(source)
        fill_others(source)
        with imported(source, "-activate") as done:
            done.assert_verified()
            yield done, held


def crl(server, path):
    return x509.load_der_x509_crl(requests.get(f"{server.address}/v1/pki/{path}", timeout=60).content)


def number(revocations):
    return revocations.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number


def test_nothing_is_left_out(estate):
    done, _ = estate
    for mount in ["pki/", "cross/", "db/", "mq/"]:
        assert done.findings(mount, "not_imported") | done.findings(mount, "disabled") == {}


def test_settings_read_as_in_the_source(estate):
    done, held = estate
    paths = [f"pki/config/{name}" for name in ["issuers", "keys", "urls", "crl", "auto-tidy", "acme"]]
    paths += [f"pki/{kind}/{one}" for kind in ["issuer", "key"] for one in done.source.read(f"pki/{kind}s?list=true")["keys"]]
    paths += [f"pki/cert/{held.leaves[name]['serial_number']}" for name in ["good", "revoked", "other"]]
    paths += ["pki/roles/full", "pki/roles/plain", "db/config/postgres", "db/config/mysql", "db/roles/app", "mq/config/lease", "mq/roles/app"]
    found = {path: done.differences(path, ignore=["revocation_time_rfc3339"]) for path in paths}
    assert {path: fields for path, fields in found.items() if fields} == {}


def test_chains_keep_their_order(estate):
    done, _ = estate
    for issuer in done.source.read("cross/issuers?list=true")["keys"]:
        assert done.differences(f"cross/issuer/{issuer}") == {}


def test_the_first_crl_has_all_revocations_and_a_higher_number(estate):
    done, held = estate
    old = [crl(done.source, f"issuer/root/{path}") for path in ["crl/der", "crl/delta/der"]]
    new = crl(done.target, "issuer/root/crl/der")
    assert new.is_signature_valid(certificate(held.root).public_key())
    assert number(new) > max(map(number, old))
    listed = {one.serial_number: one.revocation_date_utc for one in new}
    for name in ["revoked", "delta", "orphan"]:
        assert certificate(held.leaves[name]["certificate"]).serial_number in listed
    assert {one.serial_number: one.revocation_date_utc for part in old for one in part}.items() <= listed.items()
    assert [one.serial_number for one in crl(done.target, "issuer/tuned/crl/der")] == [certificate(held.leaves["other"]["certificate"]).serial_number]


@pytest.mark.parametrize(("name", "status"), [("good", ocsp.OCSPCertStatus.GOOD), ("revoked", ocsp.OCSPCertStatus.REVOKED)])
def test_ocsp(estate, name, status):
    done, held = estate
    request = ocsp.OCSPRequestBuilder().add_certificate(certificate(held.leaves[name]["certificate"]), certificate(held.root), hashes.SHA256())
    body, headers = request.build().public_bytes(serialization.Encoding.DER), {"Content-Type": "application/ocsp-request"}
    response = requests.post(f"{done.target.address}/v1/pki/ocsp", body, headers=headers, timeout=60)
    assert ocsp.load_der_ocsp_response(response.content).certificate_status == status


def test_the_old_root_issues_within_the_role(estate):
    done, held = estate
    issued = done.target.write("pki/issue/full", common_name="a.example.test")["data"]
    certificate(issued["certificate"]).verify_directly_issued_by(certificate(held.root))
    with pytest.raises(Refused, match="400"):
        done.target.write("pki/issue/full", common_name="a.other.test")


def test_acme_accounts_and_bindings_work(estate):
    done, held = estate
    set_cluster(done.target)
    assert held.client.order(done.target).status_code == 201
    AcmeClient().register(done.target, held.eab)
