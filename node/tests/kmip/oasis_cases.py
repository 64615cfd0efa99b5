"""Reads a test case of OASIS, which is a list of requests and responses in KMIP's XML encoding.

Source: KMIP Profiles 1.4, section 5.4.
"""

import re
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from xml.etree import ElementTree

from kmip.core import enums
from kmip.core.enums import Tags, Types
from ttlv import Item

# PyKMIP's names, where they differ from the specification's in more than case and punctuation.
PYKMIP_MEMBERS = {"des3": "tripledes", "opaqueobject": "opaquedata"}


@dataclass(frozen=True)
class Variable:
    """Such as `$UNIQUE_IDENTIFIER_0`: the value that the server has returned in its place."""

    name: str


@dataclass(frozen=True)
class Now:
    """`$NOW`, or `$NOW-3600` for an hour ago."""

    offset_seconds: int


@dataclass(frozen=True)
class Exchange:
    """Values in both messages may be a `Variable` or `Now`."""

    request: Item
    response: Item


def read_case(path: Path) -> list[Exchange]:
    messages = [parse_element(element) for element in ElementTree.parse(path).getroot()]
    return [Exchange(request, response) for request, response in zip(messages[::2], messages[1::2], strict=True)]


def normalize(name: str) -> str:
    return re.sub(r"[^a-z0-9]", "", name.lower())


TAGS = {normalize(tag.name): tag for tag in Tags}
TYPES = {normalize(kind.name): kind for kind in Types}
ENUMERATIONS = {normalize(name): value for name, value in vars(enums).items() if hasattr(value, "__members__")}


def parse_element(element: ElementTree.Element, attribute_name: str = "") -> Item:
    tag, kind = TAGS[normalize(element.tag)], TYPES[normalize(element.get("type", "Structure"))]
    if kind == Types.STRUCTURE:
        name = element.find("AttributeName")
        return Item(tag, kind, [parse_element(child, "" if name is None else name.attrib["value"]) for child in element])
    return Item(tag, kind, parse_value(element.attrib["value"], kind, attribute_name if tag == Tags.ATTRIBUTE_VALUE else element.tag))


def parse_value(text: str, kind: Types, enumeration: str) -> object:
    if text.startswith("$NOW"):
        return Now(int(text.removeprefix("$NOW") or 0))
    if text.startswith("$"):
        return Variable(text)
    match kind:
        case Types.TEXT_STRING:
            return text
        case Types.BYTE_STRING | Types.BIG_INTEGER:
            return bytes.fromhex(text)
        case Types.BOOLEAN:
            return text == "true"
        case Types.DATE_TIME:
            return int(datetime.fromisoformat(text).timestamp())
        case _:
            # A mask names each of its bits.
            return sum(parse_number(word, enumeration) for word in text.split())


def parse_number(word: str, enumeration: str) -> int:
    if re.fullmatch(r"0x[0-9a-fA-F]+|-?\d+", word):
        return int(word, 0)
    members = {normalize(name): member.value for name, member in ENUMERATIONS[normalize(enumeration)].__members__.items()}
    return int(members[PYKMIP_MEMBERS.get(normalize(word), normalize(word))])
