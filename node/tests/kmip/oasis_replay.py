"""Sends the requests of a test case, and compares each response with the case's, item by item.

Every tag, type and value must be equal and in the same order, with these exceptions:

| What may vary | Why | What is checked instead |
|---|---|---|
| Identifiers | The server chooses them | They stay the same, and differ between objects |
| Dates given as `$NOW` | They depend on the run | They fall within the run |
| Generated key material | It is random | Its length; it stays the same, and differs between objects |
| Its digest, and its wrapped form | They follow from the material | They are recomputed from what Get returns |
| Data, if the key or the IV is random | The same | It is recomputed with another library |
| The order of attributes | The specification gives none | Each is compared with the one of its name |
| An Attribute Index of 0 | It is the default, and PyKMIP's tests need it for names | Any other index is a difference |
| Further attributes in a list of all | The server sets them itself | Only `DEFAULT_ATTRIBUTES` may be added |
| Random Number Generator | It describes the server's own | It names an algorithm |
| The lists of Query | They describe the server | They have all that the case lists, except `NOT_IMPLEMENTED` |
| `VENDOR_FIELDS` | Their content is the vendor's | They are present, with the right type |
"""

import hashlib
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from cryptography.hazmat.primitives import keywrap, padding
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from kmip.core.enums import BlockCipherMode, CryptographicAlgorithm, ObjectType, Operation, PaddingMethod, ResultReason, Tags, Types
from kmip_client import Connection, key_block
from oasis_cases import Exchange, Now, Variable
from ttlv import Item, encode, item

VENDOR_FIELDS = {Tags.RESULT_MESSAGE, Tags.VENDOR_IDENTIFICATION, Tags.SERVER_INFORMATION}
# KMIP 1.4 gives every object these. TL-M-3 expects them from Get Attribute List, but not from Get Attributes.
DEFAULT_ATTRIBUTES = {"Always Sensitive", "Extractable", "Never Extractable", "Sensitive"}
# The server of the cases lists these in Query. No case uses them, and templates are deprecated since KMIP 1.3.
NOT_IMPLEMENTED = [item(Tags.OPERATION, Operation.CHECK), item(Tags.OBJECT_TYPE, ObjectType.TEMPLATE)]
IDENTIFIERS = {Tags.UNIQUE_IDENTIFIER, Tags.PRIVATE_KEY_UNIQUE_IDENTIFIER, Tags.PUBLIC_KEY_UNIQUE_IDENTIFIER}
TRIPLE_DES_BYTES = 24


@dataclass(frozen=True)
class Mismatch:
    """An exchange whose response differs from the case's."""

    request: Item
    response: Item
    differences: list[str]

    def reason(self) -> ResultReason | None:
        code = self.response.get(Tags.BATCH_ITEM, Tags.RESULT_REASON)
        return code and ResultReason(code)


