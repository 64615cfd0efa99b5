"""Plugins under the real binary, STRONGROOM_BIN, and under real Vault, STRONGROOM_TEST_VAULT. README.md describes the files."""

import os

import pytest
from hosts import host


def pytest_configure(config):
    config.addinivalue_line("markers", "full_tier: waits for a long limit, so `deploy/test plugins-full` runs it, and `deploy/test plugins` does not")


@pytest.fixture(scope="session")
def vault_program():
    return os.environ.get("STRONGROOM_TEST_VAULT") or pytest.skip("needs Vault in STRONGROOM_TEST_VAULT")


@pytest.fixture(scope="session")
def vault(vault_program):
    """Shared by all tests, so each uses its own names for plugins and mounts."""
    with host(vault_program) as server:
        yield server


@pytest.fixture(scope="session")
def strongroom():
    """Shared by all tests, so each uses its own names for plugins and mounts."""
    with host() as server:
        yield server
