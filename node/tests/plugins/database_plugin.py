"""A database plugin, protocol dbplugin.v5. It returns the connection details as it gets them, with the credential types that it supports.

Its "database" is the HTTP server at TEST_DATABASE_URL, if its catalog entry sets that. It posts each call there as JSON, with `method`, `instance`
and `pid`, and with the instance's `login`. The response is merged into its reply, or becomes its error if it has `error`.
"""

import json
import os
import struct
import urllib.request
import uuid

from go_plugin import Plugin
from wire import EMPTY, TIME, Map, decode, encode, numbered

# google.protobuf.Struct and its parts, which contain each other, so each level is decoded by itself.
VALUE = numbered(null=int, number=bytes, text=str, flag=bool, object=bytes, list=bytes)
STRUCT, LIST = numbered(fields=Map(bytes)), numbered(values=[bytes])
STATEMENTS = numbered(commands=[str])
CREDENTIAL = numbered(value=str, statements=STATEMENTS)
NEW_USER = numbered(
    names=numbered(display_name=str, role_name=str), password=str, expiration=TIME, statements=STATEMENTS, rollback_statements=STATEMENTS,
    credential_type=int, public_key=str,
)  # fmt: skip
UPDATE_USER = numbered(username=str, password=CREDENTIAL, expiration=numbered(time=TIME, statements=STATEMENTS), public_key=CREDENTIAL, credential_type=int)
METHODS = {
    "Initialize": (numbered(config=bytes, verify_connection=bool), numbered(config=bytes)),
    "NewUser": (NEW_USER, numbered(username=str)),
    "UpdateUser": (UPDATE_USER, EMPTY),
    "DeleteUser": (numbered(username=str, statements=STATEMENTS), EMPTY),
    "Type": (EMPTY, numbered(type=str)),
    "Close": (EMPTY, EMPTY),
}
DOUBLE_TAG = b"\x11"
logins = {}


def decode_struct(data):
    return {name: decode_json(value) for name, value in decode(STRUCT, data).get("fields", {}).items()}


def decode_json(data):
    ((kind, value),) = decode(VALUE, data).items()
    match kind:
        case "null":
            return None
        case "number":
            return struct.unpack("<d", value)[0]
        case "object":
            return decode_struct(value)
        case "list":
            return [decode_json(item) for item in decode(LIST, value).get("values", [])]
    return value


def encode_struct(fields):
    return encode(STRUCT, {"fields": {name: encode_json(value) for name, value in fields.items()}})


def encode_json(value):
    match value:
        case None:
            return encode(VALUE, {"null": 0})
        case bool():
            return encode(VALUE, {"flag": value})
        case int() | float():
            return DOUBLE_TAG + struct.pack("<d", value)
        case dict():
            return encode(VALUE, {"object": encode_struct(value)})
        case list():
            return encode(VALUE, {"list": encode(LIST, {"values": map(encode_json, value)})})
    return encode(VALUE, {"text": value})


def ask_database(call):
    if not (url := os.environ.get("TEST_DATABASE_URL")):
        return {}
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, json.dumps(call).encode()) as response:
        reply = json.load(response)
    if "error" in reply:
        raise RuntimeError(reply["error"])
    return reply


def handle(method, instance, arguments):
    reply = {"Type": {"type": "test"}, "NewUser": {"username": f"v-{uuid.uuid4().hex}"}}.get(method, {})
    if method == "Initialize":
        config = arguments["config"] = decode_struct(arguments.get("config", b""))
        logins[instance] = [config.get("username"), config.get("password")]
        reply = {"config": encode_struct(config | {"supported_credential_types": ["password", "rsa_private_key"]})}
    return reply | ask_database({"method": method, "instance": instance, "pid": os.getpid(), "login": logins.get(instance), **arguments})


if __name__ == "__main__":
    methods = {f"/dbplugin.v5.Database/{name}": types for name, types in METHODS.items()}
    Plugin(("VAULT_DATABASE_PLUGIN", "926a0820-aea2-be28-51d6-83cdf00e8edb"), 6, methods, handle).serve()
