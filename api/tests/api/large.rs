//! Requests of the sizes that large installations send.

use serde_json::{Map, Value, json};

use strongroom_api::{HttpSettings, Service};

use crate::support::{Cluster, TestNode, TestResponse, request};

/// Through a listener with the default limits.
async fn post(
    node: &std::sync::Arc<TestNode>,
    token: &str,
    path: &str,
    body: &Value,
) -> TestResponse {
    let service = Service::client_api(node.port(), HttpSettings::default());
    TestResponse::fetch(&service, request("POST", path, token, &body.to_string())).await
}

#[tokio::test]
async fn a_secret_of_5000_keys_and_a_batch_of_5000_items_are_accepted() {
    let (_cluster, nodes, root) = Cluster::start(1).await;
    let post = async |path, body| post(&nodes[0], &root, path, &body).await;
    post(
        "sys/mounts/kv",
        json!({"type": "kv", "options": {"version": "2"}}),
    )
    .await;
    let secret = |keys| -> Map<_, _> {
        (0..keys)
            .map(|at| (format!("key{at}"), json!("value")))
            .collect()
    };
    assert_eq!(
        post("kv/data/a", json!({"data": secret(5_000)}))
            .await
            .code(),
        200
    );
    let read = nodes[0].call("GET", "kv/data/a", &root, "").await;
    assert_eq!(read.json()["data"]["data"], json!(secret(5_000)));
    let refused = post("kv/data/a", json!({"data": secret(10_001)})).await;
    assert!(refused.error().contains(
        "more than 10000 entries in an object (the listener's max_json_object_entry_count)"
    ));

    post("sys/mounts/transit", json!({"type": "transit"})).await;
    post("transit/keys/a", json!({"derived": true})).await;
    let batch = vec![json!({"plaintext": "YQ==", "context": "Yg=="}); 5_000];
    let encrypted = post("transit/encrypt/a", json!({"batch_input": batch}))
        .await
        .json();
    assert!(encrypted["data"]["batch_results"][4_999]["ciphertext"].is_string());
}

#[tokio::test]
async fn a_token_with_900_policies_works() {
    let (_cluster, nodes, root) = Cluster::start(1).await;
    let post = async |path, body| post(&nodes[0], &root, path, &body).await;
    let names: Vec<_> = (0..900).map(|at| format!("{at:038}")).collect();
    let last = format!("sys/policies/acl/{}", names[899]);
    post(
        &last,
        json!({"policy": r#"path "sys/mounts" { capabilities = ["read"] }"#}),
    )
    .await;
    let created = post("auth/token/create", json!({"policies": names}))
        .await
        .json();
    let token = created["auth"]["client_token"].as_str().unwrap();
    assert_eq!(
        nodes[0].call("GET", "sys/mounts", token, "").await.code(),
        200
    );
    let huge = post(
        "auth/token/create",
        json!({"meta": {"a": "x".repeat(300_000)}}),
    )
    .await;
    assert!(
        huge.error()
            .contains("a service token holds at most 262144"),
        "{huge:?}"
    );
    let batch = post(
        "auth/token/create",
        json!({"policies": names, "type": "batch"}),
    )
    .await;
    assert!(
        batch.error().contains("a batch token holds at most 12000"),
        "{batch:?}"
    );
}

#[tokio::test]
async fn members_that_exceed_a_raft_entry_join_in_steps() {
    let (cluster, nodes, root) = Cluster::start(2).await;
    // Through the follower.
    let post = async |path, body| post(&nodes[1], &root, path, &body).await;
    let mut ids = Vec::new();
    // Large records, so that few are needed.
    let metadata: Map<_, _> = (0..40)
        .map(|at| (format!("k{at}"), json!("v".repeat(500))))
        .collect();
    for _ in 0..60 {
        let entity = post("identity/entity", json!({"metadata": metadata}))
            .await
            .json();
        ids.push(entity["data"]["id"].as_str().unwrap().to_owned());
    }
    ids.sort();
    let members = async || {
        let group = nodes[0]
            .call("GET", "identity/group/name/all", &root, "")
            .await;
        group.json()["data"]["member_entity_ids"].take()
    };
    let before = cluster.applied();
    // The attempt to apply it atomically.
    cluster.fail_next_commits(&[crate::support::Fault::TooLarge]);
    let created = post(
        "identity/group",
        json!({"name": "all", "member_entity_ids": ids[..50]}),
    )
    .await;
    assert!(created.json()["data"]["id"].is_string(), "{created:?}");
    assert!(cluster.applied() > before + 3);
    assert_eq!(members().await, json!(ids[..50]));

    let invalid = [&ids[30..], &["missing".to_owned()]].concat();
    assert_eq!(
        post(
            "identity/group/name/all",
            json!({"member_entity_ids": invalid})
        )
        .await
        .code(),
        400
    );
    assert_eq!(members().await, json!(ids[..50]));
    assert_eq!(
        post(
            "identity/group/name/all",
            json!({"member_entity_ids": ids[30..]})
        )
        .await
        .code(),
        204
    );
    assert_eq!(members().await, json!(ids[30..]));
}
