"""Protocol Buffers as dictionaries, and the messages of Vault's plugin protocol by field number.

A message type is {number: (name, kind)}. A kind is `str`, `bytes`, `int`, `bool`, `Json` (a string that holds JSON), another message type,
`[kind]` (repeated) or `Map(kind)` (keyed by strings). Absent fields are absent keys. An unknown field is decoded as hexadecimal under "#NUMBER".
"""

import json
from collections import namedtuple

Map = namedtuple("Map", "value")
Json = object()


def varint(number):
    number, encoded = number % 2**64, bytearray()
    while number > 127:
        encoded.append(number & 127 | 128)
        number >>= 7
    return bytes([*encoded, number])


def read_varint(data, at):
    number = shift = 0
    while data[at] & 128:
        number, shift, at = number | (data[at] & 127) << shift, shift + 7, at + 1
    number |= data[at] << shift
    return number - 2**64 * (number >= 2**63), at + 1


def encode_field(number, kind, value):
    if isinstance(kind, list):
        return b"".join(encode_field(number, kind[0], item) for item in value)
    if isinstance(kind, Map):
        return b"".join(encode_field(number, map_entry(kind), {"key": key, "value": item}) for key, item in value.items())
    if kind in (int, bool):
        return varint(number << 3) + varint(value)
    if kind is Json and not isinstance(value, str):
        value = json.dumps(value)
    body = encode(kind, value) if isinstance(kind, dict) else value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(body)) + body


def map_entry(kind):
    return {1: ("key", str), 2: ("value", kind.value)}


def encode(message_type, message):
    """A `Json` field that is given a string sends it unchanged."""
    fields = {name: (number, kind) for number, (name, kind) in message_type.items()}
    return b"".join(encode_field(*fields[name], value) for name, value in message.items() if value is not None)


def decode_value(kind, value):
    if isinstance(kind, dict):
        return decode(kind, value)
    if kind is Json:
        return json.loads(value) if value else ""
    return value.decode() if kind is str else kind(value)


def decode(message_type, data):
    message, at = {}, 0
    while at < len(data):
        tag, at = read_varint(data, at)
        value, at = read_varint(data, at) if tag & 7 in (0, 2) else ({1: 8, 5: 4}[tag & 7], at)
        if tag & 7:
            value, at = data[at : at + value], at + value
        name, kind = message_type.get(tag >> 3, (f"#{tag >> 3}", bytes.hex if tag & 7 else int))
        if isinstance(kind, list):
            message.setdefault(name, []).append(decode_value(kind[0], value))
        elif isinstance(kind, Map):
            entry = decode(map_entry(kind), value)
            message.setdefault(name, {})[entry.get("key", "")] = entry.get("value", "")
        else:
            message[name] = decode_value(kind, value)
    return message


def numbered(**fields):
    """A message type whose fields are numbered from 1. A field that is None is left out."""
    return {number: field for number, field in enumerate(fields.items(), 1) if field[1] is not None}


