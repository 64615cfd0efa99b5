//! Changes of the mount table queue on the leader, as Terraform sends them: ten at a time.

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};

use crate::support::lab::Lab;

/// Sends the requests ten at a time. All must succeed; returns how many log entries were wasted on
/// failed conditions.
async fn ten_at_a_time(lab: &Lab, requests: impl Iterator<Item = (String, Value)>) -> u64 {
    let wasted = || {
        let state = lab.cluster.state.lock().unwrap();
        state.index - state.applied as u64
    };
    let before = wasted();
    let send = async |(turn, (request_line, body)): (usize, (String, Value))| {
        let response = lab
            .call(turn % lab.nodes.len(), &request_line, &lab.root, body)
            .await;
        assert!(response.status.is_success(), "{request_line}: {response:?}");
    };
    stream::iter(requests.enumerate())
        .for_each_concurrent(10, send)
        .await;
    wasted() - before
}

#[tokio::test]
async fn eighty_changes_succeed_without_a_lost_race() {
    let lab = Lab::new(3).await;
    let enable = (0..40).map(|n| (format!("POST sys/mounts/m{n}"), json!({ "type": "kv" })));
    assert_eq!(ten_at_a_time(&lab, enable).await, 0);
    let disable = (0..40).map(|n| (format!("DELETE sys/mounts/m{n}"), Value::Null));
    assert_eq!(ten_at_a_time(&lab, disable).await, 0);
    assert_eq!(lab.stored("core/mounts/").len(), 5);
}

#[tokio::test]
async fn everything_that_is_stored_with_the_mount_table_is_in_the_same_queue() {
    let lab = Lab::new(3).await;
    let changes = (0..16).flat_map(|n| {
        let quota = json!({ "rate": 1000, "path": format!("kv/q{n}") });
        [
            (format!("POST sys/auth/a{n}"), json!({ "type": "approle" })),
            (format!("POST sys/namespaces/n{n}"), json!({})),
            (format!("POST sys/quotas/rate-limit/q{n}"), quota),
            (
                format!("POST sys/config/ui/headers/x-{n}"),
                json!({ "values": "v" }),
            ),
            (
                format!("POST sys/config/auditing/request-headers/x-{n}"),
                json!({}),
            ),
        ]
    });
    assert_eq!(ten_at_a_time(&lab, changes).await, 0);
}

#[tokio::test]
async fn logins_get_through_a_long_queue() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    let requests = (0..200).map(|n| match n % 10 {
        9 => (
            "POST auth/approle/login".to_owned(),
            json!({ "role_id": "r" }),
        ),
        _ => (format!("POST sys/mounts/m{n}"), json!({ "type": "kv" })),
    });
    ten_at_a_time(&lab, requests).await;
    assert_eq!(lab.stored("sys/token/id/").len(), 20);
}
