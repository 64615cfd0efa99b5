//! The seal report: its counts, its pages, and what is a finding.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use strongroom_api::{ports::LocalNode as _, seal_wrap::SealWrapConverter};

use crate::support::lab::{Lab, policy_body};

const GET: &str = "GET sys/sealwrap/report";

async fn page(lab: &Lab, node: usize, query: &str) -> Value {
    let request_line = format!("{GET}?{query}");
    let response = lab.as_root(node, &request_line).await;
    assert_eq!(response.code(), 200, "{response:?}");
    response.json()["data"].take()
}

fn list(report: &Value, name: &str) -> Vec<Value> {
    report[name].as_array().unwrap().clone()
}

/// Code, subject and number of values of the findings whose subject begins so.
async fn findings(lab: &Lab, subject: &str) -> Value {
    let all = list(&page(lab, 0, "").await, "findings").into_iter();
    all.filter(|one| one["subject"].as_str().unwrap().starts_with(subject))
        .map(|one| json!([one["code"], one["subject"], one["values"]]))
        .collect()
}

async fn convert(lab: &Lab, disabled: bool) {
    let (core, mut converter) = (lab.nodes[0].core().unwrap(), SealWrapConverter::default());
    let deadline = Instant::now() + Duration::from_secs(60);
    while converter.step(&core, disabled, deadline).await.unwrap() {}
}

/// With a seal-wrapped mount `team/wrapped/` of version 2 that has this many secrets.
async fn filled(nodes: usize, secrets: usize) -> Lab {
    let lab = Lab::new(nodes).await;
    lab.set("sys/namespaces/team", json!({})).await;
    let mount = json!({ "type": "kv", "seal_wrap": true, "options": { "version": "2" } });
    lab.set("team/sys/mounts/wrapped", mount).await;
    for at in 0..secrets {
        let path = format!("team/wrapped/data/hidden-name/{at}");
        lab.set(&path, json!({ "data": { "v": at } })).await;
    }
    lab
}

/// Changes the stored bytes of the first value whose path has `part`.
fn tamper(lab: &Lab, part: &str, change: impl Fn(&mut Vec<u8>)) {
    let mut state = lab.cluster.state.lock().unwrap();
    let mut rows = state.map.iter_mut();
    let found = rows.find(|(key, _)| String::from_utf8_lossy(key).contains(part));
    let (_, (_, value)) = found.unwrap();
    let mut bytes = value.to_vec();
    change(&mut bytes);
    *value = bytes.into();
}

#[tokio::test]
async fn values_are_counted_without_the_hsm_and_without_their_names() {
    let lab = filled(1, 300).await;
    lab.cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    let report = page(&lab, 0, "").await;
    assert_eq!(report["complete"], true);
    assert_eq!(report["findings"], json!([]));
    assert!(!report.to_string().contains("hidden-name"));
    let mounts = list(&report, "mounts");
    let mount = mounts.iter().find(|it| it["path"] == "team/wrapped/");
    let mount = mount.unwrap();
    assert_eq!(mount["namespace"], "team/");
    let secrets = json!({
        "contents": "secrets", "values": 300, "layer": "envelope", "required_layer": "envelope", "ok": true,
        "mechanism": "AES-256-GCM, data key by CKM_AES_GCM", "keys": [{ "seal": "pkcs11", "label": "key-1", "version": 1 }],
    });
    assert_eq!(mount["groups"][0], secrets);
    assert_eq!(mount["groups"][1]["barrier_key_term"], 1);
    assert_eq!(mounts.len(), 2 * 4 + 2);
}

