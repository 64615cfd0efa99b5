"""Requests to the server under test, and the registry of what is filled and checked."""

import base64
import calendar
import http.client
import json
import os
import re
import ssl
import tempfile
import time
import urllib.parse

YEAR = 365 * 86400
# Lifetimes, so that a fixture stays valid for decades.
LONG, MOST = 50 * YEAR, 100 * YEAR
# Copies of whatever works only once, and so the number of times that the same data can be checked.
SPARE = 12
# What clients hold: tokens, ciphertexts, certificates. `fill` saves it and `check` loads it.
S = {}
FILLS, CHECKS, VIEWS = [], {}, {}
# Open connections, by client certificate. A handshake costs more than most requests.
IDLE = {}
PLAIN = {"user": "app", "password": 'pä"ss\n\u2603', "port": 5432, "nested": {"list": [1, True, None]}}


class Refused(Exception):
    def __init__(self, status, text):
        super().__init__(text)
        self.status = status


def connect(cert: str | None) -> http.client.HTTPSConnection:
    tls = ssl.create_default_context(cafile=os.environ["VAULT_CACERT"])
    if cert:
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(cert)
            file.flush()
            tls.load_cert_chain(file.name)
    return http.client.HTTPSConnection(urllib.parse.urlsplit(os.environ["VAULT_ADDR"]).netloc, timeout=180, context=tls)


def exchange(method, path, body=None, token=None, ns=None, headers=(), cert=None, query=""):
    """The response and its body. `token` None is the root token, and `cert` is a client certificate with its key."""
    connection, idle_since = IDLE.pop(cert, None) or (connect(cert), 0)
    # The server closes idle connections. A closed one reconnects at its next request.
    if time.monotonic() - idle_since > 1:
        connection.close()
    sent = {"X-Vault-Token": os.environ["VAULT_TOKEN"] if token is None else token, "X-Vault-Namespace": ns, **dict(headers)}
    target = "/v1/" + urllib.parse.quote(path) + query
    connection.request(method, target, None if body is None else json.dumps(body), {name: value for name, value in sent.items() if value})
    response = connection.getresponse()
    text = response.read()
    IDLE[cert] = connection, time.monotonic()
    if response.status >= 300:
        # The server may not have read the body.
        connection.close()
        raise Refused(response.status, f"{method} {path}: {response.status} {text.decode(errors='replace').strip()[:200]}")
    return response, text


def call(method, path, body=None, raw=False, **how):
    _, text = exchange(method, path, body, **how)
    return text if raw else json.loads(text or "{}")


def get(path, **how):
    return call("GET", path, **how)["data"]


def names(path, **how):
    return sorted(get(path, query="?list=true", **how)["keys"])


def put(path, /, **body):
    return call("POST", path, body).get("data")


def login(path, body, **how):
    return call("POST", "auth/" + path, body, token="", **how)["auth"]


def b64(data):
    return base64.b64encode(data).decode()


def b64u(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def unb64u(text):
    return base64.urlsafe_b64decode(text + "==")


def number(data):
    return int.from_bytes(data, "big")


def pick(data, fields):
    return {name: data.get(name) or None for name in fields.split()}


def same(found, wanted):
    assert found == wanted, f"{str(found)[:150]} instead of {str(wanted)[:150]}"


def refused(work, statuses=(400, 403, 404)):
    try:
        work()
    except Refused as error:
        assert error.status in statuses, error
    else:
        raise AssertionError("accepted, and should be refused")


def eventually(what, probe):
    deadline = time.monotonic() + 300
    while not probe():
        assert time.monotonic() < deadline, "timed out waiting for " + what
        time.sleep(0.1)


def spare(items, use):
    """Uses the first of the single-use `items` that still works."""
    for item in items:
        try:
            return item, use(item)
        except Refused as error:
            last = error
    raise last


def revoke_spare(issued):
    """Revokes the first of the `issued` responses whose lease still exists, and returns its data."""
    response, _ = spare(issued, lambda one: put("sys/leases/lookup", lease_id=one["lease_id"]))
    put("sys/leases/revoke", lease_id=response["lease_id"], sync=True)
    return response["data"]


def rotation_failures(path):
    """When each failing rotation of a mount first failed."""
    return {key: pick(one, "kind name since") for key, one in get(path + "/rotation-failures", query="?list=true")["key_info"].items()}


def moment(text):
    """Milliseconds of an RFC 3339 time."""
    if not text:
        return 0
    whole, part, sign, hours, minutes = re.fullmatch(r"(.{19})\.?(\d*)(?:Z|([+-])(\d\d):(\d\d))", text).groups()
    offset = int(sign + "60") * (int(hours) * 60 + int(minutes)) if sign else 0
    return (calendar.timegm(time.strptime(whole, "%Y-%m-%dT%H:%M:%S")) - offset) * 1000 + int((part + "000")[:3])


def fill(work):
    FILLS.append(work)


def case(name, work):
    assert name not in CHECKS, name
    CHECKS[name] = work


def check(work):
    case(work.__name__, work)


def includes(found, wanted, where):
    """Like `same`, but a later version may add fields to objects."""
    if isinstance(found, dict) and isinstance(wanted, dict):
        for name, value in wanted.items():
            assert name in found, f"{where}.{name} is missing"
            includes(found[name], value, f"{where}.{name}")
    else:
        assert found == wanted, f"{where} is {str(found)[:150]} instead of {str(wanted)[:150]}"


def view(name, read):
    """What `read` returns at the end of `fill`, it must return in `check`."""
    VIEWS[name] = read
    case(name, lambda: includes(json.loads(json.dumps(read())), S["views"][name], name))


def fields(name, path, wanted):
    view(name, lambda: pick(get(path), wanted))


def unchanged(*paths):
    """Every field that a read of each path returns."""
    for path in paths:
        view(path, lambda path=path: get(path))


def mount(path, kind, ns=None, **more):
    table = "sys/" if path.startswith("auth/") else "sys/mounts/"
    call("POST", table + path, {"type": kind, "description": "estate " + path, "config": {"max_lease_ttl": f"{MOST}s"}, **more}, ns=ns)


def accessor(method):
    return get("sys/auth")[method + "/"]["accessor"]


def works(token):
    same(get("kv1/app/db", token=token), PLAIN)


def policy(name, *rules, ns=None):
    text = "".join(f'path "{path}" {{ capabilities = {json.dumps(rights.split())} }}\n' for path, rights in rules)
    call("POST", "sys/policies/acl/" + name, {"policy": text}, ns=ns)
