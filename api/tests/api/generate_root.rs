//! Root token generation from recovery shares, with and without a token; token revocation.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use serde_json::{Value, json};
use strongroom_api::{HttpSettings, Service, UnauthenticatedShareAccess};

use crate::support::{
    Cluster, NOW_MS, TestNode, TestResponse, request, settings, wait::past_rate_limit,
};

const PASSWORD: &str = "abcdefghijklmnopqrstuvwxyz01";

/// A caller at one node, through a listener that lets shares suffice or does not.
struct ShareHolder<'a> {
    node: &'a Arc<TestNode>,
    token: &'a str,
    shares_suffice: bool,
    old: bool,
}

impl ShareHolder<'_> {
    async fn call(&self, method: &str, action: &str, body: Value) -> TestResponse {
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
        TestResponse::fetch(&service, request(method, &path, self.token, &body)).await
    }

    /// Expects a 200, and returns its `data`, or the whole body on a legacy path.
    async fn call_ok(&self, method: &str, action: &str, body: Value) -> Value {
        let response = self.call(method, action, body).await;
        assert_eq!(response.code(), 200, "{response:?}");
        let json = response.json();
        assert_eq!(json.get("data").is_none(), self.old, "{json}");
        json.get("data").cloned().unwrap_or(json)
    }

    async fn begin(&self) -> String {
        let begun = self
            .call_ok("PUT", "attempt", json!({ "otp": PASSWORD }))
            .await;
        assert_eq!(begun["started"], true);
        begun["nonce"].as_str().unwrap().to_owned()
    }

    async fn submit(&self, nonce: &str, share: u8) -> TestResponse {
        let key = hex::encode([share; 33]);
        self.call("PUT", "update", json!({ "key": key, "nonce": nonce }))
            .await
    }
}

fn decoded(field: &Value, password: &str) -> String {
    let hidden = STANDARD_NO_PAD.decode(field.as_str().unwrap()).unwrap();
    assert_eq!(hidden.len(), password.len());
    let bytes = hidden.iter().zip(password.bytes());
    String::from_utf8(bytes.map(|(a, b)| a ^ b).collect()).unwrap()
}

async fn is_authorized(node: &Arc<TestNode>, token: &str) -> bool {
    let response = node.call("GET", "sys/mounts", token, "").await;
    assert!(matches!(response.code(), 200 | 403), "{response:?}");
    response.code() == 200
}

#[tokio::test]
async fn shares_alone_replace_a_lost_root_token() {
    let (_, nodes, lost) = Cluster::start(2).await;
    let revoked = request("PUT", "auth/token/revoke-self", &lost, "");
    assert_eq!(nodes[0].send(revoked).await.code(), 204);
    // Through a follower, with the revoked token still in the client's configuration; by both ways
    // that clients know.
    for (old, token) in [(false, lost.as_str()), (false, ""), (true, "")] {
        let caller = ShareHolder {
            node: &nodes[1],
            token,
            shares_suffice: true,
            old,
        };
        let nonce = caller.begin().await;
        for (share, progress) in [(1, 1), (4, 2), (1, 2), (4, 2)] {
            let response = caller.submit(&nonce, share).await;
            assert_eq!(response.code(), 200, "{response:?}");
            let status = caller.call_ok("GET", "attempt", json!({})).await;
            assert_eq!(status["progress"], progress, "after share {share}");
            assert_eq!(
                (&status["required"], &status["complete"]),
                (&json!(3), &json!(false))
            );
            assert_eq!(status["otp"], "", "only who begins it knows the password");
        }
        let key = STANDARD_NO_PAD.encode([2; 33]);
        let body = json!({ "key": key, "nonce": nonce });
        let last = caller.call_ok("PUT", "update", body).await;
        assert_eq!(last["complete"], true);
        let token = decoded(&last["encoded_token"], PASSWORD);
        assert!(token.starts_with("hvs.") && token.len() == 28);
        assert!(is_authorized(&nodes[0], &token).await && is_authorized(&nodes[1], &token).await);
        let status = caller.call_ok("GET", "attempt", json!({})).await;
        assert_eq!(
            (&status["started"], &status["encoded_token"]),
            (&json!(false), &json!(""))
        );
    }
}

