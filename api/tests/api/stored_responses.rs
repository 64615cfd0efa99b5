//! Stored copies of a response have the layer of the mount that produced it.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use strongroom_api::{
    ports::LocalNode as _,
    seal_wrap::{SealWrapConverter, direct_wrap_blocker},
};

use crate::support::{Fault, TestResponse, lab::Lab, repeated, request};

const UNWRAP: &str = "POST sys/wrapping/unwrap";

/// `d/a` is `{"v":1}`, in a mount with this mode.
async fn lab(level: u32, mode: &str) -> Lab {
    let lab = Lab::new(2).await;
    lab.raise_level(level);
    let mount = json!({ "type": "kv", "seal_wrap": true, "seal_wrap_mode": mode });
    lab.set("sys/mounts/d", mount).await;
    lab.set("d/a", json!({ "v": 1 })).await;
    lab
}

async fn wrap(lab: &Lab, path: &str) -> String {
    let request_line = format!("GET {path}");
    lab.wrapped(0, &request_line, &lab.root).await.unwrap()
}

fn set_hsm_unavailable(lab: &Lab, is_unavailable: bool) {
    lab.cluster
        .hsm_unavailable
        .store(is_unavailable, Ordering::SeqCst);
}

/// The first byte of each stored wrapped response: `B`arrier, `W`rapped in an envelope, or
/// `D`irect.
fn forms(lab: &Lab) -> String {
    let stored = lab.cluster.stored().into_iter();
    let responses = stored.filter(|(key, _)| key.ends_with(b"/response"));
    responses.map(|(_, value)| char::from(value[0])).collect()
}

async fn convert(lab: &Lab, converter: &mut SealWrapConverter) {
    let core = lab.nodes[0].core().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while converter.step(&core, false, deadline).await.unwrap() {}
}

async fn report(lab: &Lab) -> Value {
    let report = lab.as_root(0, "GET sys/sealwrap/report");
    report.await.json()["data"].take()
}

async fn post_once(lab: &Lab, node: usize, path: &str, token: &str, body: &str) -> TestResponse {
    let request = repeated(request("POST", path, token, body), 7);
    lab.nodes[node].send(request).await
}

#[tokio::test]
async fn a_wrapped_response_keeps_its_layer_through_a_rewrap() {
    for (mode, form) in [("envelope", "W"), ("direct", "D"), ("direct-uncached", "D")] {
        let lab = lab(3, mode).await;
        let token = wrap(&lab, "d/a").await;
        assert_eq!(forms(&lab), form);
        let again = lab.set("sys/wrapping/rewrap", json!({ "token": token }));
        let again = again.await;
        assert_eq!(forms(&lab), form);
        let token = again["wrap_info"]["token"].as_str().unwrap();
        let unwrapped = lab.call(1, UNWRAP, token, Value::Null).await;
        assert_eq!(unwrapped.json()["data"]["v"], 1);
    }
}

#[tokio::test]
async fn without_the_hsm_an_uncached_secret_is_not_unwrapped_and_its_token_stays_valid() {
    for (level, form) in [(2, "B"), (3, "D")] {
        for request_line in [UNWRAP, "GET cubbyhole/response"] {
            let lab = lab(level, "direct-uncached").await;
            let token = wrap(&lab, "d/a").await;
            assert_eq!(forms(&lab), form);
            set_hsm_unavailable(&lab, true);
            let refused = lab.call(0, request_line, &token, Value::Null).await;
            assert_eq!(refused.code(), 503, "{level} {request_line}: {refused:?}");
            let lookup = json!({ "token": token });
            let lookup = lab.call(0, "POST sys/wrapping/lookup", "", lookup).await;
            assert_eq!(lookup.code(), 200);
            set_hsm_unavailable(&lab, false);
            assert_eq!(
                lab.call(0, request_line, &token, Value::Null).await.code(),
                200
            );
        }
    }
}

#[tokio::test]
async fn a_mount_without_seal_wrap_needs_no_hsm() {
    let lab = lab(3, "direct-uncached").await;
    let token = lab.token(json!({ "policies": ["kv"] })).await;
    set_hsm_unavailable(&lab, true);
    let wrapping = lab.wrapped(0, "GET kv/a", &token).await.unwrap();
    assert_eq!(
        lab.call(0, UNWRAP, &wrapping, Value::Null).await.code(),
        200
    );
}

