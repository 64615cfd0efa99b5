//! Rekeying: which shares are valid at each step, authorization, and faults.

use std::sync::{Arc, atomic::Ordering};

use serde_json::{Value, json};
use strongroom_api::{HttpSettings, Service, UnauthenticatedShareAccess};

use crate::support::{
    Cluster, Fault, TestNode, TestResponse, request, settings, wait::past_rate_limit,
};

const PGP_KEY: &str = include_str!("../vectors/pgp/curve25519.txt");
const PGP_FINGERPRINT: &str = "9683191fcd8b0fa54503a4cb41e449987b79eb9b";

/// A caller at one node, by the newer paths or the older ones.
#[derive(Clone, Copy)]
struct ShareHolder<'a> {
    node: &'a Arc<TestNode>,
    token: &'a str,
    shares_suffice: bool,
    at: &'static str,
}

impl ShareHolder<'_> {
    async fn call(&self, method: &str, action: &str, body: Value) -> TestResponse {
        let settings = HttpSettings {
            shares_suffice: UnauthenticatedShareAccess {
                for_root_token: false,
                for_rekey: self.shares_suffice,
            },
            ..settings()
        };
        let service = Service::client_api(self.node.port(), settings);
        let path = format!("sys/{}/{action}", self.at);
        let body = if method == "PUT" || body.get("nonce").is_some() {
            body.to_string()
        } else {
            String::new()
        };
        TestResponse::fetch(&service, request(method, &path, self.token, &body)).await
    }

    async fn call_ok(&self, method: &str, action: &str, body: Value) -> Value {
        let response = self.call(method, action, body).await;
        assert_eq!(response.code(), 200, "{response:?}");
        let json = response.json();
        let is_old = self.at.starts_with("rekey");
        assert_eq!(json.get("data").is_none(), is_old, "{json}");
        json.get("data").cloned().unwrap_or(json)
    }

    async fn begin(&self, body: Value) -> String {
        let begun = self.call_ok("PUT", "init", body).await;
        assert_eq!(begun["started"], true);
        begun["nonce"].as_str().unwrap().to_owned()
    }

    /// Submits the shares in order, and returns the last response.
    async fn submit(&self, action: &str, nonce: &str, shares: &[String]) -> TestResponse {
        let mut last = None;
        for share in shares {
            let body = json!({ "key": share, "nonce": nonce });
            // After wrong shares, none are accepted for a second.
            let send = async || self.call("PUT", action, body.clone()).await;
            last = Some(past_rate_limit(send).await);
        }
        last.unwrap()
    }

    /// Whether a set of shares is the cluster's, by an attempt of its own.
    async fn is_valid(&self, shares: &[String]) -> bool {
        self.call("DELETE", "init", json!({})).await;
        let params =
            json!({ "secret_shares": 2, "secret_threshold": 2, "require_verification": true });
        let nonce = self.begin(params).await;
        let last = self.submit("update", &nonce, shares).await;
        self.call("DELETE", "init", json!({})).await;
        last.code() == 200
    }
}

fn shares(response: &TestResponse) -> Vec<String> {
    let json = response.json();
    let fields = json.get("data").unwrap_or(&json);
    assert_eq!(fields["complete"], true, "{json}");
    let keys = fields["keys"].as_array().unwrap().iter();
    keys.map(|key| key.as_str().unwrap().to_owned()).collect()
}

/// The first set.
fn old() -> Vec<String> {
    [1, 4, 2].map(|of: u8| hex::encode([of; 33])).to_vec()
}

#[tokio::test]
async fn new_shares_take_the_place_of_the_old_ones() {
    let (_, nodes, root) = Cluster::start(2).await;
    let mut valid = old();
    // Through a follower, with and without a token, by both ages of paths.
    for (at, token, shares_suffice) in [
        ("rotate/recovery", root.as_str(), false),
        ("rekey-recovery-key", "", true),
    ] {
        let caller = ShareHolder {
            node: &nodes[1],
            token,
            shares_suffice,
            at,
        };
        let none = caller.call_ok("GET", "init", json!({})).await;
        assert_eq!(
            (&none["started"], &none["required"]),
            (&json!(false), &json!(valid.len()))
        );
        let nonce = caller
            .begin(json!({ "secret_shares": 3, "secret_threshold": 2 }))
            .await;
        let again = caller
            .call(
                "PUT",
                "init",
                json!({ "secret_shares": 1, "secret_threshold": 1 }),
            )
            .await;
        assert!(again.error().ends_with("already in progress"), "{again:?}");
        let last = caller.submit("update", &nonce, &valid).await;
        let new = shares(&last);
        assert_eq!(new.len(), 3);
        assert_eq!(
            caller.call_ok("GET", "init", json!({})).await["required"],
            2
        );
        assert!(!caller.is_valid(&valid[..2]).await, "the old ones are void");
        assert!(caller.is_valid(&new[1..]).await);
        valid = new[..2].to_vec();
    }
}

