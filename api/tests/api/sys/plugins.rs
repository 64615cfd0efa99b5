//! The plugin catalog, without a running plugin.

use std::{fs, os::unix::fs::PermissionsExt as _};

use serde_json::{Value, json};
use strongroom_api::ports::LocalNode as _;
use strongroom_plugins::{HostSettings, PluginHost};
use tempfile::TempDir;

use super::check;
use crate::{
    restore_keep::{commit, stage},
    restore_plan::{compare, save},
    support::{NOW_MS, lab::Lab},
};

const CATALOG: &str = "sys/plugins/catalog";
const ENTRY: &str = "sys/plugins/catalog/secret/example";
/// Not the digest of the file, which is therefore never executed.
const SHA256: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
const NONE: Value = Value::Null;

/// Two nodes, whose plugin directory has the file `program`.
async fn lab_with_directory() -> (Lab, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("program");
    fs::write(&program, "").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let lab = Lab::new(2).await;
    lab.raise_level(5);
    for node in &lab.nodes {
        let host = PluginHost::new(HostSettings {
            directory: Some(directory.path().to_owned()),
            ..HostSettings::default()
        });
        node.core()
            .unwrap()
            .enable_plugins(host, || true, || NOW_MS);
    }
    (lab, directory)
}

/// A valid registration with the fields of `changes`.
fn entry(changes: &Value) -> Value {
    let mut entry = json!({ "command": "program", "sha256": SHA256 });
    let changes = changes.as_object().unwrap().clone();
    entry.as_object_mut().unwrap().extend(changes);
    entry
}

#[tokio::test]
async fn entries_are_registered_read_and_removed_by_version() {
    let (lab, _directory) = lab_with_directory().await;
    let versioned = &format!("{ENTRY}?version=v1.2.0");
    // Vault's CLI repeats the type in the body, and older versions send it as a number.
    let body = json!({ "type": 3, "command": "program -a b", "sha_256": SHA256.to_uppercase(), "version": "1.2", "env": "KEY=a,b" });
    let response = lab.call(1, &format!("PUT {ENTRY}"), &lab.root, body).await;
    assert_eq!(response.code(), 204, "{response:?}");
    let warning = response.header(strongroom_kit::header_warning::NAME);
    assert!(warning.is_some(), "{response:?}");
    assert_eq!(
        lab.as_root(1, &format!("GET {versioned}")).await.json()["data"],
        json!({ "args": ["-a", "b"], "builtin": false, "command": "program", "name": "example", "sha256": SHA256, "version": "v1.2.0" })
    );

    let listing = async || lab.as_root(1, &format!("GET {CATALOG}")).await.json()["data"].take();
    let has = |list: &Value, item: Value| list.as_array().unwrap().contains(&item);
    let listed = listing().await;
    let details = json!({ "builtin": false, "name": "example", "sha256": SHA256, "type": "secret", "version": "v1.2.0" });
    assert!(has(&listed["detailed"], details), "{listed}");
    assert!(!has(&listed["secret"], json!("example")));

    #[rustfmt::skip]
    check(&lab.nodes[1], &lab.root, &[
        ("GET", ENTRY, NONE, 404, NONE),
        ("GET", &format!("{CATALOG}/auth/example?version=v1.2.0"), NONE, 404, NONE),
        ("GET", &format!("{ENTRY}?version=x"), NONE, 400, NONE),
        ("PUT", ENTRY, entry(&json!({ "args": "a, b" })), 204, NONE),
        ("GET", ENTRY, NONE, 200, json!({ "data": { "args": ["a, b"], "version": "" } })),
    ]).await;
    assert!(has(&listing().await["secret"], json!("example")));
    #[rustfmt::skip]
    check(&lab.nodes[1], &lab.root, &[
        ("DELETE", ENTRY, NONE, 204, NONE),
        ("DELETE", ENTRY, NONE, 204, NONE),
        ("GET", ENTRY, NONE, 404, NONE),
        ("GET", versioned, NONE, 200, NONE),
        ("DELETE", &format!("{ENTRY}?version=1.2"), NONE, 204, NONE),
        ("GET", versioned, NONE, 404, NONE),
    ]).await;
}

