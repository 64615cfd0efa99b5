//! Which primary a secondary accepts, and which secondaries a primary sends its data to.

use std::{fs, mem};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster, Response,
    cluster::{read, write},
    dr::{self, Sites},
    run_cases,
};

use super::{activation_token, assert_no_panics, call, ok, prepare, rejected, status};
use crate::BINARY;

/// An activation token of `issuer` that claims the replication set and the epoch of `secondary`.
fn forged_token(issuer: &Cluster, secondary: &Cluster) -> String {
    let token = activation_token(issuer, &json!({ "id": "forged" }));
    let json = URL_SAFE_NO_PAD.decode(token.strip_prefix("dra.").unwrap());
    let mut token: Value = serde_json::from_slice(&json.unwrap()).unwrap();
    let mut status = status(secondary);
    token["set_id"] = status["cluster_id"].take();
    token["epoch"] = status["epoch"].take();
    format!("dra.{}", URL_SAFE_NO_PAD.encode(token.to_string()))
}

fn update_primary(secondary: &Cluster, operator: &str, token: &str) -> Response {
    let body = json!({ "dr_operation_token": operator, "token": token });
    call(&secondary.anonymous(1), "secondary/update-primary", &body)
}

/// Replaces the primary by a new cluster with the same HSM key, which is a primary too.
fn reinitialize_primary(primary: &mut Cluster) {
    primary.kill9(1);
    primary.wipe(1);
    primary.bring_up();
    ok(call(&primary.client(1), "primary/enable", &json!({})));
}

