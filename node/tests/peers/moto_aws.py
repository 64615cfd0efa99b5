"""IAM and STS as moto has them, with signatures and permissions checked, behind a proxy that logs each call."""

import json
import os
import re
import threading
from contextlib import contextmanager
from urllib.parse import parse_qsl

import pytest
import requests
from faults import forward_http
from hvac.aws_utils import SigV4Auth
from servers import Vault, free_port, running, stand_in

IAM = "arn:aws:iam::123456789012:"
ALL = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]})


def elements(xml, *names):
    return [value for name in names for value in re.findall(f"<{name}>(.*?)<", xml)]


class Moto:
    """`intercept(call, forward)` gives the response to each call, and can be replaced."""

    def __init__(self, backend):
        self.backend, self.url, self.calls, self.lock = Vault(backend), "", [], threading.Lock()
        self.intercept = lambda _, forward: forward()

    def relay(self, request):
        with self.lock:
            self.calls.append(dict(parse_qsl(request.body.decode(), keep_blank_values=True)))
            return self.intercept(self.calls[-1], lambda: forward_http(request, self.backend.address))

    def administer(self, action, service="iam", **fields):
        """Returns the XML. The call is not logged, and needs no signature."""
        headers = {"Authorization": f"AWS4-HMAC-SHA256 Credential=a/20200101/us-east-1/{service}/aws4_request, SignedHeaders=host, Signature=0"}
        with self.lock:
            self.backend.http("POST", "/moto-api/reset-auth", data=b"1000").raise_for_status()
            response = self.backend.http("POST", "/", data={"Action": action, **fields}, headers=headers)
            self.backend.http("POST", "/moto-api/reset-auth", data=b"0").raise_for_status()
        assert response.ok, response.text
        return response.text

    def add_user(self, name):
        """A user who may do everything. Returns the access key and its secret."""
        self.administer("CreateUser", UserName=name)
        self.administer("PutUserPolicy", UserName=name, PolicyName="all", PolicyDocument=ALL)
        return elements(self.administer("CreateAccessKey", UserName=name), "AccessKeyId", "SecretAccessKey")

    def config(self, name="root", url=None):
        access_key, secret_key = self.add_user(name)
        return {"access_key": access_key, "secret_key": secret_key, "region": "us-east-1", "iam_endpoint": url or self.url, "sts_endpoint": url or self.url}

    def users(self):
        return set(elements(self.administer("ListUsers", MaxItems=1000), "UserName"))

    def keys(self, user):
        return elements(self.administer("ListAccessKeys", UserName=user), "AccessKeyId")

    def accepts(self, access_key, secret_key, token=None):
        """moto knows the keys of users and assumed roles, but not its own federation and session tokens."""
        headers = {"Host": self.backend.address.removeprefix("http://")}
        request = requests.Request("POST", self.backend.address, headers, data={"Action": "GetCallerIdentity", "Version": "2011-06-15"}).prepare()
        SigV4Auth(access_key, secret_key, token).add_auth(request)
        with self.lock:
            return self.backend.session.send(request, timeout=90).ok


@contextmanager
def moto():
    program, port = os.environ.get("STRONGROOM_TEST_MOTO") or pytest.skip("STRONGROOM_TEST_MOTO is not set"), free_port()
    aws = Moto(f"http://127.0.0.1:{port}")
    with running([program, "-p", str(port)], port), stand_in(aws.relay) as aws.url:
        yield aws
