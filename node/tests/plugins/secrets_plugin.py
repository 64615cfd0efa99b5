"""A secrets engine for tests. backend.py describes its other paths.

| Path | Effect |
|---|---|
| `kv/KEY` | Stores its data under the same key. It has an existence check |
| `creds/NAME` | Issues a `password` with a lease of `ttl` (one hour) and `max_ttl` seconds. `kv/live/PASSWORD` exists until it is revoked |
| `echo/…`, and those of `PATHS` | Returns the operation and the path |
| `background` (write) | Starts to write its `pid` to `kv/background` again and again, outside any request |
| `probe` (write) | Tries the `action` (`read`, `list`, `write`, `link` or `signal`) on the `target`, and returns the `result` or the `errno` |
| `config/PATH` | As `PATH`. A mount that is being disabled serves only these |
| `fault/NAME` | `crash`, `hang`, `flood`, or `oversized` with `bytes` |
"""

import errno
import os
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from backend import Backend, data, error, lease


def read_start(target):
    with open(target, "rb") as file:
        return file.read(4096).decode("latin-1")


PROBES = {
    "read": read_start,
    "list": os.listdir,
    "write": lambda target: Path(target).write_text("written by the plugin"),
    "link": os.readlink,
    "signal": lambda target: os.kill(int(target), 0),
}


class Secrets(Backend):
    TYPE = 1
    PATHS = {"root": ["sudo/exact", "sudo/below/*"], "unauthenticated": ["open/exact", "open/below/*", "open/+/segment"], "seal_wrap_storage": ["kv/wrapped"]}

    def exists(self, path):
        return self.get(path) is not None if path.startswith("kv/") else None

    def respond(self, operation, path, body, request):
        area, _, name = path.removeprefix("config/").partition("/")
        if operation == "renew":
            return {"response": {"secret": request["secret"], "data": body}}
        if operation == "revoke":
            return self.stored("delete", f"kv/live/{request['secret']['internal_data'].get('password')}", {})
        if area == "kv":
            return self.stored(operation, path, body)
        if area == "creds":
            password = os.urandom(16).hex()
            self.put(f"kv/live/{password}", {"name": name})
            secret = {"lease": lease(body.get("ttl", 3600), body.get("max_ttl", 0)), "internal_data": {"secret_type": "password", "password": password}}
            return {"response": {"secret": secret, "data": {"username": name, "password": password}}}
        if area in ("echo", "sudo", "open"):
            return data(operation=operation, path=path)
        if area == "background":
            threading.Thread(target=self.write_forever, daemon=True).start()
            return {}
        if area == "probe":
            try:
                return data(result=PROBES[body["action"]](body["target"]))
            except OSError as failure:
                return data(errno=errno.errorcode[failure.errno])
        return self.fault(name, body) if area == "fault" else error("path")

    def write_forever(self):
        while not time.sleep(0.01):
            with suppress(Exception):
                self.put("kv/background", {"pid": os.getpid()})

    def fault(self, name, body):
        if name == "crash":
            os._exit(3)
        if name == "hang":
            threading.Event().wait()
        while name == "flood":
            sys.stderr.write("flood " * 10000 + "\n")
        return data(padding="x" * int(body["bytes"]))


if __name__ == "__main__":
    Secrets.serve()
