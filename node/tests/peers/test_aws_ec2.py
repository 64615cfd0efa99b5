"""Logins of EC2 instances: OpenSSL signs their documents as AWS does, and moto is EC2, IAM and STS."""

import json
import os
import re
import subprocess
from base64 import b64encode
from types import SimpleNamespace

import hvac
import pytest
import requests
from pytest import raises
from servers import Refused, free_port, running

pytestmark = pytest.mark.full_tier

OWN, OTHER = "123456789012", "210987654321"
AMI = "ami-12c6146b"
ALL = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]})


def openssl(*args, stdin=b""):
    return subprocess.run(["openssl", *args], input=stdin, capture_output=True, check=True).stdout


class Signer:
    def __init__(self, folder, kind):
        self.key, self.certificate = folder / "key", folder / "certificate"
        self.digest, algorithm = "sha256", kind
        if kind == "dsa":
            sizes = ["-pkeyopt", "dsa_paramgen_bits:1024", "-pkeyopt", "dsa_paramgen_q_bits:160"]
            openssl("genpkey", "-genparam", "-algorithm", "DSA", *sizes, "-out", folder / "group")
            self.digest, algorithm = "sha1", f"dsa:{folder / 'group'}"
        openssl("req", "-x509", "-newkey", algorithm, "-nodes", "-subj", "/O=Test", "-keyout", self.key, "-out", self.certificate)

    def pkcs7(self, document):
        """`-stream` gives BER with indefinite lengths."""
        options = ["-stream", "-nodetach", "-binary", "-outform", "DER", "-md", self.digest]
        return b64encode(openssl("smime", "-sign", *options, "-signer", self.certificate, "-inkey", self.key, stdin=document)).decode()

    def detached(self, document):
        signature = openssl("dgst", "-sha256", "-sign", self.key, stdin=document)
        return {"identity": b64encode(document).decode(), "signature": b64encode(signature).decode()}


@pytest.fixture(scope="module")
def signers(tmp_path_factory):
    kinds = {"dsa": "dsa", "rsa2048": "rsa:2048", "identity": "rsa:1024", "stranger": "rsa:2048"}
    return {name: Signer(tmp_path_factory.mktemp(name), kind) for name, kind in kinds.items()}


@pytest.fixture(scope="module")
def moto():
    port = free_port()
    with running([os.environ["STRONGROOM_TEST_MOTO"], "-p", str(port)], port):
        yield f"http://127.0.0.1:{port}"


def call(moto, service, action, account=OWN, **fields):
    """Gives a function that finds an element of the response."""
    signature = f"AWS4-HMAC-SHA256 Credential=a/20200101/us-east-1/{service}/aws4_request, SignedHeaders=host, Signature=0"
    response = requests.post(moto, {"Action": action, **fields}, headers={"Authorization": signature, "x-moto-account-id": account}, timeout=90)
    assert response.ok, response.text
    return lambda name: re.search(f"<{name}>(.*?)<", response.text)[1]


def launch(moto, account=OWN, **fields):
    found = call(moto, "ec2", "RunInstances", account, ImageId=AMI, MinCount=1, MaxCount=1, **fields)
    document = {"accountId": account, "imageId": AMI, "instanceId": found("instanceId"), "pendingTime": "2026-01-01T00:00:00Z", "region": "us-east-1"}
    return SimpleNamespace(id=found("instanceId"), field=found, document=json.dumps(document, indent=2).encode())


@pytest.fixture
def vault(server, moto, signers):
    with server.auth_method("aws"):
        endpoints = dict.fromkeys(["endpoint", "iam_endpoint", "sts_endpoint"], moto)
        server.write("auth/aws/config/client", access_key="a", secret_key="s", sts_region="us-east-1", max_retries=0, **endpoints)
        for name in ["dsa", "rsa2048", "identity"]:
            pem = b64encode(signers[name].certificate.read_bytes()).decode()
            server.write(f"auth/aws/config/certificate/{name}", aws_public_cert=pem, type="identity" if name == "identity" else "pkcs7")
        server.write("auth/aws/role/web", auth_type="ec2", bound_ami_id=AMI, token_policies="a,b")
        yield server


def log_in(vault, signer, instance, **fields):
    return vault.log_in("auth/aws/login", role="web", pkcs7=signer.pkcs7(instance.document), **fields)


def test_each_signature_logs_in_with_the_first_nonce(vault, moto, signers):
    instance = launch(moto)
    auth = log_in(vault, signers["dsa"], instance)
    nonce = auth["metadata"].pop("nonce")
    assert auth["metadata"] == {"account_id": OWN, "auth_type": "ec2", "role": "web", "role_tag_max_ttl": "0s"}
    assert auth["policies"] == ["a", "b", "default"]
    hvac.Client(vault.address).auth.aws.ec2_login(signers["rsa2048"].pkcs7(instance.document), nonce, "web")
    vault.log_in("auth/aws/login", role="web", nonce=nonce, **signers["identity"].detached(instance.document))
    raises(Refused, log_in, vault, signers["dsa"], instance, nonce="other").match("400.*client nonce mismatch")
    raises(Refused, log_in, vault, signers["stranger"], instance, nonce=nonce).match("failed to verify the signature")