SECOND = 10**9
EMPTY = {}
TIME = numbered(seconds=int, nanos=int)
STRINGS = Map(str)
HEADERS = Map(numbered(values=[str]))
ERROR = numbered(type=int, message=str, code=int)
ERROR_TYPES = ["unknown", "user", "internal", "coded", "bad request", "operation", "path", "invalid", "denied", "pending", "unrecoverable"]
LEASE = numbered(ttl=int, renewable=bool, increment=int, issue_time=TIME, max_ttl=int)
SECRET = numbered(lease=LEASE, internal_data=Json, lease_id=str)
ALIAS = numbered(mount_type=str, mount_accessor=str, name=str, metadata=STRINGS, id=str, namespace_id=str, custom_metadata=STRINGS, local=bool)
ENTITY = numbered(id=str, name=str, aliases=[ALIAS], metadata=STRINGS, disabled=bool, namespace_id=str)
GROUP = numbered(id=str, name=str, metadata=STRINGS, namespace_id=str)
AUTH = numbered(
    lease=LEASE, internal_data=Json, display_name=str, policies=[str], metadata=STRINGS, client_token=str, accessor=str, period=int, num_uses=int,
    entity_id=str, alias=ALIAS, group_aliases=[ALIAS], bound_cidrs=[str], token_policies=[str], identity_policies=[str], explicit_max_ttl=int,
    token_type=int, no_default_policy=bool,
)  # fmt: skip
CHAIN = numbered(certificates=[numbered(der=bytes)])
TLS_STATE = numbered(
    version=int, handshake_complete=bool, resumed=bool, cipher_suite=int, protocol=str, mutual=bool, server_name=str, peer_certificates=CHAIN,
    verified_chains=[CHAIN],
)  # fmt: skip
REQUEST = numbered(
    id=str, replication_cluster=str, operation=str, path=str, data=Json, secret=SECRET, auth=AUTH, headers=HEADERS, client_token=str,
    client_token_accessor=str, display_name=str, mount_point=str, mount_type=str, mount_accessor=str,
    wrap_info=numbered(ttl=int, format=str, seal_wrap=bool), remaining_uses=int, entity_id=str, policy_override=bool, unauthenticated=bool,
    connection=numbered(remote_addr=str, tls=TLS_STATE, remote_port=int),
)  # fmt: skip
WRAP_INFO = numbered(
    ttl=int, token=str, accessor=str, creation_time=TIME, wrapped_accessor=str, wrapped_entity_id=str, format=str, creation_path=str, seal_wrap=bool
)
RESPONSE = numbered(secret=SECRET, auth=AUTH, data=Json, redirect=str, warnings=[str], wrap_info=WRAP_INFO, headers=HEADERS)
REQUEST_ARGUMENTS = numbered(storage_id=int, request=REQUEST)
CONNECTION = numbered(service_id=int, network=str, address=str)
ENTRY = numbered(key=str, value=bytes, seal_wrap=bool)
KEY, KEYS, FAILURE, FLAG = numbered(key=str), numbered(keys=[str], error=str), numbered(error=str), numbered(value=bool)

# Each method has the type of its arguments and that of its reply.
BACKEND = {
    "/pb.Backend/Setup": (numbered(broker_id=int, config=STRINGS, backend_uuid=str), FAILURE),
    "/pb.Backend/Initialize": (EMPTY, numbered(error=ERROR)),
    "/pb.Backend/Type": (EMPTY, numbered(type=int)),
    "/pb.Backend/SpecialPaths": (EMPTY, numbered(paths=numbered(root=[str], unauthenticated=[str], local_storage=[str], seal_wrap_storage=[str]))),
    "/pb.Backend/HandleExistenceCheck": (REQUEST_ARGUMENTS, numbered(check_found=bool, exists=bool, error=ERROR)),
    "/pb.Backend/HandleRequest": (REQUEST_ARGUMENTS, numbered(response=RESPONSE, error=ERROR)),
    "/pb.Backend/InvalidateKey": (KEY, EMPTY),
    "/pb.Backend/Cleanup": (EMPTY, EMPTY),
}
HOST = {
    "Storage/List": (numbered(prefix=str), KEYS),
    "Storage/ListPage": (numbered(prefix=str, after=str, limit=int), KEYS),
    "Storage/Get": (KEY, numbered(entry=ENTRY, error=str)),
    "Storage/Put": (numbered(entry=ENTRY), FAILURE),
    "Storage/Delete": (KEY, FAILURE),
    "Storage/IsTransactional": (EMPTY, FLAG),
    "SystemView/DefaultLeaseTTL": (EMPTY, numbered(ttl=int)),
    "SystemView/MaxLeaseTTL": (EMPTY, numbered(ttl=int)),
    "SystemView/Tainted": (EMPTY, FLAG),
    "SystemView/CachingDisabled": (EMPTY, FLAG),
    "SystemView/ReplicationState": (EMPTY, numbered(state=int)),
    "SystemView/ResponseWrapData": (numbered(data=Json, ttl=int, jwt=bool), numbered(wrap_info=WRAP_INFO, error=str)),
    "SystemView/MlockEnabled": (EMPTY, FLAG),
    "SystemView/LocalMount": (EMPTY, FLAG),
    "SystemView/EntityInfo": (numbered(entity_id=str), numbered(entity=ENTITY, error=str)),
    "SystemView/GroupsForEntity": (numbered(entity_id=str), numbered(groups=[GROUP], error=str)),
    "SystemView/PluginEnv": (EMPTY, numbered(environment=numbered(version=str, prerelease=str, metadata=str), error=str)),
    "SystemView/GeneratePasswordFromPolicy": (numbered(policy_name=str), numbered(password=str)),
    "SystemView/ClusterInfo": (EMPTY, numbered(cluster_name=str, cluster_id=str, error=str)),
}
