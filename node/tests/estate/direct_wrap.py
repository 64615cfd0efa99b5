"""Direct seal wrap: mounts in each mode, and mounts whose mode has changed. This topic comes first, because it changes the default mode."""

from harness import PLAIN, S, b64, case, eventually, fill, get, mount, pick, put, same, unchanged, view

# The HSM encrypts it in three chunks.
LARGE = {"text": "direct " * 2800}
MOUNTS = ("direct", "direct-uncached", "direct-later", "direct-formerly")
TEXT = b64(b"under the HSM")


def mode(path: str) -> dict[str, object]:
    return pick(get("sys/mounts/" + path), "seal_wrap seal_wrap_mode seal_wrap_state")


def is_converted(path: str, wanted: str) -> bool:
    found = mode(path)
    return (found["seal_wrap_mode"] or "envelope") == wanted and not found["seal_wrap_state"]


@fill
def _() -> None:
    put("sys/sealwrap/config", default_mode="direct")
    for path, chosen in zip(MOUNTS, ("direct", "direct-uncached", "envelope", "default"), strict=True):
        mount(path, "kv", seal_wrap=True, seal_wrap_mode=chosen)
        put(path + "/small", **PLAIN)
        put(path + "/large", **LARGE)
    put("sys/mounts/direct-later/tune", seal_wrap_mode="direct")
    put("sys/sealwrap/config", default_mode="envelope")
    eventually("the conversions", lambda: is_converted("direct-later", "direct") and is_converted("direct-formerly", "envelope"))
    mount("transit-direct", "transit", seal_wrap_mode="direct-uncached")
    S["direct_ciphertext"] = put("transit-direct/encrypt/key", plaintext=TEXT)["ciphertext"]


for _path in MOUNTS:
    case(_path + "_values", lambda path=_path: same([get(path + "/small"), get(path + "/large")], [PLAIN, LARGE]))
    view(_path + "_mode", lambda path=_path: mode(path))
case("direct_transit_key", lambda: same(put("transit-direct/decrypt/key", ciphertext=S["direct_ciphertext"])["plaintext"], TEXT))
unchanged("sys/sealwrap/config")
