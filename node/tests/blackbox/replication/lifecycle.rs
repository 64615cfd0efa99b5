//! The changes of mode, and the operations that each mode rejects.

use serde_json::json;
use strongroom_jepsen_tests::{
    Client, Cluster,
    cluster::{read, write},
    dr::{self, DISABLED, Sites},
};

use super::{
    activation_token, assert_no_panics, call, create_token, ok, rejected, replaced, status,
};
use crate::BINARY;

const ONLY_DISABLED: &[&str] = &["primary/enable", "secondary/enable"];
const ONLY_PRIMARY: &[&str] = &[
    "primary/disable",
    "primary/demote",
    "primary/secondary-token",
    "primary/revoke-secondary",
];
const ONLY_SECONDARY: &[&str] = &[
    "secondary/promote",
    "secondary/update-primary",
    "secondary/disable",
    "secondary/generate-operation-token/attempt",
    "secondary/operation-token/delete",
];

/// `token` is a valid activation token, if there can be one.
#[track_caller]
fn assert_wrong_mode(cluster: &Cluster, client: &Client, operations: [&[&str]; 2], token: &str) {
    let before = status(cluster);
    for operation in operations.concat() {
        let body = match operation {
            "primary/secondary-token" | "primary/revoke-secondary" => json!({ "id": "other" }),
            "secondary/enable" | "secondary/update-primary" => json!({ "token": token }),
            _ => json!({}),
        };
        let what = format!("{operation} in mode {}", before["mode"]);
        rejected(&what, call(client, operation, &body));
    }
    let after = status(cluster);
    for field in ["mode", "epoch", "cluster_id", "known_secondaries"] {
        assert_eq!(before[field], after[field], "{field}");
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn each_mode_accepts_only_its_own_operations() {
    let mut sites = Sites::start(1, BINARY);
    sites.primary.mount_kv("kv", true);
    let operator = dr::batch_token(&sites.primary);
    let root = sites.primary.client(1);
    let overall = ok(sites.primary.anonymous(1).get("sys/replication/status"));
    assert_eq!(overall["data"]["mode"], "disabled");
    assert_eq!(overall["data"]["dr"]["mode"], "disabled");
    assert_wrong_mode(&sites.primary, &root, [ONLY_PRIMARY, ONLY_SECONDARY], "x");
    assert_sudo_is_required(&sites.primary);

    sites.replicate();
    let spare = activation_token(&sites.primary, &json!({ "id": "spare" }));
    let operations = [ONLY_DISABLED, ONLY_SECONDARY];
    assert_wrong_mode(&sites.primary, &root, operations, &spare);
    let operation_token = dr::operation_token(&sites.secondary);
    let client = sites.secondary.anonymous(1).with_token(&operation_token);
    let operations = [ONLY_DISABLED, ONLY_PRIMARY];
    assert_wrong_mode(&sites.secondary, &client, operations, &spare);
    let response = call(&client, "secondary/update-primary", &json!({}));
    rejected("neither a token nor addresses", response);
    let overall = ok(sites.secondary.anonymous(1).get("sys/replication/status"));
    assert_eq!(overall["data"]["dr"]["mode"], "secondary");
    let cluster_id = &overall["data"]["dr"]["cluster_id"];
    assert_eq!(*cluster_id, status(&sites.primary)["cluster_id"]);

    demote_and_promote_again(&sites, &operator, &spare);
    sites.switch_over(&operator);
    let saved = replaced(&sites.secondary);
    assert!(saved.is_empty(), "a switchover needs no full copy");
    revoke_and_disable(&sites, &operator);
    assert_no_panics(&sites);
}

fn assert_sudo_is_required(cluster: &Cluster) {
    let root = cluster.client(1);
    let policy = r#"path "sys/replication/*" { capabilities = ["create", "update"] }"#;
    ok(root.put("sys/policies/acl/no-sudo", &json!({ "policy": policy })));
    let token = create_token(&root, &json!({ "policies": ["no-sudo"] }));
    let client = cluster.anonymous(1).with_token(&token);
    for operation in [ONLY_DISABLED, ONLY_PRIMARY].concat() {
        let response = call(&client, operation, &json!({}));
        assert_eq!(response.status, 403, "{operation}: {}", response.text());
    }
}

fn demote_and_promote_again(sites: &Sites, operator: &str, own_token: &str) {
    let (root, before) = (sites.primary.client(1), status(&sites.primary));
    write(&root, "kv/a", "before the demotion");
    sites.demote_and_drain();
    let late = root.put("kv/a", &json!({ "value": "demoted" }));
    assert!(rejected("a write", late).contains(DISABLED));
    let demoted = status(&sites.primary);
    assert_eq!(demoted["state"], "idle");
    let drained = status(&sites.secondary);
    assert_eq!(drained["last_remote_wal"], demoted["last_wal"]);

    let client = sites.primary.anonymous(1).with_token(operator);
    let body = json!({ "token": own_token });
    let response = call(&client, "secondary/update-primary", &body);
    rejected("its own token", response);
    assert_eq!(status(&sites.primary)["last_wal"], demoted["last_wal"]);

    ok(call(&client, "secondary/promote", &json!({})));
    let after = status(&sites.primary);
    assert_eq!(after["mode"], "primary");
    assert!(after["epoch"].as_u64() > before["epoch"].as_u64());
    assert_eq!(after["known_secondaries"], before["known_secondaries"]);
    assert_eq!(read(&root, "kv/a").as_deref(), Some("before the demotion"));
    write(&root, "kv/a", "replicated");
    sites.wait_caught_up();
}

fn revoke_and_disable(sites: &Sites, operator: &str) {
    let (primary, secondary, none) = (&sites.primary, &sites.secondary, json!({}));
    let root = primary.client(1);
    let client = secondary.anonymous(1).with_token(operator);
    let before = status(secondary);
    let body = json!({ "id": before["secondary_id"] });
    ok(call(&root, "primary/revoke-secondary", &body));
    dr::wait_status(secondary, "the disconnection", |status| {
        status["state"] != "stream-wals" && status["last_error"] != ""
    });
    assert_eq!(status(primary)["known_secondaries"], json!([]));
    write(&root, "kv/a", "after the revocation");

    // Enabling replication again starts another replication set.
    ok(call(&root, "primary/disable", &none));
    assert_eq!(status(primary)["mode"], "disabled");
    ok(call(&root, "primary/enable", &none));
    assert_ne!(status(primary)["cluster_id"], before["cluster_id"]);
    let body = json!({ "token": activation_token(primary, &json!({ "id": "other" })) });
    let response = call(&client, "secondary/update-primary", &body);
    rejected("a token of another replication set", response);
    let after = status(secondary);
    assert_eq!(after["cluster_id"], before["cluster_id"]);
    assert_eq!(after["promotable"], true);

    ok(call(&client, "secondary/disable", &none));
    assert_eq!(status(secondary)["mode"], "disabled");
    secondary.wait_unsealed(1);
    let alone = secondary.client(1);
    assert_eq!(read(&alone, "kv/a").as_deref(), Some("replicated"));
    write(&alone, "kv/a", "independent");
    assert_eq!(read(&root, "kv/a").as_deref(), Some("after the revocation"));
    assert_eq!(status(primary)["mode"], "primary");
}
