//! Capabilities and lifetimes of tokens. A change applies on every node once it is acknowledged.

use serde_json::{Value, json};

use crate::support::{
    Fault,
    lab::{Lab, issued_token, policy_body},
};

const READ: &str = "GET kv/a";

#[tokio::test]
async fn who_may_make_tokens_may_not_choose_a_role_in_the_body() {
    let lab = Lab::new(1).await;
    let maker = policy_body("auth/token/create", &["update"]);
    lab.set("sys/policies/acl/maker", maker).await;
    let strong = json!({ "allowed_policies": "all" });
    lab.set("auth/token/roles/strong", strong).await;
    let maker = lab.token(json!({ "policies": "maker" })).await;
    for (path, code) in [("create", 200), ("create/strong", 403)] {
        let request_line = format!("POST auth/token/{path}");
        let asked = json!({ "role_name": "strong" });
        let created = lab.call(0, &request_line, &maker, asked).await;
        assert_eq!(created.code(), code, "{path}: {created:?}");
        if code == 200 {
            let policies = &created.json()["auth"]["policies"];
            assert_eq!(*policies, json!(["default", "maker"]));
        }
    }
}

#[tokio::test]
async fn who_may_change_some_names_may_not_choose_others_by_their_id() {
    let lab = Lab::new(1).await;
    let some = policy_body("identity/+/name/dev-*", &["create", "update"]);
    lab.set("sys/policies/acl/some", some).await;
    let token = lab.token(json!({ "policies": "some" })).await;
    for kind in ["entity", "group"] {
        let params = json!({ "name": "admins", "policies": "all" });
        let created = lab.set(&format!("identity/{kind}"), params).await;
        let id = &created["data"]["id"];
        let request_line = format!("POST identity/{kind}/name/dev-1");
        let mine = json!({ "id": id, "policies": "kv" });
        assert_eq!(lab.call(0, &request_line, &token, mine).await.code(), 200);
        let request_line = format!("GET identity/{kind}/name/admins");
        let admins = lab.as_root(0, &request_line).await;
        assert_eq!(admins.json()["data"]["policies"], json!(["all"]), "{kind}");
    }
}

/// A revocation or change of a token, or of what it depends on, applies on nodes that have cached
/// it.
#[tokio::test]
async fn what_ends_a_token_ends_it_everywhere_at_once() {
    for (end, body) in [
        ("POST auth/token/revoke", "parent"),
        ("POST auth/token/revoke-orphan", "child"),
        ("POST auth/token/revoke-accessor", "accessor"),
        ("POST sys/leases/revoke-prefix/auth/token/create", ""),
        ("DELETE sys/policies/acl/kv", ""),
        ("POST sys/policies/acl/kv", "policy"),
        ("POST sys/policies/acl/deny", "deny"),
        ("time", ""),
        ("renewal", ""),
    ] {
        for kind in ["service", "batch"] {
            let lab = Lab::new(3).await;
            let policies = json!(["all", "kv", "deny"]);
            let parent = json!({ "policies": policies, "ttl": "1h" });
            let parent = lab.set("auth/token/create", parent).await;
            let accessor = &parent["auth"]["accessor"];
            let parent = issued_token(&parent);
            let params = json!({ "policies": ["kv", "deny"], "type": kind });
            let child = lab.call(0, "POST auth/token/create", &parent, params).await;
            let child = issued_token(&child.json());
            assert_eq!(lab.codes(READ, &child).await, [200; 3]);
            for follower in [1, 2] {
                lab.cluster.fall_behind(follower);
            }
            let body = match body {
                "parent" => json!({ "token": parent }),
                "child" if kind == "service" => json!({ "token": child }),
                "child" => continue,
                "accessor" => json!({ "accessor": accessor }),
                "policy" => policy_body("kv/b", &["read"]),
                "deny" => policy_body("kv/*", &["deny"]),
                _ => Value::Null,
            };
            match end {
                "time" => lab.cluster.advance_secs(3600),
                "renewal" => {
                    let short = json!({ "increment": "1m" });
                    let request_line = "POST auth/token/renew-self";
                    let renewed = lab.call(1, request_line, &parent, short).await;
                    assert_eq!(renewed.code(), 200, "{renewed:?}");
                    assert_eq!(lab.codes(READ, &child).await, [200; 3]);
                    lab.cluster.advance_secs(60);
                }
                end => {
                    let ended = lab.call(1, end, &lab.root, body).await;
                    assert!(ended.status.is_success(), "{end}: {ended:?}");
                }
            }
            let wrapped = lab.wrapped(2, READ, &child).await;
            assert_eq!(wrapped.unwrap_err().code(), 403, "{end} {kind}");
            assert_eq!(lab.codes(READ, &child).await, [403; 3], "{end} {kind}");
        }
    }
}