#[tokio::test]
async fn a_cancellation_with_a_nonce_affects_only_that_attempt() {
    let (_, nodes, _) = Cluster::start(2).await;
    let caller = ShareHolder {
        node: &nodes[1],
        token: "",
        shares_suffice: true,
        at: "rekey-recovery-key",
    };
    let params = json!({ "secret_shares": 3, "secret_threshold": 2 });
    let nonce = caller.begin(params).await;
    for (given, code, is_started) in [("another", 400, true), (&nonce, 204, false)] {
        let response = caller.call("DELETE", "init", json!({ "nonce": given }));
        assert_eq!(response.await.code(), code);
        let status = caller.call_ok("GET", "init", json!({})).await;
        assert_eq!(status["started"], is_started);
    }
}

#[tokio::test]
async fn old_shares_are_valid_until_new_ones_have_come_back() {
    let (cluster, nodes, root) = Cluster::start(1).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        at: "rotate/recovery",
    };
    let early = caller.call("GET", "verify", json!({})).await;
    assert!(
        early.error().starts_with("no rotation configuration found"),
        "{early:?}"
    );
    let params = json!({ "secret_shares": 2, "secret_threshold": 2, "require_verification": true });
    let nonce = caller.begin(params.clone()).await;
    let applied = cluster.applied();
    let new = shares(&caller.submit("update", &nonce, &old()).await);
    assert_eq!(cluster.applied(), applied, "nothing is stored yet");
    let call_ok = caller.submit("update", &nonce, &old()[..1]).await;
    assert!(
        call_ok.error().contains("waits for verification"),
        "{call_ok:?}"
    );

    let status = caller.call_ok("GET", "verify", json!({})).await;
    let first = status["nonce"].as_str().unwrap().to_owned();
    assert_eq!(
        (&status["started"], &status["t"]),
        (&json!(true), &json!(2))
    );
    assert_eq!(
        caller.call_ok("GET", "init", json!({})).await["verification_nonce"],
        first
    );
    let other = caller.submit("verify", &nonce, &new[..1]).await;
    assert!(
        other.error().contains("incorrect nonce supplied"),
        "{other:?}"
    );
    // One that is wrong shows with the last one, and all must be given again.
    let mixed = [new[0].clone(), old()[0].clone()];
    let refused = caller.submit("verify", &first, &mixed).await;
    assert!(
        refused.error().contains("do not reconstruct the new key"),
        "{refused:?}"
    );
    let second = caller.call_ok("GET", "verify", json!({})).await["nonce"].clone();
    assert_ne!(second, first);
    let third = caller.call_ok("DELETE", "verify", json!({})).await["nonce"].clone();
    assert_ne!(third, second);
    let third = third.as_str().unwrap();
    assert_eq!(caller.submit("verify", third, &new[..1]).await.code(), 200);
    // While the HSM is unavailable, only the last share must be submitted again.
    cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    assert_eq!(caller.submit("verify", third, &new[1..]).await.code(), 503);
    cluster.hsm_unavailable.store(false, Ordering::SeqCst);
    assert_eq!(cluster.applied(), applied);
    let last = caller.submit("verify", third, &new[1..]).await;
    assert_eq!(last.json()["data"]["complete"], true, "{last:?}");
    assert_eq!(cluster.applied(), applied + 1, "one command");
    assert!(caller.is_valid(&new).await);

    // Canceled, the new ones are worth nothing.
    let nonce = caller.begin(params).await;
    let newer = shares(&caller.submit("update", &nonce, &new).await);
    assert_eq!(caller.call("DELETE", "init", json!({})).await.code(), 204);
    assert!(!caller.is_valid(&newer).await && caller.is_valid(&new).await);
}

