//! The holders of recovery keys and unseal keys.
//!
//! A share of the test cluster is one repeated byte: ten times the number of its set, plus its own
//! number. Set 0 is three of five, and is not enrolled.

use std::{path::PathBuf, sync::atomic::Ordering};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use strongroom_api::{
    HttpSettings, Service, UnauthenticatedShareAccess, ports::replication::DrMode,
};

use crate::support::{Fault, TestResponse, lab::Lab, request, settings, wait::past_rate_limit};

const RECORD: &[u8] = b"sys/key-holders";
const GENERATE: &str = "generate-root-token";
const REKEY: &str = "rotate/recovery";
const NAMES: [&str; 3] = ["security-officer", "auditor", "head-of-it"];
const YEAR_SECS: u64 = 365 * 86_400;

fn share(byte: u8) -> String {
    hex::encode([byte; 33])
}

fn mistyped(byte: u8) -> String {
    format!("ff{}", hex::encode([byte; 32]))
}

async fn lab() -> Lab {
    let lab = Lab::new(2).await;
    lab.raise_level(5);
    lab
}

/// Sends a request through the follower, whose listener accepts shares without a token.
async fn send(lab: &Lab, method: &str, path: &str, token: &str, body: &Value) -> TestResponse {
    let shares_suffice = UnauthenticatedShareAccess {
        for_root_token: true,
        for_rekey: true,
    };
    let settings = HttpSettings {
        shares_suffice,
        ..settings()
    };
    let service = Service::client_api(lab.nodes[1].port(), settings);
    let (path, body) = (format!("sys/{path}"), body.to_string());
    let body = if method == "PUT" { &body[..] } else { "" };
    past_rate_limit(async || {
        TestResponse::fetch(&service, request(method, &path, token, body)).await
    })
    .await
}

#[track_caller]
fn data(response: &TestResponse) -> Value {
    assert_eq!(response.code(), 200, "{response:?}");
    let json = response.json();
    json.get("data").cloned().unwrap_or(json)
}

struct Ceremony<'a> {
    lab: &'a Lab,
    token: &'a str,
    path: String,
    nonce: Value,
}

impl<'a> Ceremony<'a> {
    async fn start(lab: &'a Lab, token: &'a str, at: &str, params: Value) -> Self {
        let step = if at.contains("generate") {
            "attempt"
        } else {
            "init"
        };
        let started = send(lab, "PUT", &format!("{at}/{step}"), token, &params).await;
        Self {
            lab,
            token,
            path: format!("{at}/update"),
            nonce: data(&started)["nonce"].take(),
        }
    }

    async fn submit(&self, key: &str) -> TestResponse {
        let body = json!({ "key": key, "nonce": self.nonce });
        send(self.lab, "PUT", &self.path, self.token, &body).await
    }

    async fn complete(&self, bytes: &[u8]) -> Value {
        let mut last = Value::Null;
        for byte in bytes {
            last = data(&self.submit(&share(*byte)).await);
        }
        assert_eq!(last["complete"], true, "{last}");
        last
    }
}

async fn generate_root(lab: &Lab, token: &str, bytes: &[u8]) {
    let ceremony = Ceremony::start(lab, token, GENERATE, json!({})).await;
    ceremony.complete(bytes).await;
}

fn named_rekey() -> Value {
    json!({ "secret_shares": 3, "secret_threshold": 2, "key_holders": NAMES })
}

/// A cluster whose shares 11, 12 and 13 are held by [`NAMES`], with a threshold of two.
async fn named_lab() -> Lab {
    let lab = lab().await;
    let rekey = Ceremony::start(&lab, &lab.root, REKEY, named_rekey()).await;
    assert_eq!(
        rekey.complete(&[1, 2, 3]).await["key_holders"],
        json!(NAMES)
    );
    lab
}

async fn verify_as(lab: &Lab, token: &str, key: &str, holder: &str) -> TestResponse {
    let body = json!({ "key": key, "holder": holder });
    send(lab, "PUT", "key-holders/verify", token, &body).await
}

async fn verify(lab: &Lab, key: &str) -> Value {
    data(&verify_as(lab, &lab.root, key, "").await)
}

async fn status(lab: &Lab) -> Value {
    data(&lab.as_root(1, "GET sys/key-holders").await)
}

/// One field of every holder.
async fn listed(lab: &Lab, field: &str) -> Value {
    let status = status(lab).await;
    let holders = status["holders"].as_array().unwrap().iter();
    holders.map(|holder| holder[field].clone()).collect()
}

struct AuditLog(PathBuf);

