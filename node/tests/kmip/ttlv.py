"""KMIP messages as trees, and their binary encoding. It shares no code with the server, and takes only the names of constants from PyKMIP.

Source: KMIP Specification 1.4, section 9.1.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Any

from kmip.core.enums import Tags, Types

HEADER = struct.Struct(">II")
NUMBER_FORMATS = {
    Types.INTEGER: ">i",
    Types.LONG_INTEGER: ">q",
    Types.ENUMERATION: ">I",
    Types.BOOLEAN: ">Q",
    Types.DATE_TIME: ">q",
    Types.INTERVAL: ">I",
}
INFERRED_TYPES = {bool: Types.BOOLEAN, int: Types.INTEGER, str: Types.TEXT_STRING, bytes: Types.BYTE_STRING, list: Types.STRUCTURE}


@dataclass(frozen=True)
class Item:
    """The value of a structure is a list of items."""

    tag: Tags
    type: Types
    value: Any

    def all(self, tag: Tags) -> list["Item"]:
        return [child for child in self.value if child.tag == tag]

    def find(self, *path: Tags) -> "Item | None":
        """The first item at that path."""
        if not path:
            return self
        children = self.all(path[0]) if self.type == Types.STRUCTURE else []
        return children[0].find(*path[1:]) if children else None

    def get(self, *path: Tags) -> Any:
        """The value at that path, or None."""
        found = self.find(*path)
        return found and found.value

    def __str__(self) -> str:
        if self.type == Types.STRUCTURE:
            return f"{self.tag.name} {{{', '.join(map(str, self.value))}}}"
        return f"{self.tag.name} = {self.value.hex() if isinstance(self.value, bytes) else self.value}"


def item(tag: Tags, value: Enum | bool | int | str | bytes | list[Item]) -> Item:
    """Its type follows from that of the value."""
    return Item(tag, Types.ENUMERATION, value.value) if isinstance(value, Enum) else Item(tag, INFERRED_TYPES[type(value)], value)


def encode(tree: Item) -> bytes:
    if tree.type == Types.STRUCTURE:
        body = b"".join(map(encode, tree.value))
    elif tree.type in NUMBER_FORMATS:
        body = struct.pack(NUMBER_FORMATS[tree.type], tree.value)
    else:
        body = tree.value.encode() if tree.type == Types.TEXT_STRING else tree.value
    return HEADER.pack(tree.tag.value << 8 | tree.type.value, len(body)) + body + bytes(-len(body) % 8)


def decode(message: bytes) -> Item:
    """Raises ValueError unless the message is one item, with correct lengths and padding."""
    (tree,) = decode_items(message)
    if encode(tree) != message:
        raise ValueError("the message has a wrong length or padding")
    return tree


def decode_items(encoded: bytes) -> Iterator[Item]:
    offset = 0
    while offset < len(encoded):
        tag_and_type, length = HEADER.unpack_from(encoded, offset)
        tag, kind = Tags(tag_and_type >> 8), Types(tag_and_type & 0xFF)
        offset += HEADER.size
        body = encoded[offset : offset + length]
        offset += length + -length % 8
        if kind == Types.STRUCTURE:
            yield Item(tag, kind, list(decode_items(body)))
        elif kind in NUMBER_FORMATS:
            yield Item(tag, kind, *struct.unpack(NUMBER_FORMATS[kind], body))
        else:
            yield Item(tag, kind, body.decode() if kind == Types.TEXT_STRING else body)
