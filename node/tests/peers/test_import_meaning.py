"""An imported object answers as on its source, or the report names it."""

import json
from datetime import timedelta
from functools import partial
from itertools import product

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from importing import EITHER_PRODUCT, imported, raft_server
from servers import Refused, Vault

BACKDATED = {"not_before": "2019-01-01T00:00:00Z"}


def rule(path, capabilities, more=""):
    return f'path "{path}" {{\ncapabilities = {json.dumps(capabilities.split())}\n{more}\n}}\n'


def csr(is_ca=False):
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name.from_rfc4514_string("CN=a.test"))
    if is_ca:
        builder = builder.add_extension(x509.BasicConstraints(True, None), True)
    return builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def outcome(probe, server):
    try:
        return probe(server)
    except Refused:
        return "refused"


def issue(server, path, **fields):
    """Whether the certificate is backdated by more than a day, and the types of its extensions."""
    issued = server.write(f"pki/{path}", **{"common_name": "a.test", "csr": csr(), "ttl": "1h", **fields})
    certificate = x509.load_pem_x509_certificate(issued["data"]["certificate"].encode())
    return certificate.not_valid_after_utc - certificate.not_valid_before_utc > timedelta(days=1), {one.oid for one in certificate.extensions}


def token_terms(server, path):
    auth = server.write(path, password="p", policies=["p"])["auth"]
    return auth["lease_duration"], auth["policies"]


def serials(server, path):
    return [one.serial_number for one in x509.load_pem_x509_crl(server.read(path)["crl"].encode())]


