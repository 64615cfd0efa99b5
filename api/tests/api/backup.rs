//! The configuration, status and locations of continuous backup.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use strongroom_api::{backup, ports::LocalNode as _};

use crate::support::lab::Lab;

const BASE: &str = "sys/storage/raft/backup";
const CONFIG: &str = "sys/storage/raft/backup/config";

fn bucket() -> Value {
    json!({
        "storage_type": "aws-s3", "path_prefix": "prod", "aws_s3_bucket": "backups", "aws_s3_endpoint": "http://127.0.0.1:1",
        "aws_access_key_id": "id", "aws_secret_access_key": "hidden",
    })
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[tokio::test]
async fn the_configuration_is_gated_validated_and_shown_without_credentials() {
    let lab = Lab::new(1).await;
    let send = async |method: &str, body: Value| {
        lab.call(0, &format!("{method} {CONFIG}"), &lab.root, body)
            .await
    };
    let early = send("PUT", bucket()).await;
    assert!(early.error().contains("needs feature level 2"), "{early:?}");
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(2);
    for (name, value) in [
        ("interval", "0"),
        ("interval", "2h"),
        ("base_interval", "1s"),
        ("base_interval", "169h"),
        ("retain", "0"),
        ("retain", "1001"),
        ("storage_type", "tape"),
    ] {
        let mut given = bucket();
        given[name] = value.into();
        let refused = send("PUT", given).await;
        assert!(
            refused.error().contains(&format!("{name} must be")),
            "{refused:?}"
        );
    }
    assert_eq!(backup::config_version(&core).await.unwrap(), None);

    lab.set(CONFIG, bucket()).await;
    let read = send("GET", Value::Null).await.json();
    assert_eq!(read["data"]["interval"], 2);
    assert_eq!(read["data"]["base_interval"], 21_600);
    assert_eq!(read["data"]["retain"], 4);
    assert!(!read.to_string().contains("hidden"), "{read}");
    let first = backup::config(&core).await.unwrap().unwrap();
    assert_eq!(first.destination.secret.reveal(), "hidden");
    assert_eq!(
        Some(first.cluster_id),
        lab.nodes[0].seal_status().cluster_id
    );

    let version = backup::config_version(&core).await.unwrap();
    lab.set(CONFIG, bucket()).await;
    assert!(backup::config_version(&core).await.unwrap() > version);
    let second = backup::config(&core).await.unwrap().unwrap();
    assert_ne!(second.revision, first.revision);
    assert_eq!(send("DELETE", Value::Null).await.status, 204);
    assert_eq!(send("GET", Value::Null).await.status, 404);
}

#[tokio::test]
async fn the_status_shows_the_restorable_range_and_the_last_error() {
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(2);
    let read = async || lab.as_root(0, &format!("GET {BASE}/status")).await;
    assert_eq!(read().await.status, 404);
    lab.set(CONFIG, bucket()).await;
    let fresh = read().await.json();
    assert_eq!(fresh["data"]["config_applied"], false);
    assert_eq!(fresh["data"]["restorable_until"], Value::Null);
    assert_eq!(fresh["data"]["age_seconds"], Value::Null);
    assert_eq!(fresh["data"]["failing"], false);

    let status = backup::Status {
        revision: backup::config(&core).await.unwrap().unwrap().revision,
        oldest_ms: 1000,
        base_ms: 2000,
        last_change_ms: 3000,
        last_error: "no space".to_owned(),
        consecutive_errors: 1,
        ..backup::Status::default()
    };
    backup::record(&core, &status, deadline()).await.unwrap();
    assert_eq!(backup::status(&core).await.unwrap(), status);
    let shown = read().await.json();
    assert_eq!(shown["data"]["config_applied"], true);
    assert_eq!(shown["data"]["restorable_from"], "1970-01-01T00:00:01Z");
    assert_eq!(shown["data"]["restorable_until"], "1970-01-01T00:00:03Z");
    assert_eq!(shown["data"]["last_error"], "no space");
    assert_eq!(shown["data"]["failing"], true);
}

#[tokio::test]
async fn a_used_destination_counts_until_an_operator_deletes_it() {
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(2);
    lab.set(CONFIG, bucket()).await;
    let first = backup::config(&core).await.unwrap().unwrap().destination;
    assert!(backup::destinations(&core).await.unwrap().is_empty());
    backup::mark_used(&core, &first, deadline()).await.unwrap();
    let path = format!("{BASE}/location/{}", backup::location_id(&first));
    let send = async |method: &str| lab.as_root(0, &format!("{method} {path}")).await;
    assert_eq!(send("DELETE").await.status, 400);

    lab.set(
        CONFIG,
        json!({ "storage_type": "local", "path_prefix": "/x" }),
    )
    .await;
    assert_eq!(backup::destinations(&core).await.unwrap(), [first]);
    let former = send("GET").await.json();
    assert_eq!(former["data"]["used"], true);
    assert!(!former.to_string().contains("hidden"), "{former}");
    assert_eq!(send("DELETE").await.status, 204);
    assert!(backup::destinations(&core).await.unwrap().is_empty());
    let id = path.rsplit('/').next().unwrap();
    assert!(backup::deleted_at(&core, id).await.unwrap().is_some());
}

#[tokio::test]
async fn a_new_chain_needs_level_3_and_a_configuration() {
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    let request = async || {
        lab.call(0, &format!("PUT {BASE}/new-chain"), &lab.root, json!({}))
            .await
    };
    core.storage().raise_feature_level(2);
    let early = request().await;
    assert!(early.error().contains("needs feature level 3"), "{early:?}");
    core.storage().raise_feature_level(3);
    let refused = request().await;
    assert!(refused.error().contains("not configured"), "{refused:?}");

    lab.set(CONFIG, bucket()).await;
    assert_eq!(backup::new_chain_requested_at(&core).await.unwrap(), None);
    assert_eq!(request().await.status, 204);
    assert!(
        backup::new_chain_requested_at(&core).await.unwrap()
            > backup::config_version(&core).await.unwrap()
    );
}

#[tokio::test]
async fn path_prefix_keeps_its_slashes_once_every_node_ignores_them() {
    const SCHEDULE: &str = "sys/storage/raft/snapshot-auto/config/a";
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    let local = json!({ "storage_type": "local", "interval": "1h", "path_prefix": "/backup//" });
    let mut in_bucket = bucket();
    in_bucket["path_prefix"] = "/prod/".into();
    let mut locations = Vec::new();
    for level in [4, 5] {
        core.storage().raise_feature_level(level);
        for (path, body, trimmed) in [
            (CONFIG, &in_bucket, "prod"),
            (CONFIG, &local, "/backup"),
            (SCHEDULE, &local, "/backup"),
        ] {
            lab.set(path, body.clone()).await;
            let read = lab.as_root(0, &format!("GET {path}")).await.json();
            let sent = body["path_prefix"].as_str().unwrap();
            let want = if level == 5 { sent } else { trimmed };
            assert_eq!(read["data"]["path_prefix"], want);
            locations.push(read["data"]["location"].clone());
            let used = backup::config(&core).await.unwrap().unwrap();
            assert_eq!(used.destination.path_prefix, trimmed);
        }
    }
    assert_eq!(locations[..3], locations[3..]);
}
