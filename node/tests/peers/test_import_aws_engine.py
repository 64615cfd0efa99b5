"""Vault's AWS secrets engine keeps its keys, roles and leases. moto stands in for AWS."""

from types import SimpleNamespace

import pytest
from importing import imported, raft_server
from moto_aws import ALL, IAM, moto
from servers import Refused, wait_for

pytestmark = pytest.mark.full_tier

ROLES = {
    "user": {"credential_type": "iam_user", "policy_document": ALL, "iam_tags": {"a": ""}, "user_path": "/apps/"},
    "Assumed@x": {"credential_type": "assumed_role", "role_arns": [f"{IAM}role/r"], "external_id": "id", "session_tags": {"a": "b"}},
    "federated": {"credential_type": "federation_token", "policy_document": ALL, "default_sts_ttl": "1h", "max_sts_ttl": "2h"},
    "session": {"credential_type": "session_token"},
    "legacy": {"arn": f"{IAM}role/r"},
    "either": {"policy": ALL},
    "broken": {"credential_type": "iam_user", "iam_groups": ["missing"]},
}
SESSION_ROLES = ["Assumed@x", "federated", "session", "legacy", "either"]


def fill(source, aws):
    """Returns what clients hold."""
    source.write("sys/mounts/aws", type="aws")
    source.write("aws/config/root", **aws.config(), sts_region="us-east-1")
    source.write("aws/config/rotate-root")
    source.write("aws/config/lease", lease="1h", lease_max="2h")
    for name, role in ROLES.items():
        source.write(f"aws/roles/{name}", **role)
    aws.add_user("app")
    source.write("aws/static-roles/app", username="app", rotation_period="1h")
    before = aws.users()
    with pytest.raises(Refused):
        source.read("aws/creds/broken")
    (unfinished,) = aws.users() - before
    sessions = [source.write(f"aws/sts/{name}") for name in SESSION_ROLES]
    return {"unfinished": unfinished, "sessions": sessions, "user": source.ask("GET", "aws/creds/user")}


@pytest.fixture(scope="module")
def moved():
    with moto() as aws, raft_server("vault", env={"AWS_EC2_METADATA_DISABLED": "true"}) as source:
        held = fill(source, aws)
        aws.calls.clear()
        with imported(source) as done:
            done.assert_verified()
            assert len({server.read("aws/static-creds/app")["expiration"][:19] for server in (source, done.target)}) == 1
            assert not aws.calls
            source.write("sys/seal")
            done.target.write("sys/import/activate")
            yield SimpleNamespace(done=done, target=done.target, aws=aws, **held)


def test_every_record_is_converted(moved):
    assert moved.done.report["total"]["reported"] == 0, moved.done.report["findings"]


def test_an_unfinished_user_is_named_and_deleted(moved):
    (reason,) = moved.done.findings("aws/").values()
    assert moved.unfinished in reason
    wait_for(lambda: moved.unfinished not in moved.aws.users())


def test_a_user_is_renewed_and_deleted_with_the_rotated_root_key(moved):
    key = moved.user["data"]["access_key"], moved.user["data"]["secret_key"]
    assert moved.target.write("sys/leases/renew", lease_id=moved.user["lease_id"])["lease_duration"] == 3600
    assert moved.aws.accepts(*key)
    moved.target.write("sys/leases/revoke", lease_id=moved.user["lease_id"], sync=True)
    assert not moved.aws.accepts(*key)


def test_sessions_keep_their_leases_and_roles(moved):
    for name, lease in zip(SESSION_ROLES, moved.sessions, strict=True):
        assert not moved.target.write("sys/leases/lookup", lease_id=lease["lease_id"])["data"]["renewable"]
        moved.target.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
        assert moved.target.write(f"aws/sts/{name}")["data"]["session_token"]
    with pytest.raises(Refused, match=r"^400"):
        moved.target.read("aws/creds/legacy")


def test_a_static_role_keeps_and_owns_its_key(moved):
    key = moved.target.read("aws/static-creds/app")
    assert moved.aws.accepts(key["access_key"], key["secret_key"])
    moved.target.ask("DELETE", "aws/static-roles/app")
    assert key["access_key"] not in moved.aws.keys("app")
