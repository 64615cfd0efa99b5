"""What the secrets plugin and the auth plugin share: instances, the record of calls, and the paths through which a test drives them.

| Path | Effect |
|---|---|
| `calls` (read) | Returns and forgets the calls that the process has received, except those to this table's paths and the periodic `rollback` |
| `process` (read) | Its `pid`, `arguments`, `environment`, number of `instances`, and count of `rollbacks` |
| `next` (write) | The next request gets this reply, a `response` and an `error` as in wire.py. With `operation`, the next request of that operation |
| `host` (write) | Calls `method` of `wire.HOST` with `arguments`, and returns the `reply`, or the gRPC `status` |

A read or an update with the field `wait_for` is executed once that file exists. With `hang`, the request that `next` selects gets no reply.
With `until`, every such request gets the reply until that file exists.
"""

import json
import os
import sys
import threading
import time

import grpc
from go_plugin import Plugin
from wire import BACKEND, ERROR_TYPES, HOST, SECOND, decode, encode

COOKIE = ("VAULT_BACKEND_PLUGIN", "6669da05-b1c8-4f49-97d9-c8e5bed98e20")
CONTROLS = ("calls", "process", "next", "host")


def data(**fields):
    return {"response": {"data": fields}}


def error(kind, message="", code=0):
    return {"error": {"type": ERROR_TYPES.index(kind), "message": message, "code": code}}


def refusal(message):
    """An error response, as `logical.ErrorResponse` makes it."""
    return data(error=message)


def lease(ttl=0, max_ttl=0, renewable=True):
    """Vault requires `issue_time`. Go's SDK sends its zero time, in the year 1."""
    return {"ttl": int(ttl) * SECOND, "max_ttl": int(max_ttl) * SECOND, "renewable": renewable, "issue_time": {"seconds": -62135596800}}


def as_go_sends(reply):
    """Adds the fields that Go's SDK never leaves out."""
    if (response := reply.get("response")) is None:
        return reply
    leased = {name: {"lease": lease(renewable=False), "internal_data": "null"} | response[name] for name in ("secret", "auth") if name in response}
    return reply | {"response": {"data": "null"} | response | leased}


def printable(value):
    return json.loads(json.dumps(value, default=lambda raw: raw.decode("latin-1")))


class Backend:
    """One mount. A subclass has `TYPE`, `PATHS`, and `respond(operation, path, body, request)`, which returns the reply."""

    calls, instances, rollbacks = [], {}, 0

    def __init__(self, channel):
        self.channel, self.next = channel, None

    def host(self, method, **arguments):
        request, reply = HOST[method]
        return decode(reply, self.channel.unary_unary(f"/pb.{method}")(encode(request, arguments), timeout=60))

    def storage(self, method, **arguments):
        reply = self.host(f"Storage/{method}", **arguments)
        if "error" in reply:
            raise RuntimeError(reply["error"])
        return reply

    def get(self, key):
        entry = self.storage("Get", key=key).get("entry")
        return entry and json.loads(entry["value"])

    def put(self, key, value):
        self.storage("Put", entry={"key": key, "value": json.dumps(value)})

    def stored(self, operation, key, body):
        """The operations of a path that only stores its data."""
        if operation == "list":
            keys = self.storage("List", prefix=key).get("keys")
            return data(keys=keys) if keys else data()
        if operation == "read":
            value = self.get(key)
            return {} if value is None else data(**value)
        if operation == "delete":
            self.storage("Delete", key=key)
        else:
            self.put(key, (self.get(key) or {}) | body if operation == "patch" else body)
        return {}

    def exists(self, path):
        """None if the path has no existence check."""
        return None

    def control(self, path, body):
        if path == "calls":
            calls, Backend.calls = Backend.calls, []
            return data(calls=printable(calls))
        if path == "process":
            return data(pid=os.getpid(), arguments=sys.argv[1:], environment=dict(os.environ), instances=len(self.instances), rollbacks=Backend.rollbacks)
        if path == "next":
            self.next = body
            return {}
        try:
            return data(reply=printable(self.host(body["method"], **body.get("arguments", {}))))
        except grpc.RpcError as failure:
            return data(status=failure.code().name, message=failure.details())

    def handle_request(self, request):
        operation, path, body = request["operation"], request.get("path", ""), request.get("data") or {}
        if operation == "rollback":
            Backend.rollbacks += 1
            return error("operation")
        if path in CONTROLS:
            return self.control(path, body)
        if self.next is not None and self.next.get("operation", operation) == operation:
            reply, until = self.next, self.next.get("until")
            self.next = reply if until else None
            if reply.get("hang"):
                threading.Event().wait()
            if not (until and os.path.exists(until)):
                return {"response": reply.get("response"), "error": reply.get("error")}
        if operation == "help":
            return data(help=f"Help for '{path}'.", see_also=None, openapi={"openapi": "3.0.2", "paths": {}})
        while operation in ("read", "update") and "wait_for" in body and not os.path.exists(body["wait_for"]):
            time.sleep(0.01)
        try:
            return self.respond(operation, path, body, request)
        except (RuntimeError, grpc.RpcError) as failure:
            return error("unknown", str(failure))

    @classmethod
    def serve(cls):
        def handle(name, instance_id, arguments):
            request = arguments.get("request", {})
            # Vault calls `Cleanup` twice.
            is_routine = request.get("operation") == "rollback" or (name == "Cleanup" and instance_id not in cls.instances)
            if request.get("path") not in CONTROLS and not is_routine and len(Backend.calls) < 1000:
                Backend.calls.append({"call": name, **(request or arguments)})
            if name == "Setup":
                cls.instances[instance_id] = cls(plugin.dial(arguments.get("broker_id", 0)))
            elif name == "Type":
                return {"type": cls.TYPE}
            elif name == "SpecialPaths":
                return {"paths": cls.PATHS}
            elif name == "HandleRequest":
                return as_go_sends(cls.instances[instance_id].handle_request(request))
            elif name == "HandleExistenceCheck":
                exists = cls.instances[instance_id].exists(request.get("path", ""))
                return {"check_found": exists is not None, "exists": bool(exists)}
            elif name == "Cleanup" and instance_id in cls.instances:
                cls.instances.pop(instance_id).channel.close()
            return None

        plugin = Plugin(COOKIE, 5, BACKEND, handle)
        plugin.serve()