impl AuditLog {
    async fn enable(lab: &Lab, name: &str) -> Self {
        let name = format!("strongroom-key-holders-{name}-{}", std::process::id());
        let file = std::env::temp_dir().join(name);
        let device = json!({ "type": "file", "options": { "file_path": file } });
        lab.set("sys/audit/file", device).await;
        Self(file)
    }

    /// Removes the log, and returns its text and the holders of each record that names some.
    fn finish(self) -> (String, Value) {
        let text = std::fs::read_to_string(&self.0).unwrap();
        std::fs::remove_file(&self.0).unwrap();
        let records = text
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        let holders = records
            .filter_map(|record| record.get("key_holders").cloned())
            .collect();
        (text, holders)
    }
}

#[tokio::test]
async fn one_share_is_verified_by_itself_and_a_mistyped_one_is_found() {
    let lab = named_lab().await;
    let base64 = format!(" {}\r\n", BASE64_STANDARD.encode([12; 33]));
    let valid = verify(&lab, &base64).await;
    assert_eq!(
        (&valid["valid"], &valid["recorded"]),
        (&json!(true), &json!(true))
    );
    assert_eq!(valid["holder"]["name"], "auditor");
    assert!(valid["holder"]["verify_time"].is_string());

    // A typing error, an old share, one that was never issued, a short one, and a PGP message.
    let applied = status(&lab).await;
    for wrong in [
        mistyped(11),
        share(1),
        share(14),
        "0b".repeat(32),
        "wcBM!".repeat(80),
    ] {
        let result = verify(&lab, &wrong).await;
        assert_eq!(
            (&result["valid"], &result["holder"]),
            (&json!(false), &Value::Null)
        );
    }
    assert_eq!(verify_as(&lab, &lab.root, " ", "").await.code(), 400);
    assert_eq!(status(&lab).await, applied);
    assert_eq!(listed(&lab, "verified_by").await, json!(["", "root", ""]));
}

#[tokio::test]
async fn with_a_token_a_wrong_share_is_rejected_at_once_and_progress_is_kept() {
    for at in [
        GENERATE,
        "generate-root",
        REKEY,
        "rekey-recovery-key",
        "rotate/root",
        "rekey",
    ] {
        let lab = named_lab().await;
        let params = json!({ "secret_shares": 2, "secret_threshold": 2 });
        let ceremony = Ceremony::start(&lab, &lab.root, at, params).await;
        assert_eq!(data(&ceremony.submit(&share(11)).await)["progress"], 1);
        let rejected = ceremony.submit(&mistyped(12)).await;
        assert_eq!(rejected.code(), 400, "{at}");
        assert!(rejected.error().contains("still count"), "{rejected:?}");
        ceremony.complete(&[12]).await;
    }
}

#[tokio::test]
async fn without_a_token_nobody_learns_whether_one_share_is_right() {
    let lab = named_lab().await;
    let unrelated = lab.token(json!({ "policies": ["kv"] })).await;
    let log = AuditLog::enable(&lab, "anonymous").await;
    for token in ["", "hvs.unknown", &unrelated] {
        for (at, first_step) in [(GENERATE, "attempt"), (REKEY, "init")] {
            let mut responses = Vec::new();
            for key in [share(11), mistyped(11)] {
                let ceremony = Ceremony::start(&lab, token, at, named_rekey()).await;
                let hsm_calls = lab.cluster.key_checks.load(Ordering::SeqCst);
                let mut response = data(&ceremony.submit(&key).await);
                assert_eq!(lab.cluster.key_checks.load(Ordering::SeqCst), hsm_calls);
                assert!(response.get("key_holders").is_none());
                response["nonce"].take();
                responses.push(response);
                send(
                    &lab,
                    "DELETE",
                    &format!("{at}/{first_step}"),
                    token,
                    &Value::Null,
                )
                .await;
            }
            assert_eq!(responses[0], responses[1]);
        }
        assert_eq!(verify_as(&lab, token, &share(11), "").await.code(), 403);
        assert_eq!(lab.codes("GET sys/key-holders", token).await, [403, 403]);
    }
    assert_eq!(log.finish().1, json!([]));
}

#[tokio::test]
async fn audit_records_name_the_holders_and_no_share() {
    let lab = named_lab().await;
    let log = AuditLog::enable(&lab, "names").await;
    generate_root(&lab, &lab.root, &[13, 11]).await;
    generate_root(&lab, "", &[11, 12]).await;
    verify(&lab, &share(12)).await;
    let (text, holders) = log.finish();
    let [first, second, third] = [0, 1, 2].map(|at| json!({ "share": at + 1, "name": NAMES[at] }));
    assert_eq!(
        holders,
        json!([[third], [third, first], [first, second], [second]])
    );
    let stored = format!("{:?}", lab.cluster.stored());
    for byte in 11..=13 {
        assert!(!text.contains(&share(byte)) && !stored.contains(&share(byte)));
    }
}

