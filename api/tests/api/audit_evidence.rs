//! System records, and the heads of the audit logs.

use std::{
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use strongroom_api::{core::Core, ports::LocalNode as _};
use strongroom_core::evidence::{self, AuditChains, SystemEventQueue};

use crate::support::{Fault, NOW_MS, lab::Lab};

/// A cluster in which one node has what the server attaches to each core.
struct Audited {
    lab: Lab,
    core: Arc<Core>,
    chains: Arc<AuditChains>,
    events: Arc<SystemEventQueue>,
    dir: tempfile::TempDir,
}

impl Audited {
    async fn new(nodes: usize, attached: usize) -> Self {
        let lab = Lab::new(nodes).await;
        let core = lab.nodes[attached].core().unwrap();
        let chains = Arc::new(AuditChains::new("a", || NOW_MS));
        let events = Arc::new(SystemEventQueue::new("a", || NOW_MS));
        evidence::attach(&core, &chains, &events);
        Self {
            lab,
            core,
            chains,
            events,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn file(&self, device: &str) -> PathBuf {
        self.dir.path().join(device)
    }

    async fn enable(&self, device: &str, mut options: Value) -> (u16, Vec<String>) {
        if options.get("file_path").is_none() {
            options["file_path"] = json!(self.file(device));
        }
        let body = json!({"type": "file", "options": options});
        let request_line = format!("PUT sys/audit/{device}");
        let response = self.lab.call(0, &request_line, &self.lab.root, body).await;
        let errors = (response.code() != 204).then(|| response.errors());
        (response.code(), errors.unwrap_or_default())
    }

    async fn system_records(&self, device: &str) -> Vec<Value> {
        let written = evidence::write_system_records(&self.core, &self.events);
        written.await.unwrap();
        evidence::drain_devices(&self.core).await;
        let text = fs::read_to_string(self.file(device)).unwrap();
        let records = text.lines().map(serde_json::from_str::<Value>);
        let records = records.map(Result::unwrap);
        let records = records.filter(|record| record["type"] == "system");
        records.map(|record| record["system"].clone()).collect()
    }

    async fn commit_heads(&self) -> bool {
        let deadline = Instant::now() + Duration::from_secs(30);
        let committed = evidence::commit_heads(&self.core, &self.chains, deadline);
        committed.await.is_ok()
    }
}

fn with_system_records() -> Value {
    json!({"system_records": "true"})
}

#[tokio::test]
async fn expiries_are_recorded_without_secrets_and_only_with_the_option() {
    let audited = Audited::new(1, 0).await;
    let lab = &audited.lab;
    lab.raise_level(5);
    audited.enable("plain", json!({})).await;
    audited.enable("system", with_system_records()).await;
    crate::leases::add_engine();
    lab.set("sys/namespaces/team", json!({})).await;
    lab.set("team/sys/mounts/t", json!({"type": "things"}))
        .await;
    let secret = lab.as_root(0, "GET team/t/thing").await.json();
    let parent = json!({"ttl": "60s", "policies": ["all"]});
    let parent = lab.set("auth/token/create", parent).await["auth"].take();
    let token = parent["client_token"].as_str().unwrap();
    let child = lab.call(0, "POST auth/token/create", token, json!({"ttl": "1h"}));
    let child = child.await.json()["auth"].take();

    lab.cluster.advance_secs(600);
    for _ in 0..2 {
        lab.sweep().await;
    }
    let token_event = async |event: &str, auth: &Value| {
        let input = json!({"input": auth["accessor"]});
        let hash = lab.set("sys/audit-hash/system", input).await["hash"].take();
        json!({"node": "a", "device": "system/", "event": event, "accessor": hash, "path": "auth/token/create"})
    };
    let lease_event = |event| json!({"node": "a", "device": "system/", "event": event, "lease_id": secret["lease_id"]});
    let mut expected = [
        lease_event("lease-expired"),
        lease_event("lease-revoked"),
        token_event("token-expired", &parent).await,
        token_event("token-revoked", &child).await,
    ];
    let mut records = audited.system_records("system").await;
    records.sort_by_key(Value::to_string);
    expected.sort_by_key(Value::to_string);
    assert_eq!(records, expected);
    assert_eq!(audited.system_records("plain").await, [Value::Null; 0]);

    let log = fs::read(audited.file("system")).unwrap();
    let report = strongroom_api::audit::verify([(String::new(), log.as_slice())]).unwrap();
    assert!(report.is_intact(), "{report}");
}

#[tokio::test]
async fn an_automatic_rotation_is_recorded_once_it_is_committed() {
    let audited = Audited::new(1, 0).await;
    let lab = &audited.lab;
    lab.raise_level(5);
    audited.enable("system", with_system_records()).await;
    lab.set("sys/mounts/t", json!({"type": "transit"})).await;
    lab.set("t/keys/k", json!({"auto_rotate_period": "1h"}))
        .await;
    lab.cluster.advance_secs(7200);

    let invalid = json!({"plaintext": "not base64"});
    let refused = lab.call(0, "POST t/encrypt/k", &lab.root, invalid).await;
    assert_eq!(refused.code(), 400);
    assert_eq!(audited.system_records("system").await, [Value::Null; 0]);

    for _ in 0..2 {
        lab.set("t/encrypt/k", json!({"plaintext": "YQ=="})).await;
    }
    let expected = json!({
        "node": "a", "device": "system/", "event": "key-rotated",
        "mount_point": "t/", "mount_type": "transit", "kind": "key", "name": "k",
    });
    assert_eq!(audited.system_records("system").await, [expected]);
}

#[tokio::test]
async fn nothing_is_offered_or_stored_below_level_5() {
    let audited = Audited::new(1, 0).await;
    let lab = &audited.lab;
    lab.raise_level(4);
    let (code, errors) = audited.enable("system", with_system_records()).await;
    assert_eq!(code, 400);
    assert!(errors[0].contains("needs feature level 5"), "{errors:?}");
    audited.enable("plain", json!({})).await;
    assert_eq!(lab.as_root(0, "GET sys/audit-heads").await.code(), 400);
    assert!(audited.commit_heads().await);
    assert_eq!(lab.stored("sys/audit-heads/").len(), 0);

    // The first head covers the records from before.
    lab.raise_level(5);
    assert!(audited.commit_heads().await);
    let heads = lab.as_root(0, "GET sys/audit-heads").await.json();
    assert_eq!(heads["data"]["runs"][0]["heads"][0]["number"], 1);

    let (code, errors) = audited.enable("bad", json!({"system_records": "y"})).await;
    assert_eq!(code, 400);
    assert!(errors[0].contains("must be true or false"), "{errors:?}");
}

#[tokio::test]
async fn a_follower_stores_its_heads_only_when_they_have_changed() {
    let audited = Audited::new(2, 1).await;
    let lab = &audited.lab;
    lab.raise_level(5);
    let auditor = r#"path "sys/audit-heads" { capabilities = ["read"] }"#;
    let auditor = lab.token_with("", auditor).await;
    audited.enable("file", json!({})).await;
    assert!(!audited.chains.has_pending());

    assert_eq!(lab.as_root(1, "GET kv/a").await.code(), 200);
    lab.cluster.fail_next_commits(&[Fault::NoQuorum]);
    assert!(!audited.commit_heads().await);
    assert!(audited.commit_heads().await);
    let applied = lab.cluster.applied();
    assert!(audited.commit_heads().await);
    assert_eq!(lab.cluster.applied(), applied);

    let text = fs::read_to_string(audited.file("file")).unwrap();
    let last: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    let heads = lab.call(1, "GET sys/audit-heads", &auditor, Value::Null);
    let run = heads.await.json()["data"]["runs"][0].take();
    assert_eq!(
        (&run["node"], &run["device"]),
        (&json!("a"), &json!("file/"))
    );
    assert_eq!(run["heads"][1]["hash"], last["chain"]["hash"]);
    assert_eq!(run["is_closed"], false);
}

#[tokio::test]
async fn a_device_that_discards_its_records_has_no_heads() {
    let audited = Audited::new(1, 0).await;
    for (device, path) in [("a", "discard"), ("b", "/dev/null")] {
        assert_eq!(
            audited.enable(device, json!({"file_path": path})).await.0,
            204
        );
    }
    assert_eq!(audited.lab.as_root(0, "GET kv/a").await.code(), 200);
    evidence::drain_devices(&audited.core).await;
    assert!(!audited.chains.has_pending());
}
