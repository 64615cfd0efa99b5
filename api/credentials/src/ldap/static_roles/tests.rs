use serde_json::{Value, json};
use strongroom_kit::{
    Operation::{Delete, List, Read, Write},
    testing::TestMount,
};

use crate::{
    ldap::testing::{self, DirectoryFault, FakeDirectory},
    testing::{Crash, crash, data, run_periodic},
};

const ROLE: &str = "static-role/team/app";
const CREDENTIALS: &str = "static-cred/team/app";
const ROTATE: &str = "rotate-role/team/app";

struct Fixture {
    mount: TestMount<'static>,
    directory: FakeDirectory,
    dn: String,
}

fn hourly() -> Value {
    json!({ "username": "app", "rotation_period": "1h" })
}

impl Fixture {
    async fn new() -> Self {
        let (mount, directory) = testing::mount().await;
        let dn = directory.add_user("app", "first");
        directory.enforce_history();
        Self {
            mount,
            directory,
            dn,
        }
    }

    async fn with_role() -> Self {
        let fixture = Self::new().await;
        fixture.mount.run(Write, ROLE, hourly()).await.unwrap();
        fixture
    }

    async fn advance(&mut self, seconds: u64) {
        self.mount.now_ms += seconds * 1000;
        run_periodic(&self.mount).await.unwrap();
    }

    /// Runs the periodic task, and returns whether the role then has a warning.
    async fn warns_on(&self, timeline: &str) -> bool {
        testing::poll_on(&self.mount, timeline).await;
        let response = self.mount.run(Read, CREDENTIALS, "{}").await.unwrap();
        !response.warnings.is_empty()
    }

    /// A stale role, whose check has met an outage that is now over.
    async fn with_paused_check() -> Self {
        let fixture = Self::with_role().await;
        fixture.directory.add_user("app", "set by a lost rotation");
        fixture.directory.set_down(true);
        assert!(!fixture.warns_on("restored").await);
        fixture.directory.set_down(false);
        fixture
    }

    async fn read(&self, path: &str) -> Value {
        data(&self.mount, Read, path, json!({})).await.unwrap()
    }

    async fn working_password(&self) -> Value {
        let password = self.read(CREDENTIALS).await["password"].take();
        assert!(self.directory.accepts(&self.dn, password.as_str().unwrap()));
        password
    }
}

#[tokio::test]
async fn a_role_is_rotated_when_due_and_deleted_without_a_trace() {
    let mut fixture = Fixture::new().await;
    let paths = fixture.mount.data.paths();
    fixture.mount.run(Write, ROLE, hourly()).await.unwrap();
    let first = fixture.working_password().await;
    fixture.advance(3599).await;
    fixture.mount.run(Write, ROLE, hourly()).await.unwrap();
    assert_eq!(fixture.read(CREDENTIALS).await["ttl"], 1);
    fixture.advance(1).await;
    assert_ne!(fixture.working_password().await, first);
    assert_eq!(fixture.read(CREDENTIALS).await["last_password"], first);
    fixture.mount.run(Delete, ROLE, "{}").await.unwrap();
    assert_eq!(fixture.mount.data.paths(), paths);
}

#[tokio::test]
async fn a_skipped_first_rotation_reads_as_in_vault() {
    let mut fixture = Fixture::new().await;
    let mut role = hourly();
    role["skip_import_rotation"] = true.into();
    fixture.mount.run(Write, ROLE, role).await.unwrap();
    assert_eq!(
        fixture.read(ROLE).await,
        json!({ "dn": "", "rotation_period": 3600, "username": "app" })
    );
    let expected = json!({
        "dn": "", "last_password": "", "last_vault_rotation": "0001-01-01T00:00:00Z",
        "password": "", "rotation_period": 3600, "ttl": 3600, "username": "app",
    });
    assert_eq!(fixture.read(CREDENTIALS).await, expected);
    assert!(fixture.directory.accepts(&fixture.dn, "first"));
    fixture.advance(3600).await;
    fixture.working_password().await;
}

#[tokio::test]
async fn a_new_timeline_rotates_only_a_password_that_no_longer_works() {
    let mut fixture = Fixture::with_role().await;
    let first = fixture.working_password().await;
    assert!(!fixture.warns_on("first").await);
    fixture.advance(10).await;
    assert_eq!(fixture.working_password().await, first);

    fixture.directory.add_user("app", "set by a lost rotation");
    assert!(!fixture.warns_on("first").await);
    assert!(fixture.warns_on("restored").await);
    fixture.advance(10).await;
    fixture.working_password().await;
}

#[tokio::test]
async fn the_stale_check_continues_five_minutes_after_an_outage() {
    let mut fixture = Fixture::with_paused_check().await;
    fixture.mount.now_ms += 299_000;
    assert!(!fixture.warns_on("restored").await);
    fixture.mount.now_ms += 1000;
    assert!(fixture.warns_on("restored").await);
}

