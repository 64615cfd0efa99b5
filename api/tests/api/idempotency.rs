//! Generated values are issued once, and responses match storage, despite changes of leader, lost
//! responses and concurrent requests.

use std::{sync::atomic::Ordering, time::Duration};

use futures_util::future::join_all;
use serde_json::{Value, json};
use strongroom_api::{HttpSettings, Service};

use crate::support::{
    Fault, TestResponse,
    lab::{Lab, issued_token, policy_body},
    repeated, request, settings,
};

const READ: &str = "GET kv/a";

/// Changes leaders, and loses writes and responses, until `work` is done.
async fn with_faults<T>(lab: &Lab, work: impl Future<Output = T>) -> T {
    let weather = async {
        let faults = [
            Fault::AppliedButUnknown,
            Fault::None,
            Fault::LostAndUnknown,
            Fault::None,
            Fault::NotLeader,
        ];
        for turn in 0..usize::MAX {
            lab.cluster.commit_faults.lock().unwrap().clear();
            lab.cluster.fail_next_commits(&faults.repeat(4));
            lab.cluster.lost_responses.store(4, Ordering::SeqCst);
            match turn % 4 {
                0 => lab.cluster.set_leader(None),
                1 => lab.cluster.set_leader(Some(turn % 3)),
                // The old one does not know yet.
                _ => lab.cluster.depose(turn % 3, b"nothing"),
            }
            lab.cluster.fall_behind((turn + 1) % 3);
            // As often for so many writes on a slow machine as on a fast one.
            let writes = || lab.cluster.first_seen_indexes.lock().unwrap().len();
            let before = writes();
            while turn % 4 > 0 && writes() < before + 8 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let done = tokio::select! {
        done = work => done,
        () = weather => unreachable!(),
    };
    lab.cluster.commit_faults.lock().unwrap().clear();
    lab.cluster.lost_responses.store(0, Ordering::SeqCst);
    lab.cluster.set_leader(Some(0));
    done
}

#[tokio::test]
async fn in_a_storm_of_logins_every_token_that_is_issued_works_and_no_others_are_stored() {
    let lab = Lab::new(3).await;
    lab.role(json!({ "token_policies": "kv" })).await;
    // No request times out, however slow the machine is.
    let patient = HttpSettings {
        max_request_duration: Duration::from_secs(60),
        ..settings()
    };
    let nodes = lab.nodes.iter();
    let nodes: Vec<_> = nodes
        .map(|node| Service::client_api(node.port(), patient.clone()))
        .collect();
    let logins = (0..100).map(|turn| {
        let login = request("POST", "auth/approle/login", "", r#"{"role_id":"r"}"#);
        TestResponse::fetch(&nodes[turn % 3], login)
    });
    let responses = with_faults(&lab, join_all(logins)).await;
    let (given, others): (Vec<_>, Vec<_>) = responses
        .iter()
        .partition(|response| response.code() == 200);
    for login in &given {
        let token = issued_token(&login.json());
        assert_eq!(lab.codes(READ, &token).await, [200; 3]);
    }
    let unknown = others
        .iter()
        .filter(|response| response.code() == 500)
        .count();
    let possible = given.len()..=given.len() + unknown;
    let stored = lab.stored("sys/token/id/").len();
    assert!(possible.contains(&stored), "{stored}, not {possible:?}");
    let codes: Vec<_> = others.iter().map(|response| response.code()).collect();
    assert!(given.len() > 75, "{codes:?}");
}

#[tokio::test]
async fn a_wrapped_response_is_returned_once() {
    for by_itself in [true, false] {
        let lab = Lab::new(3).await;
        let other = lab.token(json!({ "policies": "all" })).await;
        for turn in 0..10 {
            let wrapping = lab.wrapped(turn % 3, READ, &lab.root).await.unwrap();
            let (caller, body) = if by_itself {
                (&wrapping, Value::Null)
            } else {
                (&other, json!({ "token": wrapping }))
            };
            let send = |node| lab.call(node, "POST sys/wrapping/unwrap", caller, body.clone());
            let responses = join_all((0..9).map(|turn| send(turn % 3))).await;
            let codes: Vec<_> = responses.iter().map(TestResponse::code).collect();
            let given = codes.iter().filter(|code| **code == 200).count();
            assert_eq!(given, 1, "{codes:?}");
            assert!(!codes.contains(&500) && !codes.contains(&503), "{codes:?}");
        }
    }
}

#[tokio::test]
async fn a_rewrapped_response_is_behind_the_new_token_alone() {
    let lab = Lab::new(1).await;
    let old = json!({ "token": lab.wrapped(0, READ, &lab.root).await.unwrap() });
    let again = lab.set("sys/wrapping/rewrap", old.clone()).await;
    let again = &again["wrap_info"];
    assert_eq!(
        (&again["creation_path"], &again["ttl"]),
        (&json!("kv/a"), &json!(60))
    );
    let new = json!({ "token": again["token"] });
    let unwrap = |token| lab.call(0, "POST sys/wrapping/unwrap", &lab.root, token);
    assert_eq!(unwrap(old).await.code(), 400);
    assert_eq!(unwrap(new.clone()).await.json()["data"], json!({ "v": 1 }));
    assert_eq!(unwrap(new).await.code(), 400);
}

#[tokio::test]
async fn what_is_wrapped_is_as_new_as_what_is_not() {
    let lab = Lab::new(2).await;
    let other = lab.token(json!({ "policies": "all" })).await;
    let ended = lab.token(json!({ "policies": "all" })).await;
    let wrapping = lab.wrapped(0, READ, &lab.root).await.unwrap();
    assert_eq!(lab.codes(READ, &other).await, [200; 2]);
    lab.cluster.fall_behind(1);
    lab.set("kv/new", json!({ "v": 2 })).await;
    for token in [&ended, &wrapping] {
        lab.set("auth/token/revoke", json!({ "token": token }))
            .await;
    }
    // A lagging follower must not unwrap a token whose revocation was acknowledged.
    let unwrap = "POST sys/wrapping/unwrap";
    let response = lab.call(1, unwrap, &other, json!({ "token": wrapping }));
    assert_eq!(response.await.code(), 400);
    lab.cluster.fall_behind(1);
    lab.set("kv/newer", json!({ "v": 2 })).await;
    let names = lab.wrapped(1, "LIST kv", &other).await.unwrap();
    let names = lab.call(1, unwrap, &names, Value::Null).await.json();
    assert_eq!(names["data"]["keys"], json!(["a", "new", "newer"]));
    // A client that accepts a stale response gets one, wrapped or not.
    let mut stale = request("GET", "kv/a", &other, "");
    for (name, value) in [
        ("x-vault-wrap-ttl", "60"),
        ("x-strongroom-consistency", "stale"),
    ] {
        stale.headers_mut().insert(name, value.parse().unwrap());
    }
    let response = lab.nodes[1].send(stale).await;
    assert_eq!(response.code(), 200, "{response:?}");
}

#[tokio::test]
async fn no_use_of_a_token_is_counted_twice_or_not_at_all() {
    const USES: usize = 30;
    let lab = Lab::new(3).await;
    let params = json!({ "policies": "all", "num_uses": USES });
    let token = lab.token(params).await;
    let write = |turn: usize| json!({ "turn": turn });
    let asked = (0..20).map(|turn| lab.call(turn % 3, "PUT kv/b", &token, write(turn)));
    let read = (0..20).map(|turn| lab.call(turn % 3, READ, &token, Value::Null));
    let responses = tokio::join!(join_all(asked), join_all(read));
    let responses = [responses.0, responses.1].concat();
    let done = |responses: &[TestResponse]| {
        let done = responses
            .iter()
            .filter(|response| response.status.is_success());
        done.count()
    };
    let mut used = done(&responses);
    // No request was refused because of a conflict while uses remained.
    let codes: Vec<_> = responses.iter().map(TestResponse::code).collect();
    assert_eq!(used, USES, "{codes:?}");
    let rest = join_all((0..5).map(|turn| lab.call(turn % 3, READ, &token, Value::Null))).await;
    used += done(&rest);
    assert_eq!(used, USES);
}

#[tokio::test]
async fn two_readers_with_the_same_token_do_not_get_in_each_others_way() {
    let lab = Lab::new(1).await;
    let token = lab.token(json!({ "policies": "all", "num_uses": 2 })).await;
    lab.cluster.fail_next_commits(&[Fault::Held]);
    let second = async {
        lab.cluster.held.notified().await;
        let response = lab.call(0, READ, &token, Value::Null).await;
        lab.cluster.resume_commit.notify_one();
        response
    };
    let (first, second) = tokio::join!(lab.call(0, READ, &token, Value::Null), second);
    assert_eq!((first.code(), second.code()), (200, 200));
}

/// The first attempt was applied and its response lost, so the retry gets the stored response.
#[tokio::test]
async fn a_lost_response_is_replayed() {
    let create = policy_body("kv/*", &["create"]);
    for (request_line, token, body, code) in [
        ("PUT kv/new", "create", json!({ "v": 1 }), 204),
        ("PUT kv/b", "last use", json!({ "v": 1 }), 204),
        ("GET kv/a", "last use", Value::Null, 200),
        ("POST auth/token/revoke-self", "root", Value::Null, 204),
        ("POST identity/entity/merge", "root", json!("merge"), 204),
        (
            "POST sys/remount",
            "root",
            json!({ "from": "kv", "to": "kv2" }),
            200,
        ),
    ] {
        for node in [0, 1] {
            let lab = Lab::new(2).await;
            lab.set("sys/policies/acl/create", create.clone()).await;
            let token = match token {
                "create" => lab.token(json!({ "policies": "create" })).await,
                "last use" => lab.token(json!({ "policies": "all", "num_uses": 1 })).await,
                _ => lab.root.clone(),
            };
            let mut body = body.clone();
            if body == "merge" {
                let mut ids = Vec::new();
                for name in ["one", "other"] {
                    let created = lab.set("identity/entity", json!({ "name": name })).await;
                    ids.push(created["data"]["id"].clone());
                }
                body = json!({ "to_entity_id": ids[0], "from_entity_ids": [ids[1]] });
            }
            lab.cluster.fail_next_commits(&[Fault::AppliedButUnknown]);
            let response = lab.call(node, request_line, &token, body).await;
            assert_eq!(
                response.code(),
                code,
                "{request_line} at {node}: {response:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_move_says_how_it_went_and_nothing_moves_from_nowhere() {
    let lab = Lab::new(2).await;
    let token = lab.token(json!({ "policies": "all" })).await;
    let lost = json!({ "from": "auth/token/create", "to": "kv" });
    let lost = lab.call(0, "POST sys/remount", &lab.root, lost).await;
    assert_eq!(lost.code(), 400, "{lost:?}");
    assert_eq!(lab.codes(READ, &token).await, [200; 2]);
    let moved = json!({ "from": "kv", "to": "moved" });
    let moved = lab.set("sys/remount", moved).await;
    let id = moved["data"]["migration_id"].as_str().unwrap();
    let status = format!("GET sys/remount/status/{id}");
    assert_eq!(lab.codes(&status, &token).await, [200; 2]);
    assert_eq!(lab.codes("GET moved/a", &token).await, [200; 2]);
}

/// A client may repeat a request that makes something up, on whatever node.
#[tokio::test]
async fn a_retried_login_gets_the_same_token() {
    let lab = Lab::new(3).await;
    lab.role(json!({ "token_policies": "kv" })).await;
    let mut tokens = Vec::new();
    for node in [1, 0, 2, 1] {
        let login = request("POST", "auth/approle/login", "", r#"{"role_id":"r"}"#);
        let response = lab.nodes[node].send(repeated(login, 7)).await;
        tokens.push(issued_token(&response.json()));
    }
    tokens.dedup();
    assert_eq!(tokens.len(), 1);
    assert_eq!(lab.stored("sys/token/id/").len(), 1);
}
