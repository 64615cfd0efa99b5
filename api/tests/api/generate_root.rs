//! Recovery shares make a root token: who may, what tells what, and what a client without a token
//! can do. And the end of a token.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use serde_json::{Value, json};
use strongroom_api::{HttpSettings, Service, UnauthenticatedShareAccess};

use crate::support::{Answer, Cluster, NOW_MS, TestNode, request, settings, wait::past_rate_limit};

const PASSWORD: &str = "abcdefghijklmnopqrstuvwxyz01";

/// A caller at one node, through a listener that lets shares suffice or does not.
struct Caller<'a> {
    node: &'a Arc<TestNode>,
    token: &'a str,
    shares_suffice: bool,
    old: bool,
}

impl Caller<'_> {
    async fn ask(&self, method: &str, action: &str, body: Value) -> Answer {
        let settings = HttpSettings {
            shares_suffice: UnauthenticatedShareAccess {
                for_root_token: self.shares_suffice,
                for_rekey: false,
            },
            ..settings()
        };
        let service = Service::client_api(self.node.port(), settings);
        let kind = if self.old { "" } else { "-token" };
        let path = format!("sys/generate-root{kind}/{action}");
        let body = if method == "PUT" {
            body.to_string()
        } else {
            String::new()
        };
        Answer::of(&service, request(method, &path, self.token, &body)).await
    }

    /// The fields of an answer, wherever they stand in it.
    async fn done(&self, method: &str, action: &str, body: Value) -> Value {
        let answer = self.ask(method, action, body).await;
        assert_eq!(answer.code(), 200, "{answer:?}");
        let json = answer.json();
        assert_eq!(json.get("data").is_none(), self.old, "{json}");
        json.get("data").cloned().unwrap_or(json)
    }

    async fn begin(&self) -> String {
        let begun = self
            .done("PUT", "attempt", json!({ "otp": PASSWORD }))
            .await;
        assert_eq!(begun["started"], true);
        begun["nonce"].as_str().unwrap().to_owned()
    }

    async fn give(&self, nonce: &str, share: u8) -> Answer {
        let key = hex::encode([share; 33]);
        self.ask("PUT", "update", json!({ "key": key, "nonce": nonce }))
            .await
    }
}

fn decoded(field: &Value, password: &str) -> String {
    let hidden = STANDARD_NO_PAD.decode(field.as_str().unwrap()).unwrap();
    assert_eq!(hidden.len(), password.len());
    let bytes = hidden.iter().zip(password.bytes());
    String::from_utf8(bytes.map(|(a, b)| a ^ b).collect()).unwrap()
}

async fn may(node: &Arc<TestNode>, token: &str) -> bool {
    let answer = node.send(request("GET", "sys/mounts", token, "")).await;
    assert!(matches!(answer.code(), 200 | 403), "{answer:?}");
    answer.code() == 200
}

#[tokio::test]
async fn shares_alone_replace_a_lost_root_token() {
    let (_, nodes, lost) = Cluster::start(2).await;
    let revoked = request("PUT", "auth/token/revoke-self", &lost, "");
    assert_eq!(nodes[0].send(revoked).await.code(), 204);
    // Through a follower, with the revoked token still in the client's configuration; by both ways
    // that clients know.
    for (old, token) in [(false, lost.as_str()), (false, ""), (true, "")] {
        let caller = Caller {
            node: &nodes[1],
            token,
            shares_suffice: true,
            old,
        };
        let nonce = caller.begin().await;
        for (share, progress) in [(1, 1), (4, 2), (1, 2), (4, 2)] {
            let answer = caller.give(&nonce, share).await;
            assert_eq!(answer.code(), 200, "{answer:?}");
            let status = caller.done("GET", "attempt", json!({})).await;
            assert_eq!(status["progress"], progress, "after share {share}");
            assert_eq!(
                (&status["required"], &status["complete"]),
                (&json!(3), &json!(false))
            );
            assert_eq!(status["otp"], "", "only who begins it knows the password");
        }
        let key = STANDARD_NO_PAD.encode([2; 33]);
        let body = json!({ "key": key, "nonce": nonce });
        let last = caller.done("PUT", "update", body).await;
        assert_eq!(last["complete"], true);
        let token = decoded(&last["encoded_token"], PASSWORD);
        assert!(token.starts_with("hvs.") && token.len() == 28);
        assert!(may(&nodes[0], &token).await && may(&nodes[1], &token).await);
        let status = caller.done("GET", "attempt", json!({})).await;
        assert_eq!(
            (&status["started"], &status["encoded_token"]),
            (&json!(false), &json!(""))
        );
    }
}

