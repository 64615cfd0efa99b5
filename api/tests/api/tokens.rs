//! What tokens may do and for how long: the same on every node, from the moment at which a change
//! has been answered.

use serde_json::{Value, json};

use crate::support::{
    Fault,
    lab::{Lab, may, token_in},
};

const READ: &str = "GET kv/a";

#[tokio::test]
async fn who_may_make_tokens_may_not_choose_a_role_in_the_body() {
    let lab = Lab::new(1).await;
    let maker = may("auth/token/create", &["update"]);
    lab.set("sys/policies/acl/maker", maker).await;
    let strong = json!({ "allowed_policies": "all" });
    lab.set("auth/token/roles/strong", strong).await;
    let maker = lab.token(json!({ "policies": "maker" })).await;
    for (path, code) in [("create", 200), ("create/strong", 403)] {
        let what = format!("POST auth/token/{path}");
        let asked = json!({ "role_name": "strong" });
        let made = lab.ask(0, &what, &maker, asked).await;
        assert_eq!(made.code(), code, "{path}: {made:?}");
        if code == 200 {
            let policies = &made.json()["auth"]["policies"];
            assert_eq!(*policies, json!(["default", "maker"]));
        }
    }
}

#[tokio::test]
async fn who_may_change_some_names_may_not_choose_others_by_their_id() {
    let lab = Lab::new(1).await;
    let some = may("identity/+/name/dev-*", &["create", "update"]);
    lab.set("sys/policies/acl/some", some).await;
    let token = lab.token(json!({ "policies": "some" })).await;
    for kind in ["entity", "group"] {
        let wanted = json!({ "name": "admins", "policies": "all" });
        let made = lab.set(&format!("identity/{kind}"), wanted).await;
        let id = &made["data"]["id"];
        let what = format!("POST identity/{kind}/name/dev-1");
        let mine = json!({ "id": id, "policies": "kv" });
        assert_eq!(lab.ask(0, &what, &token, mine).await.code(), 200);
        let what = format!("GET identity/{kind}/name/admins");
        let admins = lab.ask(0, &what, &lab.root, Value::Null).await;
        assert_eq!(admins.json()["data"]["policies"], json!(["all"]), "{kind}");
    }
}

/// Whatever ends, or changes, a token or something above it is seen by every node that has let it
/// in a moment ago.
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
            let parent = token_in(&parent);
            let wanted = json!({ "policies": ["kv", "deny"], "type": kind });
            let child = lab.ask(0, "POST auth/token/create", &parent, wanted).await;
            let child = token_in(&child.json());
            assert_eq!(lab.codes(READ, &child).await, [200; 3]);
            for follower in [1, 2] {
                lab.cluster.fall_behind(follower);
            }
            let body = match body {
                "parent" => json!({ "token": parent }),
                "child" if kind == "service" => json!({ "token": child }),
                "child" => continue,
                "accessor" => json!({ "accessor": accessor }),
                "policy" => may("kv/b", &["read"]),
                "deny" => may("kv/*", &["deny"]),
                _ => Value::Null,
            };
            match end {
                "time" => lab.cluster.pass(3600),
                "renewal" => {
                    let short = json!({ "increment": "1m" });
                    let what = "POST auth/token/renew-self";
                    let renewed = lab.ask(1, what, &parent, short).await;
                    assert_eq!(renewed.code(), 200, "{renewed:?}");
                    assert_eq!(lab.codes(READ, &child).await, [200; 3]);
                    lab.cluster.pass(60);
                }
                end => {
                    let ended = lab.ask(1, end, &lab.root, body).await;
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
async fn tokens_of_who_is_disabled_do_nothing_and_can_be_ended() {
    let lab = Lab::new(2).await;
    lab.role(json!({ "token_policies": "kv" })).await;
    let login = lab.log_in(1).await.json();
    let token = token_in(&login);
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
    // Who is removed is nobody any more.
    let token = token_in(&lab.log_in(0).await.json());
    let what = format!("DELETE {entity}");
    assert_eq!(lab.ask(1, &what, &lab.root, Value::Null).await.code(), 204);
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
    let methods = lab.ask(0, "GET sys/auth", &lab.root, Value::Null).await;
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
    let unnamed = lab.ask(0, &unnamed, &lab.root, Value::Null).await;
    assert_eq!(unnamed.code(), 204);

    // Members stay until their next login.
    assert_eq!(lab.codes("GET kv/a", &token_in(&login)).await, [200; 2]);
    let wanted = json!({ "entity_alias": "other", "policies": "default" });
    lab.set("auth/token/create/r", wanted).await;
    assert_eq!(lab.codes("GET kv/a", &token_in(&login)).await, [403; 2]);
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
            lab.cluster.go_on.notify_one();
            login
        };
        let disable = async {
            lab.cluster.held.notified().await;
            let held = async {
                lab.cluster.held.notified().await;
                lab.cluster.go_on.notify_one();
            };
            let disabled = lab.ask(0, "DELETE sys/auth/approle", &lab.root, Value::Null);
            let (disabled, ()) = tokio::join!(disabled, held);
            assert_eq!(disabled.code(), 204);
        };
        let (login, ()) = tokio::join!(login, disable);
        assert!(login.status.is_client_error(), "{login:?}");
        assert_eq!(lab.stored("sys/token/id/"), [""; 0]);
    }
}

