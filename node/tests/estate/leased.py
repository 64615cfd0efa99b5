"""The engines that create users in other systems: database and RabbitMQ."""

import json

from harness import LONG, MOST, SPARE, YEAR, S, call, case, check, fields, fill, get, moment, mount, put, refused, spare, unchanged, view
from stand_ins import Postgres, Web, address
from tokens import new_token


def ran(statement):
    assert any(statement in one for one in Postgres.statements), "the database never got " + statement


def connect(name, **more):
    url = "postgresql://{{username}}:{{password}}@" + address("postgres") + "/app?sslmode=disable"
    put(
        "db/config/" + name,
        plugin_name="postgresql-database-plugin",
        allowed_roles=["*"],
        username="vault",
        password=S["service_password"],
        connection_url=url,
        **more,
    )


@fill
def _():
    mount("db", "database")
    connect("main")
    put(
        "db/roles/app",
        db_name="main",
        default_ttl=LONG,
        creation_statements=["CREATE ROLE \"{{name}}\" PASSWORD '{{password}}'"],
        revocation_statements=['DROP ROLE "{{name}}"'],
    )
    put("db/static-roles/report", db_name="main", username="report", rotation_period=LONG)
    made = [call("GET", "db/creds/app", token=S["tokens"]["service"]) for _ in range(SPARE + 1)]
    S["leases"] = [{"id": one["lease_id"], "user": one["data"]["username"]} for one in made]


view("database_connection", lambda: get("db/config/main"))
fields("database_role", "db/roles/app", "db_name default_ttl creation_statements revocation_statements")
fields("database_static_password", "db/static-creds/report", "username password")
case("database_old_lease_renews", lambda: put("sys/leases/renew", lease_id=S["leases"][0]["id"], increment=LONG))


@check
def database_password_still_opens():
    made = call("GET", "db/creds/app")
    ran(f'CREATE ROLE "{made["data"]["username"]}"')
    put("sys/leases/revoke", lease_id=made["lease_id"], sync=True)


@check
def database_old_lease_revokes_its_user():
    lease, _ = spare(S["leases"][1:], lambda lease: put("sys/leases/lookup", lease_id=lease["id"]))
    put("sys/leases/revoke", lease_id=lease["id"], sync=True)
    ran(f'DROP ROLE "{lease["user"]}"')


@fill
def _():
    # Unfinished work: a revocation and a rotation of the root password, both cut off by the database.
    connect("failing", root_rotation_statements=["FAIL {{username}} {{password}}"])
    put("db/roles/stuck", db_name="failing", default_ttl=LONG, creation_statements=['CREATE ROLE "{{name}}"'], revocation_statements=["FAIL {{name}}"])
    S["stuck_lease"] = call("GET", "db/creds/stuck")["lease_id"]
    refused(lambda: put("sys/leases/revoke", lease_id=S["stuck_lease"], sync=True), range(400, 504))
    refused(lambda: put("db/rotate-root/failing"), range(400, 504))


case("database_unfinished_rotation_keeps_the_password", lambda: put("db/reset/failing"))


@check
def database_failed_revocation_is_still_owed():
    assert S["stuck_lease"] in [lease["lease_id"] for lease in get("sys/leases", query="?type=irrevocable")["leases"]]


@fill
def _():
    connect("scheduled-root", rotation_period=LONG)
    token = new_token(type="batch", ttl=f"{LONG + YEAR}s")
    S["batch_lease"] = call("GET", "db/creds/app", token=token)["lease_id"]
    S["batch_expiry"] = put("auth/token/lookup", token=token)["expire_time"]


fields("database_root_rotation_schedule", "db/config/scheduled-root", "rotation_period")


@check
def batch_token_lease_renews_until_the_token_expires():
    put("sys/leases/renew", lease_id=S["batch_lease"], increment=MOST)
    expiry = put("sys/leases/lookup", lease_id=S["batch_lease"])["expire_time"]
    assert abs(moment(expiry) - moment(S["batch_expiry"])) < 60_000, expiry


@fill
def _():
    mount("rabbitmq", "rabbitmq")
    put("rabbitmq/config/connection", connection_uri="http://" + address("web"), username="admin", password=S["service_password"])
    put("rabbitmq/config/lease", ttl=LONG, max_ttl=MOST)
    topics = {"/": {"events": {"write": "a.*", "read": ".*"}}}
    put("rabbitmq/roles/app", tags="monitoring", vhosts=json.dumps({"/": {"configure": "", "write": ".*", "read": ".*"}}), vhost_topics=json.dumps(topics))
    issued = [call("GET", "rabbitmq/creds/app") for _ in range(SPARE)]
    S["rabbitmq_leases"] = [{"id": one["lease_id"], "user": one["data"]["username"]} for one in issued]


unchanged("rabbitmq/config/lease", "rabbitmq/roles/app")


@check
def rabbitmq_old_lease_revokes_its_user():
    lease, _ = spare(S["rabbitmq_leases"], lambda lease: put("sys/leases/lookup", lease_id=lease["id"]))
    put("sys/leases/revoke", lease_id=lease["id"], sync=True)
    assert "DELETE /api/users/" + lease["user"] in Web.requests, Web.requests
