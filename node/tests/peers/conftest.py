"""The real binary, STRONGROOM_BIN, together with other programs: slapd, STRONGROOM_TEST_MOTO and STRONGROOM_TEST_BAO."""

import os

import pytest
from servers import dev_server


def pytest_configure(config):
    config.addinivalue_line("markers", "full_tier: slow or redundant, so `deploy/test peers-full` runs it, and `deploy/test peers` does not")
    config.addinivalue_line("markers", "samba: with full_tier, moves a test to `deploy/test samba`")
    config.addinivalue_line("markers", "engine_faults: with full_tier, moves a test to `deploy/test engine-faults`")


@pytest.fixture(scope="session")
def server():
    with dev_server(os.environ["STRONGROOM_BIN"]) as started:
        yield started
