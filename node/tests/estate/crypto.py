"""Just enough cryptography to act as a client and to verify signatures, without any library. Not for real keys."""

import base64
import hashlib
import hmac
import json
import secrets
import struct
import time
import urllib.parse

from harness import b64, b64u, number, unb64u


def es256_key_and_signer(private=None):
    """A P-256 public key as PEM, and the function that signs with it. The key is random unless `private`, a number, is given."""
    p = 2**256 - 2**224 + 2**192 + 2**96 - 1
    n = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
    g = (0x6B17D1F2E12C4247F8BCE6E563A440F277037D812DEB33A0F4A13945D898C296, 0x4FE342E2FE1A7F9B8EE7EB4A7C0F9E162BCE33576B315ECECBB6406837BF51F5)

    def add(a, b):
        slope = (3 * a[0] ** 2 - 3) * pow(2 * a[1], -1, p) if a == b else (b[1] - a[1]) * pow(b[0] - a[0], -1, p)
        x = (slope * slope - a[0] - b[0]) % p
        return x, (slope * (a[0] - x) - a[1]) % p

    def pair(k=None):
        k, point = k or 1 + secrets.randbelow(n - 1), g
        for bit in bin(k)[3:]:
            point = add(add(point, point), g) if bit == "1" else add(point, point)
        return k, point

    def both(a, b):
        return a.to_bytes(32, "big") + b.to_bytes(32, "big")

    def sign(payload, **header):
        """A compact JWS; `payload` None is an empty one."""
        text = b64u(json.dumps({"alg": "ES256", **header}).encode()) + "." + b64u(b"" if payload is None else json.dumps(payload).encode())
        k, (r, _) = pair()
        return text + "." + b64u(both(r % n, pow(k, -1, n) * (number(hashlib.sha256(text.encode()).digest()) + r * key) % n))

    key, public = pair(private)
    text = b64(bytes.fromhex("3059301306072a8648ce3d020106082a8648ce3d03010703420004") + both(*public))
    return f"-----BEGIN PUBLIC KEY-----\n{text[:64]}\n{text[64:]}\n-----END PUBLIC KEY-----", sign


def der(data):
    """The elements in `data`: (whole, content) each."""
    found = []
    while data:
        head = 2 + (data[1] & 127 if data[1] > 127 else 0)
        end = head + (number(data[2:head]) if head > 2 else data[1])
        found.append((data[:end], data[head:end]))
        data = data[end:]
    return found


def unpem(text):
    return base64.b64decode(text.split("-----")[2])


def rs256(n, e, message, signature):
    opened = pow(number(signature), e, n).to_bytes((n.bit_length() + 7) // 8, "big")
    assert opened.startswith(b"\0\1\xff") and opened.endswith(hashlib.sha256(message).digest()), "signed by another key"


def signed_by(signed, authority):
    """Checks a certificate or CRL (DER) against an RSA certificate (PEM)."""
    key_info = der(der(der(unpem(authority))[0][1])[0][1])[6][1]
    n, e = (number(content) for _, content in der(der(der(key_info)[1][1][1:])[0][1]))
    body, _, signature = der(der(signed)[0][1])
    rs256(n, e, body[0], signature[1][1:])


def jwt_signed_by(token, keys):
    text, signature = token.rsplit(".", 1)
    key = {key["kid"]: key for key in keys}.get(json.loads(unb64u(text.split(".")[0]))["kid"])
    assert key, "the token's key is not in the set"
    rs256(number(unb64u(key["n"])), number(unb64u(key["e"])), text.encode(), unb64u(signature))


def totp(url, steps=0):
    asked = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(url).query))
    key, digits = base64.b32decode(asked["secret"] + "=" * (-len(asked["secret"]) % 8)), int(asked.get("digits", 6))
    mac = hmac.digest(key, struct.pack(">Q", int(time.time()) // 30 + steps), asked.get("algorithm", "SHA1").lower())
    return str(number(mac[mac[-1] & 15 :][:4]) % 2**31 % 10**digits).zfill(digits)
