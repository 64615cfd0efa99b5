//! DR replication over HTTP: its endpoints, and what a secondary serves to whom.

use std::{collections::BTreeSet, fs, net::UdpSocket, path::Path, sync::atomic::Ordering};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use http::HeaderValue;
use serde_json::{Value, json};
use strongroom_api::{
    HttpSettings, Service, UnauthenticatedShareAccess,
    ports::replication::{DISABLED_ON_SECONDARY, DrMode, DrVerificationResult},
};

use super::{
    authorization::{all, request_for},
    check,
};
use crate::support::{
    TestResponse,
    dr::{ACCESSOR, ACTIVATION_TOKEN},
    lab::{Lab, policy_body},
    repeated, request, settings,
};

const OTP: &str = "abcdefghijklmnopqrstuvwxyz01";
const PROMOTE: &str = "POST sys/replication/dr/secondary/promote";
const SECONDARY_TOKEN: &str = "sys/replication/dr/primary/secondary-token";

/// Every `sys` endpoint that a secondary serves. A trailing `*` stands for any rest.
const SERVED: &str = "
    GET health, GET init, POST init*, GET leader, GET seal-status, GET seal-backend-status, POST unseal, POST seal, POST step-down,
    GET ha-status, GET key-status, GET key-holders, POST key-holders/verify, GET metrics, LIST version-history, GET nodes*, GET loggers*, POST loggers*, DELETE loggers*,
    GET audit-heads, GET check*, GET config/state/sanitized, GET host-info, GET in-flight-req, GET monitor, POST sealwrap/discard-backups, GET sealwrap/report,
    GET replication/status, GET replication/dr/status, GET replication/performance/status,
    GET replication/dr/secondary/generate-operation-token/attempt, DELETE replication/dr/secondary/generate-operation-token/attempt,
    POST replication/dr/secondary/generate-*, POST replication/dr/secondary/promote, POST replication/dr/secondary/update-primary,
    POST replication/dr/primary/clear-former-primary, POST storage/raft/snapshot-verify,
    POST replication/dr/primary/demote, POST replication/dr/secondary/disable, POST replication/dr/secondary/operation-token/*,
    LIST replication/dr/secondary/operation-token/accessors, POST managed-keys/pkcs11/{name}/test/*,
    POST replication/dr/secondary/reindex, POST replication/dr/secondary/recover, POST replication/dr/secondary/merkle-check,
    POST rotate/cluster-ca, POST rotate/root, POST rotate/seal, DELETE rotate/seal, POST rotate/seal/revert,
    GET sealwrap/keys, GET sealwrap/rewrap, POST sealwrap/rewrap,
    POST storage/raft/join, GET storage/raft/bootstrap/*, POST storage/raft/bootstrap/*, POST storage/raft/remove-peer, POST storage/raft/promote, POST storage/raft/demote,
    GET storage/raft/configuration, POST storage/raft/configuration, GET storage/raft/autopilot/*, POST storage/raft/autopilot/configuration,
    GET storage/raft/feature-level, POST storage/raft/feature-level, POST storage/raft/verify, GET storage/raft/snapshot,
    GET storage/raft/snapshot-auto/*, LIST storage/raft/snapshot-auto/*, POST storage/raft/snapshot-auto/*, DELETE storage/raft/snapshot-auto/*,
    GET storage/raft/backup/*, LIST storage/raft/backup/*, POST storage/raft/backup/*, DELETE storage/raft/backup/*";

fn is_disabled(response: &TestResponse) -> bool {
    response.code() == 400 && !response.body.is_empty() && response.error() == DISABLED_ON_SECONDARY
}

/// A step of an operation token generation, without a token, through the follower.
async fn generate(lab: &Lab, method: &str, step: &str, body: &str) -> TestResponse {
    let settings = HttpSettings {
        shares_suffice: UnauthenticatedShareAccess {
            for_root_token: true,
            for_rekey: false,
        },
        ..settings()
    };
    let service = Service::client_api(lab.nodes[1].port(), settings);
    let path = format!("sys/replication/dr/secondary/generate-operation-token/{step}");
    TestResponse::fetch(&service, request(method, &path, "", body)).await
}

/// Makes the cluster a secondary, and returns an operation token from recovery shares.
async fn become_secondary(lab: &Lab) -> String {
    lab.cluster.dr.set_mode(DrMode::Secondary);
    let begin = json!({ "otp": OTP, "pgp_key": "" }).to_string();
    let mut status = generate(lab, "PUT", "attempt", &begin).await.json();
    for share in 1..=3_u8 {
        let body = json!({ "key": hex::encode([share; 33]), "nonce": status["nonce"] });
        status = generate(lab, "PUT", "update", &body.to_string())
            .await
            .json();
    }
    assert_eq!(status["complete"], true, "{status}");
    let encoded = status["encoded_token"].as_str().unwrap();
    let encoded = STANDARD_NO_PAD.decode(encoded).unwrap();
    let bytes = encoded.iter().zip(OTP.bytes()).map(|(a, b)| a ^ b);
    String::from_utf8(bytes.collect()).unwrap()
}

async fn enable_audit(lab: &Lab, file: &Path) {
    let device = json!({ "type": "file", "options": { "file_path": file } });
    lab.set("sys/audit/file", device).await;
}

#[tokio::test]
async fn every_node_reports_the_status_and_health() {
    let lab = Lab::new(2).await;
    let disabled = json!({ "mode": "disabled" });
    for (mode, name, codes) in [
        (DrMode::Disabled, "disabled", [200, 429]),
        (DrMode::Primary, "primary", [200, 429]),
        (DrMode::Secondary, "secondary", [472, 472]),
    ] {
        lab.cluster.dr.set_mode(mode);
        assert_eq!(lab.codes("GET sys/health", "").await, codes);
        let health = lab.call(1, "GET sys/health", "", Value::Null).await.json();
        assert_eq!(health["replication_dr_mode"], name);
        let dr = lab.call(1, "GET sys/replication/dr/status", "", Value::Null);
        let dr = dr.await.json()["data"].clone();
        assert_eq!(dr["mode"], name);
        assert_eq!(dr["last_dr_wal"] == 7, mode != DrMode::Disabled);
        assert_eq!(dr == disabled, mode == DrMode::Disabled, "{dr}");
        let both = lab.call(1, "GET sys/replication/status", "", Value::Null);
        let both = both.await.json()["data"].clone();
        assert_eq!((&both["dr"], &both["performance"]), (&dr, &disabled));
        assert_eq!(both["mode"] == "disabled", mode == DrMode::Disabled);
    }
    let standby_ok = "GET sys/health?standbyok=true";
    assert_eq!(lab.codes(standby_ok, "").await, [472, 472]);
    let own_code = "GET sys/health?drsecondarycode=200";
    assert_eq!(lab.codes(own_code, "").await, [200, 200]);
    lab.nodes[0].leaving.store(true, Ordering::SeqCst);
    lab.nodes[1].is_partitioned.store(true, Ordering::SeqCst);
    assert_eq!(lab.codes(own_code, "").await, [503, 474]);
    lab.nodes[1].sealed.store(true, Ordering::SeqCst);
    assert_eq!(lab.codes(own_code, "").await, [503, 503]);
    let sealed = lab.call(1, "GET sys/replication/dr/status", "", Value::Null);
    assert_eq!(sealed.await.json()["data"], json!({ "mode": "unknown" }));
}

#[tokio::test]
async fn requests_reach_the_node_and_tokens_stay_out_of_audit_records() {
    let (lab, folder) = (Lab::new(2).await, tempfile::tempdir().unwrap());
    let file = folder.path().join("audit.log");
    enable_audit(&lab, &file).await;
    let wrap_info = json!({ "data": null, "wrap_info": {
        "token": ACTIVATION_TOKEN, "ttl": 1800, "creation_path": SECONDARY_TOKEN, "creation_time": "2026-11-23T17:40:35Z",
    } });
    let for_key =
        json!({ "id": "c", "ttl": "1h", "secondary_public_key": "key", "allow_without_hsm": true });
    let none = || Value::Null;
    #[rustfmt::skip]
    check(&lab.nodes[1], &lab.root, &[
        ("POST", "sys/replication/dr/primary/enable", json!({ "primary_cluster_addr": "a:1" }), 204, none()),
        ("POST", SECONDARY_TOKEN, json!({ "id": "b" }), 200, wrap_info),
        ("POST", "sys/replication/dr/secondary/generate-public-key", none(), 200, json!({ "data": { "secondary_public_key": "key" } })),
        ("POST", SECONDARY_TOKEN, for_key, 200, json!({ "data": { "token": ACTIVATION_TOKEN }, "wrap_info": null })),
        ("POST", "sys/replication/dr/primary/revoke-secondary", json!({ "id": "b" }), 204, none()),
        ("POST", "sys/replication/dr/primary/demote", none(), 204, none()),
        ("POST", "sys/replication/dr/primary/disable", none(), 204, none()),
        ("POST", "sys/replication/dr/secondary/enable", json!({ "token": format!("{ACTIVATION_TOKEN}\n") }), 204, none()),
        ("POST", "sys/replication/reindex", none(), 400, none()),
        ("POST", "sys/replication/performance/primary/enable", none(), 400, none()),
        ("GET", "sys/replication/performance/status", none(), 200, json!({ "data": { "mode": "disabled" } })),
    ]).await;
    let token = become_secondary(&lab).await;
    let update = json!({ "dr_operation_token": token, "token": ACTIVATION_TOKEN, "update_primary_addrs": ["a:1", "b:2"] });
    let promote = json!({ "dr_operation_token": token, "force": true });
    #[rustfmt::skip]
    check(&lab.nodes[1], "", &[
        ("POST", "sys/replication/dr/secondary/update-primary", update, 204, none()),
        ("POST", "sys/replication/dr/secondary/promote", promote, 200, json!({ "warnings": ["the primary is unreachable"] })),
        ("POST", "sys/replication/dr/secondary/disable", json!({ "dr_operation_token": token }), 204, none()),
        ("PUT", "sys/storage/raft/configuration", json!({ "dr_operation_token": token }), 200, json!({ "warnings": null })),
    ]).await;
    let calls = lab.cluster.dr.take_calls().join("; ");
    assert_eq!(
        calls.replace(ACTIVATION_TOKEN, "TOKEN"),
        "enable_primary a:1; secondary_token b 1800 \"\" false; generate_public_key; secondary_token c 3600 \"key\" true; \
         revoke_secondary b; demote; disable_primary; enable_secondary TOKEN; update_primary TOKEN a:1 b:2; promote \"\" true; \
         disable_secondary"
    );
    let text = fs::read_to_string(file).unwrap();
    assert!(!text.contains(ACTIVATION_TOKEN) && !text.contains(&token));
    let record = text.lines().find(|line| line.contains("secondary/promote"));
    let record: Value = serde_json::from_str(record.unwrap()).unwrap();
    assert_eq!(record["auth"]["display_name"], "dr-operation-token");
}

#[tokio::test]
async fn a_secondary_serves_only_the_listed_endpoints() {
    let lab = Lab::new(2).await;
    let token = become_secondary(&lab).await;
    let applied = lab.cluster.applied();
    let mut unused: BTreeSet<_> = SERVED.split(',').map(str::trim).collect();
    for (at, (part, row)) in all().enumerate() {
        let mut http_request = request_for(&part, row);
        let name = format!("{} {}", http_request.method(), row.pattern);
        let entry = SERVED.split(',').map(str::trim).find(|entry| {
            let prefix = entry.strip_suffix('*');
            part.path == "sys/" && prefix.map_or(*entry == name, |it| name.starts_with(it))
        });
        let what = format!("{name} in {}", part.path);
        if let Some(entry) = entry {
            unused.remove(entry);
            // Without a token, so that nothing is sealed or rotated.
            let response = lab.nodes[at % 2].send(http_request).await;
            assert!(!is_disabled(&response), "{what}: {response:?}");
            continue;
        }
        for shown in ["", lab.root.as_str(), token.as_str()] {
            let shown = HeaderValue::from_str(shown).unwrap();
            http_request.headers_mut().insert("x-vault-token", shown);
            let response = lab.nodes[at % 2].send(http_request.clone()).await;
            assert!(is_disabled(&response), "{what}: {response:?}");
        }
    }
    assert!(unused.is_empty(), "no such endpoints: {unused:?}");
    assert_eq!(lab.cluster.applied(), applied);
    assert!(lab.cluster.restored.lock().unwrap().is_empty());
    assert!(lab.cluster.dr.take_calls().is_empty());

    let peers = "GET sys/storage/raft/configuration";
    let wrapped = lab.wrapped(0, peers, &token).await.unwrap_err();
    assert!(wrapped.error().starts_with(DISABLED_ON_SECONDARY));
    let mut in_namespace = request("GET", "sys/ha-status", &token, "");
    let namespace = HeaderValue::from_static("a");
    in_namespace
        .headers_mut()
        .insert("x-vault-namespace", namespace);
    assert!(is_disabled(&lab.nodes[0].send(in_namespace).await));
}

#[tokio::test]
async fn the_check_of_a_secondary_omits_the_replicated_data() {
    let lab = Lab::new(2).await;
    let token = become_secondary(&lab).await;
    let response = lab.nodes[0].call("GET", "sys/check", &token, "").await;
    let report = response.json().to_string();
    assert!(report.contains("backup-missing"), "{report}");
    assert!(!report.contains("root-token"), "{report}");
}

#[tokio::test]
async fn only_operation_tokens_and_permitted_batch_tokens_are_accepted() {
    let lab = Lab::new(2).await;
    let policy = policy_body("sys/replication/dr/secondary/*", &["update"]);
    lab.set("sys/policies/acl/dr", policy).await;
    let batch = lab
        .token(json!({ "type": "batch", "policies": ["dr"] }))
        .await;
    let other = lab
        .token(json!({ "type": "batch", "policies": ["kv"] }))
        .await;
    let service = lab.token(json!({ "policies": ["dr"] })).await;
    let token = become_secondary(&lab).await;
    for (shown, code) in [
        (token.as_str(), 200),
        (batch.as_str(), 200),
        (other.as_str(), 403),
        (service.as_str(), 403),
        (lab.root.as_str(), 403),
        ("", 403),
    ] {
        for request_line in [
            PROMOTE,
            "POST sys/replication/dr/secondary/generate-public-key",
        ] {
            assert_eq!(
                lab.codes(request_line, shown).await,
                [code; 2],
                "{request_line} {shown}"
            );
            let field = json!({ "dr_operation_token": shown });
            let response = lab.call(1, request_line, &lab.root, field).await;
            assert_eq!(
                response.code(),
                code,
                "{request_line} {shown}: {response:?}"
            );
        }
    }
    for path in [
        "metrics",
        "nodes/n0",
        "storage/raft/snapshot",
        "ha-status",
        "monitor",
        "in-flight-req",
    ] {
        let request_line = format!("GET sys/{path}");
        assert_eq!(lab.codes(&request_line, &token).await, [200; 2], "{path}");
        assert_eq!(lab.codes(&request_line, &batch).await, [403; 2], "{path}");
        assert_eq!(
            lab.codes(&request_line, &lab.root).await,
            [403; 2],
            "{path}"
        );
    }

    let delete = "POST sys/replication/dr/secondary/operation-token/delete";
    assert_eq!(lab.call(1, delete, &batch, Value::Null).await.code(), 400);
    assert_eq!(lab.call(1, delete, &token, Value::Null).await.code(), 204);
    let deleted = lab.call(1, "GET sys/loggers", &token, Value::Null).await;
    assert_eq!(deleted.code(), 403);
}

#[tokio::test]
async fn operation_tokens_are_listed_revoked_and_audited_by_their_accessor() {
    const REVOKE: &str = "sys/replication/dr/secondary/operation-token/revoke";
    let (lab, folder) = (Lab::new(2).await, tempfile::tempdir().unwrap());
    let file = folder.path().join("audit.log");
    let options = json!({ "file_path": file, "hmac_accessor": "false" });
    let device = json!({ "type": "file", "options": options });
    lab.set("sys/audit/file", device).await;
    let token = become_secondary(&lab).await;

    let list = "LIST sys/replication/dr/secondary/operation-token/accessors";
    let listed = lab.call(1, list, &token, Value::Null).await.json();
    assert_eq!(listed["data"]["keys"], json!([ACCESSOR]));
    let expiry = listed["data"]["key_info"][ACCESSOR]["expire_time"].as_str();
    assert!(expiry.unwrap().starts_with("1970-01-01T00:00:01"));
    let either = || json!("set either accessor or all=true");
    #[rustfmt::skip]
    check(&lab.nodes[1], &token, &[
        ("POST", REVOKE, json!({}), 400, either()),
        ("POST", REVOKE, json!({ "accessor": ACCESSOR, "all": true }), 400, either()),
        ("POST", REVOKE, json!({ "accessor": "x" }), 400, json!("no DR operation token has this accessor")),
        ("POST", REVOKE, json!({ "all": true }), 204, Value::Null),
    ]).await;
    assert_eq!(
        lab.cluster.dr.take_calls(),
        ["Some(\"x\")", "None"].map(|it| format!("revoke_operation_tokens {it}"))
    );
    let text = fs::read_to_string(file).unwrap();
    let record = text.lines().find(|line| line.contains(REVOKE));
    let record: Value = serde_json::from_str(record.unwrap()).unwrap();
    assert_eq!(record["auth"]["accessor"], ACCESSOR);
}

#[tokio::test]
async fn merkle_check_reports_the_worst_result_and_fails_without_one() {
    use DrVerificationResult::{Different, Equal, Failed, InProgress};
    let lab = Lab::new(1).await;
    lab.cluster.dr.set_mode(DrMode::Primary);
    for (other, code, result) in [
        (Equal, 200, json!("equal")),
        (InProgress, 200, json!("in-progress")),
        (Different, 200, json!("different")),
        (Failed("unreadable".to_owned()), 503, Value::Null),
    ] {
        let results = vec![("b".to_owned(), other), ("c".to_owned(), Equal)];
        *lab.cluster.dr.verifications.lock().unwrap() = results;
        let request_line = "POST sys/replication/merkle-check";
        let response = lab.as_root(0, request_line).await;
        assert_eq!(response.code(), code, "{response:?}");
        assert_eq!(response.json()["data"]["result"], result);
    }
}

#[tokio::test]
async fn a_follower_follows_a_change_of_mode_that_it_has_not_applied() {
    let lab = Lab::new(2).await;
    lab.cluster.dr.set_mode(DrMode::Primary);
    let create = || repeated(request("POST", "auth/token/create", &lab.root, "{}"), 7);
    assert_eq!(lab.nodes[1].send(create()).await.code(), 200);
    lab.cluster.dr.commit_mode(DrMode::Secondary);
    let read = lab.as_root(1, "GET kv/a").await;
    assert!(is_disabled(&read), "{read:?}");
    assert!(is_disabled(&lab.nodes[1].send(create()).await));

    lab.cluster.set_leader(None);
    let read = lab.as_root(1, "GET kv/a").await;
    assert!(is_disabled(&read), "{read:?}");
    lab.cluster.set_leader(Some(0));

    let token = become_secondary(&lab).await;
    assert_eq!(lab.codes("GET sys/loggers", &token).await, [200; 2]);
    lab.cluster.dr.commit_mode(DrMode::Primary);
    let loggers = lab.call(1, "GET sys/loggers", &token, Value::Null).await;
    assert_eq!(loggers.code(), 403);

    lab.cluster.dr.set_mode(DrMode::Secondary);
    lab.cluster.dr.commit_mode(DrMode::Primary);
    let read = lab.as_root(1, "GET kv/a").await;
    assert_eq!(read.code(), 200, "{read:?}");
}

#[tokio::test]
async fn an_operation_token_generation_needs_a_secondary_and_ends_with_it() {
    let lab = Lab::new(2).await;
    let refused = generate(&lab, "PUT", "attempt", "{}").await;
    assert!(refused.error().contains("only on a DR secondary"));
    lab.cluster.dr.set_mode(DrMode::Secondary);
    let attempt = "PUT sys/replication/dr/secondary/generate-operation-token/attempt";
    let on_closed_listener = lab.call(1, attempt, &lab.root, json!({})).await;
    assert_eq!(on_closed_listener.code(), 403);

    let begun = generate(&lab, "PUT", "attempt", "{}").await.json();
    assert_eq!(begun["otp_length"], begun["otp"].as_str().unwrap().len());
    assert_eq!(
        generate(&lab, "GET", "attempt", "").await.json()["started"],
        true
    );
    assert_eq!(generate(&lab, "DELETE", "attempt", "").await.code(), 204);
    assert_eq!(generate(&lab, "PUT", "attempt", "{}").await.code(), 200);
    lab.cluster.dr.set_mode(DrMode::Primary);
    lab.cluster.dr.set_mode(DrMode::Secondary);
    assert_eq!(
        generate(&lab, "GET", "attempt", "").await.json()["started"],
        false
    );
}

#[tokio::test]
async fn an_activation_token_has_a_bounded_ttl_and_no_blank_fields() {
    let lab = Lab::new(1).await;
    #[rustfmt::skip]
    check(&lab.nodes[0], &lab.root, &[
        ("POST", SECONDARY_TOKEN, json!({ "id": "a", "ttl": "769h" }), 400, json!("ttl must be at most 768h")),
        ("POST", SECONDARY_TOKEN, json!({ "id": " " }), 400, json!("id must not begin or end with whitespace")),
        ("POST", SECONDARY_TOKEN, json!({ "id": "a", "secondary_public_key": " " }), 400, json!("secondary_public_key must not be blank")),
    ]).await;
    assert!(lab.cluster.dr.take_calls().is_empty());
    for (wrap_ttl, ttl) in [("60", 60), ("1h", 1800)] {
        let mut http_request = request("POST", SECONDARY_TOKEN, &lab.root, r#"{"id":"a"}"#);
        let wrap_ttl = HeaderValue::from_static(wrap_ttl);
        http_request
            .headers_mut()
            .insert("x-vault-wrap-ttl", wrap_ttl);
        let response = lab.nodes[0].send(http_request).await;
        assert_eq!(response.json()["wrap_info"]["ttl"], ttl);
        let call = format!("secondary_token a {ttl} \"\" false");
        assert_eq!(lab.cluster.dr.take_calls(), [call]);
    }
}

#[tokio::test]
async fn refused_clients_are_audited_and_leave_the_quota_to_the_operator() {
    let (lab, folder) = (Lab::new(2).await, tempfile::tempdir().unwrap());
    let file = folder.path().join("audit.log");
    enable_audit(&lab, &file).await;
    let token = become_secondary(&lab).await;
    lab.cluster.dr.set_mode(DrMode::Primary);
    let quota = json!({ "rate": 1, "interval": "1h" });
    lab.set("sys/quotas/rate-limit/all", quota).await;
    lab.cluster.dr.set_mode(DrMode::Secondary);
    for _ in 0..3 {
        let read = lab.as_root(0, "GET kv/a").await;
        assert!(is_disabled(&read), "{read:?}");
    }
    assert_eq!(lab.call(0, PROMOTE, &token, Value::Null).await.code(), 200);
    assert_eq!(lab.call(0, PROMOTE, &token, Value::Null).await.code(), 429);
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(DISABLED_ON_SECONDARY), "{text}");
}

#[tokio::test]
async fn a_promotion_needs_an_audit_device_and_the_error_says_so() {
    let (lab, folder) = (Lab::new(2).await, tempfile::tempdir().unwrap());
    let logs = folder.path().join("logs");
    fs::create_dir(&logs).unwrap();
    enable_audit(&lab, &logs.join("audit.log")).await;
    let token = become_secondary(&lab).await;
    // A file in the place of the directory keeps the device from creating its file again.
    fs::remove_dir_all(&logs).unwrap();
    fs::write(&logs, "").unwrap();
    for node in 0..2 {
        let refused = lab.call(node, PROMOTE, &token, Value::Null).await;
        assert_eq!(refused.code(), 500);
        assert!(
            refused.error().starts_with("no audit device"),
            "{refused:?}"
        );
    }
    assert!(lab.cluster.dr.take_calls().is_empty());

    fs::remove_file(&logs).unwrap();
    fs::create_dir(&logs).unwrap();
    assert_eq!(lab.call(1, PROMOTE, &token, Value::Null).await.code(), 200);
    let text = fs::read_to_string(logs.join("audit.log")).unwrap();
    assert!(text.contains("secondary/promote"), "{text}");
}

#[tokio::test]
async fn enabling_a_primary_warns_if_every_audit_device_is_remote() {
    let (lab, folder) = (Lab::new(1).await, tempfile::tempdir().unwrap());
    let collector = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = collector.local_addr().unwrap().to_string();
    let options = json!({ "address": address, "socket_type": "udp" });
    let device = json!({ "type": "socket", "options": options });
    lab.set("sys/audit/socket", device).await;
    let enable = "POST sys/replication/dr/primary/enable";
    let warned = lab.as_root(0, enable).await.json();
    let warning = warned["warnings"][0].as_str().unwrap();
    assert!(warning.contains("cannot be promoted"), "{warning}");
    enable_audit(&lab, &folder.path().join("audit.log")).await;
    assert_eq!(lab.as_root(0, enable).await.code(), 204);
}

#[tokio::test]
async fn a_request_that_was_admitted_before_the_fence_closed_is_not_executed() {
    let lab = Lab::new(1).await;
    lab.cluster.dr.set_mode(DrMode::Primary);
    *lab.cluster.dr.next_fence.lock().unwrap() = Some("this DR primary is fenced");
    let applied = lab.cluster.applied();
    let write = lab.nodes[0].call("POST", "cubbyhole/a", &lab.root, r#"{"a":"b"}"#);
    assert_eq!(write.await.code(), 503);
    assert_eq!(lab.cluster.applied(), applied);
}

#[tokio::test]
async fn a_fenced_primary_audits_the_requests_that_it_refuses() {
    let (lab, folder) = (Lab::new(2).await, tempfile::tempdir().unwrap());
    let file = folder.path().join("audit.log");
    enable_audit(&lab, &file).await;
    lab.cluster.dr.set_mode(DrMode::Primary);
    *lab.cluster.dr.fence.lock().unwrap() = Some("this DR primary is fenced: it has started");
    let applied = lab.cluster.applied();
    for (node, method) in [(0, "GET"), (0, "DELETE"), (1, "GET"), (1, "DELETE")] {
        let path = format!("cubbyhole/{method}-{node}");
        let refused = lab.nodes[node].call(method, &path, &lab.root, "").await;
        assert_eq!(refused.code(), 503, "{path}");
        let log = fs::read_to_string(&file).unwrap();
        let is_refusal = |line: &str| line.contains(&path) && line.contains("fenced");
        assert!(log.lines().any(is_refusal), "{path}: {log}");
    }
    assert_eq!(lab.cluster.applied(), applied);
}
