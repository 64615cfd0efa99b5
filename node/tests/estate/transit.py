"""The transit engine. No key is exportable."""

from harness import S, b64, case, check, fields, fill, get, mount, put, refused, same, unchanged, view

TEXT = b64(b"4111 1111 1111 1111")
CIPHERS = {
    "aes128": {"type": "aes128-gcm96"},
    "aes256": {"type": "aes256-gcm96"},
    "chacha20": {"type": "chacha20-poly1305"},
    "rsa": {"type": "rsa-2048"},
    "derived": {"derived": True},
    "convergent": {"derived": True, "convergent_encryption": True},
}
SIGNERS = {
    "rsa": CIPHERS["rsa"],
    "p256": {"type": "ecdsa-p256"},
    "p384": {"type": "ecdsa-p384"},
    "p521": {"type": "ecdsa-p521"},
    "ed25519": {"type": "ed25519"},
    "ed25519_derived": {"type": "ed25519", "derived": True},
}
KEYS = {**CIPHERS, **SIGNERS, "hmac": {"type": "hmac", "key_size": 32}, "archived": {}}


def transit(what, key, **body):
    return put(f"transit/{what}/{key}", **body, **({"context": b64(b"tenant-1")} if KEYS[key].get("derived") else {}))


def decrypts(key, texts):
    same([transit("decrypt", key, ciphertext=text)["plaintext"] for text in texts], [TEXT] * len(texts))


@fill
def _():
    mount("transit", "transit")
    S["ciphertexts"], S["signatures"] = {}, {}
    for key, options in KEYS.items():
        for path, body in ((key, options), (key + "/rotate", {})):
            put("transit/keys/" + path, **body)
            if key in CIPHERS or key == "archived":
                S["ciphertexts"].setdefault(key, []).append(transit("encrypt", key, plaintext=TEXT)["ciphertext"])
            if key in SIGNERS:
                S["signatures"].setdefault(key, []).append(transit("sign", key, input=TEXT)["signature"])
    put("transit/keys/archived/config", min_decryption_version=2)
    S["datakey"] = transit("datakey/plaintext", "aes256")


for _name in CIPHERS:
    case("transit_decrypts_" + _name, lambda key=_name: decrypts(key, S["ciphertexts"][key]))
for _name in SIGNERS:
    case(
        "transit_verifies_" + _name,
        lambda key=_name: same([transit("verify", key, input=TEXT, signature=one)["valid"] for one in S["signatures"][key]], [True, True]),
    )
view("transit_same_signature", lambda: transit("sign", "ed25519", input=TEXT)["signature"])
view("transit_same_convergent_ciphertext", lambda: transit("encrypt", "convergent", plaintext=TEXT)["ciphertext"])
view("transit_same_hmacs", lambda: [transit("hmac", key, input=TEXT)["hmac"] for key in ("hmac", "aes256")])
case("transit_data_key", lambda: same(transit("decrypt", "aes256", ciphertext=S["datakey"]["ciphertext"])["plaintext"], S["datakey"]["plaintext"]))
fields("transit_key_properties", "transit/keys/aes256", "exportable allow_plaintext_backup latest_version keys")
case("transit_stays_unexportable", lambda: (get("transit/keys/aes256"), refused(lambda: get("transit/export/encryption-key/aes256"))))


@check
def transit_archived_version_comes_back():
    refused(lambda: decrypts("archived", S["ciphertexts"]["archived"]))
    put("transit/keys/archived/config", min_decryption_version=1)
    try:
        decrypts("archived", S["ciphertexts"]["archived"])
    finally:
        put("transit/keys/archived/config", min_decryption_version=2)


@fill
def _():
    put("transit/config/keys", disable_upsert=True)
    put("transit/cache-config", size=100)


unchanged("transit/config/keys", "transit/cache-config", "transit/wrapping_key")