/// What is asked for when it ends with the token is answered as if it did not.
#[tokio::test]
async fn a_token_for_some_uses_is_good_for_so_many_requests_of_any_kind() {
    for node in [0, 1] {
        for (what, body, code) in [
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
            let deny = may("secret/*", &["deny"]);
            lab.set("sys/policies/acl/deny", deny).await;
            let wanted = json!({ "policies": ["all", "deny"], "num_uses": 1, "ttl": "1h" });
            let token = lab.token(wanted).await;
            let mut body = body.clone();
            if body["token"] == "wrapping" {
                body["token"] = lab.wrapped(0, READ, &lab.root).await.unwrap().into();
            }
            let answer = lab.ask(node, what, &token, body).await;
            assert_eq!(answer.code(), code, "{what} at {node}: {answer:?}");
            assert_eq!(lab.codes(READ, &token).await, [403; 2], "{what} at {node}");
        }
    }
}

#[tokio::test]
async fn a_renewal_neither_gives_nor_takes_uses() {
    let lab = Lab::new(2).await;
    let wanted = json!({ "policies": "all", "num_uses": 4, "ttl": "1m" });
    let token = lab.token(wanted).await;
    let longer = json!({ "increment": "1h" });
    for node in [0, 1] {
        let what = "POST auth/token/renew-self";
        let renewed = lab.ask(node, what, &token, longer.clone()).await;
        assert_eq!(renewed.code(), 200, "{renewed:?}");
    }
    lab.cluster.pass(100);
    let codes = [lab.codes(READ, &token).await, lab.codes(READ, &token).await];
    assert_eq!(codes, [[200; 2], [403; 2]]);
}

#[tokio::test]
async fn batch_tokens_have_no_uses_to_count() {
    let lab = Lab::new(1).await;
    let few = json!({ "token_num_uses": 3, "orphan": true });
    lab.set("auth/token/roles/few", few).await;
    let wanted = json!({ "type": "batch", "policies": "kv" });
    let made = lab
        .ask(0, "POST auth/token/create/few", &lab.root, wanted)
        .await;
    assert_eq!(made.code(), 400, "{made:?}");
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
        let made = lab
            .ask(0, "POST auth/token/create", &lab.root, wanted)
            .await;
        assert_eq!(made.code(), 400, "{made:?}");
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
        // What it leaves belongs to nobody else.
        let again = lab.ask(0, "POST auth/token/create", &lab.root, mine.clone());
        assert_eq!(again.await.code(), 400);
    }
    lab.sweep().await;
    assert_eq!(lab.token(mine).await, "mine");
}

