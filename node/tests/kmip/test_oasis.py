"""The 44 mandatory test cases of KMIP Profiles 1.4 for the profiles that Strongroom serves, from the directory STRONGROOM_TEST_OASIS_CASES.

The files are OASIS's copyright, so they are not in this repository.
"""

import os
from pathlib import Path

import pytest
from key_server import key_server
from kmip.core.enums import ResultReason, Tags
from kmip_client import Connection
from oasis_cases import read_case
from oasis_replay import Replay

CASES_PER_PROFILE = {"AKLC-M": 3, "AX-M": 2, "CS-BC-M": 14, "OMOS-M": 1, "SASED-M": 3, "SKFF-M": 12, "SKLC-M": 3, "TL-M": 3}
PASSING = [f"{profile}-{number}" for profile, count in CASES_PER_PROFILE.items() for number in range(1, count + 1)]
# The server's GCM has only 12-byte IVs and 16-byte tags.
FAILING = {
    "CS-BC-M-GCM-1": "needs a tag of 12 bytes",
    "CS-BC-M-GCM-2": "needs tags of 12 to 15 bytes, and IVs of 8 and 60 bytes",
    "CS-BC-M-GCM-3": "needs an IV of 8 bytes, and streaming",
}
# These use the object that another case leaves behind.
PREDECESSORS = {"SASED-M-3": "SASED-M-2", "TL-M-3": "TL-M-2"}


@pytest.fixture(scope="module")
def cases():
    return Path(os.environ.get("STRONGROOM_TEST_OASIS_CASES") or pytest.skip("needs the directory of the cases in STRONGROOM_TEST_OASIS_CASES"))


@pytest.fixture(scope="module")
def server(cases, tmp_path_factory):
    with key_server(tmp_path_factory.mktemp("node")) as started:
        yield started


def replay(server, cases, name):
    """Each case has a scope of its own."""
    with Connection(server.kmip_port, server.create_scope(name.lower())) as connection:
        session = Replay(connection)
        return [mismatch for case in (PREDECESSORS.get(name), name) if case for mismatch in session.run(read_case(cases / f"{case}-14.xml"))]


def describe(mismatches):
    return "\n".join(f"{mismatch.request.find(Tags.BATCH_ITEM)}\n  " + "\n  ".join(mismatch.differences) for mismatch in mismatches)


def has_unsupported_lengths(request):
    payload = request.find(Tags.BATCH_ITEM, Tags.REQUEST_PAYLOAD)
    tag_length, iv = payload.get(Tags.CRYPTOGRAPHIC_PARAMETERS, Tags.TAG_LENGTH), payload.get(Tags.IV_COUNTER_NONCE)
    return tag_length not in (None, 16) or (iv is not None and len(iv) != 12)


@pytest.mark.parametrize("name", PASSING)
def test_the_case_passes(server, cases, name):
    if mismatches := replay(server, cases, name):
        pytest.fail(describe(mismatches), pytrace=False)


@pytest.mark.parametrize("name", FAILING)
def test_the_case_fails_only_by_refusing_other_gcm_lengths(server, cases, name):
    mismatches = replay(server, cases, name)
    assert mismatches, f"{name} passes, so it no longer belongs in FAILING"
    refused = [mismatch for mismatch in mismatches if has_unsupported_lengths(mismatch.request) and mismatch.reason() == ResultReason.FEATURE_NOT_SUPPORTED]
    if others := [mismatch for mismatch in mismatches if mismatch not in refused]:
        pytest.fail(describe(others), pytrace=False)