#[tokio::test]
async fn wrong_shares_are_distinguished_at_the_threshold_only() {
    let (cluster, nodes, root) = Cluster::start(1).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: false,
    };
    let chosen = caller.call_ok("PUT", "attempt", json!({})).await;
    assert_eq!(
        chosen["otp"].as_str().unwrap().len(),
        28,
        "the server's choice"
    );
    let nonce = chosen["nonce"].as_str().unwrap();
    let right = caller.submit(nonce, 1).await;
    let wrong = caller.submit(nonce, 99).await;
    assert_eq!((right.code(), wrong.code()), (200, 200));
    assert_eq!(cluster.key_checks.load(Ordering::SeqCst), 0);
    let guessed = Instant::now();
    let refused = caller.submit(nonce, 2).await;
    assert_eq!(refused.code(), 400);
    assert!(
        refused
            .error()
            .contains("do not reconstruct the recovery key"),
        "{refused:?}"
    );
    assert_eq!(
        caller.call_ok("GET", "attempt", json!({})).await["progress"],
        0
    );
    // Guessing costs the HSM one call a second.
    let next = past_rate_limit(async || caller.submit(nonce, 1).await).await;
    assert_eq!(next.code(), 200);
    assert!(Instant::now() >= guessed + Duration::from_secs(1));
    assert_eq!(cluster.key_checks.load(Ordering::SeqCst), 1);
    assert_eq!(caller.submit(nonce, 2).await.code(), 200);
    // While the HSM is unavailable, only the last share must be submitted again.
    cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    assert_eq!(caller.submit(nonce, 3).await.code(), 503);
    cluster.hsm_unavailable.store(false, Ordering::SeqCst);
    let last = caller.submit(nonce, 3).await;
    assert_eq!(last.json()["data"]["complete"], true, "{last:?}");
}

#[tokio::test]
async fn what_cannot_be_used_is_refused_with_a_reason() {
    let (_, nodes, root) = Cluster::start(1).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: true,
    };
    let share = hex::encode([1; 33]);
    let none = caller
        .call("PUT", "update", json!({ "key": share, "nonce": "x" }))
        .await;
    assert!(
        none.error().starts_with("no root generation in progress"),
        "{none:?}"
    );
    for (body, why) in [
        (json!({ "otp": "short" }), "OTP string has incorrect length"),
        (json!({ "pgp_key": "x" }), "error decoding given PGP key"),
    ] {
        let response = caller.call("PUT", "attempt", body).await;
        assert_eq!(response.code(), 400);
        assert!(response.error().contains(why), "{response:?}");
    }
    let nonce = caller.begin().await;
    let again = caller.call("PUT", "attempt", json!({})).await;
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
        let response = caller
            .call("PUT", "update", json!({ "key": key, "nonce": nonce }))
            .await;
        assert_eq!(response.code(), 400);
        assert!(response.error().contains(why), "{response:?}");
    }
    assert_eq!(
        caller.call("DELETE", "attempt", json!({})).await.code(),
        204
    );
    assert_eq!(
        caller.call("DELETE", "attempt", json!({})).await.code(),
        204
    );
    assert_eq!(caller.call("DELETE", "update", json!({})).await.code(), 405);
}

