//! Snapshot schedules that write to a bucket, and their locations.

use serde_json::{Value, json};
use strongroom_api::{ports::LocalNode as _, snapshot_locations};

use crate::support::lab::Lab;

const BASE: &str = "sys/storage/raft/snapshot-auto";

fn schedule() -> Value {
    json!({
        "storage_type": "aws-s3", "interval": "1h", "path_prefix": "prod/", "aws_s3_bucket": "backups",
        "aws_s3_endpoint": "http://127.0.0.1:1", "aws_s3_force_path_style": "true",
        "aws_access_key_id": "id", "aws_secret_access_key": "hidden",
    })
}

#[tokio::test]
async fn a_location_keeps_its_credentials_to_itself_and_outlives_its_schedule() {
    let lab = Lab::new(1).await;
    let send = async |method: &str, path: &str, body: Value| {
        lab.call(0, &format!("{method} {BASE}/{path}"), &lab.root, body)
            .await
    };
    let early = send("PUT", "config/a", schedule()).await;
    assert!(early.error().contains("needs feature level 2"), "{early:?}");
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(2);
    let config = format!("{BASE}/config/a");
    lab.set(&config, schedule()).await;

    let read = send("GET", "config/a", Value::Null).await.json();
    assert_eq!(read["data"]["aws_s3_force_path_style"], true);
    assert_eq!(read["data"]["path_prefix"], "prod/");
    assert!(!read.to_string().contains("hidden"), "{read}");
    let first = format!("location/{}", read["data"]["location"].as_str().unwrap());
    let twin = send("PUT", "config/b", schedule()).await;
    assert!(twin.error().contains("writes the same files"), "{twin:?}");
    assert_eq!(send("DELETE", &first, Value::Null).await.status, 400);

    let mut moved = schedule();
    moved["aws_s3_endpoint"] = "http://127.0.0.1:2".into();
    moved["aws_access_key_id"] = "".into();
    moved["aws_secret_access_key"] = "".into();
    lab.set(&config, moved).await;
    let former = send("GET", &first, Value::Null).await.json();
    assert_eq!(former["data"]["aws_s3_endpoint"], "http://127.0.0.1:1");
    assert!(!former.to_string().contains("hidden"), "{former}");
    let id = read["data"]["location"].as_str().unwrap();
    assert!(!snapshot_locations::is_used(&core, id).await.unwrap());
    let deleted_at = async || snapshot_locations::deleted_at(&core, id).await.unwrap();
    assert_eq!(deleted_at().await, None);
    assert_eq!(send("DELETE", &first, Value::Null).await.status, 204);
    assert!(deleted_at().await.is_some());
    let ids = snapshot_locations::ids(&core).await.unwrap();
    assert_eq!(ids.len(), 1);
    let second = snapshot_locations::get(&core, &ids[0])
        .await
        .unwrap()
        .unwrap();
    assert_eq!(second.destination.secret.reveal(), "");
}
