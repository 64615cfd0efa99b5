"""Logins by IAM: hvac signs, and moto checks its signatures and ours."""

import json
import os
from base64 import b64encode
from types import SimpleNamespace

import hvac
import pytest
from hvac.aws_utils import SigV4Auth, generate_sigv4_auth_request
from hvac.exceptions import InternalServerError, InvalidRequest
from moto_aws import ALL, IAM, Moto, elements
from pytest import raises
from servers import Refused, free_port, running, stand_in


def administer(url, action, service="iam", **fields):
    """Gives the credentials in the response."""
    return elements(Moto(url).administer(action, service, **fields), "AccessKeyId", "SecretAccessKey", "SessionToken")


def user(url, name):
    return Moto(url).add_user(name)


@pytest.fixture(scope="module")
def aws():
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    with running([os.environ["STRONGROOM_TEST_MOTO"], "-p", str(port)], port):
        administer(url, "CreateRole", RoleName="shop", Path="/test/", AssumeRolePolicyDocument=ALL)
        administer(url, "PutRolePolicy", RoleName="shop", PolicyName="all", PolicyDocument=ALL)
        shop = administer(url, "AssumeRole", "sts", RoleArn=IAM + "role/test/shop", RoleSessionName="ada")
        yield SimpleNamespace(url=url, own=user(url, "strongroom"), ada=user(url, "ada"), shop=shop)


@pytest.fixture
def vault(server, aws):
    with server.auth_method("aws"):
        endpoints = {"sts_endpoint": aws.url, "iam_endpoint": aws.url}
        server.write("auth/aws/config/client", access_key=aws.own[0], secret_key=aws.own[1], iam_server_id_header_value="bank", **endpoints)
        yield server


def bind(vault, arn, **more):
    vault.write("auth/aws/role/app", bound_iam_principal_arn=arn, policies="app", **more)


def log_in(vault, key, server_id="bank"):
    return hvac.Client(vault.address, token="").auth.aws.iam_login(*key, header_value=server_id, role="app")["auth"]


def test_a_user_logs_in_and_renews_while_bound(vault, aws):
    bind(vault, IAM + "user/ada")
    auth = log_in(vault, aws.ada)
    assert (auth["policies"], auth["metadata"]["account_id"]) == (["app", "default"], "123456789012")
    raises(InvalidRequest, log_in, vault, [aws.ada[0], "wrong"]).match("403 from STS")
    raises(InvalidRequest, log_in, vault, aws.shop).match("does not belong")
    for server_id in [None, "other"]:
        raises(InvalidRequest, log_in, vault, aws.ada, server_id).match("Server-ID")
    vault.renew(auth)
    bind(vault, IAM + "role/test/shop")
    raises(Refused, vault.renew, auth).match("does not belong")
    log_in(vault, aws.shop)
    assert "secret_key" not in vault.read("auth/aws/config/client")


def test_in_the_console(vault, aws):
    bind(vault, IAM + "user/ada")
    signed = generate_sigv4_auth_request("bank")
    SigV4Auth(*aws.ada).add_auth(signed)
    parts = {"url": signed.url, "body": signed.body, "headers": json.dumps(dict(signed.headers))}
    parts = {f"iam_request_{name}": b64encode(value.encode()) for name, value in parts.items()}
    assert vault.console_lets_in(way="aws", path="aws", role="app", **parts)


def test_names_and_wildcards(vault, aws):
    for arn in ["role/shop", "*", "role/*", "role/test/*"]:
        bind(vault, IAM + arn, resolve_aws_unique_ids=False)
        log_in(vault, aws.shop)
    for arn in [IAM + "role/sh*", IAM + "role/prod/*", IAM + "user/*", IAM + "role/ada", "arn:aws:iam::999999999999:role/*"]:
        bind(vault, arn)
        raises(InvalidRequest, log_in, vault, aws.shop).match("does not belong")
    bind(vault, IAM + "role/test/*")
    vault.write("auth/aws/config/client", secret_key="wrong")
    raises(InternalServerError, log_in, vault, aws.shop).match("cannot be looked up")


def test_namesakes_are_not_admitted(vault, aws):
    """CVE-2025-11621."""
    raises(Refused, bind, vault, "arn:aws:iam::999999999999:user/ada").match("another AWS account")
    administer(aws.url, "CreateUser", UserName="bob")
    bind(vault, IAM + "user/bob")
    administer(aws.url, "DeleteUser", UserName="bob")
    key = user(aws.url, "bob")
    vault.write("auth/aws/role/app", token_ttl=60)
    raises(InvalidRequest, log_in, vault, key).match("does not belong")


def test_bounds_that_cannot_be_checked_are_refused(vault):
    for more in [{"bound_vpc_id": "vpc-1"}, {"inferred_entity_type": "ec2_instance"}, {"auth_type": "ec2"}]:
        raises(Refused, bind, vault, IAM + "*", **more).match("supported")
    raises(Refused, bind, vault, "arn:aws:iam::*").match("wildcard")


def test_a_client_cannot_steer_the_request(vault, aws):
    """CVE-2020-16250."""
    bind(vault, IAM + "user/ada", resolve_aws_unique_ids=False)
    signed = generate_sigv4_auth_request("bank")
    SigV4Auth(*aws.ada).add_auth(signed)
    unsigned = signed.headers["Authorization"].replace(";x-vault-aws-iam-server-id", "")
    result = f"<GetCallerIdentityResult><Arn>{IAM}user/ada</Arn><UserId>1</UserId></GetCallerIdentityResult>"
    says = genuine = f"<GetCallerIdentityResponse>{result}</GetCallerIdentityResponse>"
    asked = []

    def send(url=signed.url, body=signed.body, **headers):
        parts = {"url": url, "body": body, "headers": json.dumps({**signed.headers, **headers})}
        parts = {f"iam_request_{name}": b64encode(value.encode()).decode() for name, value in parts.items()}
        return vault.log_in("auth/aws/login", role="app", iam_http_request_method="POST", **parts)

    with stand_in(lambda request: asked.append(request) or (200, says.encode())) as url:
        vault.write("auth/aws/config/client", sts_endpoint=url)
        for attack in [
            {"url": signed.url + "?Action=AssumeRoleWithWebIdentity"},
            {"url": "https://evil.example/"},
            {"url": "https://sts.s3-us-west-2.amazonaws.com/"},
            {"body": signed.body + "&Action=AssumeRoleWithWebIdentity"},
            {"Authorization": unsigned},
            {"Authorization": unsigned + ", SignedHeaders=x-vault-aws-iam-server-id"},
            {"authorization": unsigned},
        ]:
            raises(Refused, send, **attack).match("400")
        assert not asked
        send("https://sts.eu-west-1.amazonaws.com/", Accept="application/json", **{"X-Amz-Target": "Other"})
        assert (asked[0].headers["Accept"], asked[0].headers["X-Amz-Target"]) == ("text/xml", None)
        for says in [json.dumps({"sub": genuine}), f"<Other>{genuine}</Other>", genuine.replace(result, result * 2), "<a>" * 499, "<a>" * 20000]:
            raises(Refused, send).match("error parsing STS response")
