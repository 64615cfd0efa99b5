"""The task pages of the AWS engine, against moto."""

import pytest
from moto_aws import ALL, IAM, moto
from tasks import confirm, mount, reveal, submit


@pytest.fixture(scope="module")
def aws():
    with moto() as started:
        yield started


def test_the_configuration_and_a_static_role(admin, server, aws):
    page, config = mount(server, "aws", "account"), aws.config("account")
    submit(admin.go(page).press("Configure").press("More options").fill(**config))
    assert config.pop("secret_key") not in admin.source and config.items() <= server.read("account/config/root").items()
    confirm(admin.press("Rotate root credentials"))
    assert aws.keys("account") == [admin.fact("Access key ID")] != [config["access_key"]]

    aws.add_user("billing")
    submit(admin.press("Static roles").press("Create").fill(name="billing", username="billing")).press("Continue").press("Get credentials")
    key = admin.fact("Access key ID"), reveal(admin, "secret access key")
    assert aws.accepts(*key) and admin.fact("Next rotation")
    confirm(admin.press("Back to the role").press("Delete"))
    assert not aws.accepts(*key)


def test_each_type_of_role_and_its_credentials(admin, server, aws):
    page = mount(server, "aws", "cloud")
    server.write("cloud/config/root", **aws.config("cloud"))
    for label, kind, fields in [
        ("IAM user", "iam_user", {"policy_document": ALL}),
        ("Federation", "federation_token", {"policy_document": ALL}),
        ("Session", "session_token", {}),
        ("Assumed", "assumed_role", {"role_arns": f"{IAM}role/deploy"}),
    ]:
        submit(admin.go(f"{page}/roles?do=create").press(label).fill(name=kind, **fields))
        assert server.read(f"cloud/roles/{kind}")["credential_type"] == kind
    submit(admin.press("Generate credentials").fill(ttl="20", ttl_unit="minutes"))
    assert reveal(admin, "session token") and [call["DurationSeconds"] for call in aws.calls if call["Action"] == "AssumeRole"] == ["1200"]

    for link in ("/ui/at/cloud/creds/iam_user", "/ui/at/cloud/sts/iam_user", f"{page}/roles/iam_user?do=credentials"):
        admin.go(link)
    assert not [user for user in aws.users() if "iam_user" in user], "a link generates nothing"
    admin.log_in(server.token_for("cloud-reader", {"cloud/creds/*": "read"})).go(f"{page}/roles/iam_user").press("Generate credentials")
    assert aws.accepts(admin.fact("Access key ID"), reveal(admin, "secret access key"))
    server.write("sys/leases/revoke", lease_id=admin.fact("Lease ID"), sync=True)
