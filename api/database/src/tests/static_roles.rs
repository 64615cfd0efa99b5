//! Schedules and windows of static roles, and concurrent rotations.

use super::*;

const HOUR: u64 = 3600;
/// A midnight in UTC.
const MIDNIGHT: u64 = 1_900_022_400;

async fn creds(mount: &Mount, role: &str) -> Value {
    json_of(
        &mount
            .run(Read, &format!("static-creds/{role}"), "{}")
            .await
            .unwrap(),
    )
}

/// Runs the periodic work at `time` after `MIDNIGHT`, and returns whether the password of `s`
/// changes.
async fn rotates_at(mount: &mut Mount, time: u64) -> bool {
    let before = creds(mount, "s").await;
    mount.now_ms = (MIDNIGHT + time) * 1000;
    look_after(mount).await;
    creds(mount, "s").await["password"] != before["password"]
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_schedule_replaces_the_period_and_its_window_is_kept() {
    let database = Database::redis();
    database.sql("ACL SETUSER app on >first +ping");
    let mut mount = mount("schedule");
    mount.now_ms = MIDNIGHT * 1000;
    mount
        .run(Write, "config/db", redis(&database))
        .await
        .unwrap();
    let role = json!({ "db_name": "db", "username": "app" });
    for (more, error) in [
        (json!({}), "needs rotation_period or rotation_schedule"),
        (
            json!({ "rotation_period": 60, "username": "admin" }),
            "use rotate-root/db",
        ),
        (
            json!({ "rotation_period": 60, "rotation_schedule": "0 3 * * *" }),
            "mutually exclusive",
        ),
        (
            json!({ "rotation_period": 60, "rotation_window": "1h" }),
            "invalid with use of",
        ),
        (
            json!({ "rotation_schedule": "0 3 * * *", "rotation_window": 60 }),
            "3600 seconds or more",
        ),
        (
            json!({ "rotation_schedule": "0 3 * *" }),
            "exactly 5 fields",
        ),
        (
            json!({ "rotation_schedule": "0 3 30 2 *" }),
            "matches no date",
        ),
    ] {
        assert_fails(
            mount
                .run(Write, "static-roles/s", merged(&role, more))
                .await,
            error,
        );
    }
    assert!(database.sql_as("app", "first", "PING").is_some());

    let periodic = json!({ "rotation_period": "1h" });
    let scheduled = json!({ "rotation_schedule": "0 3 * * *", "rotation_window": "2h" });
    for body in [&merged(&role, periodic.clone()), &scheduled] {
        mount.run(Write, "static-roles/s", body).await.unwrap();
    }
    let want = json!({
        "credential_type": "password", "db_name": "db", "last_vault_rotation": "2030-03-18T00:00:00Z", "rotation_schedule": "0 3 * * *",
        "rotation_statements": [], "rotation_window": 7200, "skip_import_rotation": false, "username": "app",
    });
    assert_eq!(
        json_of(&mount.run(Read, "static-roles/s", "{}").await.unwrap()),
        want
    );
    assert_eq!(creds(&mount, "s").await["ttl"], 3 * HOUR);
    assert!(!rotates_at(&mut mount, 3 * HOUR - 1).await);
    assert!(rotates_at(&mut mount, 3 * HOUR).await);
    assert!(!rotates_at(&mut mount, 4 * HOUR).await);
    // The next day's window is missed.
    assert!(!rotates_at(&mut mount, 29 * HOUR).await);
    assert_eq!(creds(&mount, "s").await["ttl"], 22 * HOUR);
    // An update does not skip a rotation that is due.
    mount.now_ms = (MIDNIGHT + 52 * HOUR) * 1000;
    mount
        .run(Write, "static-roles/s", &scheduled)
        .await
        .unwrap();
    assert!(rotates_at(&mut mount, 53 * HOUR - 1).await);
    let current = creds(&mount, "s").await;
    assert!(
        database
            .sql_as("app", text(&current["password"]), "PING")
            .is_some()
    );

    mount.run(Write, "static-roles/s", periodic).await.unwrap();
    let current = creds(&mount, "s").await;
    assert!(current["rotation_schedule"].is_null() && current["rotation_window"].is_null());
    assert!(rotates_at(&mut mount, 54 * HOUR).await);

    // A failed manual rotation is retried long before the period is over.
    database.sql("ACL DELUSER app");
    assert_fails(
        mount.run(Write, "rotate-role/s", "{}").await,
        "retried automatically",
    );
    database.sql("ACL SETUSER app on");
    assert!(rotates_at(&mut mount, 54 * HOUR + 10).await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn roles_rotate_concurrently_and_a_failure_stops_no_other() {
    /// Returns only once three rotations have started.
    const RENDEZVOUS: &str = "DO $$ BEGIN PERFORM nextval('started');
        WHILE (SELECT last_value FROM started) < 3 LOOP PERFORM pg_sleep(0.01); END LOOP; END $$";
    let database = Database::postgresql();
    database.sql("CREATE SEQUENCE started");
    let mut mount = mount("concurrent");
    mount
        .run(Write, "config/db", postgresql(&database))
        .await
        .unwrap();
    let mut before = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        database.sql(&format!("CREATE ROLE {name} LOGIN"));
        let set = if name == "b" {
            "GARBAGE"
        } else {
            "ALTER ROLE {{name}} PASSWORD '{{password}}'"
        };
        for body in [
            json!({ "db_name": "db", "username": name, "rotation_period": "1h" }),
            json!({ "rotation_statements": [RENDEZVOUS, set] }),
        ] {
            mount
                .run(Write, &format!("static-roles/{name}"), body)
                .await
                .unwrap();
        }
        before.push((name, creds(&mount, name).await));
    }
    mount.now_ms += HOUR * 1000;
    look_after(&mount).await;
    for (name, before) in before {
        let now = creds(&mount, name).await;
        assert_eq!(now["password"] == before["password"], name == "b", "{name}");
        assert!(
            database
                .sql_as(name, text(&now["password"]), "SELECT 1")
                .is_some()
        );
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn concurrent_creations_of_a_role_store_the_password_that_the_database_has() {
    let database = Database::redis();
    database.sql("ACL SETUSER app on >first +ping");
    let mount = mount("created-twice");
    mount
        .run(Write, "config/db", redis(&database))
        .await
        .unwrap();
    let role = json!({ "db_name": "db", "username": "app", "rotation_period": "1h" });
    let create = || mount.run(Write, "static-roles/s", &role);
    let (first, second) = tokio::join!(create(), create());
    first.unwrap();
    // The API repeats a request that was overtaken.
    assert!(matches!(second, Ok(_) | Err(Failure::Overtaken)));
    let password = creds(&mount, "s").await["password"].take();
    assert!(database.sql_as("app", text(&password), "PING").is_some());
}