#[tokio::test]
async fn an_unversioned_entry_overrides_a_built_in_plugin() {
    let (lab, _directory) = lab_with_directory().await;
    let pki = &format!("{CATALOG}/secret/pki");
    let builtin = &format!("{pki}?version=v1.0.0%2Bbuiltin");
    let is_builtin = |value| json!({ "data": { "builtin": value } });
    #[rustfmt::skip]
    check(&lab.nodes[1], &lab.root, &[
        ("PUT", pki, entry(&json!({})), 204, NONE),
        ("GET", pki, NONE, 200, is_builtin(false)),
        ("GET", builtin, NONE, 200, is_builtin(true)),
        ("DELETE", builtin, NONE, 400, NONE),
        ("DELETE", pki, NONE, 204, NONE),
        ("GET", pki, NONE, 200, is_builtin(true)),
    ]).await;
}

#[tokio::test]
async fn invalid_registrations_are_refused() {
    let (lab, _directory) = lab_with_directory().await;
    for changes in [
        json!({ "sha256": "" }),
        json!({ "sha256": "zz" }),
        json!({ "command": " " }),
        json!({ "command": "missing" }),
        json!({ "command": "../program" }),
        json!({ "command": "/bin/sh" }),
        json!({ "command": "program a", "args": ["b"] }),
        json!({ "args": { "a": 1 } }),
        json!({ "version": "x" }),
        json!({ "version": "v1.0.0+builtin" }),
        json!({ "oci_image": "image" }),
        json!({ "runtime": "runtime" }),
        json!({ "download": true }),
    ] {
        let cases = [("PUT", ENTRY, entry(&changes), 400, NONE)];
        check(&lab.nodes[0], &lab.root, &cases).await;
    }
    assert!(lab.stored("sys/plugins").is_empty());
}

#[tokio::test]
async fn registering_needs_a_plugin_directory_and_deregistering_does_not() {
    let lab = Lab::new(1).await;
    for level in [4, 5] {
        lab.raise_level(level);
        let cases = [
            ("PUT", ENTRY, entry(&json!({})), 400, NONE),
            ("DELETE", ENTRY, NONE, 204, NONE),
        ];
        check(&lab.nodes[0], &lab.root, &cases).await;
    }
}

#[tokio::test]
async fn a_namespace_reads_the_catalog_without_commands_and_cannot_change_it() {
    let (lab, _directory) = lab_with_directory().await;
    lab.set("sys/namespaces/team", json!({})).await;
    lab.set(ENTRY, entry(&json!({ "args": ["a"] }))).await;
    let path = &format!("team/{ENTRY}");
    #[rustfmt::skip]
    check(&lab.nodes[1], &lab.root, &[
        ("PUT", path, entry(&json!({})), 400, NONE),
        ("DELETE", path, NONE, 400, NONE),
        ("GET", path, NONE, 200, json!({ "data": { "args": null, "command": "", "sha256": SHA256 } })),
    ]).await;
}

#[tokio::test]
async fn a_restore_reports_and_can_keep_the_catalog() {
    let (lab, _directory) = lab_with_directory().await;
    let old = format!("{CATALOG}/auth/old");
    lab.set(&old, entry(&json!({}))).await;
    let saved = save(&lab);
    lab.as_root(0, &format!("DELETE {old}")).await;
    lab.set(ENTRY, entry(&json!({}))).await;

    let findings = compare(&lab, &saved).await;
    assert_eq!(findings["plugins_lost"][0], 1, "{findings}");
    assert_eq!(findings["plugins_revived"][0], 1, "{findings}");
    let (_, impact) = stage(&lab, &saved, &[], async || {}).await.unwrap();
    assert_eq!(impact.suggestions(), ["plugin-catalog"]);

    let kept = stage(&lab, &saved, &["plugin-catalog"], async || {}).await;
    commit(&lab, kept.unwrap().0);
    let cases = [
        ("GET", ENTRY, NONE, 200, NONE),
        ("GET", &old, NONE, 404, NONE),
    ];
    check(&lab.nodes[0], &lab.root, &cases).await;
}