#[tokio::test]
async fn tokens_of_a_disabled_entity_are_denied_and_can_be_revoked() {
    let lab = Lab::new(2).await;
    lab.role(json!({ "token_policies": "kv" })).await;
    let login = lab.log_in(1).await.json();
    let token = issued_token(&login);
    assert_eq!(lab.codes(READ, &token).await, [200; 2]);
    let entity = login["auth"]["entity_id"].as_str().unwrap();
    let entity = format!("identity/entity/id/{entity}");
    lab.set(&entity, json!({ "disabled": true })).await;
    assert_eq!(lab.codes(READ, &token).await, [403; 2]);
    assert_eq!(lab.log_in(0).await.code(), 403);
    let accessor = json!({ "accessor": login["auth"]["accessor"] });
    lab.set("auth/token/revoke-accessor", accessor).await;
    lab.set(&entity, json!({ "disabled": false })).await;
    assert_eq!(lab.codes(READ, &token).await, [403; 2]);
    // A deleted entity is no longer resolved.
    let token = issued_token(&lab.log_in(0).await.json());
    let request_line = format!("DELETE {entity}");
    assert_eq!(lab.as_root(1, &request_line).await.code(), 204);
    assert_eq!(lab.codes(READ, &token).await, [403; 2]);
}

#[tokio::test]
async fn a_group_that_an_entity_leaves_by_a_token_role_counts_for_none_of_its_tokens() {
    const KEY: &str = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA0EISPN21A74KNxRWKPJVAq7NbLPcQDytQYaTVwx4Fsc=\n-----END PUBLIC KEY-----";
    // Of `a` for `a`, in group `g`, until the year 2286.
    const JWT: &str = "eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJhIiwiYXVkIjoiYSIsImdyb3VwcyI6WyJnIl0sIm5iZiI6MSwiaWF0IjoxLCJleHAiOjk5OTk5OTk5OTl9.\
        qE9_5eHwctrFpT2trxI0XJail8Wm5X-Jk_oIaN_wjDqvlKRSvbGsslVGHyVQ_dajyDUGPsG3H6iI8iFFBfDeCw";
    let lab = Lab::new(2).await;
    lab.set("sys/auth/jwt", json!({ "type": "jwt" })).await;
    let config = json!({ "jwt_validation_pubkeys": [KEY], "jwt_supported_algs": ["EdDSA"] });
    lab.set("auth/jwt/config", config).await;
    let role = json!({ "role_type": "jwt", "user_claim": "sub", "groups_claim": "groups", "bound_audiences": "a" });
    lab.set("auth/jwt/role/r", role).await;
    let methods = lab.as_root(0, "GET sys/auth").await;
    let alias = |name: &str, method: &str, of: &Value| {
        let accessor = &methods.json()["data"][method]["accessor"];
        json!({ "name": name, "mount_accessor": accessor, "canonical_id": of })
    };
    let group = json!({ "type": "external", "policies": "kv" });
    let group = lab.set("identity/group", group).await;
    let named = alias("g", "jwt/", &group["data"]["id"]);
    let named = lab.set("identity/group-alias", named).await;
    let login = json!({ "role": "r", "jwt": JWT });
    let login = lab.set("auth/jwt/login", login).await;
    let other = alias("other", "token/", &login["auth"]["entity_id"]);
    lab.set("identity/entity-alias", other).await;
    let role = json!({ "allowed_entity_aliases": "other" });
    lab.set("auth/token/roles/r", role).await;
    let id = named["data"]["id"].as_str().unwrap();
    let unnamed = format!("DELETE identity/group-alias/id/{id}");
    let unnamed = lab.as_root(0, &unnamed).await;
    assert_eq!(unnamed.code(), 204);

    // Members stay until their next login.
    assert_eq!(lab.codes("GET kv/a", &issued_token(&login)).await, [200; 2]);
    let params = json!({ "entity_alias": "other", "policies": "default" });
    lab.set("auth/token/create/r", params).await;
    assert_eq!(lab.codes("GET kv/a", &issued_token(&login)).await, [403; 2]);
}