#[tokio::test]
async fn another_leader_knows_of_nothing_and_the_old_shares_stay() {
    let (cluster, nodes, root) = Cluster::start(2).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        at: "rotate/recovery",
    };
    let params = json!({ "secret_shares": 2, "secret_threshold": 2, "require_verification": true });
    let nonce = caller.begin(params.clone()).await;
    let last = caller.submit("update", &nonce, &old()).await;
    let verification = last.json()["data"]["verification_nonce"].clone();
    cluster.set_leader(Some(1));
    for (action, nonce) in [
        ("update", nonce.as_str()),
        ("verify", verification.as_str().unwrap()),
    ] {
        let lost = caller.submit(action, nonce, &shares(&last)[..1]).await;
        assert_eq!(lost.code(), 400);
        assert!(lost.error().contains("the leader has changed"), "{lost:?}");
    }
    assert!(caller.is_valid(&old()).await);

    // The write that would make new ones valid is lost: the same shares are enough.
    let plain = json!({ "secret_shares": 2, "secret_threshold": 2 });
    let nonce = caller.begin(plain).await;
    caller.submit("update", &nonce, &old()[..2]).await;
    cluster.fail_next_commits(&[Fault::Busy]);
    assert!(caller.submit("update", &nonce, &old()[2..]).await.code() >= 500);
    let new = shares(&caller.submit("update", &nonce, &old()[2..]).await);
    assert!(caller.is_valid(&new).await);
}

#[tokio::test]
async fn each_share_for_its_owner() {
    let (_, nodes, root) = Cluster::start(1).await;
    let caller = ShareHolder {
        node: &nodes[0],
        token: &root,
        shares_suffice: false,
        at: "rotate/recovery",
    };
    for (body, why) in [
        (json!({}), "shares must be at least one"),
        (
            json!({ "secret_shares": 3, "secret_threshold": 1 }),
            "greater than one for multiple shares",
        ),
        (
            json!({ "secret_shares": 2, "secret_threshold": 2, "pgp_keys": [PGP_KEY] }),
            "number of PGP keys",
        ),
        (
            json!({ "secret_shares": 1, "secret_threshold": 1, "pgp_keys": ["keybase:x"] }),
            "Keybase names",
        ),
        (
            json!({ "secret_shares": 1, "secret_threshold": 1, "backup": true }),
            "needs pgp_keys",
        ),
    ] {
        let refused = caller.call("PUT", "init", body).await;
        assert_eq!(refused.code(), 400);
        assert!(refused.error().contains(why), "{refused:?}");
    }
    let none = caller.call("GET", "backup", json!({})).await;
    assert_eq!(
        (none.code(), none.error().as_str()),
        (400, "no backed-up keys found")
    );
    let nonce = caller
        .begin(json!({ "secret_shares": 2, "secret_threshold": 2, "pgp_keys": [PGP_KEY, PGP_KEY], "backup": true }))
        .await;
    let last = caller.submit("update", &nonce, &old()).await;
    let new = shares(&last);
    assert_eq!(
        last.json()["data"]["pgp_fingerprints"],
        json!([PGP_FINGERPRINT, PGP_FINGERPRINT])
    );
    assert!(
        new.iter().all(|share| share.len() > 300),
        "they are messages"
    );
    let kept = caller.call("GET", "backup", json!({})).await.json();
    assert_eq!(kept["data"]["keys"], json!({ PGP_FINGERPRINT: new }));
    assert_eq!(
        (&kept["nonce"], &kept["keys"]),
        (&json!(nonce), &kept["data"]["keys"])
    );
    assert_eq!(caller.call("DELETE", "backup", json!({})).await.code(), 204);
    assert_eq!(caller.call("GET", "backup", json!({})).await.code(), 400);
}

