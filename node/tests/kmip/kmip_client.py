"""A KMIP 1.4 client for the tests and the benchmark. It never retries or reconnects, so it hides no failure."""

import functools
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Self

from kmip.core.enums import (
    CryptographicAlgorithm,
    CryptographicUsageMask,
    NameType,
    ObjectType,
    Operation,
    ResultReason,
    ResultStatus,
    Tags,
    Types,
)
from ttlv import HEADER, Item, decode, encode, item

MOUNT = "kmip"
VERSION = item(Tags.PROTOCOL_VERSION, [item(Tags.PROTOCOL_VERSION_MAJOR, 1), item(Tags.PROTOCOL_VERSION_MINOR, 4)])

# An operation with the fields of its payload.
Request = tuple[Operation, list[Item]]
# Sends a request with a method, a path below /v1/ and a body to the HTTP API.
HttpCall = Callable[[str, str, object], Any]


class OperationFailed(OSError):
    """The server has returned a KMIP error."""


@dataclass(frozen=True)
class Credential:
    """PEM files. The client's has its certificate and its key."""

    client: Path
    ca: Path

    @functools.cached_property
    def tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.client)
        return context


def enable_engine(call: HttpCall, **mount_config: object) -> None:
    call("POST", f"sys/mounts/{MOUNT}", {"type": "kmip", "config": mount_config})
    call("POST", f"{MOUNT}/config", {"server_hostnames": "localhost", "server_ips": "127.0.0.1"})


def create_scope(call: HttpCall, scope: str, directory: Path) -> Credential:
    """Returns a credential for all operations, whose files are in `directory`."""
    role = f"{MOUNT}/scope/{scope}/role/all"
    call("POST", f"{MOUNT}/scope/{scope}", {})
    call("POST", role, {"operation_all": True})
    issued = call("POST", f"{role}/credential/generate", {})["data"]
    credential = Credential(directory / f"{scope}.pem", directory / f"{scope}-ca.pem")
    credential.client.write_text(f"{issued['certificate']}\n{issued['private_key']}\n")
    credential.ca.write_text("\n".join(issued["ca_chain"]))
    return credential


def attribute(name: str, value: Enum | int | str | list[Item] | Item) -> Item:
    return item(Tags.ATTRIBUTE, [item(Tags.ATTRIBUTE_NAME, name), value if isinstance(value, Item) else item(Tags.ATTRIBUTE_VALUE, value)])


def name_attribute(name: str) -> Item:
    return attribute("Name", [item(Tags.NAME_VALUE, name), item(Tags.NAME_TYPE, NameType.UNINTERPRETED_TEXT_STRING)])


def create_request(name: str) -> Request:
    """For an AES-256 key that may encrypt and decrypt once it is active."""
    attributes = [
        attribute("Cryptographic Algorithm", CryptographicAlgorithm.AES),
        attribute("Cryptographic Length", 256),
        attribute("Cryptographic Usage Mask", CryptographicUsageMask.ENCRYPT.value | CryptographicUsageMask.DECRYPT.value),
        name_attribute(name),
    ]
    return Operation.CREATE, [item(Tags.OBJECT_TYPE, ObjectType.SYMMETRIC_KEY), item(Tags.TEMPLATE_ATTRIBUTE, attributes)]


def key_block(get_payload: Item) -> Item | None:
    return next(filter(None, (child.find(Tags.KEY_BLOCK) for child in get_payload.value)), None)


class Connection:
    """To a port on 127.0.0.1. A failed request raises OSError."""

    def __init__(self, port: int, credential: Credential) -> None:
        self.socket = credential.tls.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=90), server_hostname="127.0.0.1")
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        self.reader = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()

    def read(self, length: int) -> bytes:
        received = self.reader.read(length)
        if len(received) < length:
            raise ConnectionError("the server closed the connection")
        return received

    def exchange(self, message: Item) -> Item:
        self.socket.sendall(encode(message))
        header = self.read(HEADER.size)
        return decode(header + self.read(HEADER.unpack(header)[1]))

    def batch(self, requests: Sequence[Request]) -> list[Item]:
        """Sends one message, and returns the payloads of its response."""
        header = item(Tags.REQUEST_HEADER, [VERSION, Item(Tags.TIME_STAMP, Types.DATE_TIME, int(time.time())), item(Tags.BATCH_COUNT, len(requests))])
        batch_items = [
            item(Tags.BATCH_ITEM, [item(Tags.OPERATION, operation), item(Tags.UNIQUE_BATCH_ITEM_ID, index.to_bytes(4)), item(Tags.REQUEST_PAYLOAD, fields)])
            for index, (operation, fields) in enumerate(requests)
        ]
        results = self.exchange(item(Tags.REQUEST_MESSAGE, [header, *batch_items])).all(Tags.BATCH_ITEM)
        for result in results:
            if result.get(Tags.RESULT_STATUS) != ResultStatus.SUCCESS.value:
                raise OperationFailed(f"{ResultReason(result.get(Tags.RESULT_REASON)).name}: {result.get(Tags.RESULT_MESSAGE)}")
        payloads = [payload for result in results for payload in result.all(Tags.RESPONSE_PAYLOAD)]
        if len(payloads) != len(requests):
            raise OperationFailed(f"{len(requests)} requests got {len(payloads)} results")
        return payloads

    def call(self, operation: Operation, fields: list[Item]) -> Item:
        return self.batch([(operation, fields)])[0]

    def create(self, name: str) -> str:
        """Returns the identifier."""
        return str(self.call(*create_request(name)).get(Tags.UNIQUE_IDENTIFIER))

    def activate(self, identifier: str) -> None:
        self.call(Operation.ACTIVATE, [item(Tags.UNIQUE_IDENTIFIER, identifier)])

    def locate(self, name: str) -> list[str]:
        return [found.value for found in self.call(Operation.LOCATE, [name_attribute(name)]).all(Tags.UNIQUE_IDENTIFIER)]

    def key_material(self, identifier: str) -> bytes:
        block = key_block(self.call(Operation.GET, [item(Tags.UNIQUE_IDENTIFIER, identifier)]))
        if not block:
            raise OperationFailed(f"object {identifier} has no key block")
        return bytes(block.get(Tags.KEY_VALUE, Tags.KEY_MATERIAL))
