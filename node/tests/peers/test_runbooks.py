"""Vault's documented procedures for seal migration, rekey, snapshot restore and lost quorum, with Vault's CLI.

Each works as written, or stops without harm and gives advice, which the test then follows. The same steps run against Vault as a control.
"""

import json
import os
import re
from itertools import count

import pytest
from runbooks import VAULT, Operator, status, warnings
from servers import dev_server, launcher
from test_import_seals import stanza
from three_nodes import eventually

pytestmark = pytest.mark.skipif(not VAULT, reason="STRONGROOM_TEST_VAULT is not set")
with_control = pytest.mark.parametrize("product", ["strongroom", pytest.param("vault", marks=pytest.mark.full_tier)])

SHAMIR = None
PGP_KEY = launcher.REPO / "api/tests/vectors/pgp/rsa.asc"
SNAPSHOT = ("operator", "raft", "snapshot")


@pytest.fixture(scope="module")
def seal():
    """Returns the stanza of a transit seal with the key `a` or `b`, or no stanza for SHAMIR."""
    with dev_server(os.environ["STRONGROOM_BIN"]) as transit:
        transit.write("sys/mounts/transit", type="transit")
        for key in "ab":
            transit.write(f"transit/keys/{key}")
        yield lambda key, **more: stanza("transit", address=transit.address, token=transit.token, mount_path="transit", key_name=key, **more) if key else ""


@pytest.fixture
def operate(tmp_path):
    """Returns the Operator of new nodes, which are not started."""
    operators, numbers = [], count()

    def new(product, size):
        operators.append(Operator(product, tmp_path / str(next(numbers)), size))
        return operators[-1]

    yield new
    for operator in operators:
        for node in operator.nodes:
            node.kill()


def advised_unseal_flags(message):
    """The flags of the `operator unseal` that a message advises. Fails unless it advises exactly one form."""
    (flags,) = set(re.findall(r"`operator unseal( -migrate)?`", message))
    return flags.split()


def messages_of_sealed_node(operator, node, logged_before):
    """What the status, the log and the response to a plain unseal say."""
    advice = eventually(lambda: re.search("`operator unseal|`disabled = true`", text := warnings(node)) and text, 60)
    return [advice, node.log.read_text()[logged_before:], operator.refusal(node, "operator", "unseal", "--", operator.keys[0])]


@with_control
@pytest.mark.parametrize(("old", "new"), [(SHAMIR, "b"), ("a", SHAMIR), ("a", "b")], ids=["shamir-auto", "auto-shamir", "auto-auto"])
def test_seal_migration(product, old, new, seal, operate):
    operator = operate(product, 3).create(seal(old))
    former_leader = operator.cluster.leader()
    standbys = [node for node in operator.nodes if node is not former_leader]
    disabled, only_new = seal(old, disabled="true"), seal(new)
    if old and new and not operator.is_vault:
        with pytest.raises(launcher.Error, match="give the new seal a `name`"):
            operator.restart(standbys[0], disabled + only_new)
        only_new = seal(new, name="new")

    for node in standbys:
        operator.restart(node, disabled + only_new)
        operator.unseal(node, "-migrate")
        assert operator.read(node) == "original"
    eventually(lambda: operator.attempt(former_leader, "operator", "step-down").returncode == 0 and operator.cluster.leader() in standbys, 60)
    outcome = "seal migration complete" if operator.is_vault else f"waiting for {former_leader.name}; restart each remaining node with the new seal"
    eventually(lambda: any(outcome in node.log.read_text() for node in standbys), 60)
    if operator.is_vault:
        operator.wait_until_replicated()
        # After a step-down, a graceful stop takes ten seconds.
        former_leader.kill()

    # The runbook takes the migration for complete, and starts the former leader without the old seal.
    former_leader.stop()
    logged_before = len(former_leader.log.read_text())
    operator.restart(former_leader, only_new)
    if operator.is_vault:
        if new is SHAMIR:
            operator.unseal(former_leader)
        assert operator.read(former_leader) == "original"
        return
    if old is SHAMIR:
        for message in messages_of_sealed_node(operator, former_leader, logged_before):
            assert advised_unseal_flags(message) == ["-migrate"]
        operator.unseal(former_leader, "-migrate")
    else:
        messages = messages_of_sealed_node(operator, former_leader, logged_before)
        for message in [*messages, operator.refusal(former_leader, "operator", "unseal", "-migrate", "--", operator.keys[0])]:
            assert "put that seal in this node's configuration" in message
            assert "`disabled = true`" in message
            assert "`operator unseal" not in message
        assert operator.read(standbys[0]) == "original"
        operator.restart(former_leader, disabled + only_new)
    assert operator.read(former_leader) == "original"
    eventually(lambda: not any(status(node)["migration"] for node in operator.nodes), 60)

    for node in operator.nodes:
        node.kill()
    for node in operator.nodes:
        operator.restart(node, only_new)
        if new is SHAMIR:
            operator.unseal(node)
    for node in operator.nodes:
        assert operator.read(node) == "original"
        assert status(node)["type"] == ("transit" if new else "shamir")


