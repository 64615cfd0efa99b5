//! Revocations and deletions after `config/root` has changed.

use serde_json::{Value, json};
use strongroom_cloud::aws::testing::FakeAws;
use strongroom_kit::{
    Lease,
    Operation::{Delete, Read, Write},
    RequestFields,
    testing::TestMount,
};

use super::{import, testing};
use crate::testing::revoke;

async fn configure(mount: &TestMount<'_>, change: Value) {
    mount.run(Write, "config/root", change).await.unwrap();
}

async fn use_new_user(mount: &TestMount<'_>, aws: &FakeAws, name: &str) {
    aws.add_user(name);
    let (id, secret) = aws.add_key(name);
    configure(
        mount,
        json!({"access_key": id, "secret_key": secret, "iam_endpoint": aws.url()}),
    )
    .await;
}

/// The issued lease of the user `app`, and its provisional one.
async fn issue(mount: &mut TestMount<'_>) -> [Lease; 2] {
    configure(mount, json!({"username_template": "app"})).await;
    let role = json!({"credential_type": "iam_user", "iam_groups": "a"});
    mount.run(Write, "roles/r", role).await.unwrap();
    let response = mount.run(Read, "creds/r", "{}").await.unwrap();
    mount.now_ms += 300_000;
    [
        *response.lease.unwrap(),
        mount.data.take_provisional_leases().remove(0),
    ]
}

/// Moves the mount to another IAM, which has the same account number and a user `app`.
async fn move_away(mount: &TestMount<'_>) -> FakeAws {
    let other = FakeAws::start().await;
    other.add_user("app");
    use_new_user(mount, &other, "root").await;
    other
}

#[tokio::test]
async fn another_iam_confirms_nothing_and_keeps_its_users() {
    let (mut mount, aws) = testing::mount().await;
    let leases = issue(&mut mount).await;
    let other = move_away(&mount).await;
    for lease in &leases {
        let error = revoke(&mount, lease).await.unwrap_err();
        assert!(error.to_string().contains("another account"), "{error}");
    }
    assert_eq!(other.users(), ["app", "root"]);

    let moved = aws.at_new_address().await;
    use_new_user(&mount, &moved, "colleague").await;
    revoke(&mount, &leases[0]).await.unwrap();
    assert_eq!(aws.users(), ["colleague", "root"]);
}

#[tokio::test]
async fn a_rotated_key_and_a_new_endpoint_confirm_that_a_user_is_gone() {
    let (mut mount, aws) = testing::mount().await;
    let leases = issue(&mut mount).await;
    mount.run(Write, "config/rotate-root", "{}").await.unwrap();
    let moved = aws.at_new_address().await;
    for url in [aws.url(), moved.url()] {
        configure(&mount, json!({"iam_endpoint": url})).await;
        for lease in &leases {
            revoke(&mount, lease).await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_imported_lease_belongs_to_the_imported_account() {
    let (mount, aws) = testing::mount().await;
    let fields = RequestFields::default();
    let imported = mount.with_transaction(&fields, async |cx| import::origin(cx));
    imported.await.unwrap();
    let lease = Lease::new(&json!({"username": "app"})).unwrap();
    revoke(&mount, &lease).await.unwrap();
    for (caller, is_confirmed) in [("foreign", false), ("colleague", true)] {
        use_new_user(&mount, &aws, caller).await;
        assert_eq!(revoke(&mount, &lease).await.is_ok(), is_confirmed);
    }
}

#[tokio::test]
async fn a_static_role_is_deleted_only_with_its_keys_or_by_force() {
    const ROLE: &str = "static-roles/app";
    for force in [false, true] {
        let (mount, aws) = testing::mount().await;
        aws.add_user("app");
        let role = json!({"username": "app", "rotation_period": 60});
        mount.run(Write, ROLE, role).await.unwrap();
        let _other = move_away(&mount).await;
        let deleted = mount.run(Delete, ROLE, json!({"force": force})).await;
        assert_eq!(
            deleted.ok().map(|response| response.warnings.len()),
            force.then_some(1)
        );

        let moved = aws.at_new_address().await;
        use_new_user(&mount, &moved, "colleague").await;
        mount.run(Delete, ROLE, "{}").await.unwrap();
        assert_eq!(aws.keys("app").len(), usize::from(force));
    }
}

#[tokio::test]
async fn replacing_a_generated_key_warns_that_it_stays_valid() {
    let (mount, aws) = testing::mount().await;
    mount.run(Write, "config/rotate-root", "{}").await.unwrap();
    let other = json!({"access_key": "other", "secret_key": "other"});
    let response = mount.run(Write, "config/root", other).await.unwrap();
    assert!(response.warnings[0].contains(&aws.keys("root")[0]));
}