#[tokio::test]
async fn wrong_shares_are_told_apart_at_the_threshold_only() {
    let (cluster, nodes, root) = Cluster::start(1).await;
    let caller = Caller {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: false,
    };
    let chosen = caller.done("PUT", "attempt", json!({})).await;
    assert_eq!(
        chosen["otp"].as_str().unwrap().len(),
        28,
        "the server's choice"
    );
    let nonce = chosen["nonce"].as_str().unwrap();
    let right = caller.give(nonce, 1).await;
    let wrong = caller.give(nonce, 99).await;
    assert_eq!((right.code(), wrong.code()), (200, 200));
    assert_eq!(cluster.key_checks.load(Ordering::SeqCst), 0);
    let guessed = Instant::now();
    let refused = caller.give(nonce, 2).await;
    assert_eq!(refused.code(), 400);
    assert!(
        refused
            .error()
            .contains("do not reconstruct the recovery key"),
        "{refused:?}"
    );
    assert_eq!(
        caller.done("GET", "attempt", json!({})).await["progress"],
        0
    );
    // Guessing costs the HSM one call a second.
    let next = past_rate_limit(async || caller.give(nonce, 1).await).await;
    assert_eq!(next.code(), 200);
    assert!(Instant::now() >= guessed + Duration::from_secs(1));
    assert_eq!(cluster.key_checks.load(Ordering::SeqCst), 1);
    assert_eq!(caller.give(nonce, 2).await.code(), 200);
    // While the HSM is away nothing is lost but the last share.
    cluster.hsm_away.store(true, Ordering::SeqCst);
    assert_eq!(caller.give(nonce, 3).await.code(), 503);
    cluster.hsm_away.store(false, Ordering::SeqCst);
    let last = caller.give(nonce, 3).await;
    assert_eq!(last.json()["data"]["complete"], true, "{last:?}");
}

#[tokio::test]
async fn what_cannot_be_used_is_refused_with_a_reason() {
    let (_, nodes, root) = Cluster::start(1).await;
    let caller = Caller {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: true,
    };
    let share = hex::encode([1; 33]);
    let none = caller
        .ask("PUT", "update", json!({ "key": share, "nonce": "x" }))
        .await;
    assert!(
        none.error().starts_with("no root generation in progress"),
        "{none:?}"
    );
    for (body, why) in [
        (json!({ "otp": "short" }), "OTP string has incorrect length"),
        (json!({ "pgp_key": "x" }), "error decoding given PGP key"),
    ] {
        let answer = caller.ask("PUT", "attempt", body).await;
        assert_eq!(answer.code(), 400);
        assert!(answer.error().contains(why), "{answer:?}");
    }
    let nonce = caller.begin().await;
    let again = caller.ask("PUT", "attempt", json!({})).await;
    assert_eq!(
        (again.code(), again.error().as_str()),
        (400, "root generation already in progress")
    );
    for (key, nonce, why) in [
        ("", nonce.as_str(), "needs a 'key'"),
        ("zz", &nonce, "valid hex or base64"),
        ("aaaa", &nonce, "has 33 bytes, not 2"),
        (&share, "x", "incorrect nonce supplied"),
    ] {
        let answer = caller
            .ask("PUT", "update", json!({ "key": key, "nonce": nonce }))
            .await;
        assert_eq!(answer.code(), 400);
        assert!(answer.error().contains(why), "{answer:?}");
    }
    assert_eq!(caller.ask("DELETE", "attempt", json!({})).await.code(), 204);
    assert_eq!(caller.ask("DELETE", "attempt", json!({})).await.code(), 204);
    assert_eq!(caller.ask("DELETE", "update", json!({})).await.code(), 405);
}

