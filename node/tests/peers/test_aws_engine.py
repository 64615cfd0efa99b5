"""The AWS secrets engine with moto: its credentials, its calls beside Vault's, and what faults leave behind. Nothing here reaches AWS."""

import json
import os
import re
from functools import partial

import pytest
from faults import http_proxy
from interruptions import FAULTS, NAMES, interrupt_each_step, revoke_all
from moto_aws import ALL, IAM, Moto, moto
from servers import Refused, Vault, dev_server, wait_for
from three_nodes import eventually, three_nodes

pytestmark = pytest.mark.full_tier

POLICIES = {"policy_document": ALL, "policy_arns": [f"{IAM}policy/managed"], "iam_groups": ["team"]}
TAGS = {"team": "a b+c=d/é"}
ROLES = {
    "iam_user": POLICIES | {"iam_tags": TAGS, "user_path": "/apps/", "permissions_boundary_arn": f"{IAM}policy/managed"},
    "assumed_role": POLICIES | {"role_arns": [f"{IAM}role/shop"], "external_id": "bank", "session_tags": TAGS, "default_sts_ttl": "20m"},
    "federation_token": POLICIES | {"default_sts_ttl": "20m", "max_sts_ttl": "30m"},
    "session_token": {"mfa_serial_number": f"{IAM}mfa/device"},
}


@pytest.fixture(scope="module")
def aws():
    with moto() as aws:
        for name in ("managed", "of-team"):
            aws.administer("CreatePolicy", PolicyName=name, PolicyDocument=ALL)
        aws.administer("CreateGroup", GroupName="team")
        aws.administer("PutGroupPolicy", GroupName="team", PolicyName="inline", PolicyDocument=ALL.replace('"*"', '"s3:*"', 1))
        aws.administer("AttachGroupPolicy", GroupName="team", PolicyArn=f"{IAM}policy/of-team")
        aws.administer("CreateRole", RoleName="shop", AssumeRolePolicyDocument=ALL)
        aws.administer("PutRolePolicy", RoleName="shop", PolicyName="all", PolicyDocument=ALL)
        yield aws


@pytest.fixture(scope="module")
def real_vault(aws):
    program = os.environ.get("STRONGROOM_TEST_VAULT") or pytest.skip("STRONGROOM_TEST_VAULT is not set")
    # A call to a default endpoint would end at the mock, which is no proxy.
    with dev_server(program, {"HTTPS_PROXY": aws.url}) as started:
        yield started


def mount(server, aws, name=None, url=None, **config):
    """Returns the name of the mount, which is also that of its `iam_user` role. Its own user is `root-NAME`."""
    name = name or next(NAMES)
    server.write(f"sys/mounts/{name}", type="aws")
    server.write(f"{name}/config/root", **aws.config(f"root-{name}", url), sts_region="us-east-1", **config)
    server.write(f"{name}/roles/{name}", credential_type="iam_user", **ROLES["iam_user"])
    return name


def works(aws, data):
    return aws.accepts(data["access_key"], data["secret_key"], data.get("session_token"))


def dynamic_users(aws, name):
    return {user for user in aws.users() if f"-{name}-" in user}


def has_only_its_own_key(server, aws, name):
    return aws.keys(f"root-{name}") == [server.read(f"{name}/config/root")["access_key"]]


def comparable(calls):
    """Without generated names, page sizes, the order of JSON members, and Vault's probe of the STS endpoint."""

    def value(field, text):
        if field in ("Policy", "PolicyDocument"):
            return json.dumps(json.loads(text), sort_keys=True)
        return re.sub(r"\d{10}-\w+|AKIA\w+|case\d+x", "GENERATED", text)

    calls = [call for call in calls if call["Action"] != "GetCallerIdentity"]
    return [sorted((field, value(field, text)) for field, text in call.items() if field != "MaxItems") for call in calls]