#[tokio::test]
async fn a_replay_needs_the_layer_of_its_mount() {
    let generate = r#"{"generate":true,"issuer":"a","account_name":"b"}"#;
    for (level, mode) in [(1, ""), (2, "direct"), (3, "direct-uncached")] {
        let lab = Lab::new(2).await;
        lab.raise_level(level);
        let mount = json!({ "type": "totp", "seal_wrap_mode": mode });
        lab.set("sys/mounts/totp", mount).await;
        let token = lab.token(json!({ "policies": ["all"] })).await;
        let send = async |node| post_once(&lab, node, "totp/keys/k", &token, generate).await;
        let first = send(0).await.json();
        assert!(first["data"]["url"].is_string(), "{first}");
        set_hsm_unavailable(&lab, true);
        assert_eq!(send(0).await.code(), 503, "{mode}");
        set_hsm_unavailable(&lab, false);
        for node in [0, 1] {
            assert_eq!(send(node).await.json(), first);
        }
    }
}

#[tokio::test]
async fn a_new_root_token_is_not_stored_under_the_barrier_alone() {
    let lab = lab(3, "envelope").await;
    let create = "auth/token/create";
    assert_eq!(post_once(&lab, 0, create, &lab.root, "").await.code(), 200);
    let request_line = format!("POST {create}");
    lab.wrapped(0, &request_line, &lab.root).await.unwrap();
    assert_eq!(forms(&lab), "W");
    set_hsm_unavailable(&lab, true);
    assert_eq!(post_once(&lab, 0, create, &lab.root, "").await.code(), 503);
}

#[tokio::test]
async fn the_retry_of_an_unwrap_gets_its_response_from_the_hsm() {
    let lab = lab(2, "direct-uncached").await;
    let token = wrap(&lab, "d/a").await;
    let before = lab.cluster.unwraps.load(Ordering::SeqCst);
    lab.cluster.fail_next_commits(&[Fault::AppliedButUnknown]);
    let unwrapped = lab.call(0, UNWRAP, &token, Value::Null).await;
    assert_eq!(unwrapped.json()["data"]["v"], 1);
    assert_eq!(lab.cluster.unwraps.load(Ordering::SeqCst), before + 1);
}

#[tokio::test]
async fn a_response_that_cannot_be_wrapped_is_returned_but_not_stored() {
    let lab = Lab::new(1).await;
    let token = lab.token(json!({ "policies": ["all"] })).await;
    set_hsm_unavailable(&lab, true);
    let create = async || post_once(&lab, 0, "identity/entity", &token, "{}").await;
    assert_eq!(create().await.code(), 200);
    set_hsm_unavailable(&lab, false);
    let applied = lab.cluster.applied();
    lab.cluster.set_short_timeout(true);
    assert!(create().await.status.is_server_error());
    assert_eq!(lab.cluster.applied(), applied);
}

/// Ten ML-DSA-87 CAs in one mount, each signed by the one before, and the role `r` of the last.
async fn mount_deep_ml_dsa_chain(lab: &Lab) {
    lab.set("sys/mounts/pki", json!({ "type": "pki" })).await;
    let ca = |name: &str| json!({ "common_name": name, "key_type": "mldsa", "key_bits": 87 });
    let root = lab.set("pki/root/generate/internal", ca("0")).await;
    let root_id = &root["data"]["issuer_id"];
    let follow = json!({ "default": root_id, "default_follows_latest_issuer": true });
    lab.set("pki/config/issuers", follow).await;
    for depth in 1..10 {
        let generate = "pki/intermediate/generate/internal";
        let csr = lab.set(generate, ca(&depth.to_string())).await;
        let csr = json!({ "csr": csr["data"]["csr"] });
        let signed = lab.set("pki/root/sign-intermediate", csr).await;
        let signed = json!({ "certificate": signed["data"]["certificate"] });
        lab.set("pki/intermediate/set-signed", signed).await;
    }
    let role = json!({ "allow_any_name": true, "key_type": "mldsa", "key_bits": 87, "ttl": "1h" });
    lab.set("pki/roles/r", role).await;
}

#[tokio::test]
async fn a_retry_gets_its_certificate_with_a_deep_ml_dsa_chain() {
    let lab = Lab::new(2).await;
    lab.raise_level(4);
    mount_deep_ml_dsa_chain(&lab).await;
    let body = r#"{"common_name":"a","format":"pem_bundle"}"#;
    let issue = async |node| post_once(&lab, node, "pki/issue/r", &lab.root, body).await;
    lab.cluster.fail_next_commits(&[Fault::AppliedButUnknown]);
    let first = issue(0).await.json();
    assert_eq!(first["data"]["ca_chain"].as_array().unwrap().len(), 10);

    let applied = lab.cluster.applied();
    lab.cluster.set_leader(Some(1));
    for node in [0, 1] {
        assert_eq!(issue(node).await.json(), first);
    }
    assert_eq!(lab.cluster.applied(), applied);
}

