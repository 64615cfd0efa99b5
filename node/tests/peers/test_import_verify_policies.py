"""`-verify-against` compares the capabilities of every policy, with or without a token."""

import random

import pytest
from importing import imported, raft_server
from three_nodes import eventually

PRODUCTS = ["openbao", pytest.param("vault", marks=pytest.mark.full_tier)]


def write_policy(server, name, rules):
    blocks = [f'path "{path}" {{ capabilities = {names.split()} }}'.replace("'", '"') for path, names in rules]
    server.write(f"sys/policies/acl/{name}", policy="\n".join(blocks))


@pytest.mark.parametrize("product", PRODUCTS)
def test_only_policies_that_decide_differently_are_named(product):
    with raft_server(product) as source:
        source.write("sys/mounts/kv2", type="kv", options={"version": "2"})
        # The source upgrades a new mount in the background.
        eventually(lambda: source.write("kv2/data/a", data={"a": "b"}))
        write_policy(source, "admin", [("*", "create read update delete list sudo"), ("kv2/data/*", "read")])
        source.write("auth/token/create", policies=["admin", "default"])
        write_policy(source, "idle", [("kv/*", "list"), ("kv/denied/*", "deny"), ("kv/read/*", "read")])
        write_policy(source, "changed", [("kv/{{ identity.entity.name }}", "read")])
        source.write("sys/policies/acl/legacy", policy='path "/kv/*" { policy = "write" }')
        source.write("sys/policies/acl/disabled", policy='path "kv/a" {\ncapabilities = ["read"]\nmfa_methods = ["m"]\n}')
        with imported(source) as moved:
            write_policy(moved.target, "changed", [("kv/{{ identity.entity.name }}", "update")])
            code, report = moved.verify()
    assert (code, report["unreadable"]) == (3, {})
    assert {"idle", "legacy"} <= set(report["policies_without_token"])
    assert "admin" not in report["policies_without_token"]
    assert {path for path in report["different"] if not path.startswith("sys/policies/")} == {
        "kv/denied/* in policy idle" if product == "vault" else "kv/read/* in policy idle",
        "kv/{{ identity.entity.name }} in policy changed",
        "kv/a in policy disabled",
    }


@pytest.mark.full_tier
@pytest.mark.parametrize("product", PRODUCTS)
def test_computed_capabilities_are_those_that_the_source_reports(product):
    generator = random.Random(1)

    def rule():
        path = "/".join(generator.choices(["a", "ab", "+", "+a", "sample"], k=generator.randint(1, 3))) + generator.choice(["", "/", "*", "/*"])
        return path.replace("+*", "*"), generator.choice(["read", "list", "update list", "delete", "deny", ""])

    with raft_server(product) as source:
        for number in range(100):
            write_policy(source, f"p{number}", [rule() for _ in range(12)])
            source.write("auth/token/create", policies=[f"p{number}"], no_default_policy=True)
        with imported(source) as moved:
            _, report = moved.verify()

    def differences(marker):
        return {tuple(path.split(marker)): text.split(" on the target")[0] for path, text in report["different"].items() if marker in path}

    assert differences(" in policy ") == differences(" with policies ") != {}