/// Nothing of a body is read for whoever shows what was a token once.
#[tokio::test]
async fn a_batch_token_counts_as_unauthenticated_when_its_time_is_over() {
    let lab = Lab::new(1).await;
    let wanted = json!({ "policies": "kv", "type": "batch", "ttl": "1m" });
    let token = lab.token(wanted).await;
    let large = || json!({ "v": "x".repeat(70_000) });
    for (passes, code) in [(0, 413), (60, 403)] {
        lab.cluster.pass(passes);
        let answer = lab.ask(0, "PUT kv/b", &token, large()).await;
        assert_eq!(answer.code(), code, "{answer:?}");
    }
}

#[tokio::test]
async fn only_living_tokens_leave_traces() {
    let lab = Lab::new(2).await;
    let policies = json!({ "policies": "all", "ttl": "1h" });
    let parent = lab.token(policies.clone()).await;
    for kind in ["service", "batch", "service"] {
        let wanted = json!({ "type": kind, "policies": "all" });
        let child = lab.ask(1, "POST auth/token/create", &parent, wanted).await;
        let child = token_in(&child.json());
        let secret = json!({ "v": 1 });
        lab.ask(0, "PUT cubbyhole/a", &child, secret).await;
    }
    // Each time into another bucket.
    for _ in 0..5 {
        lab.cluster.pass(60);
        let renewed = lab.ask(0, "POST auth/token/renew-self", &parent, json!({}));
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

/// One write ends a token and all below it; what it leaves is cleared away in steps, whoever leads
/// then.
#[tokio::test]
async fn a_revocation_that_is_cut_off_is_finished_by_the_next_leader() {
    let lab = Lab::new(2).await;
    let parent = lab.token(json!({ "policies": "all" })).await;
    let make = async |above: &str| {
        let made = lab.ask(0, "POST auth/token/create", above, json!({}));
        token_in(&made.await.json())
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
    let mut broom = strongroom_api::ExpirySweeper::default();
    let cut_off = broom.sweep(&core, lab.cluster.now_ms()).await;
    assert!(cut_off.is_err());
    assert!(!lab.stored("sys/token/id/").is_empty());
    lab.cluster.set_leader(Some(1));
    lab.sweep().await;
    for folder in ["sys/token/id/", "sys/token/child/", "sys/token/ended/"] {
        assert_eq!(lab.stored(folder), [""; 0], "{folder}");
    }
}

#[tokio::test]
async fn a_new_leader_goes_on_where_the_last_one_was() {
    let lab = Lab::new(2).await;
    for ttl in [10, 100, 1000, 3_000_000] {
        lab.token(json!({ "policies": "kv", "ttl": ttl })).await;
    }
    let living = || lab.stored("sys/token/id/").len();
    lab.sweep().await;
    assert_eq!(living(), 4);
    for (passes, leader, left) in [(50, 0, 3), (100, 1, 2), (1000, 0, 1)] {
        lab.cluster.pass(passes);
        lab.cluster.set_leader(Some(leader));
        lab.sweep().await;
        assert_eq!(living(), left);
    }
    // A clock that was wrong for a while keeps nothing from being cleared away later.
    lab.cluster.pass(10_000);
    lab.sweep().await;
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let wrong = lab.cluster.now_ms() + 10_000_000;
    let mut broom = strongroom_api::ExpirySweeper::default();
    broom.sweep(&core, wrong).await.unwrap();
    let wanted = json!({ "policies": "kv", "ttl": 10 });
    lab.token(wanted).await;
    lab.cluster.pass(20);
    broom.sweep(&core, lab.cluster.now_ms()).await.unwrap();
    assert_eq!(living(), 1);
}

/// However long nothing has ended.
#[tokio::test]
async fn a_new_leader_does_not_look_at_every_moment_since_the_first() {
    let lab = Lab::new(2).await;
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let mut broom = strongroom_api::ExpirySweeper::default();
    for _ in 0..100 {
        broom.sweep(&core, lab.cluster.now_ms()).await.unwrap();
        lab.cluster.pass(600);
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
            let wanted = json!({ "policies": "kv", "type": kind });
            let token = token_in(&lab.set("auth/token/create/bound", wanted).await);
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
