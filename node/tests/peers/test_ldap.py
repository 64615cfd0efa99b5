"""Logins at a real OpenLDAP."""

import json
import select
import socket
import socketserver
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from urllib.parse import quote

import pytest
from pytest import raises
from servers import Refused, free_port, slapd

PEOPLE, GROUPS = "ou=people,dc=bank", "ou=groups,dc=bank"
PASSWORD = "correct horse"
WRONG = r"^400 \['ldap operation failed: failed to bind as user'\]"
PERSON = {"objectClass": "inetOrgPerson", "userPassword": PASSWORD, "sn": "Staff"}
ODD = "o'neil, (é)*"
ODD_DN = rf"uid=o'neil\, (é)*,{PEOPLE}"
TEAMS = 7
ENTRIES = {
    "dc=bank": {"objectClass": "domain"},
    PEOPLE: {"objectClass": "organizationalUnit"},
    GROUPS: {"objectClass": "organizationalUnit"},
    "cn=reader,dc=bank": {**PERSON, "userPassword": "the reader's"},
    f"uid=ada,{PEOPLE}": {**PERSON, "uid": "ada", "mail": "al@bank", "userPrincipalName": "ada@bank", "seeAlso": f"cn=DBA,{GROUPS}"},
    f"uid=dba,{PEOPLE}": {**PERSON, "uid": "dba", "mail": "shared@bank"},
    ODD_DN: {**PERSON, "uid": ODD, "mail": "shared@bank"},
    f"cn=DBA,{GROUPS}": {"objectClass": "groupOfNames", "cn": "DBA", "member": [f"uid=ada,{PEOPLE}", ODD_DN]},
    rf"cn=cn\=dba,{GROUPS}": {"objectClass": "posixGroup", "cn": "cn=dba", "memberUid": "dba"},
    "cn=rotated,dc=bank": {**PERSON, "cn": "rotated", "structuralObjectClass": "inetOrgPerson", "userPassword": "the first"},
    "ou=teams,dc=bank": {"objectClass": "organizationalUnit"},
    **{f"cn=team{number},ou=teams,dc=bank": {"objectClass": "posixGroup", "cn": f"team{number}", "memberUid": "ada"} for number in range(TEAMS)},
}
each_way = pytest.mark.parametrize("way", [{}, {"binddn": ""}, {"binddn": "", "discoverdn": True}], ids=["reader", "direct", "anonymous"])


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    home = tmp_path_factory.mktemp("tls")
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=ldap -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert"
    subprocess.run(make.split(), cwd=home, check=True, capture_output=True)
    settings = [
        # As Active Directory does, it answers "success" to an empty password.
        "allow bind_anon_dn",
        "sizelimit size=5 size.prtotal=unlimited",
        "access to * by self write by * read",
        "attributetype ( 1.2.840.113556.1.4.656 NAME 'userPrincipalName' SUP name )",
        f"TLSCertificateFile {home}/cert\nTLSCertificateKeyFile {home}/key\nTLSCACertificateFile {home}/cert\nTLSVerifyClient demand",
    ]
    port, tls = free_port(), f"ldaps://127.0.0.1:{free_port()}"
    with slapd(ENTRIES, port, "\n".join(settings), tls):
        yield SimpleNamespace(url=f"ldap://127.0.0.1:{port}", tls=tls, cert=(home / "cert").read_text(), key=(home / "key").read_text())


@pytest.fixture
def vault(server, directory):
    with server.auth_method("ldap"):
        configure(server, url=directory.url, binddn="cn=reader,dc=bank", bindpass="the reader's", userdn=PEOPLE, userattr="uid", groupdn=GROUPS)
        server.write("auth/ldap/groups/dba", policies="databases")
        yield server
    assert PASSWORD not in server.log.read_text()


def configure(vault, **settings):
    vault.write("auth/ldap/config", **settings)


def log_in(vault, name="ada", password=PASSWORD):
    return vault.log_in(f"auth/ldap/login/{quote(name)}", password=password)


@each_way
def test_policies_follow_from_groups(vault, way):
    configure(vault, **way)
    assert log_in(vault)["policies"] == log_in(vault, ODD)["policies"] == ["databases", "default"]
    assert log_in(vault, "ADA")["entity_id"] == log_in(vault)["entity_id"]
    assert log_in(vault, "dba")["policies"] == ["default"]
    vault.write("auth/ldap/users/DBA", policies="own", groups="dba")
    assert log_in(vault, "dba")["policies"] == ["databases", "default", "own"]


