use serde_json::{Map, Value, json};
use strongroom_cloud::aws::testing::{AwsFault, FakeAws};
use strongroom_kit::{
    Operation::{Delete, Read, Write},
    RequestFields, Transaction,
    testing::TestMount,
};

use super::record::AwsStaticRole;
use crate::{
    aws::testing,
    testing::{Crash, crash, data, run_periodic},
};

const ROLE: &str = "static-roles/app@bank";

fn role_for(username: &str) -> Value {
    json!({ "username": username, "rotation_period": 60 })
}

async fn with_user() -> (TestMount<'static>, FakeAws) {
    let (mount, aws) = testing::mount().await;
    aws.add_user("app");
    (mount, aws)
}

/// The role's key after the periodic task has run, `seconds` later.
async fn key_after(mount: &mut TestMount<'static>, aws: &FakeAws, seconds: u64) -> String {
    mount.now_ms += seconds * 1000;
    run_periodic(mount).await.unwrap();
    let key = data(mount, Read, "static-creds/app@bank", json!({}))
        .await
        .unwrap();
    let id = key["access_key"].as_str().unwrap();
    assert!(aws.accepts(id, key["secret_key"].as_str().unwrap()));
    id.to_owned()
}

#[tokio::test]
async fn a_failure_of_any_call_keeps_the_current_key_and_leaks_none() {
    for call in 0..4 {
        for fault in [AwsFault::Error(403, "AccessDenied"), AwsFault::LostResponse] {
            let (mut mount, aws) = with_user().await;
            let paths = mount.data.paths();
            let (own_key, _) = aws.add_key("app");
            let created = mount.run(Write, ROLE, role_for("app")).await.unwrap();
            assert!(created.warnings[0].contains(&own_key));
            let first = key_after(&mut mount, &aws, 59).await;
            aws.fail_call(call, fault);
            assert_eq!(key_after(&mut mount, &aws, 1).await, first);
            assert_eq!(mount.run(Read, ROLE, "{}").await.unwrap().warnings.len(), 1);
            assert_ne!(key_after(&mut mount, &aws, 10).await, first);
            assert!(aws.keys("app").contains(&first));

            mount.run(Delete, ROLE, "{}").await.unwrap();
            assert!(aws.keys("app").is_empty());
            assert_eq!(mount.data.paths(), paths);
        }
    }
}

#[tokio::test]
async fn an_interrupted_creation_deletes_only_the_key_that_it_has_lost() {
    for (commit, is_applied) in [(0, true), (1, false), (1, true)] {
        for is_resumed in [false, true] {
            let (mut mount, aws) = with_user().await;
            let (own_key, _) = aws.add_key("app");
            assert!(
                crash(
                    &mount,
                    Crash { commit, is_applied },
                    Write,
                    ROLE,
                    role_for("app")
                )
                .await
            );
            if is_resumed {
                key_after(&mut mount, &aws, 2).await;
            }
            let deleted = mount.run(Delete, ROLE, "{}").await.unwrap();
            assert!(is_resumed || deleted.warnings[0].contains(&own_key));
            assert_eq!(aws.keys("app"), [own_key]);
        }
    }
}

#[tokio::test]
async fn refused_requests_change_nothing() {
    let (mount, aws) = with_user().await;
    mount.run(Write, ROLE, role_for("app")).await.unwrap();
    let paths = mount.data.paths();
    aws.add_user("protected");
    aws.add_user("full");
    aws.add_key("full");
    aws.add_key("full");
    aws.fail_call(3, AwsFault::Error(403, "AccessDenied"));
    for username in ["protected", "full", "app", "root", "missing", ""] {
        assert!(
            mount
                .run(Write, "static-roles/other", role_for(username))
                .await
                .is_err()
        );
    }
    for body in [role_for("protected"), json!({ "rotation_period": 59 })] {
        assert!(mount.run(Write, ROLE, body).await.is_err());
    }
    aws.set_down(true);
    assert!(mount.run(Delete, ROLE, "{}").await.is_err());
    assert_eq!(mount.data.paths(), paths);
}

#[tokio::test]
async fn a_new_timeline_replaces_only_a_key_that_no_longer_exists() {
    for lost_rotations in 0..3 {
        let (mut mount, aws) = with_user().await;
        mount.run(Write, ROLE, role_for("app")).await.unwrap();
        let saved_key = key_after(&mut mount, &aws, 0).await;
        let saved: AwsStaticRole = Transaction::new(&mount.data)
            .get_or_not_found("app@bank")
            .await
            .unwrap();
        let mut newest = saved_key.clone();
        for _ in 0..lost_rotations {
            newest = key_after(&mut mount, &aws, 60).await;
        }

        let fields = RequestFields::from(Map::from_iter([("timeline".to_owned(), json!("new"))]));
        let restore = mount.with_transaction(&fields, async |cx| cx.store.put("app@bank", &saved));
        restore.await.unwrap();
        let poll =
            mount.with_transaction(&fields, async |cx| mount.table.run_periodic_task(cx).await);
        poll.await.unwrap();

        // A key outlives one rotation.
        let is_stale = lost_rotations == 2;
        let warnings = mount.run(Read, ROLE, "{}").await.unwrap().warnings;
        assert_eq!(warnings.len(), usize::from(is_stale));
        assert_eq!(key_after(&mut mount, &aws, 10).await != saved_key, is_stale);
        assert!(aws.keys("app").contains(&newest));
        assert!(
            mount
                .run(Read, ROLE, "{}")
                .await
                .unwrap()
                .warnings
                .is_empty()
        );
    }
}
