"""Writes every field of an endpoint to Vault and to Strongroom, reads both back, and compares values, types and spellings.

Vault's OpenAPI document says which fields there are, so a case that lacks one fails.
"""

import json
import re
from fnmatch import fnmatchcase
from string import Template

import pytest
from field_cases import CASES, COMMON, DIFFERENCES, NOT_WRITTEN, OMIT
from servers import wait_for

ABSENT = "(absent)"
SECRETS = {"bindpass", "client_tls_key", "connection_details.password", "credentials", "oidc_client_secret", "password", "secret_key", "token_reviewer_jwt"}
SECRETS |= {"service_account_jwt"}


def split(case):
    """The mount's path, as in the case and in the OpenAPI document, and the rest of the path."""
    return re.fullmatch(r"((?:auth/)?[^/]+)/(.*)", case.path).groups()


def enable(server, mount, path):
    if mount != "auth/token":
        server.write(f"sys/{path}" if mount.startswith("auth/") else f"sys/mounts/{path}", type=mount.removeprefix("auth/"))
    if mount == "kv-v2":
        # Vault upgrades a new mount in the background.
        wait_for(lambda: server.http("GET", f"/v1/{path}/config", headers={"X-Vault-Token": server.token}).ok)


def listed(table, case):
    return {name for pattern, names, _reason in table if fnmatchcase(case.path, pattern) for name in names.split()}


@pytest.fixture(scope="module")
def openapi(real_vault):
    for mount in {split(case)[0] for case in CASES.values()}:
        enable(real_vault, mount, mount)
    return real_vault.ask("GET", "sys/internal/specs/openapi")


@pytest.fixture(scope="module")
def both(real_vault, server):
    for each in (real_vault, server):
        each.write("sys/policies/password/oracle", policy='length = 20\nrule "charset" { charset = "abcdefgh" }')
    return real_vault, server


def request_body(openapi, case):
    paths = [path for path in openapi["paths"] if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", path), f"/{case.path}")]
    schema = openapi["paths"][min(paths, key=lambda path: path.count("{"))]["post"]["requestBody"]["content"]["application/json"]["schema"]
    body = dict(case.values)
    for name, field in openapi["components"]["schemas"][schema["$ref"].split("/")[-1]]["properties"].items():
        if name in body or field.get("deprecated") or name in listed(NOT_WRITTEN, case):
            continue
        if field["type"] == "boolean":
            body[name] = not field.get("default")
        elif field.get("format") in ("duration", "seconds"):
            body[name] = "2h"
        else:
            assert name in COMMON, f"field_cases.py has no value for {name}"
            body[name] = COMMON[name]
    return {name: value for name, value in body.items() if value is not OMIT}


def read_back(data, body):
    """The written fields of a response as JSON, in which 1, 1.0 and true differ."""
    found = {name: json.dumps(data[name], sort_keys=True) for name in body if name in data}
    return found | {f"connection_details.{name}": json.dumps(value) for name, value in data.get("connection_details", {}).items()}


@pytest.mark.parametrize("name", CASES)
def test_fields_read_back_as_in_vault(name, peers_in, openapi, both, mock, material):
    case = CASES[name]
    mount, rest = split(case)
    path = mount if mount == "auth/token" else f"{mount}-{name}"
    text = json.dumps({**case.setup, rest: case.values if case.with_defaults else request_body(openapi, case)})
    given = vars(material) | {"mock": mock, "mock_address": mock.removeprefix("http://")} | peers_in(text, "$")
    writes = json.loads(Template(text).substitute({key: json.dumps(value)[1:-1] for key, value in given.items()}))
    results = []
    for server in both:
        enable(server, mount, path)
        for endpoint, body in writes.items():
            server.write(f"{path}/{endpoint}", **body)
        # A transit key's configuration is read with the key.
        data = server.read(f"{path}/{rest.removesuffix('/config')}")
        results.append(read_back(data, data if case.with_defaults else writes[rest]))
    vault, ours = results
    assert vault, "Vault returns none of the fields"
    # Strongroom may return more of what was written than Vault does, but not a secret.
    compared = (vault.keys() | (ours.keys() & SECRETS)) - listed(DIFFERENCES, case)
    different = [field for field in sorted(compared) if vault.get(field) != ours.get(field)]
    if different:
        lines = [f"{case.path} {field}: Vault {vault.get(field, ABSENT)!s:.300}, Strongroom {ours.get(field, ABSENT)!s:.300}" for field in different]
        pytest.fail("\n".join(lines), pytrace=False)