@each_way
def test_other_spellings_injections_and_empty_passwords_fail(vault, way):
    """CVE-2025-6013, CVE-2023-3462, CVE-2025-13357."""
    configure(vault, username_as_alias=True, deny_null_bind=False, **way)
    for name in [" ada", "ada ", "ａda", "ad*", "ada)(uid=ada", r"\61da", "nobody", "~0000"]:
        raises(Refused, log_in, vault, name).match(WRONG)
    for password in ["wrong", "\0"]:
        raises(Refused, log_in, vault, "ada", password).match(WRONG)
    raises(Refused, log_in, vault, "ada", "").match("zero length")


def test_a_template_must_compare_the_whole_name(vault):
    configure(vault, username_as_alias=True, userfilter="(uid={{ .Username | uppercase }})")
    log_in(vault)
    configure(vault, userfilter='(uid={{ printf "%.3s" .Username }})')
    raises(Refused, log_in, vault, "adam").match(WRONG)


@each_way
def test_lockout_counts_every_case(vault, way):
    """CVE-2025-6004."""
    configure(vault, **way)
    log_in(vault)
    for name in ["ada", "Ada", "aDa", "adA", "ADA"]:
        raises(Refused, log_in, vault, name, "wrong").match(WRONG)
    raises(Refused, log_in, vault).match("403")
    [locked] = vault.read("sys/locked-users")["by_namespace"][0]["mount_accessors"]
    assert locked["alias_identifiers"] == ["ada"]
    vault.write(f"sys/locked-users/{locked['mount_accessor']}/unlock/ada")
    log_in(vault)


@each_way
def test_the_user_filter_decides(vault, way):
    vault.write("sys/auth/ldap/tune", user_lockout_config={"lockout_disable": True})
    for true in ["(mail=*)", "(sn=S*a*f)", "(sn~=Staff)", "(sn:caseExactMatch:=Staff)", "(ou:dn:=people)", "(createTimestamp>=20000101000000Z)"]:
        configure(vault, userfilter="(&(uid={{.Username}})%s)" % true, **way)
        log_in(vault)
        configure(vault, userfilter="(&(uid={{.Username}})(!%s))" % true)
        raises(Refused, log_in, vault).match(WRONG)


def test_names_and_groups_in_other_attributes(vault):
    entity = log_in(vault)["entity_id"]
    configure(vault, userfilter="(|(uid={{.Username}})(mail={{.Username}}))")
    assert log_in(vault, "al@bank")["entity_id"] == entity
    raises(Refused, log_in, vault, "shared@bank").match(WRONG)
    configure(vault, userfilter="", upndomain="bank", groupdn=PEOPLE, groupfilter="(uid={{.Username}})", groupattr="seeAlso", anonymous_group_search=True)
    assert log_in(vault)["policies"] == ["databases", "default"]
    configure(vault, groupfilter="((uid={{.Username}}))")
    assert log_in(vault)["policies"] == ["databases", "default"]
    configure(vault, groupdn="ou=nowhere,dc=bank")
    assert log_in(vault)["policies"] == ["default"]


@pytest.mark.parametrize(
    ("fault", "error"), [({"groupfilter": "(member="}, "^500"), ({"userattr": "title", "userfilter": "(uid={{.Username}})"}, "one value of userattr")]
)
def test_a_failure_after_the_bind_locks_nobody_out(vault, fault, error):
    before = {name: vault.read("auth/ldap/config")[name] for name in fault}
    configure(vault, **fault)
    for _ in range(6):
        raises(Refused, log_in, vault).match(error)
    configure(vault, **before)
    log_in(vault)


def test_more_groups_than_the_size_limit_are_fetched_in_pages(vault):
    vault.write("auth/ldap/users/ada", policies="own")
    for number in range(TEAMS):
        vault.write(f"auth/ldap/groups/team{number}", policies=f"team{number}")
    configure(vault, groupdn="ou=teams,dc=bank")
    raises(Refused, log_in, vault).match("^500")
    assert "set max_page_size" in vault.log.read_text()
    configure(vault, max_page_size=2)
    assert len(log_in(vault)["policies"]) == TEAMS + 2