#[tokio::test]
async fn pages_from_any_node_add_up_to_the_whole_report() {
    let lab = filled(2, 20).await;
    let whole = page(&lab, 0, "").await;
    for limit in [1, 7] {
        let (mut pages, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(at) = cursor {
            let next = page(&lab, pages.len() % 2, &format!("limit={limit}&cursor={at}")).await;
            assert_eq!(next["complete"], false);
            cursor = next["next_cursor"].as_str().map(str::to_owned);
            pages.push(next);
        }
        assert!(pages.len() > 40 / limit);
        for name in ["mounts", "parameters", "keys", "algorithms"] {
            let mut paged: Vec<_> = pages.iter().flat_map(|page| list(page, name)).collect();
            let mut expected = list(&whole, name);
            paged.sort_by_key(Value::to_string);
            expected.sort_by_key(Value::to_string);
            assert_eq!(paged, expected);
        }
    }
}

#[tokio::test]
async fn bad_requests_are_refused() {
    let lab = filled(1, 2).await;
    let first = page(&lab, 0, "limit=1").await;
    let cursor = first["next_cursor"].as_str().unwrap();
    let refused = async |query: &str, why: &str| {
        let request_line = format!("{GET}?{query}");
        let response = lab.as_root(0, &request_line).await;
        assert_eq!(response.code(), 400, "{query}");
        assert!(response.error().contains(why), "{response:?}");
    };
    refused("limit=0", "limit must be").await;
    refused("limit=100001", "limit must be").await;
    refused("cursor=x", "cursor is not valid").await;
    refused(&format!("verify=true&cursor={cursor}"), "same for all").await;
    refused(&format!("cursor=A{cursor}"), "cursor is not valid").await;
    lab.cluster.keys_in_use.lock().unwrap().restores += 1;
    refused(&format!("cursor={cursor}"), "restored").await;

    lab.set("sys/policies/acl/reader", policy_body("*", &["read"]))
        .await;
    let reader = lab.token(json!({ "policies": ["reader"] })).await;
    assert_eq!(lab.codes(GET, &reader).await, [403]);
    let in_namespace = "GET team/sys/sealwrap/report";
    assert_eq!(lab.codes(in_namespace, &lab.root).await, [400]);
}

#[tokio::test]
async fn a_conversion_and_disable_sealwrap_are_findings() {
    let lab = Lab::new(1).await;
    lab.set("kv/b", json!({ "v": 2 })).await;
    lab.set("sys/mounts/kv/tune", json!({ "seal_wrap": true }))
        .await;
    let converting = json!([["missing_layer", "kv/", 2], ["converting", "kv/", null]]);
    assert_eq!(findings(&lab, "").await, converting);
    convert(&lab, false).await;
    assert_eq!(findings(&lab, "").await, json!([]));

    convert(&lab, true).await;
    lab.set("kv/b", json!({ "v": 3 })).await;
    let disabled = json!([
        ["missing_layer", "kv/", 1],
        ["seal_wrap_disabled", "kv/", null]
    ]);
    assert_eq!(findings(&lab, "kv/").await, disabled);
    convert(&lab, false).await;
    assert_eq!(findings(&lab, "").await, json!([]));

    // No value lacks anything while seal wrap is being removed.
    lab.set("sys/mounts/kv/tune", json!({ "seal_wrap": false }))
        .await;
    assert_eq!(findings(&lab, "").await, json!([]));
}

#[tokio::test]
async fn an_envelope_in_a_direct_mount_is_a_finding() {
    let lab = filled(1, 3).await;
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(2);
    lab.set("sys/sealwrap/config", json!({ "default_mode": "direct" }))
        .await;
    let envelopes = |count| json!(["missing_layer", "team/wrapped/", count]);
    assert_eq!(findings(&lab, "team/wrapped/").await[0], envelopes(3));
    convert(&lab, false).await;
    assert_eq!(findings(&lab, "").await, json!([]));
    tamper(&lab, "versions/hidden-name/0", |it| it[0] = b'W');
    assert_eq!(findings(&lab, "").await, json!([envelopes(1)]));
}

#[tokio::test]
async fn a_value_with_a_wrong_header_is_a_finding() {
    let lab = filled(1, 4).await;
    tamper(&lab, "versions/hidden-name/0", |it| drop(it.drain(..9)));
    tamper(&lab, "versions/hidden-name/1", |it| it[1] = b'7');
    tamper(&lab, "versions/hidden-name/2", Vec::clear);
    let expected = ["unrecognized", "missing_layer", "unknown_key"];
    let expected = expected.map(|code| json!([code, "team/wrapped/", 1]));
    assert_eq!(findings(&lab, "").await, json!(expected));
}

#[tokio::test]
async fn verification_finds_damage_behind_an_intact_header_and_a_cache() {
    let lab = filled(2, 6).await;
    let intact = page(&lab, 0, "verify=true").await;
    assert_eq!(intact["findings"], json!([]));
    let values = intact["verification"]["verified"].as_u64().unwrap();
    assert!(values > 12, "{intact}");

    for at in [0, 5] {
        let read = format!("GET team/wrapped/data/hidden-name/{at}");
        assert_eq!(lab.as_root(0, &read).await.code(), 200);
        let part = format!("versions/hidden-name/{at}");
        tamper(&lab, &part, |it| it.truncate(4));
    }
    assert_eq!(findings(&lab, "").await, json!([]));

    let (mut pages, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(at) = cursor {
        let query = format!("verify=true&limit=2&cursor={at}");
        let next = page(&lab, pages.len() % 2, &query).await;
        cursor = next["next_cursor"].as_str().map(str::to_owned);
        pages.push(next);
    }
    let found = pages.iter().flat_map(|page| list(page, "findings"));
    let found: Value = found
        .map(|one| json!([one["code"], one["subject"], one["values"]]))
        .collect();
    assert_eq!(found, json!([["undecryptable", "team/wrapped/", 2]]));
    let totals = &pages.last().unwrap()["verification"];
    assert_eq!(totals["verified"], values - 2);
    assert_eq!(totals["failed"], 2);
}

#[tokio::test]
async fn verification_without_the_hsm_is_an_error() {
    let lab = filled(1, 1).await;
    assert!(page(&lab, 0, "").await["verification"].is_null());
    lab.cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    let request_line = format!("{GET}?verify=true");
    assert_eq!(lab.as_root(0, &request_line).await.code(), 503);
}

#[tokio::test]
async fn a_root_token_under_a_data_key_is_a_finding() {
    let mut lab = Lab::new(1).await;
    lab.root = lab.token(json!({ "policies": ["all"] })).await;
    tamper(&lab, "sys/token/root/", |it| it[0] = b'W');
    let expected = json!([["missing_layer", "root_tokens", 1]]);
    assert_eq!(findings(&lab, "").await, expected);
}

#[tokio::test]
async fn algorithms_are_those_of_the_mounts_that_exist() {
    let lab = Lab::new(1).await;
    let of_userpass = async || {
        let all = list(&page(&lab, 0, "").await, "algorithms").into_iter();
        all.filter(|it| list(it, "used_by").contains(&json!("userpass")))
            .count()
    };
    assert_eq!(of_userpass().await, 0);
    lab.set("sys/auth/people", json!({ "type": "userpass" }))
        .await;
    let known = strongroom_kit::fips::outside_module().into_iter();
    let known = known.filter(|it| it.used_by.contains(&"userpass"));
    assert_eq!(of_userpass().await, known.count());
}
