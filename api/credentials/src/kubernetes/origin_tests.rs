//! Revocations after `config` has changed.

use serde_json::json;
use strongroom_kit::{
    Lease,
    Operation::{Delete, Write},
    RequestFields,
    testing::TestMount,
};

use super::{
    import,
    testing::{self, FakeCluster},
};
use crate::testing::revoke;

async fn configure(mount: &TestMount<'_>, cluster: &FakeCluster) {
    mount.run(Write, "config", cluster.config()).await.unwrap();
}

async fn issue(mount: &TestMount<'_>) -> Lease {
    let response = mount.run(Write, "creds/generated", "{}").await.unwrap();
    *response.lease.unwrap()
}

async fn assert_refused(mount: &TestMount<'_>, lease: &Lease) {
    let error = revoke(mount, lease).await.unwrap_err();
    assert!(error.to_string().contains("another cluster"), "{error}");
}

#[tokio::test]
async fn a_lease_is_revoked_at_any_address_of_its_cluster_and_nowhere_else() {
    for readable in ["kube-system", "default", ""] {
        let (mount, cluster) = testing::mount().await;
        cluster.set_system_uid((readable == "kube-system").then_some("first"));
        if readable == "default" {
            cluster.insert("/api/v1/namespaces/default", json!({}));
        }
        let before = cluster.paths();
        let name = json!({"name_template": "v-a-1700000000-prod"});
        mount.run(Write, "roles/generated", name).await.unwrap();
        let lease = issue(&mount).await;
        let provisional = mount.data.take_provisional_leases().remove(0);

        let other = FakeCluster::start().await;
        configure(&mount, &other).await;
        issue(&mount).await;
        assert_refused(&mount, &lease).await;
        assert_refused(&mount, &provisional).await;
        assert_eq!(other.paths().len(), 3);

        let moved = cluster.at_new_address().await;
        configure(&mount, &moved).await;
        revoke(&mount, &lease).await.unwrap();
        assert_eq!(cluster.paths(), before);
        // Without the objects, only a namespace identifies the cluster at this address.
        assert_eq!(revoke(&mount, &lease).await.is_err(), readable.is_empty());
        configure(&mount, &cluster).await;
        revoke(&mount, &lease).await.unwrap();
    }
}

#[tokio::test]
async fn another_cluster_at_the_same_address_confirms_nothing() {
    let (mount, cluster) = testing::mount().await;
    let lease = issue(&mount).await;
    revoke(&mount, &lease).await.unwrap();
    cluster.set_system_uid(Some("other"));
    assert_refused(&mount, &lease).await;
}

#[tokio::test]
async fn an_imported_lease_belongs_to_the_imported_cluster() {
    for (name, uid) in [
        ("fixed", Some("first")),
        ("v-a-1700000000-gao8nlchg445qgpzh92y6jvs", None),
    ] {
        let (mount, cluster) = testing::mount().await;
        cluster.set_system_uid(uid);
        let fields = RequestFields::from(cluster.config().as_object().unwrap().clone());
        let imported = mount.with_transaction(&fields, async |cx| import::config(cx, &fields));
        imported.await.unwrap();
        let data = json!({"service_account_namespace": "a", "created_service_account": name});
        let lease = Lease::new(&data).unwrap();
        revoke(&mount, &lease).await.unwrap();
        cluster.insert(
            &format!("/api/v1/namespaces/a/serviceaccounts/{name}"),
            json!({}),
        );

        mount.run(Delete, "config", "{}").await.unwrap();
        let other = FakeCluster::start().await;
        configure(&mount, &other).await;
        assert_refused(&mount, &lease).await;

        let moved = cluster.at_new_address().await;
        configure(&mount, &moved).await;
        revoke(&mount, &lease).await.unwrap();
        assert!(cluster.paths().is_empty());
    }
}
