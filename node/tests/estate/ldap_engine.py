"""The LDAP secrets engine, and completed rotations of `bindpass`."""

import re

from crypto import der
from harness import (
    LONG,
    MOST,
    SPARE,
    Refused,
    S,
    call,
    case,
    check,
    fields,
    fill,
    get,
    login,
    mount,
    put,
    refused,
    revoke_spare,
    rotation_failures,
    same,
    unchanged,
    view,
)
from stand_ins import SERVICES, Ldap, TcpServer, address, result, tlv

CREATION = "dn: cn={{.Username}},dc=estate\nobjectClass: person\nuserPassword: {{.Password}}\n"
DELETION = "dn: cn={{.Username}},dc=estate\nchangetype: delete\n"
ACCOUNTS = "engine method overwritten failing billing stuck untouched lent available carol".split()


def dn(name: str) -> str:
    return f"cn={name},dc=estate"


class Directory(Ldap):
    """Keeps a password for each DN. At a change of the account `stuck`, it closes the connection."""

    def replies(self, tag: int, content: bytes) -> list[bytes]:
        passwords = S["directory"]
        if tag == 0x4A:
            return [result(0x6B, 0 if passwords.pop(content.decode(), None) else 32)]
        parts = [part for _, part in der(content)]
        if tag == 0x60:
            return [result(0x61, 0 if passwords.get(parts[1].decode()) == parts[2].decode() else 49)]
        if tag == 0x63:
            equality = re.fullmatch(rb"\x04\x02cn\x04.(\w+)", parts[6], re.DOTALL)
            name = dn(equality[1].decode()) if equality else parts[0].decode()
            attributes = tlv(0x30, tlv(0x30, tlv(4, b"cn"), tlv(0x31, tlv(4, name[3:].partition(",")[0].encode()))))
            entries = [tlv(0x64, tlv(4, name.encode()), attributes)] if name in passwords else []
            return [*entries, result(0x65, 0 if entries or equality else 32)]
        if tag in (0x66, 0x68) and parts[0].decode() != dn("stuck"):
            values = der(content.partition(b"userPassword")[2])[0][1]
            passwords[parts[0].decode()] = der(values)[0][1].decode()
            return [result(tag + 1, 0)]
        return []


SERVICES["directory"] = (TcpServer, Directory)


def connect(path: str, account: str, **more: object) -> None:
    mount(path, "ldap", seal_wrap=True)
    put(path + "/config", url="ldap://" + address("directory"), binddn=dn(account), bindpass=S["service_password"], userdn="dc=estate", userattr="cn", **more)


def binds(credentials: dict[str, str]) -> None:
    same(S["directory"][dn(credentials["username"])], credentials["password"])


@fill
def _() -> None:
    S["directory"] = {dn(name): S["service_password"] for name in ACCOUNTS}
    connect("ldap", "engine", rotation_period=LONG)
    put("ldap/rotate-root")
    put("ldap/static-role/billing", username="billing", dn=dn("billing"), rotation_period=LONG)
    put("ldap/rotate-role/billing")
    put("ldap/static-role/untouched", username="untouched", rotation_period=LONG, skip_import_rotation=True)
    for name in ("lent", "available"):
        put("ldap/library/" + name, service_account_names=[name], ttl=LONG, max_ttl=MOST)
    S["ldap_check_out"] = call("POST", "ldap/library/lent/check-out", {})["lease_id"]
    put("ldap/role/batch", creation_ldif=CREATION, deletion_ldif=DELETION, rollback_ldif=DELETION, default_ttl=LONG, max_ttl=MOST)
    S["ldap_leases"] = [call("GET", "ldap/creds/batch") for _ in range(SPARE)]


fields("ldap_engine_config", "ldap/config", "url binddn userdn userattr schema rotation_period last_bind_password_rotation")
fields("ldap_static_role", "ldap/static-cred/billing", "dn username password last_password last_vault_rotation rotation_period")
fields("ldap_static_role_without_a_password", "ldap/static-role/untouched", "username last_vault_rotation rotation_period")
unchanged("ldap/role/batch", "ldap/library/lent", "ldap/library/lent/status", "ldap/library/available")
case("ldap_static_password_binds", lambda: binds(get("ldap/static-cred/billing")))
case("ldap_rotated_bindpass_creates_a_user", lambda: binds(get("ldap/creds/batch")))
case("ldap_check_out_renews", lambda: put("sys/leases/renew", lease_id=S["ldap_check_out"], increment=LONG))
case("ldap_account_stays_managed", lambda: refused(lambda: put("ldap/library/second", service_account_names=["billing"])))


@check
def ldap_old_lease_deletes_its_user() -> None:
    before = set(S["directory"])
    user = revoke_spare(S["ldap_leases"])["username"]
    same(before - set(S["directory"]), {dn(user)})


@fill
def _() -> None:
    connect("auth/ldap-scheduled", "method", rotation_period=LONG)
    put("auth/ldap-scheduled/config/rotate-root")

    # The generated password is kept when an operator overwrites it.
    connect("auth/ldap-overwritten", "overwritten", rotation_period=LONG)
    put("auth/ldap-overwritten/config/rotate-root")
    put("auth/ldap-overwritten/config", bindpass=S["service_password"])

    # Unfinished work: a rotation without a response, and a pause after a rejected bind.
    connect("ldap-failing", "failing")
    put("ldap-failing/static-role/stuck", username="stuck", rotation_period=LONG, skip_import_rotation=True)
    refused(lambda: put("ldap-failing/rotate-role/stuck"), range(400, 504))
    connect("ldap-rejected", "unknown", schema="racf", credential_type="phrase", length=20)
    put("ldap-rejected/config", rotation_schedule="0 3 * * SAT", rotation_window=3600, disable_automated_rotation=True)
    bind_is_rejected()


def bind_is_rejected() -> None:
    try:
        put("ldap-rejected/rotate-root")
    except Refused as error:
        assert "rejected binddn" in str(error), error
    else:
        raise AssertionError("the bind was accepted")


for _name in ("scheduled", "overwritten"):
    case(f"ldap_{_name}_bindpass_logs_in", lambda name=_name: login(f"ldap-{name}/login/carol", {"password": S["service_password"]}))
fields("ldap_root_rotation_period", "auth/ldap-scheduled/config", "rotation_period")
fields("ldap_root_rotation_schedule", "ldap-rejected/config", "schema credential_type length rotation_schedule rotation_window disable_automated_rotation")
view("ldap_rotation_failures", lambda: rotation_failures("ldap-failing"))
case("ldap_bind_stays_rejected", bind_is_rejected)