#[tokio::test]
async fn the_stale_check_continues_when_the_clock_is_set_back() {
    let mut fixture = Fixture::with_paused_check().await;
    fixture.mount.now_ms -= 86_400_000;
    assert!(fixture.warns_on("restored").await);
}

#[tokio::test]
async fn the_stale_check_continues_when_the_configuration_is_written() {
    let fixture = Fixture::with_paused_check().await;
    fixture.mount.run(Write, "config", "{}").await.unwrap();
    assert!(fixture.warns_on("restored").await);
}

#[tokio::test]
async fn refused_writes_store_nothing() {
    let fixture = Fixture::with_role().await;
    fixture.directory.add_user("protected", "first");
    fixture.directory.fail_change(0, DirectoryFault::Code(50));
    let paths = fixture.mount.data.paths();
    let other = "static-role/other";
    for (path, body) in [
        (
            other,
            json!({ "username": "protected", "rotation_period": 60 }),
        ),
        (other, json!({ "username": "protected" })),
        (other, json!({ "username": "prot*", "rotation_period": 60 })),
        (other, json!({ "username": "APP", "rotation_period": 60 })),
        (
            other,
            json!({ "username": "alias", "dn": fixture.dn, "rotation_period": 60 }),
        ),
        (ROLE, json!({ "username": "protected" })),
        (ROLE, json!({ "dn": "cn=protected,ou=people,dc=example" })),
        ("rotate-role/other", json!({})),
    ] {
        assert!(
            fixture.mount.run(Write, path, &body).await.is_err(),
            "{body}"
        );
        assert_eq!(fixture.mount.data.paths(), paths, "{body}");
    }
    fixture.working_password().await;
}

#[tokio::test]
async fn a_crash_at_any_commit_loses_no_password() {
    for (commit, is_applied) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut fixture = Fixture::new().await;
        assert!(
            crash(
                &fixture.mount,
                Crash { commit, is_applied },
                Write,
                ROLE,
                hourly()
            )
            .await
        );
        fixture.advance(2).await;
        if (commit, is_applied) == (0, false) {
            assert!(fixture.directory.accepts(&fixture.dn, "first"));
            fixture.mount.run(Write, ROLE, hourly()).await.unwrap();
        }
        fixture.working_password().await;

        assert!(
            crash(
                &fixture.mount,
                Crash { commit, is_applied },
                Write,
                ROTATE,
                json!({})
            )
            .await
        );
        fixture.advance(2).await;
        fixture.working_password().await;
    }
}

#[tokio::test]
async fn a_failed_rotation_is_reported_until_a_retry_succeeds() {
    for fault in [
        DirectoryFault::Code(19),
        DirectoryFault::DropRequest,
        DirectoryFault::DropResponse,
    ] {
        let mut fixture = Fixture::with_role().await;
        let before = fixture.working_password().await;
        fixture.directory.fail_change(0, fault);
        fixture.advance(3600).await;
        fixture.directory.set_down(true);
        fixture.advance(10).await;
        let failures = data(&fixture.mount, List, "rotation-failures", json!({}))
            .await
            .unwrap();
        assert_eq!(failures["key_info"]["team%2Fapp"]["failures"], 2);
        let response = fixture.mount.run(Read, CREDENTIALS, "{}").await.unwrap();
        assert_eq!(response.warnings.len(), 1);

        fixture.directory.set_down(false);
        fixture.advance(10).await;
        assert_ne!(fixture.working_password().await, before);
        assert!(
            fixture
                .mount
                .run(List, "rotation-failures", "{}")
                .await
                .is_err()
        );
    }
}

#[tokio::test]
async fn a_clock_that_was_ahead_does_not_hide_a_lost_rotation() {
    let mut fixture = Fixture::with_role().await;
    assert!(!fixture.warns_on("first").await);
    fixture.directory.add_user("app", "set by a lost rotation");
    fixture.mount.now_ms -= 86_400_000;
    testing::poll_leading_since(&fixture.mount, "restored", fixture.mount.now_ms).await;
    fixture.advance(10).await;
    fixture.working_password().await;
}

#[tokio::test]
async fn a_refused_bind_alone_rotates_nothing() {
    for (is_locked, is_changed, has_times, is_reported) in [
        (false, false, true, false),
        (true, false, true, false),
        (true, true, true, true),
        (false, false, false, true),
        (false, true, false, true),
    ] {
        let mut fixture = Fixture::with_role().await;
        fixture.directory.refuse_binds(&fixture.dn, is_locked);
        if is_changed {
            fixture.directory.add_user("app", "set by a lost rotation");
        }
        if !has_times {
            fixture.directory.hide_change_times();
        }
        assert_eq!(fixture.warns_on("restored").await, is_reported);
        fixture.advance(3599).await;
        assert_eq!(fixture.directory.change_count(), 1);
        assert_eq!(
            fixture.directory.rejected_bind_count(),
            usize::from(is_reported)
        );
        fixture.advance(1).await;
        assert!(!fixture.warns_on("restored").await);
    }
}