@pytest.mark.parametrize("ttl", [{}, {"ttl": "45m"}], ids=["default", "45m"])
@pytest.mark.parametrize("kind", ROLES)
def test_credentials_take_the_calls_that_vault_makes(server, real_vault, aws, kind, ttl):
    def observe(each):
        name = mount(each, aws)
        each.write(f"{name}/roles/r", credential_type=kind, **ROLES[kind])
        client = Vault(each.address, each.write("auth/token/create", display_name="app")["auth"]["client_token"])
        users = aws.users()
        aws.calls.clear()
        lease = client.write(f"{name}/creds/r", mfa_code="123456", **ttl)
        yield sorted(lease["data"]), lease["renewable"]
        yield from comparable(aws.calls)
        yield works(aws, lease["data"])
        aws.calls.clear()
        each.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=False)
        wait_for(lambda: not each.http("PUT", "/v1/sys/leases/lookup", json={"lease_id": lease["lease_id"]}, headers={"X-Vault-Token": each.token}).ok)
        wait_for(lambda: aws.users() == users)
        # Strongroom deletes the keys first.
        yield from sorted(comparable(aws.calls))
        yield works(aws, lease["data"])

    assert list(observe(server)) == list(observe(real_vault))


def test_rotations_make_the_changes_that_vault_makes(server, real_vault, aws):
    def observe(each):
        name = mount(each, aws)
        aws.administer("CreateUser", UserName=name)
        aws.calls.clear()
        yield sorted(each.write(f"{name}/config/rotate-root")["data"])
        wait_for(lambda: has_only_its_own_key(each, aws, name))
        yield sorted(each.write(f"{name}/static-roles/app", username=name, rotation_period="24h")["data"])
        assert works(aws, each.read(f"{name}/static-creds/app"))
        each.ask("DELETE", f"{name}/static-roles/app")
        yield aws.keys(name)
        # Strongroom reads more, to recognize a key whose response was lost.
        yield from comparable(call for call in aws.calls if not call["Action"].startswith(("Get", "List")))

    assert list(observe(server)) == list(observe(real_vault))


def error(status, code):
    return status, f"<ErrorResponse><Error><Type>Sender</Type><Code>{code}</Code><Message>Planted</Message></Error></ErrorResponse>".encode()


def fail_once(actions, response):
    remaining = set(actions)

    def intercept(call, forward):
        if call["Action"] not in remaining:
            return forward()
        remaining.remove(call["Action"])
        return response

    return intercept


@pytest.mark.parametrize(
    ("actions", "response"),
    [
        ("CreateUser PutUserPolicy CreateAccessKey ListAccessKeys DeleteAccessKey DeleteUser", error(400, "Throttling")),
        ("AttachUserPolicy PutUserPolicy AddUserToGroup TagUser CreateAccessKey", error(404, "NoSuchEntity")),
    ],
    ids=["throttled", "not yet visible"],
)
def test_temporary_errors_are_retried(server, aws, monkeypatch, actions, response):
    name = mount(server, aws)
    monkeypatch.setattr(aws, "intercept", fail_once(actions.split(), response))
    assert works(aws, server.read(f"{name}/creds/{name}"))
    revoke_all(server, name)
    assert not dynamic_users(aws, name)


def test_a_revocation_follows_pages_even_empty_ones(server, aws, monkeypatch):
    second_pages = {}

    def paged(call, forward):
        if call.get("Marker") == "a+b&c=":
            return second_pages[call["Action"]]
        status, body, headers = second_pages[call["Action"]] = forward()
        if call["Action"].startswith("List"):
            body = re.sub(rb"(?s)<member>.*</member>|<IsTruncated>\w*</IsTruncated>", b"", body)
            body = re.sub(rb"</\w+Result>", rb"<IsTruncated>true</IsTruncated><Marker>a+b&amp;c=</Marker>\g<0>", body)
        return status, body, headers

    name = mount(server, aws)
    server.read(f"{name}/creds/{name}")
    monkeypatch.setattr(aws, "intercept", paged)
    revoke_all(server, name)
    assert not dynamic_users(aws, name)


def test_rotate_root_at_the_limit_of_two_keys_deletes_neither(server, aws):
    name = mount(server, aws)
    aws.administer("CreateAccessKey", UserName=f"root-{name}")
    before = aws.keys(f"root-{name}")
    with pytest.raises(Refused):
        server.write(f"{name}/config/rotate-root")
    assert aws.keys(f"root-{name}") == before


