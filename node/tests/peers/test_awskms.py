"""The awskms seal against moto, which checks our signatures and the IAM policies."""

import os
import subprocess
from types import SimpleNamespace

import pytest
import requests
from servers import Refused, Server, free_port, running, wait_for
from test_aws import ALL, IAM, administer, user

REGION = "eu-west-1"


def kms(aws, operation, **fields):
    requests.post(f"{aws.url}/moto-api/reset-auth", b"1000", timeout=90).raise_for_status()
    headers = {
        "Authorization": f"AWS4-HMAC-SHA256 Credential=a/20200101/{REGION}/kms/aws4_request, SignedHeaders=host, Signature=0",
        "X-Amz-Target": f"TrentService.{operation}",
        "Content-Type": "application/x-amz-json-1.1",
    }
    response = requests.post(aws.url, json=fields, headers=headers, timeout=90)
    assert response.ok, response.text
    requests.post(f"{aws.url}/moto-api/reset-auth", b"0", timeout=90).raise_for_status()
    return response.json() if response.content else None


def create_key(aws):
    return kms(aws, "CreateKey")["KeyMetadata"]["Arn"]


@pytest.fixture(scope="module")
def aws():
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    with running([os.environ["STRONGROOM_TEST_MOTO"], "-p", str(port)], port):
        administer(url, "CreateRole", RoleName="seal", AssumeRolePolicyDocument=ALL)
        administer(url, "PutRolePolicy", RoleName="seal", PolicyName="all", PolicyDocument=ALL)
        yield SimpleNamespace(url=url, own=user(url, "strongroom"))


def keys(vault):
    try:
        return {key["label"]: (key["type"], key["state"], key["may_destroy"]) for key in vault.read("sys/sealwrap/keys")["keys"]}
    except Refused:
        return None


def test_a_repointed_alias_takes_over_at_a_rotation(aws, tmp_path):
    old, new = create_key(aws), create_key(aws)
    kms(aws, "CreateAlias", AliasName="alias/seal", TargetKeyId=old.rpartition("/")[2])
    server = Server(tmp_path / "one")
    env = {
        "VAULT_SEAL_TYPE": "awskms",
        "VAULT_AWSKMS_SEAL_KEY_ID": "alias/seal",
        "AWS_REGION": REGION,
        "AWS_KMS_ENDPOINT": aws.url,
        "AWS_ACCESS_KEY_ID": aws.own[0],
        "AWS_SECRET_ACCESS_KEY": aws.own[1],
    }
    with server.started(env=env) as vault:
        vault.init()
        status = vault.ask("GET", "sys/seal-status")
        assert (status["type"], status["recovery_seal"]) == ("awskms", True)
    kms(aws, "UpdateAlias", AliasName="alias/seal", TargetKeyId=new.rpartition("/")[2])
    with server.started(env=env) as vault:
        wait_for(lambda: keys(vault) == {old: ("awskms", "active", False)})
        vault.write("sys/rotate/seal")
        wait_for(lambda: keys(vault) == {old: ("awskms", "decrypt-only", True), new: ("awskms", "active", False)})
    kms(aws, "DisableKey", KeyId=old)
    with server.started(env=env) as vault:
        wait_for(lambda: keys(vault))


@pytest.mark.parametrize("source", ["key", "profile", "role", "web identity", "wrong key"])
def test_credential_sources(aws, tmp_path, source):
    arn, file = create_key(aws), tmp_path / "file"
    file.write_text(f"[seal]\naws_access_key_id = {aws.own[0]}\naws_secret_access_key = {aws.own[1]}\n")
    key, role = {"access_key": aws.own[0], "secret_key": aws.own[1]}, {"role_arn": IAM + "role/seal"}
    settings = {
        "key": key,
        "profile": {"shared_creds_filename": file, "shared_creds_profile": "seal"},
        "role": key | role,
        "web identity": role | {"web_identity_token_file": file},
        "wrong key": key | {"secret_key": "wrong"},
    }[source] | {"kms_key_id": arn, "endpoint": aws.url}
    if source == "web identity":
        # This exchange is not signed, so moto must not check signatures.
        requests.post(f"{aws.url}/moto-api/reset-auth", b"1000", timeout=90).raise_for_status()
    server = Server(tmp_path / "one", seal={"awskms": {name: str(value) for name, value in settings.items()}})
    env = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_ENDPOINT_URL_STS": aws.url}
    output = subprocess.run(server.command("operator", "diagnose"), env=env, capture_output=True, text=True, check=False).stdout
    assert ("failed to encrypt" if source == "wrong key" else "encrypts and decrypts") in " ".join(output.split()), output
