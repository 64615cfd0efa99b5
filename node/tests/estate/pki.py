"""The PKI engine."""

from crypto import signed_by, unpem
from harness import LONG, MOST, YEAR, S, b64, call, case, eventually, fields, fill, get, mount, pick, put, same, unchanged, view


def issue(name, role="web", ttl=LONG):
    return put("pki-int/issue/" + role, common_name=name + ".estate.test", ttl=f"{ttl}s")


def serial(cert):
    return bytes.fromhex(cert["serial_number"].replace(":", ""))


@fill
def _():
    mount("pki", "pki")
    mount("pki-int", "pki")
    root = put("pki/root/generate/internal", common_name="Estate Root", issuer_name="root-1", ttl=f"{MOST - YEAR}s")["certificate"]
    csr = put("pki-int/intermediate/generate/internal", common_name="Estate Issuing")["csr"]
    issuing = put("pki/root/sign-intermediate", csr=csr, common_name="Estate Issuing", ttl=f"{MOST - 2 * YEAR}s")["certificate"]
    put("pki-int/intermediate/set-signed", certificate=issuing + "\n" + root)
    put("pki-int/roles/web", allowed_domains=["estate.test"], allow_subdomains=True, key_type="ec", key_bits=256, max_ttl=f"{LONG}s")
    S["pki"] = {"root": root, "issuing": issuing, "csr": csr, **{name: issue(name) for name in ("client", "revoked", "later")}}
    put("pki-int/revoke", serial_number=S["pki"]["revoked"]["serial_number"])


def on_crl(name):
    crl = call("GET", "pki-int/crl", token="", raw=True)
    signed_by(crl, S["pki"]["issuing"])
    return serial(S["pki"][name]) in crl


case("pki_root_certificate", lambda: same(b64(call("GET", "pki/ca", token="", raw=True)), b64(unpem(S["pki"]["root"]))))
case(
    "pki_root_signs",
    lambda: signed_by(unpem(put("pki/issuer/root-1/sign-intermediate", csr=S["pki"]["csr"], common_name="Next", ttl="1h")["certificate"]), S["pki"]["root"]),
)
case("pki_intermediate_issues", lambda: signed_by(unpem(issue("new", ttl=600)["certificate"]), S["pki"]["issuing"]))
view("pki_chain", lambda: [b64(unpem(cert)) for cert in get("pki-int/issuer/default")["ca_chain"]])
fields("pki_issuer_and_key_ids", "pki-int/issuer/default", "issuer_id key_id")
fields("pki_role", "pki-int/roles/web", "allowed_domains allow_subdomains key_type max_ttl")
view("pki_issued_certificate", lambda: b64(unpem(get("pki-int/cert/" + S["pki"]["client"]["serial_number"])["certificate"])))
view("pki_revocation_time", lambda: get("pki-int/cert/" + S["pki"]["revoked"]["serial_number"])["revocation_time"])
case("pki_crl", lambda: same([on_crl("revoked"), on_crl("client")], [True, False]))
case(
    "pki_revokes_old_certificate",
    lambda: (put("pki-int/revoke", serial_number=S["pki"]["later"]["serial_number"]), get("pki-int/crl/rotate"), same(on_crl("later"), True)),
)


@fill
def _():
    put("pki-int/config/urls", issuing_certificates=["https://pki.estate.test/ca"], crl_distribution_points=["https://pki.estate.test/crl"])
    put("pki-int/config/crl", expiry="100h", auto_rebuild=True, enable_delta=True)
    put("pki-int/roles/leased", allow_any_name=True, key_type="ec", generate_lease=True, max_ttl=f"{LONG}s")
    S["pki_lease"] = call("POST", "pki-int/issue/leased", {"common_name": "leased.estate.test", "ttl": f"{LONG}s"})["lease_id"]
    put("pki/config/auto-tidy", enabled=True, tidy_cert_store=True, interval_duration=LONG)


def tidy_status():
    eventually("the first automatic tidy", lambda: get("pki/tidy-status")["state"] == "Finished")
    return get("pki/tidy-status")


unchanged("pki-int/config/urls", "pki-int/config/crl", "pki-int/config/issuers", "pki-int/config/keys", "pki-int/key/default", "pki-int/roles/leased")
unchanged("pki/config/auto-tidy")
view("pki_tidy_status", tidy_status)
view("pki_lease", lambda: pick(put("sys/leases/lookup", lease_id=S["pki_lease"]), "id issue_time expire_time"))