#[tokio::test]
async fn a_ceremony_enrolls_existing_shares_including_the_absent_ones() {
    let lab = lab().await;
    assert_eq!(status(&lab).await["enrolled"], false);
    for key in [share(1), mistyped(1)] {
        assert_eq!(verify(&lab, &key).await["valid"], Value::Null);
    }
    let ceremony = Ceremony::start(&lab, &lab.root, GENERATE, json!({})).await;
    for (key, code) in [(mistyped(1), 200), (share(2), 200), (share(3), 400)] {
        assert_eq!(ceremony.submit(&key).await.code(), code);
    }
    assert_eq!(status(&lab).await["enrolled"], false);

    ceremony.complete(&[3, 1, 2]).await;
    assert_eq!(status(&lab).await["verified"], 3);
    assert_eq!(verify(&lab, &mistyped(5)).await["valid"], false);
    data(&verify_as(&lab, &lab.root, &share(5), "auditor").await);
    generate_root(&lab, &lab.root, &[4, 5, 1]).await;
    assert_eq!(
        listed(&lab, "name").await,
        json!(["", "", "", "auditor", ""])
    );
}

#[tokio::test]
async fn a_holder_names_a_share_once_and_an_auditor_only_lists() {
    let lab = lab().await;
    generate_root(&lab, "", &[1, 2, 3]).await;
    let policy = r#"path "sys/key-holders/verify" { capabilities = ["update"] }"#;
    let holder = lab.token_with("", policy).await;
    for (name, code) in [
        ("a\nb", 400),
        ("auditor", 200),
        ("auditor", 200),
        ("", 200),
        ("other", 403),
    ] {
        let response = verify_as(&lab, &holder, &share(1), name).await;
        assert_eq!(response.code(), code, "{name}");
    }
    assert_eq!(lab.codes("GET sys/key-holders", &holder).await, [403, 403]);
    data(&verify_as(&lab, &lab.root, &share(1), "other").await);
    assert_eq!(listed(&lab, "name").await, json!(["other", "", ""]));

    let policy = r#"path "sys/key-holders" { capabilities = ["read"] }"#;
    let auditor = lab.token_with("", policy).await;
    assert_eq!(lab.codes("GET sys/key-holders", &auditor).await, [200, 200]);
    assert_eq!(verify_as(&lab, &auditor, &share(1), "").await.code(), 403);
}

#[tokio::test]
async fn the_record_changes_with_the_key_when_its_verification_completes() {
    let lab = named_lab().await;
    let params = json!({ "secret_shares": 2, "secret_threshold": 2, "key_holders": "a,b", "require_verification": true });
    let mut rekey = Ceremony::start(&lab, &lab.root, REKEY, params).await;
    rekey.nonce = rekey.complete(&[11, 12]).await["verification_nonce"].take();
    rekey.path = format!("{REKEY}/verify");
    assert_eq!(listed(&lab, "name").await, json!(NAMES));

    data(&rekey.submit(&share(21)).await);
    assert_eq!(rekey.submit(&share(12)).await.code(), 400);
    rekey.complete(&[22]).await;
    assert_eq!(listed(&lab, "name").await, json!(["a", "b"]));
    assert_eq!(status(&lab).await["verified"], 2);
}

#[tokio::test]
async fn the_record_of_another_key_rejects_nothing_and_is_replaced() {
    let lab = named_lab().await;
    // As if the first key had been restored, but not its record.
    lab.cluster
        .state
        .lock()
        .unwrap()
        .map
        .remove(&b"core/recovery-key"[..]);
    assert_eq!(listed(&lab, "name").await, json!([]));
    for key in [share(1), share(11)] {
        assert_eq!(verify(&lab, &key).await["valid"], Value::Null);
    }
    generate_root(&lab, &lab.root, &[1, 2, 3]).await;
    assert_eq!(verify(&lab, &share(4)).await["valid"], true);
    assert_eq!(verify(&lab, &share(11)).await["valid"], false);
}

