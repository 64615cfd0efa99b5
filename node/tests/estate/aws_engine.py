"""The AWS secrets engine, and rotations of a mount's own access key."""

import hashlib
import hmac
import json
import re
import secrets
import time
import urllib.parse

from clouds import ACCOUNT
from harness import LONG, MOST, SPARE, S, call, case, check, fields, fill, get, mount, put, refused, revoke_spare, rotation_failures, same, unchanged, view
from stand_ins import SERVICES, TcpServer, Web, address

ARN = f"arn:aws:iam::{ACCOUNT}:"
POLICY = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]})


def xml(**elements: str) -> str:
    return "".join(f"<{name}>{content}</{name}>" for name, content in elements.items())


def timestamp(seconds_from_now: int = 0) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + seconds_from_now))


def create_key(user: str) -> tuple[str, str]:
    key, secret = "AKIA" + secrets.token_hex(8).upper(), secrets.token_hex(20)
    S["iam_keys"][key] = {"user": user, "secret": secret, "created": timestamp()}
    return key, secret


class Iam(Web):
    """IAM and STS. Keeps access keys and verifies signatures; every user exists. Creating a key for a user named `stuck-…` fails."""

    def route(self, path: str, sent: bytes) -> tuple[int, bytes]:
        form = dict(urllib.parse.parse_qsl(sent.decode()))
        caller = self.signer(path, sent)
        if not caller:
            return 403, xml(ErrorResponse=xml(Error=xml(Code="SignatureDoesNotMatch"))).encode()
        action, user = form["Action"], form.get("UserName", caller)
        if action == "CreateAccessKey" and user.startswith("stuck-"):
            return 500, xml(ErrorResponse=xml(Error=xml(Code="ServiceFailure"))).encode()
        return 200, xml(**{action + "Response": xml(**{action + "Result": self.perform(action, user, form)})}).encode()

    def signer(self, path: str, sent: bytes) -> str | None:
        credential, names, signature = re.findall(r"=([^,]+)", self.headers["Authorization"])
        key_id, scope = credential.split("/", 1)
        if not (key := S["iam_keys"].get(key_id)):
            return None
        headers = "".join(f"{name}:{self.headers[name]}\n" for name in names.split(";"))
        request = "\n".join([self.command, path, "", headers, names, hashlib.sha256(sent).hexdigest()])
        signed = "\n".join(["AWS4-HMAC-SHA256", self.headers["X-Amz-Date"], scope, hashlib.sha256(request.encode()).hexdigest()])
        digest = ("AWS4" + key["secret"]).encode()
        for part in [*scope.split("/"), signed]:
            digest = hmac.digest(digest, part.encode(), "sha256")
        return key["user"] if digest.hex() == signature else None

    def perform(self, action: str, user: str, form: dict[str, str]) -> str:
        match action:
            case "GetUser" | "CreateUser":
                return xml(User=xml(UserName=user, UserId="AIDA" + user, Arn=f"{ARN}user/{user}"))
            case "CreateAccessKey":
                key, secret = create_key(user)
                return xml(AccessKey=xml(AccessKeyId=key, SecretAccessKey=secret))
            case "ListAccessKeys":
                keys = [xml(AccessKeyId=key, CreateDate=one["created"], Status="Active") for key, one in S["iam_keys"].copy().items() if one["user"] == user]
                return xml(AccessKeyMetadata="".join(xml(member=key) for key in keys))
            case "DeleteAccessKey":
                S["iam_keys"].pop(form["AccessKeyId"], None)
            case "AssumeRole":
                session = xml(AccessKeyId="ASIAESTATE", SecretAccessKey="estate", SessionToken="estate", Expiration=timestamp(int(form["DurationSeconds"])))
                return xml(Credentials=session, AssumedRoleUser=xml(Arn=form["RoleArn"]))
        return ""


SERVICES["iam"] = (TcpServer, Iam)