@with_control
@pytest.mark.parametrize("key", [SHAMIR, "a"], ids=["unseal-keys", "recovery-keys"])
def test_rekey(product, key, seal, operate):
    operator = operate(product, 1).create(seal(key))
    (node,) = operator.nodes

    def rekey(*words):
        return operator.run(node, "operator", "rekey", f"-target={'recovery' if key else 'barrier'}", *words)

    def start(*flags):
        return rekey("-init", "-key-shares=2", "-key-threshold=2", *flags)["nonce"]

    def submit(nonce, keys, *flags):
        return [rekey(*flags, f"-nonce={nonce}", "--", share) for share in keys][-1]

    # The old keys stay valid if a rekey is canceled, even after it has returned new ones that are not verified.
    nonce = start("-verify")
    submit(nonce, operator.keys)
    rekey("-cancel", f"-nonce={nonce}")
    assert not rekey("-status")["started"]

    issued = submit(start("-verify"), operator.keys)
    operator.keys = issued["keys_base64"]
    submit(issued["verification_nonce"], operator.keys, "-verify")
    operator.restart(node)
    if key is SHAMIR:
        operator.unseal(node)
    assert operator.read(node) == "original"

    encrypted = submit(start(f"-pgp-keys={PGP_KEY},{PGP_KEY}", "-backup"), operator.keys)
    assert encrypted["backup"]
    assert rekey("-backup-retrieve")["data"]["Keys"] == {encrypted["pgp_fingerprints"][0]: encrypted["keys"]}
    rekey("-backup-delete")
    assert "no backed-up keys" in operator.refusal(node, "operator", "rekey", f"-target={'recovery' if key else 'barrier'}", "-backup-retrieve")


def lost_cluster(operate, product, seals):
    """Returns the operator of a stopped cluster, and its snapshot, which was also restored into that cluster."""
    operator = operate(product, 1).create(seals)
    (node,), snapshot = operator.nodes, operator.home / "backup.snap"
    operator.run(node, *SNAPSHOT, "save", snapshot)
    operator.write(node, "later")
    operator.run(node, *SNAPSHOT, "restore", snapshot)
    eventually(lambda: operator.read(node) == "original", 60)
    node.kill()
    return operator, snapshot


@with_control
@pytest.mark.parametrize("key", [SHAMIR, "a"], ids=["shamir", "auto"])
def test_restore_into_the_same_cluster_and_into_a_new_one(product, key, seal, operate):
    lost, snapshot = lost_cluster(operate, product, seal(key))
    new = operate(product, 1).create(seal(key))
    (node,) = new.nodes
    new.write(node, "new")

    if key is SHAMIR and not new.is_vault:
        advice = new.refusal(node, *SNAPSHOT, "restore", "-force", snapshot)
        assert "repeat the request" in advice
        assert new.read(node) == "new"
        lost.unseal(node, *advised_unseal_flags(advice))
    new.run(node, *SNAPSHOT, "restore", "-force", snapshot)
    if key is SHAMIR:
        if new.is_vault:
            eventually(lambda: status(node)["sealed"], 60)
        lost.unseal(node)
    assert lost.read(node) == "original"


@pytest.mark.parametrize("key", [SHAMIR, "a"], ids=["shamir", "auto"])
def test_restore_into_a_cluster_with_another_seal(key, seal, operate):
    """There is no control, because Vault accepts the snapshot, and then cannot unseal."""
    lost, snapshot = lost_cluster(operate, "strongroom", seal(key))
    new = operate("strongroom", 1).create(seal("b"))
    (node,) = new.nodes
    new.write(node, "new")
    assert "restore into an empty node" in new.refusal(node, *SNAPSHOT, "restore", "-force", snapshot)
    assert new.read(node) == "new"

    # Every node accepts unseal keys, whichever seal it has.
    new.empty(node, seal(key or "b"))
    if key is SHAMIR:
        advice = lost.refusal(node, *SNAPSHOT, "restore", "-force", snapshot)
        lost.unseal(node, *advised_unseal_flags(advice + warnings(node)))
    lost.run(node, *SNAPSHOT, "restore", "-force", snapshot)
    eventually(lambda: not status(node)["sealed"] and not status(node)["migration"], 60)
    lost.restart(node)
    assert lost.read(node) == "original"


@with_control
def test_lost_quorum(product, operate):
    operator = operate(product, 3).create()
    leader = operator.cluster.leader()
    survivor, other = (node for node in operator.nodes if node is not leader)
    operator.wait_until_replicated()
    for node in (leader, other):
        node.kill()

    peers = [{"id": survivor.name, "address": f"127.0.0.1:{survivor.port + 1}", "non_voter": False}]
    (survivor.home / "data/raft/peers.json").write_text(json.dumps(peers))
    operator.restart(survivor)
    operator.unseal(survivor)
    assert operator.read(survivor) == "original"
    servers = operator.run(survivor, "operator", "raft", "list-peers")["data"]["config"]["servers"]
    assert [(server["node_id"], server["leader"]) for server in servers] == [(survivor.name, True)]

    operator.write(survivor, "recovered")
    operator.empty(other)
    operator.run(other, "operator", "raft", "join", survivor.url)
    operator.unseal(other)
    assert operator.read(other) == "recovered"
