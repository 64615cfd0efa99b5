//! A command that a follower prepares is conditional on everything that its decision read.

use std::sync::atomic::Ordering;

use serde_json::json;

use super::{enforce, finalize, mfa_method};
use crate::support::{Fault, lab::Lab};

#[tokio::test]
async fn a_lagging_follower_does_not_miss_a_new_mfa_enforcement() {
    for is_finalized in [false, true] {
        let lab = Lab::new(2).await;
        if is_finalized {
            finalize(&lab);
        }
        lab.role(json!({})).await;
        let method = mfa_method(&lab).await;
        assert_eq!(lab.log_in(1).await.code(), 200);
        // Only where every node maintains folder versions does a follower finish a login.
        let forwards = lab.cluster.forwards.load(Ordering::SeqCst);
        assert_eq!(forwards, usize::from(!is_finalized));
        lab.cluster.fall_behind(1);
        enforce(&lab, "", &method).await;
        let login = lab.log_in(1).await.json();
        assert_eq!(login["auth"]["client_token"], "", "{is_finalized}");
    }
}

#[tokio::test]
async fn logins_scan_the_mfa_enforcements_only_after_a_change() {
    for node in [0, 1] {
        let lab = Lab::new(2).await;
        finalize(&lab);
        lab.role(json!({})).await;
        let method = mfa_method(&lab).await;
        let walks = || lab.cluster.walks.load(Ordering::SeqCst);
        assert_eq!(lab.log_in(node).await.code(), 200);
        let before = walks();
        assert_eq!(lab.log_in(node).await.code(), 200);
        assert_eq!(walks(), before, "node {node}");

        enforce(&lab, "", &method).await;
        for _ in 0..2 {
            let login = lab.log_in(node).await.json();
            assert_eq!(login["auth"]["client_token"], "", "node {node}");
        }
    }
}

#[tokio::test]
async fn a_login_in_flight_does_not_overtake_a_new_mfa_enforcement() {
    for node in [0, 1] {
        let lab = Lab::new(2).await;
        finalize(&lab);
        lab.role(json!({})).await;
        let method = mfa_method(&lab).await;
        lab.cluster.fail_next_commits(&[Fault::Held]);
        let concurrent_keys = async {
            lab.cluster.held.notified().await;
            enforce(&lab, "", &method).await;
            lab.cluster.resume_commit.notify_one();
        };
        let (login, ()) = tokio::join!(lab.log_in(node), concurrent_keys);
        assert_eq!(login.json()["auth"]["client_token"], "", "node {node}");
    }
}

#[tokio::test]
async fn any_other_write_that_lists_is_left_to_the_leader() {
    let lab = Lab::new(2).await;
    finalize(&lab);
    lab.set("identity/oidc/key/k", json!({})).await;
    lab.codes("GET identity/oidc/key/k", &lab.root).await;
    lab.cluster.fall_behind(1);
    lab.set("identity/oidc/role/r", json!({ "key": "k" })).await;
    let delete = lab.call(1, "DELETE identity/oidc/key/k", &lab.root, json!({}));
    assert_eq!(delete.await.code(), 400, "a role uses the key");
}

#[tokio::test]
async fn a_read_outside_the_transaction_is_a_condition_too() {
    let lab = Lab::new(2).await;
    finalize(&lab);
    let method = mfa_method(&lab).await;
    lab.set("sys/namespaces/team", json!({})).await;
    let entity = lab.set("team/identity/entity", json!({})).await;
    let whose = json!({ "method_id": method, "entity_id": entity["data"]["id"] });
    lab.codes("GET kv/a", &lab.root).await;
    lab.cluster.fall_behind(1);
    let delete = format!(
        "DELETE identity/mfa/method/totp/{}",
        method.as_str().unwrap()
    );
    assert_eq!(lab.call(0, &delete, &lab.root, json!({})).await.code(), 204);
    let generate = "POST team/identity/mfa/method/totp/admin-generate";
    assert_eq!(lab.call(1, generate, &lab.root, whose).await.code(), 400);
}
