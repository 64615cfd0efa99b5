//! No node uses a cached value after any node has changed it, or keeps a deleted one.

use serde_json::{Value, json};
use strongroom_api::{CachePruner, ports::LocalNode as _};

use crate::support::lab::Lab;

/// Status and the value at `pointer`, the same on both nodes.
async fn on_both(lab: &Lab, request_line: &str, body: &Value, pointer: &str) -> (u16, Value) {
    let mut seen = Vec::new();
    // The second time it comes from memory.
    for node in [0, 1, 0, 1] {
        let response = lab.call(node, request_line, &lab.root, body.clone()).await;
        let value = response.json().pointer(pointer).cloned();
        seen.push((response.code(), value.unwrap_or_default()));
    }
    seen.dedup();
    assert_eq!(seen.len(), 1, "{request_line}: {seen:?}");
    seen.remove(0)
}

#[tokio::test]
async fn every_change_of_a_versioned_secret_is_read_at_once() {
    let lab = Lab::new(2).await;
    let mount = json!({ "type": "kv", "options": { "version": "2" } });
    lab.set("sys/mounts/v2", mount).await;
    let (data, first) = (
        |v: u8| json!({ "data": { "v": v } }),
        json!({ "versions": [1] }),
    );
    for (change, body, code, want) in [
        ("POST v2/data/a", data(1), 200, json!(1)),
        ("POST v2/delete/a", first.clone(), 404, Value::Null),
        ("POST v2/undelete/a", first, 200, json!(1)),
        ("POST v2/data/a", data(2), 200, json!(2)),
        ("DELETE v2/metadata/a", Value::Null, 404, Value::Null),
        ("POST v2/data/a", data(3), 200, json!(3)),
    ] {
        let changed = lab.call(1, change, &lab.root, body).await;
        assert!(changed.status.is_success(), "{change}: {changed:?}");
        let read = on_both(&lab, "GET v2/data/a", &Value::Null, "/data/data/v").await;
        assert_eq!(read, (code, want), "after {change}");
    }
}

#[tokio::test]
async fn the_first_settings_of_a_versioned_mount_hold_at_once_and_later_ones_too() {
    let lab = Lab::new(2).await;
    let mount = json!({ "type": "kv", "options": { "version": "2" } });
    lab.set("sys/mounts/v2", mount).await;
    let data = json!({ "data": { "v": 1 } });
    for (required, written) in [(false, 200), (true, 400), (false, 200)] {
        let shown =
            async || on_both(&lab, "GET v2/config", &Value::Null, "/data/cas_required").await;
        if shown().await != (200, json!(required)) {
            let config = json!({ "cas_required": required });
            lab.set("v2/config", config).await;
        }
        assert_eq!(shown().await, (200, json!(required)));
        let (code, _) = on_both(&lab, "POST v2/data/a", &data, "/errors").await;
        assert_eq!(code, written, "cas_required: {required}");
    }
}

#[tokio::test]
async fn every_change_of_a_transit_key_holds_at_once() {
    let lab = Lab::new(2).await;
    lab.set("sys/mounts/t", json!({ "type": "transit" })).await;
    let plain = json!({ "plaintext": "AAAA" });
    let sealed =
        json!({ "ciphertext": lab.set("t/encrypt/k", plain.clone()).await["data"]["ciphertext"] });
    let newer_only = json!({ "min_decryption_version": 2 });
    for (change, body, version, decrypts) in [
        ("POST t/keys/k", Value::Null, json!(1), 200),
        ("DELETE t/keys/k/soft-delete", Value::Null, Value::Null, 400),
        (
            "POST t/keys/k/soft-delete-restore",
            Value::Null,
            json!(1),
            200,
        ),
        ("POST t/keys/k/rotate", Value::Null, json!(2), 200),
        ("POST t/keys/k/config", newer_only, json!(2), 400),
    ] {
        let changed = lab.call(0, change, &lab.root, body).await;
        assert!(changed.status.is_success(), "{change}: {changed:?}");
        let (_, used) = on_both(&lab, "POST t/encrypt/k", &plain, "/data/key_version").await;
        let (code, _) = on_both(&lab, "POST t/decrypt/k", &sealed, "/data/plaintext").await;
        assert_eq!((used, code), (version, decrypts), "after {change}");
    }
}

