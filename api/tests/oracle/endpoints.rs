//! Records what the `endpoints` tests need to know about Vault: which endpoints need `sudo`, and
//! which are not audited.

use std::{collections::BTreeSet, fs};

use serde_json::{Value, json};
use strongroom_api::reference::parts;
use strongroom_kit::{AuthRequirement, Operation};

use crate::oracle::harness::{RECORD_VARIABLE, Request, Server};

const RECORDING: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/oracle/recordings/endpoints.txt"
);

/// `sudo METHOD PATH` for each operation with `x-vault-sudo`, with our mount types enabled.
async fn sudo(vault: &Server) -> BTreeSet<String> {
    for part in parts() {
        let path = match part.path.trim_end_matches('/') {
            path if path.starts_with("auth/") => format!("sys/{path}"),
            path => format!("sys/mounts/{path}"),
        };
        // Only Vault Enterprise has the KMIP engine.
        if let Some(kind) = part.kind.filter(|kind| *kind != "kmip") {
            vault.as_root("POST", &path, &json!({ "type": kind })).await;
        }
    }
    let openapi = vault
        .as_root("GET", "sys/internal/specs/openapi", &Value::Null)
        .await;
    let paths = openapi["paths"].as_object().unwrap().iter();
    let mut lines = BTreeSet::new();
    for (path, item) in paths.filter(|(_, item)| item["x-vault-sudo"] == true) {
        let methods = ["get", "post", "patch", "delete"].into_iter();
        for method in methods.filter(|method| item[method].is_object()) {
            let method = if path.ends_with('/') { "list" } else { method };
            lines.insert(format!(
                "sudo {} {}",
                method.to_uppercase(),
                path.trim_matches('/')
            ));
        }
    }
    lines
}

/// `unaudited PATH` for each of our `sys` endpoints without a token that leaves no record in Vault.
async fn unaudited(vault: &Server) -> BTreeSet<String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let device = json!({ "type": "file", "options": { "file_path": file.path() } });
    vault.as_root("POST", "sys/audit/file", &device).await;
    let length = || fs::metadata(file.path()).unwrap().len();
    let system = parts()
        .into_iter()
        .find(|part| part.path == "sys/")
        .unwrap();
    let mut lines = BTreeSet::new();
    for row in system
        .rows
        .iter()
        .filter(|row| row.auth == AuthRequirement::None)
    {
        let (path, before) = (format!("sys/{}", row.pattern), length());
        let request = match row.operation == Operation::Read {
            true => Request::new("GET", &path, vault.root_token()),
            false => Request::new("POST", &path, vault.root_token()).json(&json!({})),
        };
        vault.send(request).await;
        if length() == before {
            lines.insert(format!("unaudited {path}"));
        }
    }
    lines
}

#[tokio::test]
#[ignore = "needs real Vault: deploy/test oracle"]
async fn live() {
    let vault = Server::vault().await;
    let lines = [sudo(&vault).await, unaudited(&vault).await];
    let lines: Vec<_> = lines.into_iter().flatten().collect();
    let text = format!(
        "# Regenerate with: deploy/record-oracle endpoints\n{}\n",
        lines.join("\n")
    );
    if std::env::var_os(RECORD_VARIABLE).is_some() {
        fs::write(RECORDING, &text).unwrap();
    }
    assert_eq!(text, fs::read_to_string(RECORDING).unwrap());
}