#[tokio::test]
async fn a_login_that_is_in_flight_does_not_outlive_its_method() {
    for node in [0, 1] {
        let lab = Lab::new(2).await;
        lab.role(json!({ "token_policies": "kv" })).await;
        // It comes when the method's tokens have been ended, and before the role is gone.
        lab.cluster
            .fail_next_commits(&[Fault::Held, Fault::None, Fault::Held]);
        let login = async {
            let login = lab.log_in(node).await;
            lab.cluster.resume_commit.notify_one();
            login
        };
        let disable = async {
            lab.cluster.held.notified().await;
            let held = async {
                lab.cluster.held.notified().await;
                lab.cluster.resume_commit.notify_one();
            };
            let disabled = lab.as_root(0, "DELETE sys/auth/approle");
            let (disabled, ()) = tokio::join!(disabled, held);
            assert_eq!(disabled.code(), 204);
        };
        let (login, ()) = tokio::join!(login, disable);
        assert!(login.status.is_client_error(), "{login:?}");
        assert_eq!(lab.stored("sys/token/id/"), [""; 0]);
    }
}

/// The request that takes the token's last use gets its usual response.
#[tokio::test]
async fn a_token_for_some_uses_is_good_for_so_many_requests_of_any_kind() {
    for node in [0, 1] {
        for (request_line, body, code) in [
            (READ, Value::Null, 200),
            ("GET kv/none", Value::Null, 404),
            ("GET nowhere/a", Value::Null, 404),
            ("LIST kv", Value::Null, 200),
            ("PUT kv/b", json!({ "v": 2 }), 204),
            ("PUT kv/b", json!({}), 400),
            ("POST sys/mounts/new", json!({ "type": "kv" }), 204),
            ("POST sys/policies/acl/kv", json!({}), 400),
            (
                "POST sys/wrapping/unwrap",
                json!({ "token": "wrapping" }),
                200,
            ),
            ("GET auth/token/lookup-self", Value::Null, 200),
            ("POST auth/token/renew-self", json!({}), 200),
            ("POST auth/token/revoke-self", json!({}), 204),
            ("GET sys/storage/raft/snapshot", Value::Null, 200),
            ("GET secret/denied", Value::Null, 403),
        ] {
            let lab = Lab::new(2).await;
            let deny = policy_body("secret/*", &["deny"]);
            lab.set("sys/policies/acl/deny", deny).await;
            let params = json!({ "policies": ["all", "deny"], "num_uses": 1, "ttl": "1h" });
            let token = lab.token(params).await;
            let mut body = body.clone();
            if body["token"] == "wrapping" {
                body["token"] = lab.wrapped(0, READ, &lab.root).await.unwrap().into();
            }
            let response = lab.call(node, request_line, &token, body).await;
            assert_eq!(
                response.code(),
                code,
                "{request_line} at {node}: {response:?}"
            );
            assert_eq!(
                lab.codes(READ, &token).await,
                [403; 2],
                "{request_line} at {node}"
            );
        }
    }
}

#[tokio::test]
async fn a_renewal_neither_gives_nor_takes_uses() {
    let lab = Lab::new(2).await;
    let params = json!({ "policies": "all", "num_uses": 4, "ttl": "1m" });
    let token = lab.token(params).await;
    let longer = json!({ "increment": "1h" });
    for node in [0, 1] {
        let request_line = "POST auth/token/renew-self";
        let renewed = lab.call(node, request_line, &token, longer.clone()).await;
        assert_eq!(renewed.code(), 200, "{renewed:?}");
    }
    lab.cluster.advance_secs(100);
    let codes = [lab.codes(READ, &token).await, lab.codes(READ, &token).await];
    assert_eq!(codes, [[200; 2], [403; 2]]);
}