#[tokio::test]
async fn unauthenticated_clients_have_no_say_in_the_attempt_of_who_has_a_token() {
    let (_, nodes, root) = Cluster::start(2).await;
    let caller = |token, shares_suffice| ShareHolder {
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
        let response = outside.call(method, action, json!({})).await;
        assert_eq!(response.code(), 403);
        assert!(
            response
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
    assert_eq!(unauthenticated.submit(&ours, 99).await.code(), 403);
    assert_eq!(
        unauthenticated
            .call("DELETE", "attempt", json!({}))
            .await
            .code(),
        403
    );
    assert_eq!(
        unauthenticated
            .call("PUT", "attempt", json!({}))
            .await
            .code(),
        400
    );
    let status = unauthenticated.call_ok("GET", "attempt", json!({})).await;
    assert_eq!(
        (&status["nonce"], &status["progress"]),
        (&json!(ours), &json!(0))
    );
}

#[tokio::test]
async fn an_attempt_ends_when_another_node_leads() {
    let (cluster, nodes, root) = Cluster::start(2).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: false,
    };
    let nonce = caller.begin().await;
    assert_eq!(caller.submit(&nonce, 1).await.code(), 200);
    cluster.set_leader(Some(1));
    assert_eq!(
        caller.call_ok("GET", "attempt", json!({})).await["started"],
        false
    );
    let lost = caller.submit(&nonce, 2).await;
    assert!(
        lost.error()
            .contains("the leader has changed; start it again"),
        "{lost:?}"
    );
}

#[tokio::test]
async fn tokens_are_looked_up_and_revoked() {
    let (cluster, nodes, root) = Cluster::start(2).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: false,
    };
    let mut created = Vec::new();
    for _ in 0..3 {
        let nonce = caller.begin().await;
        for share in [1, 2] {
            caller.submit(&nonce, share).await;
        }
        let last = caller.submit(&nonce, 3).await.json();
        created.push(decoded(&last["data"]["encoded_token"], PASSWORD));
    }
    let call = async |node: usize, method: &str, what: &str, token: &str, body: Value| {
        let path = format!("auth/token/{what}");
        nodes[node]
            .call(method, &path, token, &body.to_string())
            .await
    };
    let of = async |token: &str| {
        let found = call(0, "POST", "lookup", &root, json!({ "token": token }))
            .await
            .json();
        assert_eq!(
            (&found["data"]["id"], &found["data"]["policies"]),
            (&json!(token), &json!(["root"]))
        );
        found["data"]["accessor"].as_str().unwrap().to_owned()
    };
    let (first, second) = (of(&created[0]).await, of(&created[1]).await);
    let listed = call(1, "LIST", "accessors", &root, json!({})).await.json();
    assert_eq!(listed["data"]["keys"].as_array().unwrap().len(), 4);
    let found = call(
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

    // The token's cubbyhole is deleted with it.
    for name in ["a", "b/c"] {
        let put = request(
            "PUT",
            &format!("cubbyhole/{name}"),
            &created[0],
            r#"{"k":"v"}"#,
        );
        assert_eq!(nodes[1].send(put).await.code(), 204);
    }
    let before = cluster.stored().len();
    for (node, what, token, body) in [
        (0, "revoke", root.as_str(), json!({ "token": created[0] })),
        (1, "revoke-accessor", &root, json!({ "accessor": second })),
        (1, "revoke-self", &created[2], json!({})),
        // No such token any more: so it shall be.
        (1, "revoke", &root, json!({ "token": created[0] })),
    ] {
        let response = call(node, "POST", what, token, body).await;
        assert_eq!(response.code(), 204, "{what}: {response:?}");
    }
    // The expiry sweep deletes the rest, and records its progress and the leader's version.
    let core = nodes[0].port().core().unwrap();
    strongroom_api::ExpirySweeper::default()
        .sweep(&core, NOW_MS)
        .await
        .unwrap();
    assert_eq!(cluster.stored().len(), before - 2 * 3 - 2 + 2);
    for token in &created {
        assert!(!is_authorized(&nodes[0], token).await && !is_authorized(&nodes[1], token).await);
    }
    let unknown = call(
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
        ("lookup", json!({ "token": created[0] }), 403, "bad token"),
    ] {
        let response = call(0, "POST", what, &root, body).await;
        assert_eq!(response.code(), code);
        assert!(response.error().contains(why), "{response:?}");
    }
    assert!(is_authorized(&nodes[1], &root).await);
}

#[tokio::test]
async fn the_new_token_can_be_the_only_one() {
    let (_, nodes, root) = Cluster::start(2).await;
    let create = async |token: &str, body: Value| {
        let created = request("PUT", "auth/token/create", token, &body.to_string());
        let created = nodes[0].send(created).await.json();
        created["auth"]["client_token"].as_str().unwrap().to_owned()
    };
    let orphan = create(&root, json!({ "no_parent": true })).await;
    let below = create(&orphan, json!({ "policies": ["default"] })).await;
    let free = create(&root, json!({ "no_parent": true, "policies": ["default"] })).await;
    let caller = ShareHolder {
        node: &nodes[1],
        token: "",
        shares_suffice: true,
        old: false,
    };
    let body = json!({ "otp": PASSWORD, "revoke_others": true });
    let begun = caller.call_ok("PUT", "attempt", body).await;
    assert_eq!(begun["revoke_others"], true);
    let nonce = begun["nonce"].as_str().unwrap();
    for share in [1, 2] {
        caller.submit(nonce, share).await;
    }
    assert!(
        is_authorized(&nodes[1], &orphan).await,
        "not before there is the new one"
    );
    let last = caller.submit(nonce, 3).await.json();
    let token = decoded(&last["data"]["encoded_token"], PASSWORD);
    assert!(is_authorized(&nodes[0], &token).await && is_authorized(&nodes[1], &token).await);
    for node in &nodes {
        assert!(!is_authorized(node, &root).await && !is_authorized(node, &orphan).await);
        for (token, code) in [(&below, 403), (&free, 200)] {
            let inspect = request("GET", "auth/token/lookup-self", token, "");
            assert_eq!(node.send(inspect).await.code(), code);
        }
    }
}

#[tokio::test]
async fn the_new_token_can_come_under_a_pgp_key() {
    let (_, nodes, root) = Cluster::start(1).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        old: true,
    };
    let key = include_str!("../vectors/pgp/curve25519.txt");
    let begun = caller
        .call_ok("PUT", "attempt", json!({ "pgp_key": key }))
        .await;
    let owner = "9683191fcd8b0fa54503a4cb41e449987b79eb9b";
    assert_eq!(
        (&begun["pgp_fingerprint"], &begun["otp"]),
        (&json!(owner), &json!(""))
    );
    let nonce = begun["nonce"].as_str().unwrap();
    for share in [1, 2] {
        caller.submit(nonce, share).await;
    }
    let last = caller.submit(nonce, 3).await.json();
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
        let response = nodes[0].call("PUT", "sys/decode-token", "", &body).await;
        match want {
            Ok(token) => assert_eq!(response.json()["data"]["token"], token),
            Err(why) => assert!(response.error().contains(why), "{response:?}"),
        }
    }
}