#[tokio::test]
async fn a_single_share_needs_no_ceremony_and_nothing_is_stored_before_level_5() {
    let lab = Lab::new(2).await;
    lab.raise_level(4);
    let named = send(
        &lab,
        "PUT",
        "rotate/recovery/init",
        &lab.root,
        &named_rekey(),
    )
    .await;
    for refused in [named, verify_as(&lab, &lab.root, &share(1), "").await] {
        assert!(refused.error().contains("feature level 5"), "{refused:?}");
    }
    let params = json!({ "secret_shares": 1, "secret_threshold": 1 });
    Ceremony::start(&lab, &lab.root, REKEY, params)
        .await
        .complete(&[1, 2, 3])
        .await;
    assert!(lab.stored("sys/key-holders").is_empty());

    lab.raise_level(5);
    assert_eq!(verify(&lab, &hex::encode([1; 32])).await["valid"], false);
    assert_eq!(verify(&lab, &hex::encode([11; 32])).await["recorded"], true);
}

#[tokio::test]
async fn a_ceremony_succeeds_although_the_record_cannot_be_used() {
    let lab = named_lab().await;
    lab.cluster.fail_next_commits(&[Fault::Busy]);
    generate_root(&lab, &lab.root, &[11, 12]).await;
    assert_eq!(status(&lab).await["verified"], 0);

    let ceremony = Ceremony::start(&lab, &lab.root, GENERATE, json!({})).await;
    lab.cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    data(&ceremony.submit(&share(11)).await);
    lab.cluster.hsm_unavailable.store(false, Ordering::SeqCst);
    ceremony.complete(&[12]).await;

    lab.cluster
        .state
        .lock()
        .unwrap()
        .map
        .get_mut(RECORD)
        .unwrap()
        .1 = "damaged".into();
    let rekey = Ceremony::start(&lab, &lab.root, REKEY, named_rekey()).await;
    rekey.complete(&[11, 12]).await;
    assert_eq!(verify(&lab, &share(21)).await["valid"], true);
}

#[tokio::test]
async fn a_dr_secondary_verifies_but_records_nothing() {
    let lab = named_lab().await;
    let batch = lab
        .token(json!({ "type": "batch", "policies": ["all"] }))
        .await;
    let log = AuditLog::enable(&lab, "secondary").await;
    let before = lab.cluster.state.lock().unwrap().map[RECORD].clone();
    lab.cluster.dr.set_mode(DrMode::Secondary);
    let at = "replication/dr/secondary/generate-operation-token";
    Ceremony::start(&lab, "", at, json!({}))
        .await
        .complete(&[11, 12])
        .await;

    let result = data(&verify_as(&lab, &batch, &share(13), "").await);
    assert_eq!(
        (&result["valid"], &result["recorded"]),
        (&json!(true), &json!(false))
    );
    assert_eq!(
        data(&verify_as(&lab, &batch, &mistyped(13), "").await)["valid"],
        false
    );
    assert_eq!(lab.cluster.state.lock().unwrap().map[RECORD], before);
    assert_eq!(log.finish().1[0][1]["name"], "auditor");
}

#[tokio::test]
async fn the_check_reports_too_few_verifications_within_a_year() {
    let is_reported = async |lab: &Lab| {
        let report = data(&lab.as_root(0, "GET sys/check").await);
        let has = |list: &str| report[list].to_string().contains("key-shares-unverified");
        assert_ne!(has("findings"), has("passed"), "{report}");
        has("findings")
    };
    assert!(!is_reported(&Lab::new(1).await).await);
    assert!(!is_reported(&lab().await).await);

    let lab = named_lab().await;
    lab.cluster.advance_secs(YEAR_SECS);
    assert!(!is_reported(&lab).await);
    lab.cluster.advance_secs(1);
    for (byte, expected) in [(11, true), (11, true), (13, false)] {
        verify(&lab, &share(byte)).await;
        assert_eq!(is_reported(&lab).await, expected);
    }
}

#[tokio::test]
async fn names_that_cannot_be_recorded_are_refused_before_anything_starts() {
    let lab = lab().await;
    for (at, names, cause) in [
        (
            REKEY,
            json!(["a", "b"]),
            "one name for each of the 3 shares",
        ),
        (REKEY, json!(["a", "b", "c\u{7}"]), "control character"),
        ("rotate/root", json!(NAMES), "which has no shares"),
    ] {
        let mut params = named_rekey();
        params["key_holders"] = names;
        let refused = send(&lab, "PUT", &format!("{at}/init"), &lab.root, &params).await;
        assert!(refused.error().contains(cause), "{refused:?}");
    }

    lab.nodes[1].initialized.store(false, Ordering::SeqCst);
    for (shares, level, cause) in [("2", 5, "one name for each"), ("3", 4, "feature level 5")] {
        let params = json!({ "recovery_shares": shares, "recovery_threshold": 2, "key_holders": NAMES, "feature_level": level });
        let refused = send(&lab, "PUT", "init", "", &params).await;
        assert!(refused.error().contains(cause), "{refused:?}");
    }
}