class Replay:
    """Keeps its variables from one case to the next, because some cases use the object of the one before."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.started = int(time.time())
        self.variables: dict[str, Any] = {}
        # The objects that the server has generated, with their material once it has returned that.
        self.generated: dict[str, bytes | None] = {}

    def run(self, case: list[Exchange]) -> list[Mismatch]:
        """Continues after a mismatch, except with requests that need a value which the server has not returned."""
        mismatches: list[Mismatch] = []
        for exchange in case:
            try:
                request = self.substitute(exchange.request)
            except KeyError:
                if not mismatches:
                    raise
                continue
            response = without(self.connection.exchange(request), item(Tags.ATTRIBUTE_INDEX, 0))
            if differences := list(self.compare(self.permit_variations(request, exchange.response, response), response, "")):
                mismatches.append(Mismatch(request, response, differences))
        return mismatches

    def substitute(self, tree: Item) -> Item:
        match tree.value:
            case list(children):
                return replace(tree, value=[self.substitute(child) for child in children])
            case Variable(name):
                return replace(tree, value=self.variables[name])
            case Now(offset):
                return replace(tree, value=int(time.time()) + offset)
        return tree

    def compare(self, expected: Item, actual: Item, parent: str) -> Iterator[str]:
        path = f"{parent}/{expected.tag.name}"
        if (expected.tag, expected.type) != (actual.tag, actual.type):
            yield f"{path}: expected {expected.type.name} {expected}, got {actual.type.name} {actual}"
        elif expected.tag in VENDOR_FIELDS:
            return
        elif expected.type != Types.STRUCTURE:
            if not self.matches(expected.value, actual.value):
                yield f"{path}: expected {expected}, got {actual}"
        elif len(expected.value) != len(actual.value):
            yield f"{path}: expected {expected}, got {actual}"
        else:
            for children in zip(expected.value, actual.value, strict=True):
                yield from self.compare(*children, path)

    def matches(self, expected: object, actual: Any) -> bool:
        match expected:
            case Now(offset):
                return bool(self.started <= actual - offset <= time.time())
            case Variable(name) if name in self.variables:
                return bool(self.variables[name] == actual)
            case Variable(name):
                is_new = actual not in self.variables.values()
                self.variables[name] = actual
                return is_new
        return bool(expected == actual)

    def permit_variations(self, request: Item, expected: Item, actual: Item) -> Item:
        """Returns the response that the case's server would have given with this server's random values."""
        batch = expected.all(Tags.BATCH_ITEM)
        for index, (asked, wanted, got) in enumerate(zip(request.all(Tags.BATCH_ITEM), batch, actual.all(Tags.BATCH_ITEM), strict=False)):
            fields, wanted_payload, payload = asked.find(Tags.REQUEST_PAYLOAD), wanted.find(Tags.RESPONSE_PAYLOAD), got.find(Tags.RESPONSE_PAYLOAD)
            if fields and wanted_payload and payload:
                adapted = self.adapt_payload(Operation(asked.get(Tags.OPERATION)), fields, wanted_payload, payload)
                batch[index] = replace_item(wanted, wanted_payload, adapted)
        return replace(expected, value=[*expected.all(Tags.RESPONSE_HEADER), *batch])

    def adapt_payload(self, operation: Operation, request: Item, expected: Item, actual: Item) -> Item:
        match operation:
            case Operation.CREATE | Operation.CREATE_KEY_PAIR:
                self.generated |= {field.value: None for field in actual.value if field.tag in IDENTIFIERS}
            case Operation.QUERY:
                return adapt_query(expected, actual)
            case Operation.GET_ATTRIBUTE_LIST:
                return in_order_of(expected, actual, set())
            case Operation.GET_ATTRIBUTES:
                return self.adapt_attributes(request, expected, actual)
            case Operation.GET if actual.get(Tags.UNIQUE_IDENTIFIER) in self.generated:
                return self.adapt_generated_key(request, expected, actual)
            case Operation.ENCRYPT | Operation.DECRYPT:
                return self.adapt_data(operation, request, expected, actual)
        return expected

    def adapt_attributes(self, request: Item, expected: Item, actual: Item) -> Item:
        identifier = actual.get(Tags.UNIQUE_IDENTIFIER)
        if (digest := attribute_value(expected, "Digest")) and identifier in self.generated:
            material = self.connection.key_material(identifier)
            expected = replace_item(expected, digest, with_value(digest, Tags.DIGEST_VALUE, hashlib.sha256(material).digest()))
        generator, own = (attribute_value(payload, "Random Number Generator") for payload in (expected, actual))
        if generator and own and own.find(Tags.RNG_ALGORITHM):
            expected = replace_item(expected, generator, own)
        return in_order_of(expected, actual, set() if request.find(Tags.ATTRIBUTE_NAME) else DEFAULT_ATTRIBUTES)

    def adapt_generated_key(self, request: Item, expected: Item, actual: Item) -> Item:
        identifier, wanted_block, block = actual.get(Tags.UNIQUE_IDENTIFIER), key_block(expected), key_block(actual)
        if not (wanted_block and block):
            return expected
        if wrapping_key := request.get(Tags.KEY_WRAPPING_SPECIFICATION, Tags.ENCRYPTION_KEY_INFORMATION, Tags.UNIQUE_IDENTIFIER):
            key_value = item(Tags.KEY_VALUE, [item(Tags.KEY_MATERIAL, self.connection.key_material(identifier))])
            return with_value(expected, Tags.KEY_VALUE, keywrap.aes_key_wrap(self.connection.key_material(wrapping_key), encode(key_value)))
        material = block.get(Tags.KEY_VALUE, Tags.KEY_MATERIAL)
        is_triple_des = wanted_block.get(Tags.CRYPTOGRAPHIC_ALGORITHM) == CryptographicAlgorithm.TRIPLE_DES.value
        length = TRIPLE_DES_BYTES if is_triple_des else wanted_block.get(Tags.CRYPTOGRAPHIC_LENGTH) // 8
        if not self.generated[identifier] and len(material) == length and material not in self.generated.values():
            self.generated[identifier] = material
        return with_value(expected, Tags.KEY_MATERIAL, self.generated[identifier] or f"{length} bytes that no other key has")

    def adapt_data(self, operation: Operation, request: Item, expected: Item, actual: Item) -> Item:
        identifier, random_iv = request.get(Tags.UNIQUE_IDENTIFIER), expected.find(Tags.IV_COUNTER_NONCE) and actual.get(Tags.IV_COUNTER_NONCE)
        if identifier not in self.generated and not random_iv:
            return expected
        parameters = request.find(Tags.CRYPTOGRAPHIC_PARAMETERS) or self.stored_parameters(identifier)
        key, iv = self.connection.key_material(identifier), random_iv or request.get(Tags.IV_COUNTER_NONCE)
        data = run_cipher(operation, key, parameters, iv, request.get(Tags.DATA))
        if random_iv:
            # CS-BC-M-13 uses these two variables, although its response has example values in their place.
            self.variables |= {"$DATA_0": data, "$IV_COUNTER_NONCE": random_iv}
            expected = with_value(expected, Tags.IV_COUNTER_NONCE, random_iv)
        return with_value(expected, Tags.DATA, data)

    def stored_parameters(self, identifier: str) -> Item:
        name = "Cryptographic Parameters"
        payload = self.connection.call(Operation.GET_ATTRIBUTES, [item(Tags.UNIQUE_IDENTIFIER, identifier), item(Tags.ATTRIBUTE_NAME, name)])
        parameters = attribute_value(payload, name)
        assert parameters, f"object {identifier} has no {name}"
        return parameters


def adapt_query(expected: Item, actual: Item) -> Item:
    required = [field for field in expected.value if field not in NOT_IMPLEMENTED]
    lists = (Tags.OPERATION, Tags.OBJECT_TYPE)
    missing = [field for field in required if field.tag in lists and field not in actual.value]
    listed = [field for tag in lists for field in actual.all(tag)]
    return replace(expected, value=[*missing, *listed, *(field for field in required if field.tag not in lists)])


def attribute_name(field: Item) -> str | None:
    name = field if field.tag == Tags.ATTRIBUTE_NAME else field.find(Tags.ATTRIBUTE_NAME)
    return str(name.value) if name else None


def attribute_value(payload: Item, name: str) -> Item | None:
    return next((field.find(Tags.ATTRIBUTE_VALUE) for field in payload.all(Tags.ATTRIBUTE) if attribute_name(field) == name), None)


def in_order_of(expected: Item, actual: Item, may_add: set[str]) -> Item:
    """Gives the expected attributes the actual order, and adds those of `may_add` that only `actual` has."""
    order = [attribute_name(field) for field in actual.value]
    only_actual = may_add - {attribute_name(field) for field in expected.value}
    fields = expected.value + [field for field in actual.value if attribute_name(field) in only_actual]
    # The identifier, which has no name, stays first.
    position = {name: index for index, name in enumerate(order) if name}
    return replace(expected, value=sorted(fields, key=lambda field: position.get(attribute_name(field) or "", -1)))


def replace_item(tree: Item, old: Item, new: Item) -> Item:
    if tree == old:
        return new
    return replace(tree, value=[replace_item(child, old, new) for child in tree.value]) if isinstance(tree.value, list) else tree


def without(tree: Item, unwanted: Item) -> Item:
    return replace(tree, value=[without(child, unwanted) for child in tree.value if child != unwanted]) if isinstance(tree.value, list) else tree


def with_value(tree: Item, tag: Tags, value: object) -> Item:
    """Sets the value of every item with that tag."""
    if tree.tag == tag:
        return replace(tree, value=value)
    return replace(tree, value=[with_value(child, tag, value) for child in tree.value]) if isinstance(tree.value, list) else tree


def run_cipher(operation: Operation, key: bytes, parameters: Item, iv: bytes, data: bytes) -> bytes:
    """AES in the two modes that the cases use with random values, apart from GCM with a short tag."""
    mode = modes.ECB() if parameters.get(Tags.BLOCK_CIPHER_MODE) == BlockCipherMode.ECB.value else modes.CBC(iv)
    cipher, pkcs7 = Cipher(algorithms.AES(key), mode), padding.PKCS7(128)
    is_padded = parameters.get(Tags.PADDING_METHOD) == PaddingMethod.PKCS5.value
    steps: list[Any]
    if operation == Operation.ENCRYPT:
        steps = [pkcs7.padder(), cipher.encryptor()] if is_padded else [cipher.encryptor()]
    else:
        steps = [cipher.decryptor(), pkcs7.unpadder()] if is_padded else [cipher.decryptor()]
    for step in steps:
        data = step.update(data) + step.finalize()
    return data