#[tokio::test]
async fn unauthenticated_clients_have_no_say_in_the_attempt_of_who_has_a_token() {
    let (_, nodes, root) = Cluster::start(2).await;
    let caller = |token, shares_suffice| Caller {
        node: &nodes[1],
        token,
        shares_suffice,
        old: false,
    };
    let (owner, unauthenticated, outside) =
        (caller(&root, false), caller("", true), caller("", false));
    // A client cannot say itself that its listener is open.
    let mut forged = request("PUT", "sys/generate-root-token/attempt", "", "{}");
    forged
        .headers_mut()
        .insert("x-strongroom-shares-suffice", "true".parse().unwrap());
    assert_eq!(nodes[1].send(forged).await.code(), 403);
    for (method, action) in [
        ("GET", "attempt"),
        ("PUT", "attempt"),
        ("PUT", "update"),
        ("DELETE", "attempt"),
    ] {
        let answer = outside.ask(method, action, json!({})).await;
        assert_eq!(answer.code(), 403);
        assert!(
            answer
                .error()
                .contains("disable_unauthed_generate_root_endpoints")
        );
    }
    let theirs = unauthenticated.begin().await;
    let ours = owner.begin().await;
    assert_ne!(
        theirs, ours,
        "the owner's attempt replaces the unauthenticated one"
    );
    assert_eq!(unauthenticated.give(&ours, 99).await.code(), 403);
    assert_eq!(
        unauthenticated
            .ask("DELETE", "attempt", json!({}))
            .await
            .code(),
        403
    );
    assert_eq!(
        unauthenticated
            .ask("PUT", "attempt", json!({}))
            .await
            .code(),
        400
    );
    let status = unauthenticated.done("GET", "attempt", json!({})).await;
    assert_eq!(
        (&status["nonce"], &status["progress"]),
        (&json!(ours), &json!(0))
    );
}

#[tokio::test]
async fn an_attempt_ends_when_another_node_leads() {
    let (cluster, nodes, root) = Cluster::start(2).await;
    let caller = Caller {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: false,
    };
    let nonce = caller.begin().await;
    assert_eq!(caller.give(&nonce, 1).await.code(), 200);
    cluster.set_leader(Some(1));
    assert_eq!(
        caller.done("GET", "attempt", json!({})).await["started"],
        false
    );
    let lost = caller.give(&nonce, 2).await;
    assert!(
        lost.error()
            .contains("the leader has changed; start it again"),
        "{lost:?}"
    );
}

#[tokio::test]
async fn tokens_are_looked_up_and_revoked() {
    let (cluster, nodes, root) = Cluster::start(2).await;
    let caller = Caller {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: false,
    };
    let mut made = Vec::new();
    for _ in 0..3 {
        let nonce = caller.begin().await;
        for share in [1, 2] {
            caller.give(&nonce, share).await;
        }
        let last = caller.give(&nonce, 3).await.json();
        made.push(decoded(&last["data"]["encoded_token"], PASSWORD));
    }
    let ask = async |node: usize, method: &str, what: &str, token: &str, body: Value| {
        let path = format!("auth/token/{what}");
        nodes[node]
            .send(request(method, &path, token, &body.to_string()))
            .await
    };
    let of = async |token: &str| {
        let found = ask(0, "POST", "lookup", &root, json!({ "token": token }))
            .await
            .json();
        assert_eq!(
            (&found["data"]["id"], &found["data"]["policies"]),
            (&json!(token), &json!(["root"]))
        );
        found["data"]["accessor"].as_str().unwrap().to_owned()
    };
    let (first, second) = (of(&made[0]).await, of(&made[1]).await);
    let listed = ask(1, "LIST", "accessors", &root, json!({})).await.json();
    assert_eq!(listed["data"]["keys"].as_array().unwrap().len(), 4);
    let found = ask(
        1,
        "POST",
        "lookup-accessor",
        &root,
        json!({ "accessor": first }),
    )
    .await
    .json();
    assert_eq!(
        (&found["data"]["id"], &found["data"]["accessor"]),
        (&json!(""), &json!(first))
    );

    // What only that token could read goes with it.
    for name in ["a", "b/c"] {
        let put = request(
            "PUT",
            &format!("cubbyhole/{name}"),
            &made[0],
            r#"{"k":"v"}"#,
        );
        assert_eq!(nodes[1].send(put).await.code(), 204);
    }
    let before = cluster.stored().len();
    for (node, what, token, body) in [
        (0, "revoke", root.as_str(), json!({ "token": made[0] })),
        (1, "revoke-accessor", &root, json!({ "accessor": second })),
        (1, "revoke-self", &made[2], json!({})),
        // No such token any more: so it shall be.
        (1, "revoke", &root, json!({ "token": made[0] })),
    ] {
        let answer = ask(node, "POST", what, token, body).await;
        assert_eq!(answer.code(), 204, "{what}: {answer:?}");
    }
    // The leader's broom takes away the rest, and notes how far it is, and which version leads.
    let core = nodes[0].port().core().unwrap();
    strongroom_api::ExpirySweeper::default()
        .sweep(&core, NOW_MS)
        .await
        .unwrap();
    assert_eq!(cluster.stored().len(), before - 2 * 3 - 2 + 2);
    for token in &made {
        assert!(!may(&nodes[0], token).await && !may(&nodes[1], token).await);
    }
    let unknown = ask(
        0,
        "POST",
        "revoke-accessor",
        &root,
        json!({ "accessor": second }),
    )
    .await;
    assert_eq!(
        unknown.json()["warnings"],
        json!(["No token found with this accessor"])
    );
    for (what, body, code, why) in [
        ("revoke", json!({}), 400, "missing token ID"),
        ("revoke-accessor", json!({}), 400, "missing accessor"),
        (
            "lookup-accessor",
            json!({ "accessor": second }),
            400,
            "invalid accessor",
        ),
        ("lookup", json!({ "token": made[0] }), 403, "bad token"),
    ] {
        let answer = ask(0, "POST", what, &root, body).await;
        assert_eq!(answer.code(), code);
        assert!(answer.error().contains(why), "{answer:?}");
    }
    assert!(may(&nodes[1], &root).await);
}