#[tokio::test]
async fn a_long_response_is_omitted_below_level_4_and_if_its_entry_would_be_too_large() {
    // The response repeats the role, so each is about 50,000 bytes.
    let role = json!({ "ou": ["x".repeat(50_000)] }).to_string();
    for (level, max_entry_size, is_stored) in
        [(3, 1 << 20, false), (4, 1 << 20, true), (4, 80_000, false)]
    {
        let lab = Lab::new(1).await;
        lab.raise_level(level);
        lab.set("sys/mounts/pki", json!({ "type": "pki" })).await;
        let limit = &lab.cluster.max_entry_size;
        limit.store(max_entry_size, Ordering::SeqCst);
        let write = async || post_once(&lab, 0, "pki/roles/r", &lab.root, &role).await;
        assert_eq!(write().await.code(), 200, "{level} {max_entry_size}");

        let applied = lab.cluster.applied();
        lab.cluster.set_short_timeout(!is_stored);
        let is_replayed = write().await.code() == 200;
        assert_eq!(is_replayed, is_stored, "{level} {max_entry_size}");
        assert_eq!(lab.cluster.applied(), applied);
    }
}

#[tokio::test]
async fn a_write_to_a_direct_key_value_mount_costs_no_second_hsm_call() {
    let lab = lab(3, "direct").await;
    let mount = json!({ "type": "kv-v2", "seal_wrap": true, "seal_wrap_mode": "direct" });
    lab.set("sys/mounts/v2", mount).await;
    let before = lab.cluster.wraps.load(Ordering::SeqCst);
    lab.set("v2/data/a", json!({ "data": { "v": 1 } })).await;
    assert_eq!(lab.cluster.wraps.load(Ordering::SeqCst), before + 1);
}

#[tokio::test]
async fn earlier_wrapped_responses_are_reported_and_then_converted() {
    let (lab, mut converter) = (lab(2, "direct").await, SealWrapConverter::default());
    let token = wrap(&lab, "d/a").await;
    convert(&lab, &mut converter).await;
    let finding = json!({
        "code": "missing_layer", "subject": "cubbyhole/", "values": 1,
        "message": "wrapped responses: the layer is `barrier` and should be `direct`",
    });
    assert_eq!(report(&lab).await["findings"], json!([finding]));

    lab.raise_level(3);
    convert(&lab, &mut converter).await;
    let report = report(&lab).await;
    assert_eq!(report["findings"], json!([]));
    let mut mounts = report["mounts"].as_array().unwrap().iter();
    let group = &mounts.find(|it| it["path"] == "cubbyhole/").unwrap()["groups"][0];
    let counted = json!([group["contents"], group["layer"], group["values"]]);
    assert_eq!(counted, json!(["wrapped responses", "direct", 1]));

    lab.set("sys/mounts/d/tune", json!({ "seal_wrap_mode": "envelope" }))
        .await;
    convert(&lab, &mut converter).await;
    assert_eq!(forms(&lab), "W");
    let unwrapped = lab.call(0, UNWRAP, &token, Value::Null).await;
    assert_eq!(unwrapped.json()["data"]["v"], 1);
}

#[tokio::test]
async fn a_wrapped_response_in_a_namespace_follows_its_mount() {
    let lab = lab(3, "envelope").await;
    lab.set("sys/namespaces/team", json!({})).await;
    lab.set("team/sys/mounts/kv", json!({ "type": "kv" })).await;
    lab.set("team/kv/a", json!({ "v": 1 })).await;
    wrap(&lab, "team/kv/a").await;
    lab.set("team/sys/mounts/kv/tune", json!({ "seal_wrap": true }))
        .await;
    convert(&lab, &mut SealWrapConverter::default()).await;
    assert_eq!(forms(&lab), "W");
}

#[tokio::test]
async fn a_seal_migration_waits_for_direct_wrapped_responses() {
    let (lab, mut converter) = (lab(3, "direct").await, SealWrapConverter::default());
    wrap(&lab, "d/a").await;
    lab.set("sys/mounts/d/tune", json!({ "seal_wrap_mode": "envelope" }))
        .await;
    let core = lab.nodes[0].core().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut last_reason = None;
    while let Some(reason) = direct_wrap_blocker(&core).await.unwrap() {
        last_reason = Some(reason);
        converter.step(&core, false, deadline).await.unwrap();
    }
    assert!(last_reason.unwrap().contains("wrapped responses"));
    assert_eq!(forms(&lab), "W");
}