def test_a_renewal_extends_the_entry_while_the_instance_runs(vault, moto, signers):
    instance = launch(moto)
    auth = log_in(vault, signers["dsa"], instance, nonce="n")
    before = vault.read(f"auth/aws/identity-accesslist/{instance.id}")
    assert (before["client_nonce"], before["role"], before["pending_time"]) == ("n", "web", "2026-01-01T00:00:00Z")
    vault.write("auth/aws/role/web", token_max_ttl="2400h")
    vault.renew(auth)
    assert vault.read(f"auth/aws/identity-accesslist/{instance.id}")["expiration_time"][:10] > before["expiration_time"][:10]
    assert vault.write("auth/aws/tidy/identity-accesslist", safety_buffer=0)["warnings"]
    assert vault.ask("LIST", "auth/aws/identity-accesslist")["data"]["keys"] == [instance.id]
    call(moto, "ec2", "StopInstances", **{"InstanceId.1": instance.id})
    raises(Refused, vault.renew, auth).match("not in .*running")
    raises(Refused, log_in, vault, signers["dsa"], instance, nonce="n").match("400.*not in .*running")


def test_bounds_and_inference(vault, moto, signers):
    role = call(moto, "iam", "CreateRole", RoleName="web", Path="/team/", AssumeRolePolicyDocument=ALL)("Arn")
    profile = call(moto, "iam", "CreateInstanceProfile", InstanceProfileName="web")("Arn")
    call(moto, "iam", "AddRoleToInstanceProfile", InstanceProfileName="web", RoleName="web")
    instance = launch(moto, **{"IamInstanceProfile.Name": "web"})
    bounds = {"bound_iam_role_arn": role, "bound_iam_instance_profile_arn": profile, "bound_account_id": OWN, "bound_ec2_instance_id": instance.id}
    bounds |= {"bound_subnet_id": instance.field("subnetId"), "bound_vpc_id": instance.field("vpcId")}
    for name, value in bounds.items():
        vault.write("auth/aws/role/web", **{name: value + "0"})
        raises(Refused, log_in, vault, signers["dsa"], instance, nonce="n").match("400.*Error validating instance")
        vault.write("auth/aws/role/web", **{name: value})
        log_in(vault, signers["dsa"], instance, nonce="n")

    def iam_login(session):
        key = call(moto, "sts", "AssumeRole", RoleArn=role, RoleSessionName=session)
        return hvac.Client(vault.address).auth.aws.iam_login(key("AccessKeyId"), key("SecretAccessKey"), key("SessionToken"), role="inferred")["auth"]

    vault.write("auth/aws/role/inferred", inferred_entity_type="ec2_instance", inferred_aws_region="us-east-1", **bounds)
    vault.renew(iam_login(instance.id))
    raises(hvac.exceptions.InvalidRequest, iam_login, launch(moto).id).match("validating instance")


def test_role_tags(vault, moto, signers):
    instance = launch(moto)
    vault.write("auth/aws/role/web", role_tag="Role")
    tag = vault.write("auth/aws/role/web/tag", policies="b", max_ttl="90s", instance_id=instance.id)["data"]
    call(moto, "ec2", "CreateTags", **{"ResourceId.1": instance.id, "Tag.1.Key": tag["tag_key"], "Tag.1.Value": tag["tag_value"]})
    auth = log_in(vault, signers["dsa"], instance, nonce="n")
    assert (auth["policies"], auth["lease_duration"], auth["metadata"]["role_tag_max_ttl"]) == (["b", "default"], 90, "1m30s")
    assert vault.renew(auth)["auth"]["lease_duration"] <= 90
    vault.write("auth/aws/roletag-denylist/" + b64encode(tag["tag_value"].encode()).decode())
    raises(Refused, log_in, vault, signers["dsa"], instance, nonce="n").match("deny listed")
    vault.ask("DELETE", f"auth/aws/roletag-denylist/{tag['tag_value']}")
    log_in(vault, signers["dsa"], instance, nonce="n")


def test_another_account_needs_an_sts_role(vault, moto, signers):
    instance = launch(moto, OTHER)
    raises(Refused, log_in, vault, signers["dsa"], instance).match("400.*failed to verify instance ID")
    vault.write(f"auth/aws/config/sts/{OTHER}", sts_role=f"arn:aws:iam::{OTHER}:role/strongroom", external_id="bank")
    assert log_in(vault, signers["dsa"], instance)["metadata"]["account_id"] == OTHER
