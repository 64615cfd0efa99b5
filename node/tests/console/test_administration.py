"""Engines, auth methods, policies, people, and roles of PKI and databases."""

import socket

import pytest
from cryptography import x509
from servers import free_port, running


def test_enable_tune_and_disable_a_store(admin, server):
    admin.go("/ui/").press("Enable secrets engine").fill(type="kv", path="loans", description="Loans", max_lease_ttl="87600h").press("Enable").press("loans/")
    assert server.read("sys/mounts/loans/tune")["max_lease_ttl"] == 87600 * 3600
    assert admin.fact("Protection") == "Barrier"
    admin.press("Settings").fill(seal_wrap="true").press("Save").finds("/ui/secrets/loans/", "Barrier and HSM")
    admin.press("Disable").press("Disable")
    assert "loans/" not in server.read("sys/mounts")


def test_an_auth_method_and_its_users(admin, server):
    admin.go("/ui/access/methods").press("Enable auth method").fill(type="userpass", path="staff").press("Enable")
    for name in "ab":
        server.token_for(name, {"a": "read"})
    admin.go("/ui/at/auth/staff/").press("users/").press("New").fill(name="bob", password="pw", token_policies="a").press("Create")
    admin.press("Edit").fill(token_policies="b").one("[name='pick.token_policies'][value=a]").click()
    admin.press("Save")
    assert server.write("auth/staff/login/bob", password="pw")["auth"]["policies"] == ["b", "default"]
    admin.press("auth/staff").press("Disable").press("Disable")
    assert "staff/" not in server.read("sys/auth")


@pytest.mark.failover
def test_a_policy_is_checked_tried_saved_and_explained(admin, server):
    text = 'path "a/*" { capabilities = ["read"] }\npath "a/b" { capabilities = ["%s"] }'
    admin.go("/ui/access/").fill(name="tellers").press("Create policy").fill(policy=text % "fly").press("Save")
    assert "Not saved" in admin.text and admin.texts("mark") == ["2"]
    assert "is valid" in admin.fill(policy=text % "delete").press("Validate").text
    assert "at this path: delete." in admin.fill(path="a/b").press("Test").text
    assert "tellers" not in server.read("sys/policy")["policies"]
    admin.press("Save")
    token = server.write("auth/token/create", policies=["tellers"])["auth"]["client_token"]
    admin.press("Capabilities").fill(token=token, path="a/c").press("Check")
    assert "at this path: read." in admin.text and token not in admin.source
    assert admin.press("tellers, line 1").texts("mark") == ["1"]
    assert "tellers" not in admin.press("Delete").press("Delete policy").text


def test_pki(admin, server):
    server.write("sys/mounts/pki", type="pki")
    admin.go("/ui/at/pki/").press("root/generate").fill(exported="internal", common_name="Root", key_type="ec").press("", "button.primary")
    admin.go("/ui/at/pki/roles/").press("New").fill(name="web", allowed_domains="bank.example", allow_subdomains="true", key_type="ec").press("Create")
    before = server.read("pki/roles/web")
    admin.press("Edit").fill(ttl="1h").press("Save")
    assert server.read("pki/roles/web") == {**before, "ttl": 3600}
    admin.press("issue/web").fill(common_name="www.bank.example").press("", "button.primary")
    certificate, serial = admin.fact("Certificate"), admin.fact("Serial number")
    assert x509.load_pem_x509_certificate(certificate.encode()).subject.rfc4514_string() == "CN=www.bank.example"
    assert admin.go("/ui/at/pki/certs/").press(serial).press("Read").fact("Certificate") == certificate
    assert "pki/\tBarrier and HSM" in admin.go("/ui/cluster").text


def test_a_database_role_gives_a_user_whose_lease_is_ended(admin, server):
    def gets_in():
        with socket.create_connection(("127.0.0.1", port)) as redis:
            redis.sendall(f"AUTH {user} {password}\r\n".encode())
            return redis.recv(100) == b"+OK\r\n"

    port = free_port()
    server.write("sys/mounts/db", type="database")
    with running(["/usr/bin/redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--requirepass", "pw"], port):
        admin.go("/ui/at/db/config/").press("New").press("More settings").fill(name="cache", plugin_name="redis-database-plugin", allowed_roles="*")
        admin.fill(host="127.0.0.1", port=str(port), username="default", password="pw").press("Create")
        statement = '["~app:*",\n "+@read"]'
        admin.go("/ui/at/db/roles/").press("New").fill(name="app", db_name="cache", creation_statements=statement).press("Create")
        admin.press("Edit").fill(default_ttl="1h").press("Save")
        assert server.read("db/roles/app")["creation_statements"] == [statement]
        admin.press("creds/app").press("Generate credentials")
        user, password = admin.fact("Username"), admin.reveal("password")
        assert gets_in()
        admin.go("/ui/cluster/leases?at=db/creds/").press("app/")
        assert len(admin.all("td a")) == 1, "following the link has made no user"
        admin.press("", "td a").press("Revoke lease").press("Revoke")
        assert not gets_in()


def test_who_may_only_look_is_offered_no_change(browser, server):
    browser.log_in(server.token_for("auditor", {"*": "read list sudo"}))
    for page in ("secrets/", "access/policies", "access/methods", "cluster/keys", "cluster/audit", "cluster/quotas", "cluster/nodes/node-1"):
        assert browser.go(f"/ui/{page}").texts("main .button") == [], page