class Cases:
    """Fills the source. A probe takes a server; one in `same` must return the same from both, and one in `named` may differ if its object is reported."""

    def __init__(self, source):
        self.source, self.same, self.named = source, {}, {}
        for kind in ["kv", "pki", "transit"]:
            source.write(f"sys/mounts/{kind}", type=kind)
        source.write("auth/token/roles/entity", allowed_entity_aliases="*")
        self.fill_policies()
        self.fill_pki_roles()
        self.fill_former_issuers()
        self.fill_tokens()
        self.fill_others()

    def token_with_entity(self, name, **entity):
        auth = self.source.write("auth/token/create/entity", policies=[name], entity_alias=name)["auth"]
        self.source.write(f"identity/entity/id/{auth['entity_id']}", **entity)
        return auth

    def policy(self, name, text, requests, is_same=False, **metadata):
        self.source.write(f"sys/policies/acl/{name}", policy=text)
        headers = {"X-Vault-Token": self.token_with_entity(name, metadata=metadata)["client_token"]}
        (self.same if is_same else self.named)["sys/", f"policy/{name}"] = lambda server: [
            server.http(method, f"/v1/{path}", json=body, headers=headers).status_code for method, path, body in requests
        ]

    def fill_policies(self):
        paths = [("*", "d/*"), ("*", "+/"), ("+", "*"), ("+", "+/*")]
        rights = [("list", "read"), ("read", "list"), ("list", "deny"), ("deny", "list")]
        for number, pairs in enumerate(product(paths, rights)):
            text = "".join(rule(f"kv/{number}/{path}", right) for path, right in zip(*pairs, strict=True))
            self.policy(f"list{number}", text, [("LIST", f"kv/{number}/d", None)])

        writes = [("POST", "kv/w", {"a": value}) for value in ["x", "X", "x,y", ["x"], "", None, 5]]
        limits = [f'{kind}_parameters = {{ "a" = [{value}] }}' for kind, value in product(["allowed", "denied"], ['"x"', '"x*"', "5"])]
        for number, limit in enumerate([*limits, 'required_parameters = ["a"]']):
            self.policy(f"values{number}", rule("kv/w", "create update", limit), writes)

        template = rule("kv/t/{{identity.entity.metadata.team}}*", "read")
        self.policy("slash", template, [("GET", "kv/t/shop/web", None)], self.source.product == "vault", team="shop/web")
        self.policy("empty", template, [("GET", "kv/t/a", None)], team="")
        self.policy("merge", rule("identity/entity/merge", "update"), [("POST", "identity/entity/merge", {})])
        self.policy("mfa", rule("kv/m", "read", "mfa_methods = []"), [("GET", "kv/m", None)], is_same=True)

    def fill_pki_roles(self):
        self.source.write("pki/root/generate/internal", common_name="Root", key_type="ec")
        roles = {
            "plain": {"allow_any_name": True, "basic_constraints_valid_for_non_ca": True},
            "any": {"allow_any_name": True, "key_type": "any"},
            "lax": {"allow_any_name": True, "enforce_hostnames": False},
            "sub": {"allowed_domains": "X.Test", "allow_subdomains": True},
            "glob": {"allowed_domains": "w*.X.Test", "allow_glob_domains": True},
        }
        for name, settings in roles.items():
            self.source.write(f"pki/roles/{name}", **{"key_type": "ec", **settings})
        paths = ["issue/plain", "sign/plain", "sign-verbatim", "sign-verbatim/plain", "root/sign-intermediate"]
        for path in [*paths, "issuer/default/sign-verbatim", "issuer/default/sign-intermediate", "root/rotate/internal"]:
            self.same[path] = partial(issue, path=path, key_type="ec", **BACKDATED)
        for role, name in product(["sub", "glob"], ["w.x.test", "w.X.Test", "*.x.test"]):
            self.same[role, name] = partial(issue, path=f"issue/{role}", common_name=name)
        self.same["CA request"] = partial(issue, path="sign-verbatim", csr=csr(is_ca=True))
        self.same["any key"] = partial(issue, path="issue/any", key_type="ec")
        self.named["pki/", "role/lax"] = partial(issue, path="issue/lax", common_name="a_b.test")
        self.named["pki/", "pki/"] = partial(issue, path="issue/plain", common_name="é.test")

    def fill_former_issuers(self):
        source = self.source
        source.write("sys/mounts/old", type="pki")
        root = source.write("old/root/generate/exported", common_name="Deleted", key_type="ec")["data"]
        self.deleted_root = f"{root['certificate']}\n{root['private_key']}"
        self.orphan = source.write("old/sign-verbatim", csr=csr(), ttl="1h")["data"]["serial_number"]
        source.ask("DELETE", "old/root")
        for name in ["current", "retired", "revived"]:
            source.write("old/root/generate/internal", common_name=name, issuer_name=name, key_type="ec")
        self.of_revived = source.write("old/issuer/revived/sign-verbatim", csr=csr(), ttl="1h")["data"]["serial_number"]
        for name in ["retired", "revived"]:
            source.write(f"old/issuer/{name}", issuer_name=name, usage="read-only")
        for path in ["old/issuer/retired/crl", "old/issuer/retired/crl/delta"]:
            self.same[path] = partial(Vault.read, path=path)

    def fill_tokens(self):
        roles = {
            "no-default": {"token_no_default_policy": True},
            "period": {"token_type": "default-batch", "token_period": 99},
            "uses": {"token_type": "batch", "orphan": True, "renewable": False, "token_num_uses": 2},
        }
        for name, settings in roles.items():
            self.source.write(f"auth/token/roles/{name}", **settings)
            self.named["auth/token/", f"roles/{name}"] = partial(token_terms, path=f"auth/token/create/{name}")
        self.source.write("sys/auth/batch", type="userpass", config={"token_type": "batch"})
        for name, ttl, probes in [("period", 0, self.same), ("ttl", 60, self.named)]:
            self.source.write(f"auth/batch/users/{name}", password="p", token_period=3600, token_ttl=ttl)
            probes["auth/batch/", f"user/{name}"] = partial(token_terms, path=f"auth/batch/login/{name}")

        leaver = self.token_with_entity("leaver", disabled=True)
        self.same["lookup"] = lambda server: server.write("auth/token/lookup", token=leaver["client_token"])["data"]["entity_id"]
        self.same["accessor"] = lambda server: server.write("auth/token/lookup-accessor", accessor=leaver["accessor"])["data"]["entity_id"]
        self.same["disabled"] = lambda server: Vault(server.address, leaver["client_token"]).read("auth/token/lookup-self")

    def fill_others(self):
        self.source.write("transit/keys/c", derived=True, convergent_encryption=True)
        fields = dict.fromkeys(["plaintext", "context", "associated_data"], "YQ==")
        self.named["transit/", "policy/c"] = lambda server: server.write("transit/encrypt/c", **fields)["data"]

        autopilot = "storage/raft/autopilot/configuration"
        self.source.write(f"sys/{autopilot}", min_quorum=5)
        self.named["sys/", autopilot] = lambda server: server.read(f"sys/{autopilot}")["min_quorum"]


