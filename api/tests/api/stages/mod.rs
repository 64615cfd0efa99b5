//! No request leaves the pipeline by a side path: snapshots, help, replays, self-committing
//! handlers, followers, invalid tokens.

mod audited;
mod followers;
mod logins;
mod mount_queue;
mod replays;
mod token_uses;

use std::path::PathBuf;

use bytes::Bytes;
use http::{HeaderName, Request};
use serde_json::{Value, json};
use strongroom_kit::feature::MAX_LEVEL;
use tempfile::TempDir;

use crate::support::lab::Lab;

/// A file audit device that all nodes of a lab write to.
struct Device {
    _folder: TempDir,
    file: PathBuf,
    read: usize,
}

impl Device {
    async fn enable(lab: &Lab) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("audit.log");
        let device = json!({ "type": "file", "options": { "file_path": file } });
        lab.set("sys/audit/file", device).await;
        Self {
            _folder: folder,
            file,
            read: 0,
        }
    }

    /// The records about `path` among those that were written since the last call.
    fn records(&mut self, path: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(&self.file).unwrap();
        let new = text[self.read..].lines();
        let new = new.map(|line| serde_json::from_str::<Value>(line).unwrap());
        let found = new.filter(|record| record["request"]["path"] == path);
        let found = found.collect();
        self.read = text.len();
        found
    }

    /// The same, which must be one request record and its response record.
    fn pair(&mut self, path: &str) -> [Value; 2] {
        let records = self.records(path);
        let types: Vec<_> = records.iter().map(|record| &record["type"]).collect();
        assert_eq!(types, ["request", "response"], "{path}");
        assert_eq!(records[0]["request"]["id"], records[1]["request"]["id"]);
        records.try_into().unwrap()
    }
}

fn with_header(mut request: Request<Bytes>, name: &'static str, value: &str) -> Request<Bytes> {
    let name = HeaderName::from_static(name);
    request.headers_mut().insert(name, value.parse().unwrap());
    request
}

/// Brings every node to the highest feature level.
fn finalize(lab: &Lab) {
    lab.raise_level(MAX_LEVEL);
}

/// Creates a TOTP method, and returns its ID.
async fn mfa_method(lab: &Lab) -> Value {
    let settings = json!({ "issuer": "here", "method_name": "app" });
    let created = lab.set("identity/mfa/method/totp", settings).await;
    created["data"]["method_id"].clone()
}

/// Requires `method` for AppRole logins.
async fn enforce(lab: &Lab, namespace: &str, method: &Value) {
    let logins = json!({ "mfa_method_ids": [method], "auth_method_types": ["approle"] });
    let path = format!("{namespace}identity/mfa/login-enforcement/programs");
    lab.set(&path, logins).await;
}