#[tokio::test]
async fn batch_tokens_have_no_uses_to_count() {
    let lab = Lab::new(1).await;
    let few = json!({ "token_num_uses": 3, "orphan": true });
    lab.set("auth/token/roles/few", few).await;
    let params = json!({ "type": "batch", "policies": "kv" });
    let created = lab
        .call(0, "POST auth/token/create/few", &lab.root, params)
        .await;
    assert_eq!(created.code(), 400, "{created:?}");
}

#[tokio::test]
async fn what_tokens_cannot_be() {
    let lab = Lab::new(1).await;
    let long = "x".repeat(20_000);
    for wanted in [
        json!({ "type": "service", "policies": "response-wrapping" }),
        json!({ "type": "batch", "policies": "response-wrapping" }),
        json!({ "type": "batch", "policies": "kv", "meta": { "a": long } }),
    ] {
        let created = lab
            .call(0, "POST auth/token/create", &lab.root, wanted)
            .await;
        assert_eq!(created.code(), 400, "{created:?}");
    }
    lab.role(json!({ "token_policies": "response-wrapping" }))
        .await;
    assert_eq!(lab.log_in(0).await.code(), 400);
    let mine = json!({ "policies": "kv", "id": "mine" });
    assert_eq!(lab.token(mine.clone()).await, "mine");
    for end in [false, true] {
        if end {
            lab.set("auth/token/revoke", json!({ "token": "mine" }))
                .await;
        }
        // No other token inherits its data.
        let again = lab.call(0, "POST auth/token/create", &lab.root, mine.clone());
        assert_eq!(again.await.code(), 400);
    }
    lab.sweep().await;
    assert_eq!(lab.token(mine).await, "mine");
}

/// The body of a request with a token that is no longer valid is not read.
#[tokio::test]
async fn a_batch_token_counts_as_unauthenticated_when_its_time_is_over() {
    let lab = Lab::new(1).await;
    let params = json!({ "policies": "kv", "type": "batch", "ttl": "1m" });
    let token = lab.token(params).await;
    let large = || json!({ "v": "x".repeat(70_000) });
    for (passes, code) in [(0, 413), (60, 403)] {
        lab.cluster.advance_secs(passes);
        let response = lab.call(0, "PUT kv/b", &token, large()).await;
        assert_eq!(response.code(), code, "{response:?}");
    }
}

#[tokio::test]
async fn only_living_tokens_leave_traces() {
    let lab = Lab::new(2).await;
    let policies = json!({ "policies": "all", "ttl": "1h" });
    let parent = lab.token(policies.clone()).await;
    for kind in ["service", "batch", "service"] {
        let params = json!({ "type": kind, "policies": "all" });
        let child = lab.call(1, "POST auth/token/create", &parent, params).await;
        let child = issued_token(&child.json());
        let secret = json!({ "v": 1 });
        lab.call(0, "PUT cubbyhole/a", &child, secret).await;
    }
    // Each time into another bucket.
    for _ in 0..5 {
        lab.cluster.advance_secs(60);
        let renewed = lab.call(0, "POST auth/token/renew-self", &parent, json!({}));
        assert_eq!(renewed.await.code(), 200);
    }
    assert_eq!(lab.stored("sys/expiry/").len(), 3);
    lab.set("auth/token/revoke", json!({ "token": parent }))
        .await;
    lab.sweep().await;
    let folders = ["sys/expiry/", "sys/lease/", "sys/token/"];
    let left: Vec<_> = folders
        .iter()
        .flat_map(|folder| lab.stored(folder))
        .collect();
    // Of the root token: itself, its accessor, and that it had children.
    assert_eq!(left.len(), 3, "{left:?}");
    let secrets = lab.stored("logical/").into_iter();
    assert_eq!(secrets.filter(|name| name.ends_with("/a")).count(), 1);
}

