//! A mount that only a newer version can serve is unavailable and left as it is, and other mounts
//! keep working.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use strongroom_api::{
    ports::LocalNode as _,
    request_id::RequestId,
    storage::{Batch, Layer},
};

use crate::support::lab::{Lab, issued_token};

/// Fields of a mount entry as a newer version might write them.
fn newer_entries() -> [(&'static str, Value); 3] {
    [
        ("type", json!("future")),
        ("version", json!(2)),
        ("require_approval", json!(true)),
    ]
}

/// The stored path and the entry of the mount at `path`.
pub(crate) async fn entry(lab: &Lab, path: &str) -> (String, Value) {
    let core = lab.nodes[0].core().unwrap();
    let table = core.mounts().current(core.storage()).await.unwrap();
    let stored = format!("core/mounts/{}", table.mounts[path].uuid);
    let found = core.storage().get(&stored, Layer::Barrier).await.unwrap();
    let entry = serde_json::from_slice(&found.unwrap().value).unwrap();
    (stored, entry)
}

pub(crate) async fn store(lab: &Lab, stored: &str, entry: &Value) {
    let mut batch = Batch::default();
    batch.put(stored, entry.to_string().into_bytes(), Layer::Barrier);
    batch.put("core/mounts-version", Vec::new(), Layer::Barrier);
    let core = lab.nodes[0].core().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let id = RequestId::random();
    core.storage().commit(batch, &id, deadline).await.unwrap();
}

#[tokio::test]
async fn requests_get_503_and_the_entry_is_never_changed() {
    for (field, value) in newer_entries() {
        let lab = Lab::new(2).await;
        lab.set("sys/mounts/other", json!({ "type": "kv" })).await;
        lab.set("other/a", json!({ "v": 1 })).await;
        let (stored, known) = entry(&lab, "kv/").await;
        let mut newer = known.clone();
        newer[field] = value;
        store(&lab, &stored, &newer).await;

        for request in ["GET kv/a", "LIST kv/", "DELETE kv/a", "POST kv/b"] {
            assert_eq!(lab.codes(request, &lab.root).await, [503; 2], "{field}");
        }
        assert_eq!(lab.codes("GET kv/a", "").await, [403; 2]);
        assert_eq!(lab.codes("GET other/a", &lab.root).await, [200; 2]);
        assert_eq!(lab.codes("GET sys/mounts", &lab.root).await, [200; 2]);
        for (request, body) in [
            ("POST sys/mounts/kv/tune", json!({ "description": "x" })),
            ("POST sys/remount", json!({ "from": "kv", "to": "moved" })),
            ("POST sys/mounts/kv", json!({ "type": "kv" })),
            ("DELETE sys/mounts/kv", Value::Null),
        ] {
            let response = lab.call(0, request, &lab.root, body).await;
            assert_eq!(response.code(), 400, "{field}: {request}: {response:?}");
        }
        lab.sweep().await;
        assert_eq!(entry(&lab, "kv/").await.1, newer, "{field}");
        store(&lab, &stored, &known).await;
        assert_eq!(lab.codes("GET kv/a", &lab.root).await, [200; 2]);
    }
}

#[tokio::test]
async fn a_lease_stays_pending_until_its_engine_can_revoke_it() {
    let lab = Lab::new(1).await;
    lab.set("sys/mounts/pki", json!({ "type": "pki" })).await;
    let root = json!({ "common_name": "root", "key_type": "ec", "ttl": "100h" });
    lab.set("pki/root/generate/internal", root).await;
    let role =
        json!({ "allow_any_name": true, "generate_lease": true, "key_type": "ec", "ttl": "1h" });
    lab.set("pki/roles/r", role).await;
    let issued = lab.set("pki/issue/r", json!({ "common_name": "a" })).await;
    let (stored, known) = entry(&lab, "pki/").await;
    let mut newer = known.clone();
    newer["type"] = "future".into();
    store(&lab, &stored, &newer).await;

    let revoke = json!({ "lease_id": issued["lease_id"], "sync": true });
    lab.cluster.set_short_timeout(true);
    let response = lab
        .call(0, "PUT sys/leases/revoke", &lab.root, revoke)
        .await;
    lab.cluster.set_short_timeout(false);
    assert!(!response.status.is_success(), "{response:?}");
    lab.sweep().await;
    assert_eq!(lab.stored("sys/debt/").len(), 1);

    store(&lab, &stored, &known).await;
    lab.cluster.advance_secs(700);
    lab.sweep().await;
    assert_eq!(lab.stored("sys/debt/"), [""; 0]);
    let revoked = lab.as_root(0, "LIST pki/certs/revoked");
    let serial = &issued["data"]["serial_number"];
    assert_eq!(revoked.await.json()["data"]["keys"], json!([serial]));
}

#[tokio::test]
async fn a_token_of_an_unknown_auth_method_is_not_renewed() {
    let lab = Lab::new(1).await;
    lab.role(json!({ "token_ttl": 60 })).await;
    let token = issued_token(&lab.log_in(0).await.json());
    let (stored, mut newer) = entry(&lab, "auth/approle/").await;
    newer["type"] = "future".into();
    store(&lab, &stored, &newer).await;
    assert_eq!(lab.codes("POST auth/token/renew-self", &token).await, [503]);
    assert!(!lab.log_in(0).await.status.is_success());
}