@pytest.fixture(scope="module", params=EITHER_PRODUCT)
def estate(request):
    with raft_server(request.param) as source:
        cases = Cases(source)
        with imported(source, "-activate") as done:
            yield done, cases


def differing(done, probes):
    outcomes = {name: (outcome(probe, done.source), outcome(probe, done.target)) for name, probe in probes.items()}
    return {name: (old, new) for name, (old, new) in outcomes.items() if old != new}


def test_objects_answer_as_on_the_source(estate):
    done, cases = estate
    assert differing(done, cases.same) == {}


def test_the_report_names_each_object_that_answers_differently(estate):
    done, cases = estate
    assert [(mount, subject) for mount, subject in differing(done, cases.named) if subject not in done.findings(mount, "changed")] == []


def test_the_report_does_not_name_ordinary_objects(estate):
    done, _ = estate
    assert {"policy/default", "policy/mfa", "role/plain", "roles/entity", "user/period"}.isdisjoint(one["subject"] for one in done.report["findings"])


def test_a_mount_option_ends_the_rules_of_the_source(estate):
    done, _ = estate
    for value in ["false", "true"]:
        done.target.write("sys/mounts/pki/tune", options={"source_rules": value})
        assert issue(done.target, "sign-verbatim", **BACKDATED)[0] == (value == "false")


def test_a_revocation_follows_a_deleted_issuer_that_returns(estate):
    done, cases = estate
    target, serial = done.target, int(cases.orphan.replace(":", ""), 16)
    assert "default issuer" in target.write("old/revoke", serial_number=cases.orphan)["warnings"][0]
    assert serials(target, "old/issuer/current/crl") == [serial]

    [issuer] = target.write("old/issuers/import/bundle", pem_bundle=cases.deleted_root)["data"]["imported_issuers"]
    target.write("old/revoke", serial_number=cases.orphan)
    assert serials(target, f"old/issuer/{issuer}/crl") == [serial]
    assert serials(target, "old/issuer/current/crl") == []


def test_an_imported_crl_does_not_return_after_a_newer_one(estate):
    done, cases = estate
    target, issuer = done.target, "old/issuer/revived"
    assert "lacks this revocation" in target.write("old/revoke", serial_number=cases.of_revived)["warnings"][0]
    assert serials(target, f"{issuer}/crl") == []
    target.write(issuer, issuer_name="revived", usage="crl-signing")
    assert len(serials(target, f"{issuer}/crl")) == 1
    target.write(issuer, issuer_name="revived", usage="read-only")
    for path in ["crl", "crl/delta"]:
        with pytest.raises(Refused, match="unable to find"):
            target.read(f"{issuer}/{path}")


def test_a_client_of_vault_rewrites_a_policy_without_changing_its_meaning(estate):
    done, _ = estate
    path, field = "sys/policies/acl/rewritten", "allow_slashes_in_identity_templates"
    for fields, expected in [({field: True}, True), ({}, done.source.product == "vault"), ({field: False}, False), ({}, False)]:
        done.target.write(path, policy=rule("kv/{{identity.entity.name}}", "read"), **fields)
        assert done.target.read(path).get(field, False) == expected