/// One write revokes a token and its descendants. Any leader then deletes their data in steps.
#[tokio::test]
async fn a_revocation_that_is_cut_off_is_finished_by_the_next_leader() {
    let lab = Lab::new(2).await;
    let parent = lab.token(json!({ "policies": "all" })).await;
    let make = async |above: &str| {
        let created = lab.call(0, "POST auth/token/create", above, json!({}));
        issued_token(&created.await.json())
    };
    let mut below = Vec::new();
    for _ in 0..120 {
        below.push(make(&parent).await);
    }
    below.push(make(&below[0]).await);
    below.push(make(&below[120]).await);
    let before = lab.cluster.applied();
    lab.set("auth/token/revoke", json!({ "token": parent }))
        .await;
    assert_eq!(lab.cluster.applied(), before + 1);
    for token in [&below[0], &below[119], &below[121]] {
        assert_eq!(lab.codes(READ, token).await, [403; 2]);
    }
    lab.cluster
        .fail_next_commits(&[Fault::None, Fault::None, Fault::NotLeader]);
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let mut sweeper = strongroom_api::ExpirySweeper::default();
    let is_partitioned = sweeper.sweep(&core, lab.cluster.now_ms()).await;
    assert!(is_partitioned.is_err());
    assert!(!lab.stored("sys/token/id/").is_empty());
    lab.cluster.set_leader(Some(1));
    lab.sweep().await;
    for folder in ["sys/token/id/", "sys/token/child/", "sys/token/ended/"] {
        assert_eq!(lab.stored(folder), [""; 0], "{folder}");
    }
}

#[tokio::test]
async fn a_new_leader_continues_where_the_last_one_was() {
    let lab = Lab::new(2).await;
    for ttl in [10, 100, 1000, 3_000_000] {
        lab.token(json!({ "policies": "kv", "ttl": ttl })).await;
    }
    let living = || lab.stored("sys/token/id/").len();
    lab.sweep().await;
    assert_eq!(living(), 4);
    for (passes, leader, left) in [(50, 0, 3), (100, 1, 2), (1000, 0, 1)] {
        lab.cluster.advance_secs(passes);
        lab.cluster.set_leader(Some(leader));
        lab.sweep().await;
        assert_eq!(living(), left);
    }
    // A temporarily wrong clock does not prevent later cleanup.
    lab.cluster.advance_secs(10_000);
    lab.sweep().await;
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let wrong = lab.cluster.now_ms() + 10_000_000;
    let mut sweeper = strongroom_api::ExpirySweeper::default();
    sweeper.sweep(&core, wrong).await.unwrap();
    let params = json!({ "policies": "kv", "ttl": 10 });
    lab.token(params).await;
    lab.cluster.advance_secs(20);
    sweeper.sweep(&core, lab.cluster.now_ms()).await.unwrap();
    assert_eq!(living(), 1);
}

/// However long nothing has ended.
#[tokio::test]
async fn a_new_leader_does_not_look_at_every_moment_since_the_first() {
    let lab = Lab::new(2).await;
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let mut sweeper = strongroom_api::ExpirySweeper::default();
    for _ in 0..100 {
        sweeper.sweep(&core, lab.cluster.now_ms()).await.unwrap();
        lab.cluster.advance_secs(600);
    }
    let walks = || lab.cluster.walks.load(std::sync::atomic::Ordering::SeqCst);
    let before = walks();
    lab.sweep().await;
    assert!(walks() - before < 1000, "{}", walks() - before);
}

#[tokio::test]
async fn a_token_that_is_bound_to_addresses_works_from_no_other() {
    let lab = Lab::new(3).await;
    for (network, code) in [("127.0.0.0/8", 200), ("10.0.0.0/8", 403)] {
        let role = json!({ "token_bound_cidrs": network, "allowed_policies": "kv" });
        lab.set("auth/token/roles/bound", role).await;
        for kind in ["service", "batch"] {
            let params = json!({ "policies": "kv", "type": kind });
            let token = issued_token(&lab.set("auth/token/create/bound", params).await);
            assert_eq!(lab.codes(READ, &token).await, [code; 3], "{network} {kind}");
        }
    }
}

#[tokio::test]
async fn a_misspelled_parameter_gets_a_warning() {
    let lab = Lab::new(1).await;
    let request = json!({ "polices": ["kv"] });
    let response = lab.set("auth/token/create", request).await;
    let warning = "Endpoint ignored these unrecognized parameters: [polices]";
    assert_eq!(response["warnings"], json!([warning]));
}
