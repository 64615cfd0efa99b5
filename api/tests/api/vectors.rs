//! Replays recorded exchanges with Vault: one JSON file each in `tests/vectors/`.
//!
//! A file holds where its answer comes from, the node that is asked (`leader`, `standby`, `sealed`,
//! `uninitialized`), what is sent before, the request and the answer. `"*"` stands for any value
//! that differs from run to run; every other value, every key and the absence of further keys must
//! be the same. Where Strongroom says more than the recording (Vault's own fields in `sys/health`)
//! or has its own wording, the file holds what Strongroom says.

use std::{
    fs,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use serde_json::Value;

use crate::support::{Cluster, request};

/// Top-level fields that Vault has and the recorded server lacks. `clients.rs` tests them.
const NEWER_VAULT_FIELDS: [&str; 3] = [
    "ha_connection_healthy",
    "mount_type",
    "removed_from_cluster",
];

#[tokio::test]
async fn responses_match_vault() {
    let folder =
        Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join("../tests/vectors");
    let mut failures = Vec::new();
    let mut count = 0;
    for file in fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|kind| kind != "json") {
            continue;
        }
        let vector: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        if let Err(why) = replay(&vector).await {
            let name = path.file_stem().unwrap().to_string_lossy();
            failures.push(format!("{name}: {why}"));
        }
        count += 1;
    }
    assert!(count > 90, "only {count} recordings were found");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

async fn replay(vector: &Value) -> Result<(), String> {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    for step in vector["setup"].as_array().unwrap() {
        let (method, path) = (step[0].as_str().unwrap(), step[1].as_str().unwrap());
        let response = nodes[0]
            .call(method, path, &token, &step[2].to_string())
            .await;
        if response.code() != 204 {
            return Err(format!("setup {method} {path}: {response:?}"));
        }
    }
    let node = Arc::clone(match vector["node"].as_str().unwrap() {
        "standby" => &nodes[1],
        "sealed" => {
            nodes[0].sealed.store(true, Ordering::SeqCst);
            &nodes[0]
        }
        "uninitialized" => {
            nodes[0].initialized.store(false, Ordering::SeqCst);
            &nodes[0]
        }
        _ => &nodes[0],
    });
    let asked = &vector["request"];
    let token = if asked["token"] == true {
        token.as_str()
    } else {
        ""
    };
    let (method, path) = (
        asked["method"].as_str().unwrap(),
        asked["path"].as_str().unwrap(),
    );
    let mut sent = request(method, path, token, "");
    if !asked["body"].is_null() {
        *sent.body_mut() = Bytes::from(asked["body"].to_string());
    }
    for (name, value) in asked["headers"].as_object().into_iter().flatten() {
        let name: http::HeaderName = name.parse().unwrap();
        sent.headers_mut()
            .insert(name, value.as_str().unwrap().parse().unwrap());
    }
    let response = node.send(sent).await;
    let wanted = &vector["response"];
    if u64::from(response.code()) != wanted["status"] {
        return Err(format!(
            "status {}, body {}",
            response.code(),
            response.json()
        ));
    }
    if method == "HEAD" {
        return Ok(());
    }
    let mut body = response.json();
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|name, _| {
            !NEWER_VAULT_FIELDS.contains(&name.as_str()) || wanted["body"].get(name).is_some()
        });
    }
    let mut wanted = wanted["body"].clone();
    // Vault's preflight has the effective TTLs, and the recorded server's has 0.
    if path.starts_with("sys/internal/ui/mounts/")
        && let Some(config) = wanted.pointer_mut("/data/config")
    {
        config["default_lease_ttl"] = 2_764_800.into();
        config["max_lease_ttl"] = 2_764_800.into();
    }
    same(&wanted, &body, "body")
}

/// Where `got` is not what was recorded.
fn same(wanted: &Value, got: &Value, at: &str) -> Result<(), String> {
    match (wanted, got) {
        (Value::String(any), got) if any == "*" && !got.is_null() => Ok(()),
        (Value::Object(wanted), Value::Object(got)) => {
            for key in wanted.keys().chain(got.keys()) {
                match (wanted.get(key), got.get(key)) {
                    (Some(wanted), Some(got)) => same(wanted, got, &format!("{at}.{key}"))?,
                    (Some(_), None) => return Err(format!("{at}.{key} is missing")),
                    (None, _) => return Err(format!("{at}.{key} is too much")),
                }
            }
            Ok(())
        }
        (Value::Array(wanted), Value::Array(got)) if wanted.len() == got.len() => wanted
            .iter()
            .zip(got)
            .enumerate()
            .try_for_each(|(index, (wanted, got))| same(wanted, got, &format!("{at}[{index}]"))),
        (wanted, got) if wanted == got => Ok(()),
        (wanted, got) => Err(format!("{at} is {got}, not {wanted}")),
    }
}
