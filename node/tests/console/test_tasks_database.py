"""The task pages of the database engine, against Redis."""

import socket

import pytest
from servers import free_port, running
from tasks import confirm, error, mount, reveal, status, submit, tick


@pytest.fixture
def redis():
    """Its port. The user `default` has the password `first-password`, and `reports` has `old`."""
    port = free_port()
    users = ["--requirepass", "first-password", "--user", "reports", "on", ">old"]
    with running(["/usr/bin/redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "", *users], port):
        yield port


def logs_in(port, user, password):
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(f"AUTH {user} {password}\r\n".encode())
        return connection.recv(100) == b"+OK\r\n"


def test_a_connection_a_role_and_dynamic_credentials(admin, server, redis):
    page = mount(server, "database", "dynamic")
    admin.go(page).press("Create connection").press("Redis")
    submit(admin.fill(name="cache", host="127.0.0.1", port=str(redis), username="default", password="wrong-password", allowed_roles="app"))
    assert error(admin) and "wrong-password" not in admin.source
    submit(admin.fill(password="first-password"))
    assert admin.fact("Host") == "127.0.0.1" and "first-password" not in admin.source
    before = server.read("dynamic/config/cache")
    submit(admin.press("Edit").fill(allowed_roles="app, other"))
    assert server.read("dynamic/config/cache") == {**before, "allowed_roles": ["app", "other"]}

    rules = '["~app:*",\n "+@read"]'
    admin.press("Roles").press("Create role")
    assert admin.texts("#db_name") == ["cache"]
    submit(admin.fill(name="app", creation_statements=rules))
    submit(admin.press("Edit").fill(default_ttl="30", default_ttl_unit="minutes"))
    role = server.read("dynamic/roles/app")
    assert (role["creation_statements"], role["default_ttl"], role["max_ttl"]) == ([rules], 1800, 86400)
    admin.go(f"{page}/roles/app?do=credentials")
    assert status(server, "LIST", "sys/leases/lookup/dynamic/creds/app") == 404, "a link generates nothing"
    admin.press("Generate credentials")
    assert logs_in(redis, admin.fact("Username"), reveal(admin, "password")) and admin.fact("Valid for") == "30 minutes"
    server.write("sys/leases/revoke", lease_id=admin.fact("Lease ID"), sync=True)

    admin.press("Connections").press("cache").press("Rotate root credentials")
    assert logs_in(redis, "default", "first-password")
    confirm(admin)
    assert not logs_in(redis, "default", "first-password")


def test_a_static_role(admin, server, redis):
    page = mount(server, "database", "static")
    account = {"host": "127.0.0.1", "port": redis, "username": "default", "password": "first-password"}
    server.write("static/config/cache", plugin_name="redis-database-plugin", allowed_roles="*", **account)
    submit(admin.go(page).press("Static roles").press("Create static role").fill(name="reports", username="reports"))
    first = reveal(admin.press("Get credentials"), "password")
    assert logs_in(redis, "reports", first) and not logs_in(redis, "reports", "old")
    confirm(admin.press("Back to the role").press("Rotate password"))
    assert not logs_in(redis, "reports", first)
    submit(admin.press("Edit").press("More options").fill(rotation_period="0", rotation_schedule="0 3 * * SAT"))
    assert server.read("static/static-roles/reports")["rotation_schedule"] == "0 3 * * SAT"
    confirm(admin.press("Delete"))
    assert status(server, "GET", "static/static-roles/reports") == 404


@pytest.mark.parametrize(("kind", "url"), [("PostgreSQL", "postgresql://%s@127.0.0.1:%d/app"), ("MySQL", "%s@tcp(127.0.0.1:%d)/")])
def test_an_sql_connection(admin, server, kind, url):
    path, port = kind.lower(), free_port()
    templated = url % ("{{username}}:{{password}}", port)
    admin.go(mount(server, "database", path)).press("Create connection").press(kind)
    submit(tick(admin.fill(name="app", connection_url=templated, username="u", password="p"), "Verify"))
    stored = server.read(f"{path}/config/app")
    assert (stored["plugin_name"], stored["connection_details"]) == (f"{path}-database-plugin", {"connection_url": templated, "username": "u"})
    # The API returns a password in the URL redacted. An edit must not store that.
    server.write(f"{path}/config/app", connection_url=url % ("u:inline-password", port))
    admin.press("Edit")
    assert "inline-password" not in admin.source
    redacted = admin.one("#connection_url").get_attribute("value")
    assert "Connection URL" in error(submit(admin.fill(connection_url=redacted + "?a=b")))


def test_a_password_among_the_parameters_of_a_url_is_masked(admin, server):
    page, url = mount(server, "database", "parameters"), f"postgresql://u@127.0.0.1:{free_port()}/app?password=in-the-query"
    server.write("parameters/config/app", plugin_name="postgresql-database-plugin", connection_url=url, verify_connection=False)
    assert "in-the-query" not in admin.go(f"{page}/connections/app").text
    assert reveal(admin, "Connection URL") == url
    assert admin.press("Edit").one("#connection_url").get_attribute("type") == "password"
    assert "Nothing was changed" in submit(admin).text