/// Versions of these keys stay in memory for a moment.
#[tokio::test]
async fn an_ecdsa_key_that_is_recreated_under_its_name_holds_at_once() {
    let lab = Lab::new(2).await;
    lab.set("sys/mounts/t", json!({ "type": "transit" })).await;
    lab.set("t/keys/k", json!({ "type": "ecdsa-p256" })).await;
    let sign = async || {
        let signed = lab.set("t/sign/k", json!({ "input": "AAAA" })).await;
        json!({ "input": "AAAA", "signature": signed["data"]["signature"] })
    };
    let verdict = async |signed| {
        on_both(&lab, "POST t/verify/k", signed, "/data/valid")
            .await
            .1
    };
    let old = sign().await;
    assert_eq!(verdict(&old).await, true);
    let allowed = json!({ "deletion_allowed": true });
    lab.set("t/keys/k/config", allowed).await;
    let deleted = lab.as_root(0, "DELETE t/keys/k").await;
    assert!(deleted.status.is_success(), "{deleted:?}");
    lab.set("t/keys/k", json!({ "type": "ecdsa-p256" })).await;
    let new = sign().await;
    assert_eq!(verdict(&old).await, false);
    assert_eq!(verdict(&new).await, true);
}

#[tokio::test]
async fn the_index_in_a_response_follows_writes() {
    let lab = Lab::new(1).await;
    let index = async || {
        let read = lab.as_root(0, "GET kv/a").await;
        read.header("x-vault-index").unwrap().to_owned()
    };
    let before = index().await;
    assert_eq!(index().await, before);
    lab.set("kv/b", json!({ "v": 2 })).await;
    assert_ne!(index().await, before);
}

#[tokio::test]
async fn a_follower_evicts_revoked_and_expired_tokens_and_keeps_live_ones() {
    let lab = Lab::new(2).await;
    let mut tokens = Vec::new();
    for (kind, ttl) in [
        ("service", "9h"),
        ("service", "9h"),
        ("service", "1h"),
        ("batch", "1h"),
    ] {
        let token = lab
            .token(json!({ "type": kind, "ttl": ttl, "policies": ["default"] }))
            .await;
        assert_eq!(
            lab.codes("GET auth/token/lookup-self", &token).await,
            [200, 200]
        );
        tokens.push(token);
    }
    let core = lab.nodes[1].core().unwrap();
    let mut pruner = CachePruner::new(&core);
    assert_eq!(pruner.prune(lab.cluster.now_ms()).await, 0);

    let revoked = lab
        .call(0, "POST auth/token/revoke-self", &tokens[0], Value::Null)
        .await;
    assert!(revoked.status.is_success(), "{revoked:?}");
    lab.sweep().await;
    assert_eq!(pruner.prune(lab.cluster.now_ms()).await, 1);
    lab.cluster.advance_secs(2 * 3600);
    assert_eq!(pruner.prune(lab.cluster.now_ms()).await, 2);
}

#[tokio::test]
async fn a_follower_evicts_deleted_values_and_keeps_live_ones() {
    let lab = Lab::new(2).await;
    // The first is cached unwrapped, and the second's version list parsed.
    lab.set("sys/mounts/v1", json!({ "type": "kv", "seal_wrap": true }))
        .await;
    lab.set(
        "sys/mounts/v2",
        json!({ "type": "kv", "options": { "version": "2" } }),
    )
    .await;
    for path in ["v1/a", "v1/b", "v2/data/a", "v2/data/b"] {
        lab.set(path, json!({ "data": { "v": 1 } })).await;
        assert_eq!(lab.as_root(1, &format!("GET {path}")).await.code(), 200);
    }
    let core = lab.nodes[1].core().unwrap();
    let mut pruner = CachePruner::new(&core);
    for deletion in ["DELETE v1/a", "DELETE v2/metadata/a"] {
        assert_eq!(lab.as_root(0, deletion).await.code(), 204);
        assert_eq!(pruner.prune(lab.cluster.now_ms()).await, 1, "{deletion}");
    }
}
