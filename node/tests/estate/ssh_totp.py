"""The SSH and TOTP engines."""

import base64
import os
import time

from crypto import totp
from harness import SPARE, Refused, S, call, case, check, fill, get, mount, put, same, spare, unchanged


@fill
def _():
    mount("ssh", "ssh")
    S["ssh_ca"] = put("ssh/config/ca", generate_signing_key=True, key_type="ssh-ed25519")["public_key"]
    put("ssh/roles/ops", key_type="ca", allow_user_certificates=True, allowed_users="ops", default_user="ops", ttl="1h")
    mount("totp", "totp")
    S["totp"] = {
        "generated": put("totp/keys/generated", generate=True, issuer="estate", account_name="alice", qr_size=0)["url"],
        "imported": f"otpauth://totp/bank:alice?issuer=bank&algorithm=SHA256&digits=8&secret={base64.b32encode(os.urandom(20)).decode()}",
    }
    put("totp/keys/imported", url=S["totp"]["imported"])


case("ssh_ca_public_key", lambda: same(call("GET", "ssh/public_key", token="", raw=True).decode().split()[:2], S["ssh_ca"].split()[:2]))
for _name in ("generated", "imported"):
    case("totp_" + _name, lambda name=_name: same(get("totp/code/" + name)["code"] in [totp(S["totp"][name], at) for at in (0, -1)], True))


@check
def ssh_ca_signs():
    signed = put("ssh/sign/ops", public_key=S["ssh_ca"])["signed_key"]
    assert base64.b64decode(S["ssh_ca"].split()[1]) in base64.b64decode(signed.split()[1])[-200:], "signed by another key"


@fill
def _():
    put("ssh/roles/otp", key_type="otp", default_user="ops", cidr_list="192.0.2.0/24")
    put("ssh/config/zeroaddress", roles=["otp"])
    S["otps"] = [put("ssh/creds/otp", ip="192.0.2.1")["key"] for _ in range(SPARE)]
    S["otps_created"] = time.time()
    same(put("totp/code/imported", code=totp(S["totp"]["imported"]))["valid"], True)


unchanged("ssh/config/zeroaddress", "ssh/config/issuers", "ssh/issuer/default", "ssh/roles/ops", "ssh/roles/otp", "totp/keys/imported")
case("totp_refuses_wrong_code", lambda: same(put("totp/code/imported", code=totp(S["totp"]["imported"], 100))["valid"], False))


@check
def ssh_otp_verifies_until_it_expires():
    """No OTP is valid for longer than 32 days."""
    days = (time.time() - S["otps_created"]) / 86400
    try:
        _, verified = spare(S["otps"], lambda otp: put("ssh/verify", otp=otp))
    except Refused as error:
        assert days > 31 and error.status == 400, error
    else:
        assert days < 33 and verified["username"] == "ops", verified
