"""KMIP clients keep their keys, and get new ones, through one address of HAProxy, whatever happens to the nodes behind it."""

import pytest
from applications import OpenBao, mongodb
from deployment import running_deployment
from key_traffic import CLIENTS, KeyTraffic


@pytest.fixture
def deployment(request, tmp_path):
    # The integration tier runs other stages meanwhile, and a busy machine must not look like three that are gone.
    with running_deployment(tmp_path, None if request.node.get_closest_marker("full_tier") else "20s") as started:
        yield started


@pytest.fixture
def openbao(deployment, tmp_path):
    return OpenBao(tmp_path, deployment.port, deployment.credential)


@pytest.fixture
def applications(deployment, openbao, tmp_path):
    with mongodb(tmp_path, deployment.port, deployment.credential) as database:
        yield [database, openbao]


@pytest.fixture
def traffic(deployment):
    return KeyTraffic(deployment.port, deployment.credential)


def write(applications):
    for application in applications:
        application.write()


def write_and_check(applications):
    """Old data must be readable, and new keys must work."""
    for application in applications:
        application.write()
        application.check()


def test_openbao_unseals_after_the_leader_is_killed(deployment, openbao):
    openbao.write()
    deployment.kill_leader()
    openbao.check()


@pytest.mark.full_tier
def test_a_killed_leader(deployment, applications, traffic):
    write(applications)
    with traffic.running():
        deployment.kill_leader()
        write_and_check(applications)
        traffic.wait_for_more_keys()
    # Only a connection that was open to the leader may break.
    assert len(traffic.failures) <= CLIENTS, traffic.failures
    traffic.check()


@pytest.mark.full_tier
def test_a_replacement_of_all_nodes_fails_no_request(deployment, applications, traffic):
    write(applications)
    with traffic.running():
        deployment.replace_nodes()
        traffic.wait_for_more_keys()
    print(f"{len(traffic.identifiers) + len(traffic.materials)} KMIP requests succeeded, {len(traffic.failures)} failed")
    assert traffic.failures == []
    traffic.check()
    write_and_check(applications)


@pytest.mark.full_tier
def test_a_promotion_loses_no_key(deployment, applications, traffic):
    deployment.add_synchronous_secondary()
    with traffic.running():
        write(applications)
        assert traffic.failures == []
        deployment.first.kill()
    deployment.promote_secondary()
    traffic.check()
    write_and_check(applications)
