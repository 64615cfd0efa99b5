//! Against real servers, and a fake plugin.

mod plugin;
mod revocation;
mod root_rotation;
mod settings;
mod static_roles;
mod urls;

use std::sync::Arc;

use serde_json::{Value, json};
use strongroom_kit::{
    Failure,
    Operation::{Delete, Read, Write},
    RenewalParams, RequestFields, Response,
    testing::TestMount,
};

use crate::{
    table::TABLE,
    testing::{Database, PASSWORD},
};

type Mount = TestMount<'static>;

fn json_of(answer: &Response) -> Value {
    serde_json::from_slice(answer.data.as_ref().unwrap()).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn merged(base: &Value, more: Value) -> Value {
    let mut fields = base.as_object().unwrap().clone();
    fields.extend(serde_json::from_value::<serde_json::Map<_, _>>(more).unwrap());
    fields.into()
}

#[track_caller]
fn assert_fails<T>(outcome: Result<T, Failure>, part: &str) {
    let error = outcome.err().map(|error| error.to_string());
    assert!(
        error.as_ref().is_some_and(|error| error.contains(part)),
        "expected {part:?}, got {error:?}"
    );
}

/// What the lease of an answer keeps.
fn kept(answer: &Response) -> RequestFields {
    let lease = answer.lease.as_ref().unwrap();
    let internal: serde_json::Map<_, _> = serde_json::from_slice(&lease.internal).unwrap();
    internal.into()
}

async fn revoke(mount: &Mount, internal: &RequestFields) -> Result<(), Failure> {
    mount
        .with_transaction(internal, async |cx| TABLE.revoke_lease(cx, internal).await)
        .await
}

async fn look_after(mount: &Mount) {
    mount
        .with_transaction(&RequestFields::default(), async |cx| {
            TABLE.run_periodic_task(cx).await
        })
        .await
        .unwrap();
}

/// A mount of its own: what is open belongs to one.
fn mount(accessor: &'static str) -> Mount {
    let mut mount = TestMount::new(&TABLE);
    mount.accessor = accessor;
    // What ends then must not have ended for a real database.
    mount.now_ms = 1_900_000_000_000;
    mount
}

fn postgresql(database: &Database) -> Value {
    json!({
        "plugin_name": "postgresql-database-plugin", "allowed_roles": "*", "username": "postgres", "password": PASSWORD,
        "connection_url": format!("postgresql://{{{{username}}}}:{{{{password}}}}@127.0.0.1:{}/postgres", database.port),
    })
}

fn mariadb(database: &Database) -> Value {
    json!({
        "plugin_name": "mysql-database-plugin", "allowed_roles": "*", "username": "admin", "password": PASSWORD,
        "connection_url": format!("{{{{username}}}}:{{{{password}}}}@tcp(127.0.0.1:{})/", database.port),
    })
}

fn redis(database: &Database) -> Value {
    json!({
        "plugin_name": "redis-database-plugin", "allowed_roles": "*", "username": "admin", "password": PASSWORD,
        "host": "127.0.0.1", "port": database.port,
    })
}

const CREATE_ROLE: &str = r#"CREATE ROLE "{{name}}" WITH LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'; GRANT SELECT ON ALL TABLES IN SCHEMA public TO "{{name}}""#;
const CREATE_USER: &str = "CREATE USER '{{name}}'@'%' IDENTIFIED BY '{{password}}'; GRANT SELECT ON *.* TO '{{name}}'@'%'";

/// What is the same for all kinds.
async fn lives(mount: &Mount, database: &mut Database, config: &Value, create: &str, bad: &str) {
    mount.run(Write, "config/db", config).await.unwrap();
    let role = json!({ "db_name": "db", "creation_statements": create, "default_ttl": "1h", "max_ttl": "24h" });
    mount.run(Write, "roles/app", role).await.unwrap();
    let made = mount.run(Read, "creds/app", "{}").await.unwrap();
    let user = json_of(&made);
    let (name, password) = (text(&user["username"]), text(&user["password"]));
    assert!(
        name.starts_with("v-somebody-app-") || name.starts_with("v-somebod-app-"),
        "{name}"
    );
    assert_eq!(password.len(), 20);
    assert_eq!(
        database.sql_as(name, password, "SELECT 7").as_deref(),
        Some("7")
    );
    assert_eq!(database.users(), [name]);

    // What cannot be finished is revoked like anything that was given out.
    let half = json!({ "db_name": "db", "creation_statements": [create, bad] });
    mount.run(Write, "roles/half", half).await.unwrap();
    let failed = mount.run(Read, "creds/half", "{}").await.unwrap_err();
    assert!(
        matches!(&failed, Failure::Refused(why) if why.contains("yntax")),
        "{failed}"
    );

    let internal = kept(&made);
    database.stop();
    let away = revoke(mount, &internal).await.unwrap_err();
    assert!(matches!(away, Failure::Away(_)), "{away}");
    database.start();
    for _ in 0..2 {
        revoke(mount, &internal).await.unwrap();
    }
    assert!(!database.users().contains(&name.to_owned()));
    assert_eq!(database.sql_as(name, password, "SELECT 7"), None);
}

async fn rotates(mount: &mut Mount, database: &Database, config: &Value) {
    let role = json!({ "db_name": "db", "username": "app", "rotation_period": "1h" });
    mount.run(Write, "static-roles/s", role).await.unwrap();
    let password = async |mount: &Mount| {
        let creds = mount.run(Read, "static-creds/s", "{}").await.unwrap();
        let creds = json_of(&creds);
        assert!(
            database
                .sql_as("app", text(&creds["password"]), "SELECT 1")
                .is_some()
        );
        text(&creds["password"]).to_owned()
    };
    let first = password(mount).await;
    look_after(mount).await;
    assert_eq!(password(mount).await, first);
    mount.now_ms += 3_600_000;
    look_after(mount).await;
    let second = password(mount).await;
    assert_ne!(second, first);
    mount.run(Write, "rotate-role/s", "{}").await.unwrap();
    assert_ne!(password(mount).await, second);
    assert!(database.sql_as("app", &second, "SELECT 1").is_none());

    mount.run(Write, "rotate-root/db", "{}").await.unwrap();
    let user = text(&config["username"]);
    assert!(database.sql_as(user, PASSWORD, "SELECT 1").is_none());
    mount.run(Write, "reset/db", "{}").await.unwrap();
    mount.run(Write, "rotate-root/db", "{}").await.unwrap();
    mount.run(Write, "rotate-role/s", "{}").await.unwrap();
    mount.run(Delete, "static-roles/s", "{}").await.unwrap();
    mount.now_ms += 3_600_000;
    look_after(mount).await;
    let kept = mount.data.paths();
    assert!(
        kept.iter()
            .all(|(path, _)| !path.starts_with("turn/") && !path.starts_with("rotation/")),
        "{kept:?}"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgresql_users_live_as_long_as_their_leases() {
    let mut database = Database::postgresql();
    let (mut mount, config) = (mount("postgresql"), postgresql(&database));
    database.sql("CREATE TABLE t (a int)");
    lives(&mount, &mut database, &config, CREATE_ROLE, "GARBAGE").await;
    assert_eq!(database.users(), [""; 0]);
    let created = mount.run(Read, "creds/app", "{}").await.unwrap();
    let ends = || {
        database.sql("SELECT extract(epoch FROM rolvaliduntil)::bigint FROM pg_roles WHERE rolname LIKE 'v-%'")
    };
    let now = mount.now_ms / 1000;
    assert_eq!(ends(), (now + 3605).to_string());
    mount.renewal = RenewalParams {
        increment: 7200,
        age: 100,
    };
    let internal = kept(&created);
    let renewed =
        mount.with_transaction(&internal, async |cx| TABLE.renew_lease(cx, &internal).await);
    assert_eq!(renewed.await.unwrap().unwrap().ttl, 3600);
    assert_eq!(ends(), (now + 7205).to_string());
    mount.renewal = RenewalParams::default();
    // Its connections go with it, and what it may do in places that nobody thought of.
    let name = database.users().remove(0);
    database.sql(&format!(
        "CREATE SCHEMA other; GRANT USAGE ON SCHEMA other TO \"{name}\""
    ));
    revoke(&mount, &internal).await.unwrap();
    assert_eq!(database.users(), [""; 0]);
    database.sql("CREATE ROLE app LOGIN");
    rotates(&mut mount, &database, &config).await;
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn mariadb_users_live_as_long_as_their_leases() {
    let mut database = Database::mariadb();
    let (mut mount, config) = (mount("mariadb"), mariadb(&database));
    lives(&mount, &mut database, &config, CREATE_USER, "GARBAGE").await;
    // Each statement stood for itself there. Behind the API it is revoked because it was announced.
    assert_eq!(database.users().len(), 1);
    database.sql("CREATE USER app@'%'");
    rotates(&mut mount, &database, &config).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn redis_users_live_as_long_as_their_leases() {
    let mut database = Database::redis();
    let mount = mount("redis");
    let config = redis(&database);
    mount.run(Write, "config/db", config).await.unwrap();
    mount
        .run(Write, "roles/app", r#"{"db_name":"db"}"#)
        .await
        .unwrap();
    let made = mount.run(Read, "creds/app", "{}").await.unwrap();
    let user = json_of(&made);
    let (name, password) = (text(&user["username"]), text(&user["password"]));
    assert!(name.starts_with("V_SOMEBODY_APP_"), "{name}");
    let get = |what| database.sql_as(name, password, what);
    assert!(get("GET a").is_some() && get("SET a b").is_none());
    let internal = kept(&made);
    for _ in 0..2 {
        revoke(&mount, &internal).await.unwrap();
    }
    assert_eq!(database.users(), [""; 0]);
    let missing = json!({ "db_name": "db", "username": "app", "rotation_period": "1h" });
    assert!(mount.run(Write, "static-roles/s", &missing).await.is_err());
    database.sql("ACL SETUSER app on >first");
    mount.run(Write, "static-roles/s", &missing).await.unwrap();
    assert!(database.sql_as("app", "first", "PING").is_none());
    database.stop();
    assert!(matches!(
        revoke(&mount, &internal).await,
        Err(Failure::Away(_))
    ));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn connections_are_as_few_as_was_said() {
    let database = Database::postgresql();
    let (mount, mut config) = (Arc::new(mount("few")), postgresql(&database));
    config["max_open_connections"] = 2.into();
    mount.run(Write, "config/db", config).await.unwrap();
    let role =
        json!({ "db_name": "db", "creation_statements": [CREATE_ROLE, "SELECT pg_sleep(0.1)"] });
    mount.run(Write, "roles/app", role).await.unwrap();
    let all = (0..8).map(|_| mount.run(Read, "creds/app", "{}"));
    let mut all = futures_util::future::join_all(all);
    let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'strongroom'";
    let mut most = 0;
    // Counts for as long as requests are in flight, and once afterwards.
    let created = loop {
        let polled = tokio::time::timeout(std::time::Duration::from_millis(20), &mut all).await;
        most = most.max(database.sql(count).parse::<u32>().unwrap());
        if let Ok(created) = polled {
            break created;
        }
    };
    assert!(created.iter().all(Result::is_ok) && most <= 2, "{most}");
    assert_eq!(database.users().len(), 8);
}