def test_the_bind_password_is_rotated(vault):
    configure(vault, binddn="cn=rotated,dc=bank", bindpass="the first")
    for _ in range(2):
        vault.write("auth/ldap/config/rotate-root")
        log_in(vault)
    configure(vault, bindpass="the first")
    raises(Refused, log_in, vault).match("^500")
    vault.write("auth/ldap/config/rotate-root")
    log_in(vault)


def test_all_names_of_a_user_share_policies_and_lockout(vault):
    configure(vault, userfilter="(|(uid={{.Username}})(mail={{.Username}}))", groupdn=PEOPLE, groupfilter="(uid={{.Username}})", groupattr="seeAlso")
    vault.write("auth/ldap/users/ada", policies="denials")
    auth = log_in(vault, "al@bank")
    assert auth["policies"] == ["databases", "default", "denials"]
    vault.renew(auth)
    for _ in range(5):
        raises(Refused, log_in, vault, "al@bank", "wrong").match(WRONG)
    raises(Refused, log_in, vault).match("403")


def test_parallel_guesses_do_not_outrun_the_lockout(vault, directory):
    seen = []

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(directory.url.removeprefix("ldap://").split(":")) as upstream:
                other = {upstream: self.request, self.request: upstream}
                while data := (ready := select.select(other, [], [])[0][0]).recv(4096):
                    seen.append(data)
                    other[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay, ThreadPoolExecutor(20) as pool:
        relay.socket.listen(64)
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        configure(vault, url=f"ldap://127.0.0.1:{relay.server_address[1]}")
        list(pool.map(lambda _: log_in(vault), range(20)))
        list(pool.map(lambda _: raises(Refused, log_in, vault, "ada", "a guess"), range(20)))
        relay.shutdown()
    assert b"".join(seen).count(b"a guess") == 5


def test_a_renewal_asks_the_directory(vault):
    auth = log_in(vault)
    vault.renew(auth)
    for change, why in [({"groupdn": PEOPLE}, "have changed"), ({"userdn": GROUPS}, "not found"), ({"binddn": ""}, "log in again")]:
        configure(vault, **change)
        raises(Refused, vault.renew, auth).match(why)


@pytest.mark.parametrize("change", [{"groupdn": PEOPLE}, {"userdn": GROUPS}])
def test_a_refused_renewal_still_takes_external_groups_away(vault, change):
    accessor = vault.read("sys/auth/ldap")["accessor"]
    vault.write("identity/group/name/external-dba", type="external", policies="through-the-group")
    group = vault.read("identity/group/name/external-dba")["id"]
    vault.write("identity/group-alias", name="DBA", mount_accessor=accessor, canonical_id=group)
    auth = log_in(vault)
    assert auth["identity_policies"] == ["through-the-group"]
    configure(vault, **change)
    raises(Refused, vault.renew, auth)
    assert not vault.read("identity/group/name/external-dba")["member_entity_ids"]


@pytest.mark.parametrize("starttls", [False, True])
def test_tls_is_verified_and_the_next_server_tried(vault, directory, starttls):
    url = f"ldap://127.0.0.1:{free_port()},{directory.url if starttls else directory.tls}"
    configure(vault, url=url, starttls=starttls, client_tls_cert=directory.cert, client_tls_key=directory.key)
    raises(Refused, log_in, vault).match("is unavailable")
    configure(vault, insecure_tls=True)
    log_in(vault)
    configure(vault, insecure_tls=False, certificate=directory.cert)
    log_in(vault)
    assert not {"bindpass", "client_tls_key"} & set(vault.read("auth/ldap/config"))


@pytest.mark.parametrize("answer", [b"", b"\x30\x84\xff\xff\xff\xff", b"\x30\x03\x02\x01\x01"])
def test_a_directory_that_hangs_or_talks_nonsense(vault, answer):
    def serve(listener):
        with listener.accept()[0] as connection:
            while connection.recv(4096):
                connection.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=[listener], daemon=True).start()
        configure(vault, url=f"ldap://127.0.0.1:{listener.getsockname()[1]}", request_timeout=1)
        raises(Refused, log_in, vault).match("is unavailable")


def test_command_line_and_console(vault):
    done = vault.cli("login", "-method=ldap", "-no-store", "-format=json", "username=ada", stdin=PASSWORD)
    assert json.loads(done.stdout)["auth"]["metadata"] == {"username": "ada"}
    assert vault.console_lets_in(way="ldap", path="ldap", name="ada", password=PASSWORD)
    assert not vault.console_lets_in(way="ldap", path="ldap", name="ada", password="wrong")
