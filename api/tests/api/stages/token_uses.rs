//! A token's use is consumed before any effect.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::support::{Fault, TestResponse, lab::Lab, repeated, request};

async fn limited(lab: &Lab, uses: usize) -> String {
    lab.token(json!({ "policies": "all", "num_uses": uses }))
        .await
}

async fn mounted(lab: &Lab) -> usize {
    let leader = lab.cluster.leader.lock().unwrap().unwrap();
    let all = lab.as_root(leader, "GET sys/mounts").await.json();
    let paths = all["data"].as_object().unwrap().keys();
    paths.filter(|path| path.starts_with('m')).count()
}

async fn mount(lab: &Lab, node: usize, number: usize, token: &str) -> TestResponse {
    let request_line = format!("POST sys/mounts/m{number}");
    lab.call(node, &request_line, token, json!({ "type": "kv" }))
        .await
}

#[tokio::test]
async fn concurrent_requests_have_as_many_effects_as_the_token_has_uses() {
    for uses in [1, 3] {
        let lab = Lab::new(2).await;
        let token = limited(&lab, uses).await;
        let responses =
            join_all((0..8).map(|number| mount(&lab, number % 2, number, &token))).await;
        let mut codes: Vec<_> = responses.iter().map(TestResponse::code).collect();
        codes.sort_unstable();
        assert_eq!(codes, [vec![204; uses], vec![403; 8 - uses]].concat());
        assert_eq!(mounted(&lab).await, uses);
        assert_eq!(lab.stored("sys/token/id/"), [""; 0]);
    }
}

#[tokio::test]
async fn one_use_restores_one_snapshot_and_saves_one() {
    for (method, code) in [("POST", 204), ("GET", 200)] {
        let lab = Lab::new(2).await;
        let token = limited(&lab, 1).await;
        let asked = || request(method, "sys/storage/raft/snapshot", &token, "file");
        let responses = join_all([1, 0, 1, 0].map(|node| lab.nodes[node].send(asked()))).await;
        let mut codes: Vec<_> = responses.iter().map(TestResponse::code).collect();
        codes.sort_unstable();
        assert_eq!(codes, [code, 403, 403, 403]);
    }
}

#[tokio::test]
async fn a_node_is_not_changed_if_the_use_cannot_be_committed() {
    let lab = Lab::new(1).await;
    let token = limited(&lab, 1).await;
    lab.cluster.fail_next_commits(&[Fault::NoRoom]);
    let level = json!({ "level": "error" });
    assert_eq!(
        lab.call(0, "POST sys/loggers", &token, level).await.code(),
        503
    );
    let levels = lab.as_root(0, "GET sys/loggers").await;
    assert_eq!(levels.json()["data"]["api"], "info");
}

#[tokio::test]
async fn a_failover_at_any_step_costs_one_use_and_gets_its_response() {
    let faults = [
        Fault::AppliedButUnknown,
        Fault::LostAndUnknown,
        Fault::NotLeader,
    ];
    // Without a fault the response to the follower is lost.
    let steps = (0..3).flat_map(|step| faults.map(|fault| Some((step, fault))));
    for fault in steps.chain([None]) {
        for (node, uses, has_own_id) in [
            (0, 1, false),
            (1, 1, false),
            (1, 1, true),
            (0, 2, true),
            (1, 2, false),
        ] {
            let lab = Lab::new(2).await;
            let token = limited(&lab, uses).await;
            match fault {
                Some((step, fault)) => lab
                    .cluster
                    .fail_next_commits(&[vec![Fault::None; step], vec![fault]].concat()),
                None => lab.cluster.lost_responses.store(node, Ordering::SeqCst),
            }
            let mut http_request = request("POST", "sys/mounts/m", &token, r#"{"type":"kv"}"#);
            if has_own_id {
                http_request = repeated(http_request, 7);
            }
            let case = format!("{fault:?} on node {node}, {uses} uses, own ID: {has_own_id}");
            assert_eq!(
                lab.nodes[node].send(http_request).await.code(),
                204,
                "{case}"
            );
            lab.cluster.commit_faults.lock().unwrap().clear();
            assert_eq!(mounted(&lab).await, 1, "{case}");
            let mut left = 0;
            while lab.call(0, "GET kv/a", &token, Value::Null).await.code() == 200 {
                left += 1;
            }
            assert_eq!(left, uses - 1, "{case}");
        }
    }
}

#[tokio::test]
async fn a_clients_request_id_does_not_make_a_use_last() {
    let lab = Lab::new(2).await;
    let token = limited(&lab, 3).await;
    let tidy = || repeated(request("POST", "sys/leases/tidy", &token, ""), 7);
    let mut succeeded = Vec::new();
    for node in [0, 1, 0, 1, 0] {
        succeeded.push(lab.nodes[node].send(tidy()).await.status.is_success());
    }
    assert_eq!(succeeded, [true, true, true, false, false]);
}

#[tokio::test]
async fn a_token_whose_last_request_never_finishes_is_invalid_and_is_swept() {
    let lab = Lab::new(1).await;
    lab.sweep().await;
    let token = limited(&lab, 1).await;
    lab.cluster.fail_next_commits(&[Fault::None, Fault::NoRoom]);
    assert_eq!(mount(&lab, 0, 0, &token).await.code(), 503);
    assert_eq!(mount(&lab, 0, 0, &token).await.code(), 403);
    assert_eq!(lab.stored("sys/token/id/").len(), 1);
    lab.cluster.advance_secs(320);
    lab.sweep().await;
    for folder in [
        "sys/token/id/",
        "sys/expiry/",
        "sys/lease/auth/token/create/",
    ] {
        assert_eq!(lab.stored(folder), [""; 0], "{folder}");
    }
}

#[tokio::test]
async fn a_request_survives_the_deposition_of_the_leader_that_received_it() {
    for (request_line, faults, code) in [
        (
            "POST sys/wrapping/unwrap",
            &[Fault::AppliedButUnknown][..],
            200,
        ),
        ("POST sys/mounts/m", &[Fault::AppliedButUnknown], 204),
        ("POST sys/mounts/m", &[Fault::None, Fault::NotLeader], 204),
    ] {
        let lab = Lab::new(2).await;
        let token = match code {
            200 => lab.wrapped(0, "GET kv/a", &lab.root).await.unwrap(),
            _ => limited(&lab, 1).await,
        };
        lab.cluster.fail_next_commits(faults);
        let depose = async {
            while !lab.cluster.commit_faults.lock().unwrap().is_empty() {
                tokio::task::yield_now().await;
            }
            lab.cluster.set_leader(Some(1));
        };
        let asked = lab.call(0, request_line, &token, json!({ "type": "kv" }));
        let (response, ()) = tokio::join!(asked, depose);
        assert_eq!(
            response.code(),
            code,
            "{request_line} {faults:?}: {response:?}"
        );
    }
}

#[tokio::test]
async fn a_follower_counts_a_refused_snapshot() {
    let lab = Lab::new(2).await;
    let token = lab.token(json!({ "policies": "kv", "num_uses": 2 })).await;
    for request_line in [
        "GET sys/storage/raft/snapshot",
        "GET sys/metrics",
        "GET kv/a",
    ] {
        assert_eq!(
            lab.call(1, request_line, &token, Value::Null).await.code(),
            403,
            "{request_line}"
        );
    }
}