#[tokio::test]
async fn rekey_requires_authorization() {
    let (cluster, nodes, root) = Cluster::start(2).await;
    let by = |token, shares_suffice| ShareHolder {
        node: &nodes[1],
        token,
        shares_suffice,
        at: "rotate/recovery",
    };
    let rules = json!({ "policy": r#"path "sys/rotate/recovery/*" { capabilities = ["read", "update"] }"# });
    let policy = request("PUT", "sys/policies/acl/keeper", &root, &rules.to_string());
    assert_eq!(nodes[0].send(policy).await.code(), 204);
    let mut tokens = Vec::new();
    for policy in ["keeper", "default"] {
        let body = json!({ "policies": [policy] }).to_string();
        let created = nodes[0]
            .call("PUT", "auth/token/create", &root, &body)
            .await;
        tokens.push(
            created.json()["auth"]["client_token"]
                .as_str()
                .unwrap()
                .to_owned(),
        );
    }
    let params = json!({ "secret_shares": 1, "secret_threshold": 1 });
    for (token, shares_suffice, code) in [
        (tokens[0].as_str(), false, 200),
        (&tokens[1], false, 403),
        ("", false, 403),
        // Begun with a token.
        ("", true, 400),
    ] {
        let response = by(token, shares_suffice)
            .call("PUT", "init", params.clone())
            .await;
        assert_eq!(response.code(), code, "{response:?}");
        if code == 403 {
            assert!(
                response
                    .error()
                    .contains("disable_unauthed_rekey_endpoints"),
                "{response:?}"
            );
        }
    }
    let unauthenticated = by("", true);
    assert_eq!(
        unauthenticated
            .call("DELETE", "init", json!({}))
            .await
            .code(),
        403
    );
    assert_eq!(
        by(&tokens[0], false)
            .call("DELETE", "init", json!({}))
            .await
            .code(),
        403,
        "no capability"
    );
    assert_eq!(
        by(&root, false)
            .call("DELETE", "init", json!({}))
            .await
            .code(),
        204
    );
    // One share is the key itself.
    let nonce = unauthenticated.begin(params).await;
    let new = shares(&unauthenticated.submit("update", &nonce, &old()).await);
    assert_eq!(new[0].len(), 64);
    assert_eq!(cluster.key_checks.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn an_hsm_has_no_shares_of_the_root_key() {
    let (cluster, nodes, root) = Cluster::start(1).await;
    for at in ["rotate/root", "rekey"] {
        let caller = ShareHolder {
            node: &nodes[0],
            token: &root,
            shares_suffice: false,
            at,
        };
        for (field, value) in [
            ("pgp_keys", json!([PGP_KEY])),
            ("backup", json!(true)),
            ("require_verification", json!(true)),
        ] {
            let refused = caller.call("PUT", "init", json!({ field: value })).await;
            assert!(refused.error().contains("not supported"), "{refused:?}");
        }
        let nonce = caller
            .begin(json!({ "secret_shares": 5, "secret_threshold": 3 }))
            .await;
        let new = shares(&caller.submit("update", &nonce, &old()).await);
        assert!(new.is_empty());
        assert_eq!(
            caller.call_ok("GET", "init", json!({})).await["started"],
            false
        );
    }
    let direct = request("PUT", "sys/rotate/root", &root, "{}");
    assert_eq!(nodes[0].send(direct).await.code(), 204);
    let changes = cluster.changes.lock().unwrap();
    assert_eq!(*changes, ["n0: new root key"; 3]);
}

#[tokio::test]
async fn the_first_shares_take_nobody_elses() {
    let (cluster, nodes, root) = Cluster::start(1).await;
    cluster.clear_recovery_shares();
    let by = |token, at| ShareHolder {
        node: &nodes[0],
        token,
        shares_suffice: true,
        at,
    };
    let params = json!({ "secret_shares": 2, "secret_threshold": 2 });
    for at in ["rotate/recovery", "rotate/root"] {
        let refused = by("", at).call("PUT", "init", params.clone()).await;
        assert!(
            refused.error().contains("no recovery shares yet"),
            "{refused:?}"
        );
    }
    let caller = by(&root, "rotate/recovery");
    let new = shares(&caller.call("PUT", "init", params).await);
    assert_eq!(new.len(), 2);
    assert!(caller.is_valid(&new).await);
}

#[tokio::test]
async fn a_node_says_whether_it_could_unseal_again() {
    let (cluster, nodes, _) = Cluster::start(1).await;
    let call = async |path: &str| nodes[0].call("GET", path, "", "").await;
    for (is_unavailable, code) in [(false, 200), (true, 599)] {
        cluster
            .hsm_unavailable
            .store(is_unavailable, Ordering::SeqCst);
        let status = call("sys/seal-backend-status").await.json();
        assert_eq!(
            (&status["could_unseal"], &status["healthy"]),
            (&json!(!is_unavailable), &json!(!is_unavailable))
        );
        assert_eq!(status["backends"][0]["healthy"], !is_unavailable);
        assert_eq!(status["unhealthy_since"].is_string(), is_unavailable);
        assert_eq!(status["warnings"].is_array(), is_unavailable);
        assert_eq!(call("sys/health?sealunhealthycode=599").await.code(), code);
        assert_eq!(call("sys/health").await.code(), 200);
    }
    assert_eq!(call("sys/health?sealunhealthycode=x").await.code(), 400);
}