def connect(path: str, config: str, user: str, **more: object) -> None:
    mount(path, "aws", seal_wrap=True)
    key, secret = create_key(user)
    url = "http://" + address("iam")
    put(f"{path}/config/{config}", access_key=key, secret_key=secret, iam_endpoint=url, sts_endpoint=url, sts_region="eu-west-1", max_retries=0, **more)


def is_valid(credentials: dict[str, str]) -> None:
    same(S["iam_keys"][credentials["access_key"]]["secret"], credentials["secret_key"])


@fill
def _() -> None:
    S["iam_keys"] = {}
    connect("aws", "root", "engine", region="eu-west-1", rotation_period=LONG)
    S["aws_supplied_key"] = get("aws/config/root")["access_key"]
    put("aws/config/rotate-root")
    put("aws/config/lease", lease=f"{LONG}s", lease_max=f"{MOST}s")
    grants = {"policy_document": POLICY, "policy_arns": [ARN + "policy/reports"]}
    user = {"iam_groups": ["reporting"], "iam_tags": {"team": "payments"}, "user_path": "/estate/", "permissions_boundary_arn": ARN + "policy/boundary"}
    put("aws/roles/reports", credential_type="iam_user", **user, **grants)
    session = {"role_arns": [ARN + "role/deploy"], "session_tags": {"team": "payments"}, "external_id": "estate", "default_sts_ttl": 900, "max_sts_ttl": 3600}
    put("aws/roles/deploy", credential_type="assumed_role", **session, **grants)
    put("aws/roles/legacy", policy=POLICY)
    S["aws_leases"] = [call("GET", "aws/creds/reports") for _ in range(SPARE + 1)]
    get("aws/sts/deploy")
    create_key("billing")
    put("aws/static-roles/billing", username="billing", rotation_period=LONG)

    connect("auth/aws-scheduled", "client", "method", endpoint="http://" + address("iam"), rotation_period=LONG)
    put("auth/aws-scheduled/config/rotate-root")

    # Unfinished work: IAM may have created these two keys.
    connect("aws-failing", "root", "stuck-engine")
    refused(lambda: put("aws-failing/static-roles/stuck", username="stuck-role", rotation_period=LONG), range(500, 504))
    refused(lambda: put("aws-failing/config/rotate-root"), range(500, 504))


unchanged("aws/config/lease", "aws/roles/reports", "aws/roles/deploy", "aws/roles/legacy", "aws/static-roles/billing")
fields("aws_engine_config", "aws/config/root", "access_key region iam_endpoint sts_endpoint sts_region rotation_period")
fields("aws_auth_rotated_key", "auth/aws-scheduled/config/client", "access_key rotation_period")
fields("aws_static_role", "aws/static-creds/billing", "access_key secret_key")
view("aws_rotation_failures", lambda: rotation_failures("aws-failing"))
case("aws_rotated_key_creates_a_user", lambda: is_valid(get("aws/creds/reports")))
case("aws_role_is_assumed", lambda: same(get("aws/sts/deploy")["access_key"], "ASIAESTATE"))
case("aws_old_lease_renews", lambda: put("sys/leases/renew", lease_id=S["aws_leases"][0]["lease_id"], increment=LONG))
case("aws_user_stays_managed", lambda: refused(lambda: put("aws/static-roles/second", username="billing", rotation_period=LONG)))


@check
def aws_old_lease_deletes_its_key() -> None:
    before = set(S["iam_keys"])
    key = revoke_spare(S["aws_leases"][1:])["access_key"]
    same(before - set(S["iam_keys"]), {key})


@check
def aws_retired_key_does_not_replace_the_rotated_one() -> None:
    config = S["views"]["aws_engine_config"]
    put("aws/config/root", **{**config, "access_key": S["aws_supplied_key"], "secret_key": "retired"})
    same(get("aws/config/root")["access_key"], config["access_key"])
