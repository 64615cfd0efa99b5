"""ACME in the PKI engine: an account, a completed order and an unused external account binding."""

import hashlib
import json
import os
import secrets
import subprocess

from crypto import es256_key_and_signer, unpem
from harness import S, b64u, exchange, fill, get, pick, put, same, unchanged, view
from stand_ins import Dns, address

# Only a name in URLs: requests go to the server under test.
ORIGIN = "https://pki.estate.test/v1/"
BASE = ORIGIN + "pki-int/acme/"
NAME = "acme.estate.test"


def jwk():
    point = unpem(es256_key_and_signer(int(S["acme"]["key"], 16))[0])[-64:]
    return {"crv": "P-256", "kty": "EC", "x": b64u(point[:32]), "y": b64u(point[32:])}


def post(url, payload=None):
    """The `Location` header and the body of the response to a signed request."""
    _, sign = es256_key_and_signer(int(S["acme"]["key"], 16))
    nonce = exchange("GET", "pki-int/acme/new-nonce", token="")[0].headers["Replay-Nonce"]
    signer = {"jwk": jwk()} if url.endswith("new-account") else {"kid": S["acme"]["account"]}
    body = dict(zip(("protected", "payload", "signature"), sign(payload, url=url, nonce=nonce, **signer).split("."), strict=True))
    response, text = exchange("POST", url.removeprefix(ORIGIN), body, token="", headers={"Content-Type": "application/jose+json"})
    return response.headers["Location"], json.loads(text) if text.startswith(b"{") else text.decode()


def csr():
    command = ["openssl", "req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", os.devnull]
    command += ["-subj", "/CN=" + NAME, "-addext", "subjectAltName=DNS:" + NAME, "-outform", "DER"]
    return subprocess.run(command, check=True, capture_output=True).stdout


@fill
def _():
    put("pki-int/config/cluster", path=ORIGIN + "pki-int")
    put("pki-int/config/acme", enabled=True, dns_resolver=address("dns"))
    put("pki-int/acme/new-eab")
    held = S["acme"] = {"key": secrets.token_hex(31)}
    held["account"], _ = post(BASE + "new-account", {"contact": ["mailto:ops@estate.test"], "termsOfServiceAgreed": True})
    held["order"], order = post(BASE + "new-order", {"identifiers": [{"type": "dns", "value": NAME}]})
    held["authorization"] = order["authorizations"][0]
    challenge = next(one for one in post(held["authorization"])[1]["challenges"] if one["type"] == "dns-01")
    thumbprint = b64u(hashlib.sha256(json.dumps(jwk(), separators=(",", ":")).encode()).digest())
    Dns.text = b64u(hashlib.sha256(f"{challenge['token']}.{thumbprint}".encode()).digest()).encode()
    same(post(challenge["url"], {})[1]["status"], "valid")
    held["certificate"] = post(post(order["finalize"], {"csr": b64u(csr())})[1]["certificate"])[1]


unchanged("pki-int/config/cluster", "pki-int/config/acme")
view("acme_bindings", lambda: get("pki-int/eab", query="?list=true"))
view("acme_account", lambda: post(BASE + "new-account", {"onlyReturnExisting": True}))
# Their status changes when they expire.
view("acme_order", lambda: pick(post(S["acme"]["order"])[1], "identifiers authorizations expires"))
view("acme_authorization", lambda: pick(post(S["acme"]["authorization"])[1], "identifier expires"))