#[tokio::test]
async fn the_new_token_can_be_the_only_one() {
    let (_, nodes, root) = Cluster::start(2).await;
    let create = async |token: &str, body: Value| {
        let made = request("PUT", "auth/token/create", token, &body.to_string());
        let made = nodes[0].send(made).await.json();
        made["auth"]["client_token"].as_str().unwrap().to_owned()
    };
    let orphan = create(&root, json!({ "no_parent": true })).await;
    let below = create(&orphan, json!({ "policies": ["default"] })).await;
    let free = create(&root, json!({ "no_parent": true, "policies": ["default"] })).await;
    let caller = Caller {
        node: &nodes[1],
        token: "",
        shares_suffice: true,
        old: false,
    };
    let body = json!({ "otp": PASSWORD, "revoke_others": true });
    let begun = caller.done("PUT", "attempt", body).await;
    assert_eq!(begun["revoke_others"], true);
    let nonce = begun["nonce"].as_str().unwrap();
    for share in [1, 2] {
        caller.give(nonce, share).await;
    }
    assert!(
        may(&nodes[1], &orphan).await,
        "not before there is the new one"
    );
    let last = caller.give(nonce, 3).await.json();
    let token = decoded(&last["data"]["encoded_token"], PASSWORD);
    assert!(may(&nodes[0], &token).await && may(&nodes[1], &token).await);
    for node in &nodes {
        assert!(!may(node, &root).await && !may(node, &orphan).await);
        for (token, code) in [(&below, 403), (&free, 200)] {
            let look = request("GET", "auth/token/lookup-self", token, "");
            assert_eq!(node.send(look).await.code(), code);
        }
    }
}

#[tokio::test]
async fn the_new_token_can_come_under_a_pgp_key() {
    let (_, nodes, root) = Cluster::start(1).await;
    let caller = Caller {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: true,
    };
    let key = include_str!("../vectors/pgp/curve25519.txt");
    let begun = caller
        .done("PUT", "attempt", json!({ "pgp_key": key }))
        .await;
    let owner = "9683191fcd8b0fa54503a4cb41e449987b79eb9b";
    assert_eq!(
        (&begun["pgp_fingerprint"], &begun["otp"]),
        (&json!(owner), &json!(""))
    );
    let nonce = begun["nonce"].as_str().unwrap();
    for share in [1, 2] {
        caller.give(nonce, share).await;
    }
    let last = caller.give(nonce, 3).await.json();
    let message = last["encoded_token"].as_str().unwrap();
    // A session key for Curve25519, of version 3.
    assert!(message.starts_with("wV4D") && message.len() > 200, "{last}");
    assert_eq!(
        (&last["pgp_fingerprint"], &last["encoded_root_token"]),
        (&json!(owner), &json!(message))
    );
}

#[tokio::test]
async fn a_password_is_taken_off_by_the_server_too() {
    let (_, nodes, _) = Cluster::start(1).await;
    let hidden: Vec<u8> = b"hvs.token"
        .iter()
        .zip(b"otp-12345")
        .map(|(a, b)| a ^ b)
        .collect();
    let encoded = STANDARD_NO_PAD.encode(hidden);
    for (encoded, otp, want) in [
        (encoded.as_str(), "otp-12345", Ok("hvs.token")),
        (&encoded, "short", Err("length of byte slices")),
        ("", "otp", Err("is empty")),
        ("@", "otp", Err("decoding base64'd token")),
    ] {
        let body = json!({ "encoded_token": encoded, "otp": otp }).to_string();
        let answer = nodes[0]
            .send(request("PUT", "sys/decode-token", "", &body))
            .await;
        match want {
            Ok(token) => assert_eq!(answer.json()["data"]["token"], token),
            Err(why) => assert!(answer.error().contains(why), "{answer:?}"),
        }
    }
}