fn init_with_break_glass(cluster: &mut Cluster) {
    cluster.start_node(1);
    let body = json!({ "recovery_shares": 3, "recovery_threshold": 2, "break_glass_shares": 2, "break_glass_threshold": 2 });
    let init = ok(cluster.anonymous(1).put("sys/init", &body));
    cluster.keep_init(&init);
    cluster.wait_all();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_refuses_a_forged_token_of_a_cluster_with_other_data() {
    let mut sites = Sites::start(1, BINARY);
    let root = sites.primary.root_token().unwrap().to_owned();
    sites.primary.mount_kv("kv", true);
    write(&sites.primary.client(1), "kv/a", "kept");
    let batch_token = dr::batch_token(&sites.primary);
    sites.replicate();
    let operation_token = dr::operation_token(&sites.secondary);

    reinitialize_primary(&mut sites.primary);
    for operator in [&batch_token, &operation_token] {
        let token = forged_token(&sites.primary, &sites.secondary);
        let response = update_primary(&sites.secondary, operator, &token);
        let message = rejected("a forged token", response);
        assert!(message.contains("this cluster's data"), "{message}");
        let (client, body) = (sites.primary.client(1), json!({ "id": "forged" }));
        ok(call(&client, "primary/revoke-secondary", &body));
    }

    // Addresses alone do not replace the CA.
    let client = sites.secondary.anonymous(1).with_token(&batch_token);
    let body = json!({ "update_primary_addrs": [sites.primary.cluster_socket(1).to_string()], "force": true });
    ok(call(&client, "secondary/update-primary", &body));
    dr::wait_status(&sites.secondary, "the failed handshake", |status| {
        let error = status["last_error"].as_str().unwrap_or_default();
        error.contains("not the cluster port of a node of this primary")
    });
    sites.promote(&batch_token);
    let client = sites.primary.anonymous(1).with_token(&root);
    assert_eq!(read(&client, "kv/a").as_deref(), Some("kept"));
    assert_no_panics(&sites);
}

fn a_secondary_refuses_a_forged_token_of_another_set_with_the_same_data(sites: &mut Sites) {
    let operator = dr::batch_token(&sites.primary);
    sites.wait_caught_up();
    for operation in ["primary/disable", "primary/enable"] {
        ok(call(&sites.primary.client(1), operation, &json!({})));
    }
    let token = forged_token(&sites.primary, &sites.secondary);
    let response = update_primary(&sites.secondary, &operator, &token);
    let message = rejected("a forged token", response);
    assert!(message.contains("another replication set"), "{message}");
    assert_eq!(status(&sites.secondary)["secondary_id"], "secondary-1");
    assert_no_panics(sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn restoring_the_snapshot_of_another_cluster_revokes_the_secondaries() {
    let mut sites = prepare();
    sites.bring_up();
    let other_root = sites.primary.client(1);
    sites.primary.mount_kv("kv", true);
    write(&other_root, "kv/a", "other");
    let file = sites.primary.dir().join("other.snap");
    let snapshot = other_root.get("sys/storage/raft/snapshot").expect(200);
    fs::write(&file, snapshot.body).unwrap();
    sites.primary.kill9(1);
    sites.primary.wipe(1);
    sites.primary.bring_up();
    sites.replicate();
    let operator = dr::operation_token(&sites.secondary);
    activation_token(&sites.primary, &json!({ "id": "unused" }));

    let file = file.to_str().unwrap();
    let command = ["operator", "raft", "snapshot", "restore", "-force", file];
    let _ = sites.primary.strongroom(1, &command).ok();
    let restored = dr::wait_mode(&sites.primary, "primary");
    assert_eq!(restored["secondaries"], json!([]));
    dr::wait_status(&sites.secondary, "the revocation", |status| {
        let error = status["last_error"].as_str().unwrap_or_default();
        error.contains("revoked")
    });

    // An administrator of the restored data can admit it again. Its operation token is from the
    // keys of the replaced data.
    let body = json!({ "id": "admitted" });
    let issued = ok(call(&other_root, "primary/secondary-token", &body));
    let token = issued["wrap_info"]["token"].as_str().unwrap();
    ok(update_primary(&sites.secondary, &operator, token));
    let client = sites.secondary.anonymous(1).with_token(&operator);
    dr::poll("the operation token to be revoked", || {
        match client.get("sys/storage/raft/configuration").status {
            403 => Ok(()),
            status => Err(status.to_string()),
        }
    });
    dr::wait_status(&sites.secondary, "the new copy", |status| {
        status["state"] == "stream-wals"
    });
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_with_a_break_glass_key_needs_permission_and_is_shown() {
    let mut sites = prepare();
    sites.primary.bring_up();
    init_with_break_glass(&mut sites.secondary);
    ok(call(&sites.primary.client(1), "primary/enable", &json!({})));
    let enable = |request: &Value| {
        let body = json!({ "token": activation_token(&sites.primary, request) });
        call(&sites.secondary.client(1), "secondary/enable", &body)
    };
    let message = rejected("a break-glass key", enable(&json!({ "id": "strict" })));
    for part in ["break-glass", "allow_without_hsm"] {
        assert!(message.contains(part), "{message}");
    }
    ok(enable(
        &json!({ "id": "allowed", "allow_without_hsm": true }),
    ));
    sites.wait_caught_up();

    let shown = status(&sites.primary);
    assert_eq!(shown["seal_protection"], "hsm");
    assert_eq!(shown["secondaries"][0]["seal_protection"], "break-glass");
    assert_eq!(shown["secondaries"][0]["has_weaker_seal"], true);
    let output = sites.primary.strongroom(1, &["operator", "dr", "status"]);
    assert!(output.ok().stderr.contains("without an HSM"));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn sites_with_break_glass_keys_replicate_only_within_their_set() {
    let mut sites = prepare();
    init_with_break_glass(&mut sites.primary);
    init_with_break_glass(&mut sites.secondary);
    sites.replicate();
    // The last case ends replication.
    run_cases!(
        sites,
        [
            a_break_glass_key_at_both_sites_needs_no_permission,
            a_secondary_refuses_a_forged_token_of_another_set_with_the_same_data
        ]
    );
}

fn a_break_glass_key_at_both_sites_needs_no_permission(sites: &mut Sites) {
    let shown = status(&sites.primary);
    assert_eq!(shown["secondaries"][0]["seal_protection"], "break-glass");
    assert_ne!(shown["secondaries"][0]["has_weaker_seal"], true);
    assert_no_panics(sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_switchover_checks_that_a_primary_with_a_break_glass_key_may_follow() {
    let mut sites = prepare();
    init_with_break_glass(&mut sites.primary);
    sites.secondary.bring_up();
    sites.replicate();
    let address = format!("-secondary-address={}", sites.secondary.url(1));
    let mut command = vec!["operator", "dr", "switchover", &address, "-max-lag=20s"];
    let refusal = sites.primary.strongroom(1, &command).stderr;
    assert!(refusal.contains("break-glass"), "{refusal}");

    command.push("-allow-without-hsm");
    dr::poll("the checks of the switchover", || {
        match sites.primary.strongroom(1, &command) {
            output if output.stderr.contains("The checks failed") => Err(output.stderr),
            output => Ok(output.ok()),
        }
    });
    mem::swap(&mut sites.primary, &mut sites.secondary);
    sites.wait_caught_up();
    assert_no_panics(&sites);
}
