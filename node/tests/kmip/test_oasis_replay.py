"""The replay of OASIS's cases must notice each kind of wrong response. These tests need neither the cases nor a server."""

import hashlib
import time
from types import SimpleNamespace

import pytest
from kmip.core.enums import CryptographicAlgorithm, Operation, ResultStatus, Tags, Types
from kmip_client import attribute
from oasis_cases import Exchange, Now, Variable
from oasis_replay import Replay
from ttlv import Item, decode, encode, item

# The key and a block of FIPS 197, appendix C.1.
KEY, PLAINTEXT, CIPHERTEXT = bytes(range(16)), bytes.fromhex("00112233445566778899aabbccddeeff"), bytes.fromhex("69c4e0d86a7b0430d8cdb78070b4c55a")
EXAMPLE = b"an example value"
ID = item(Tags.UNIQUE_IDENTIFIER, "generated")
ID_VARIABLE = Item(Tags.UNIQUE_IDENTIFIER, Types.TEXT_STRING, Variable("$UNIQUE_IDENTIFIER_0"))
REGISTERED = item(Tags.UNIQUE_IDENTIFIER, "registered")
ECB = item(Tags.CRYPTOGRAPHIC_PARAMETERS, [Item(Tags.BLOCK_CIPHER_MODE, Types.ENUMERATION, 2)])
GROUP, LABEL = attribute("Object Group", "group"), attribute("x-label", "label")


def message(tag, operation, *fields):
    return item(tag, [item(Tags.BATCH_ITEM, [item(Tags.OPERATION, operation), *fields])])


def response(operation, fields):
    return message(Tags.RESPONSE_MESSAGE, operation, item(Tags.RESULT_STATUS, ResultStatus.SUCCESS), item(Tags.RESPONSE_PAYLOAD, fields))


def accepts(*steps):
    """After a Create. A step has an operation, and the fields of its request, of the case's response and of the server's."""
    steps = [(Operation.CREATE, [], [ID_VARIABLE], [ID]), *steps]
    responses = iter([response(operation, actual) for operation, _, _, actual in steps])
    server = SimpleNamespace(exchange=lambda _: next(responses), key_material=lambda _: KEY)
    case = [Exchange(message(Tags.REQUEST_MESSAGE, op, item(Tags.REQUEST_PAYLOAD, asked)), response(op, expected)) for op, asked, expected, _ in steps]
    return not Replay(server).run(case)


def get(identifier, expected, actual):
    def fields(material):
        value = item(Tags.KEY_VALUE, [item(Tags.KEY_MATERIAL, material)])
        block = [value, item(Tags.CRYPTOGRAPHIC_ALGORITHM, CryptographicAlgorithm.AES), item(Tags.CRYPTOGRAPHIC_LENGTH, 128)]
        return [identifier, item(Tags.SYMMETRIC_KEY, [item(Tags.KEY_BLOCK, block)])]

    return Operation.GET, [identifier], fields(expected), fields(actual)


def attributes(expected, actual, identifier=ID):
    return Operation.GET_ATTRIBUTES, [ID_VARIABLE], [ID_VARIABLE, *expected], [identifier, *actual]


def digest(value):
    return attribute("Digest", [item(Tags.DIGEST_VALUE, value)])


def date(value):
    return attribute("Initial Date", Item(Tags.ATTRIBUTE_VALUE, Types.DATE_TIME, value))


def encrypt(actual):
    return Operation.ENCRYPT, [ID_VARIABLE, ECB, item(Tags.DATA, PLAINTEXT)], [ID, item(Tags.DATA, EXAMPLE)], [ID, item(Tags.DATA, actual)]


def query(expected, actual):
    return Operation.QUERY, [], *([item(Tags.OPERATION, operation) for operation in listed] for listed in (expected, actual))


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        pytest.param(get(REGISTERED, EXAMPLE, EXAMPLE), get(REGISTERED, EXAMPLE, KEY), id="registered material"),
        pytest.param(get(ID, EXAMPLE, KEY), get(ID, EXAMPLE, KEY[1:]), id="length of generated material"),
        pytest.param(attributes([digest(EXAMPLE)], [digest(hashlib.sha256(KEY).digest())]), attributes([digest(EXAMPLE)], [digest(EXAMPLE)]), id="digest"),
        pytest.param(encrypt(CIPHERTEXT), encrypt(EXAMPLE), id="ciphertext"),
        pytest.param(attributes([], []), attributes([], [], REGISTERED), id="identifier"),
        pytest.param(attributes([GROUP, LABEL], [LABEL, GROUP]), attributes([GROUP, LABEL], [LABEL]), id="missing attribute"),
        pytest.param(attributes([GROUP], [GROUP, attribute("Sensitive", False)]), attributes([GROUP], [GROUP, LABEL]), id="further attribute"),
        pytest.param(attributes([LABEL], [LABEL]), attributes([LABEL], [attribute("x-label", "other")]), id="value of an attribute"),
        pytest.param(attributes([attribute("x-n", 1)], [attribute("x-n", 1)]), attributes([attribute("x-n", 1)], [attribute("x-n", True)]), id="type"),
        pytest.param(query([Operation.GET, Operation.CHECK], [Operation.CREATE, Operation.GET]), query([Operation.GET], [Operation.CREATE]), id="query"),
    ],
)
def test_a_wrong_response_is_noticed(right, wrong):
    assert (accepts(right), accepts(wrong)) == (True, False)


def test_generated_material_must_stay_the_same():
    assert accepts(get(ID, EXAMPLE, KEY), get(ID, EXAMPLE, KEY))
    assert not accepts(get(ID, EXAMPLE, KEY), get(ID, EXAMPLE, PLAINTEXT))


def test_a_date_must_fall_within_the_run(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1000.5)
    assert [accepts(attributes([date(Now(0))], [date(actual)])) for actual in (999, 1000, 1001)] == [False, True, False]


def test_wrong_padding_is_noticed():
    encoded = encode(ID)
    assert decode(encoded) == ID
    with pytest.raises(ValueError, match="padding"):
        decode(encoded[:-1] + b"\1")
