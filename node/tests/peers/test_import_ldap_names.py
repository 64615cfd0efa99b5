"""LDAP users keep their entities, and with them their MFA, whichever name Vault gave their aliases."""

from importing import imported, raft_server
from servers import free_port, slapd

PERSON = {"objectClass": "inetOrgPerson", "sn": "Staff", "userPassword": "p"}
ENTRIES = {
    "dc=test": {"objectClass": "domain"},
    "cn=Ann Lee,dc=test": {**PERSON, "cn": "Ann Lee", "uid": "ann", "mail": "ann@test"},
    "uid=bob,dc=test": {**PERSON, "cn": "Bob Lee", "uid": "bob"},
}


def identities(server):
    logins = [server.log_in(f"auth/ldap/login/{name}", password="p") for name in ["ann", "ann@test", "bob"]]
    return [(auth["entity_id"], auth["policies"]) for auth in logins]


def test_username_as_alias_finds_the_imported_entities():
    port = free_port()
    with slapd(ENTRIES, port), raft_server("vault") as source:
        source.write("sys/auth/ldap", type="ldap")
        search = {"userdn": "dc=test", "discoverdn": True, "userfilter": "(|(uid={{.Username}})(mail={{.Username}}))"}
        source.write("auth/ldap/config", url=f"ldap://127.0.0.1:{port}", username_as_alias=True, **search)
        source.write("auth/ldap/users/ann lee", policies="own")
        expected = identities(source)
        auth = source.log_in("auth/ldap/login/ann", password="p")
        with imported(source) as done:
            assert identities(done.target) == expected
            done.target.renew(auth)
            assert any("username_as_alias" in one["reason"] for one in done.report["findings"])