@pytest.mark.engine_faults
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("fault", FAULTS)
def test_each_step_can_be_interrupted(aws, fault):
    def create_user(cluster, name, url):
        mount(cluster, aws, name, url, max_retries=0)
        response = yield "GET", f"{name}/creds/{name}", None
        yield lambda: len(dynamic_users(aws, name)) == (1 if response else 0)

    def revoke_user(cluster, name, url):
        mount(cluster, aws, name, url, max_retries=0)
        yield "POST", "sys/leases/revoke", {"lease_id": cluster.ask("GET", f"{name}/creds/{name}")["lease_id"], "sync": True}
        yield lambda: not dynamic_users(aws, name) or revoke_all(cluster, name)

    def rotate_root(cluster, name, url):
        mount(cluster, aws, name, url, max_retries=0)
        yield "POST", f"{name}/config/rotate-root", {}
        yield lambda: has_only_its_own_key(cluster, aws, name) and cluster.read(f"{name}/creds/{name}")

    def create_static_role(cluster, name, url):
        def has_only_the_stored_key():
            stored = cluster.read(f"{name}/static-creds/app")
            return aws.keys(name) == [stored["access_key"]] and works(aws, stored)

        mount(cluster, aws, name, url, max_retries=0)
        aws.administer("CreateUser", UserName=name)
        yield "POST", f"{name}/static-roles/app", {"username": name, "rotation_period": "24h"}
        yield lambda: not aws.keys(name) or has_only_the_stored_key()
        cluster.write(f"{name}/static-roles/app", username=name, rotation_period="24h")
        eventually(has_only_the_stored_key)

    def delete_static_role(cluster, name, url):
        mount(cluster, aws, name, url, max_retries=0)
        aws.administer("CreateUser", UserName=name)
        cluster.write(f"{name}/static-roles/app", username=name, rotation_period="24h")
        yield "DELETE", f"{name}/static-roles/app", None
        yield lambda: not cluster.ask("DELETE", f"{name}/static-roles/app") and not aws.keys(name)

    with three_nodes() as cluster:
        interrupt_each_step(cluster, fault, partial(http_proxy, aws.url), [create_user, rotate_root, create_static_role, delete_static_role, revoke_user])


def test_only_their_own_account_confirms_that_keys_are_gone(server, aws):
    name = mount(server, aws)
    lease = server.ask("GET", f"{name}/creds/{name}")
    for role in ("kept", "forced"):
        aws.add_user(f"{role}-{name}")
        server.write(f"{name}/static-roles/{role}", username=f"{role}-{name}", rotation_period="1h")
    static = server.read(f"{name}/static-creds/kept")
    with moto() as other:
        server.write(f"{name}/config/root", **other.config())
        with pytest.raises(Refused, match="another account"):
            server.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
        with pytest.raises(Refused, match="another account"):
            server.ask("DELETE", f"{name}/static-roles/kept")
        server.ask("DELETE", f"{name}/static-roles/forced?force=true")
    server.write(f"{name}/config/root", **aws.config(f"colleague-{name}"))
    revoke_all(server, name)
    server.ask("DELETE", f"{name}/static-roles/kept")
    assert not works(aws, lease["data"])
    assert not works(aws, static)


def test_a_renamed_user_is_not_reported_as_revoked(server: Vault, aws: Moto, monkeypatch: pytest.MonkeyPatch) -> None:
    name = mount(server, aws)
    lease = server.ask("GET", f"{name}/creds/{name}")
    (user,) = dynamic_users(aws, name)
    aws.administer("UpdateUser", UserName=user, NewUserName="renamed")
    # moto reports the name under which a key was created.
    action = "GetAccessKeyLastUsed"
    owner = f"<{action}Response><{action}Result><UserName>renamed</UserName></{action}Result></{action}Response>".encode()
    monkeypatch.setattr(aws, "intercept", lambda call, forward: (200, owner) if call["Action"] == action else forward())
    with pytest.raises(Refused, match="was renamed"):
        server.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
    aws.administer("UpdateUser", UserName="renamed", NewUserName=user)
    revoke_all(server, name)
