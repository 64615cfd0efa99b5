//! Quotas, with Vault's messages.

use serde_json::{Value, json};

use super::check;
use crate::support::{
    Cluster,
    lab::{Lab, issued_token},
};

#[tokio::test]
async fn quotas_are_kept_with_their_mounts() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let none = || Value::Null;
    let config = |exempt: &[&str]| json!({ "data": { "enable_rate_limit_audit_logging": false, "enable_rate_limit_response_headers": false, "rate_limit_exempt_paths": exempt } });
    let rate = |path: &str, rate: f64, inheritable: bool| json!({ "data": { "type": "rate-limit", "path": path, "rate": rate, "interval": 1, "block_interval": 0, "role": "", "inheritable": inheritable } });
    #[rustfmt::skip]
    check(&nodes[1], &token, &[
        ("GET", "sys/quotas/config", none(), 200, json!({ "data": { "enable_rate_limit_response_headers": false } })),
        ("POST", "sys/quotas/config", json!({ "rate_limit_exempt_paths": "sys/health,kv/*" }), 204, none()),
        ("GET", "sys/quotas/config", none(), 200, config(&["sys/health", "kv/*"])),
        ("POST", "sys/mounts/kv", json!({ "type": "kv" }), 204, none()),
        ("LIST", "sys/quotas/rate-limit", none(), 404, none()),
        ("POST", "sys/quotas/rate-limit/q1", json!({ "rate": "5.5", "path": "/kv" }), 204, none()),
        ("GET", "sys/quotas/rate-limit/q1", none(), 200, rate("kv/", 5.5, false)),
        ("POST", "sys/quotas/rate-limit/q2", json!({ "rate": 1 }), 204, none()),
        ("GET", "sys/quotas/rate-limit/q2", none(), 200, rate("", 1.0, true)),
        ("POST", "sys/quotas/rate-limit/q3", json!({ "rate": 1, "path": "kv/a/" }), 204, none()),
        ("GET", "sys/quotas/rate-limit/q3", none(), 200, rate("kv/a", 1.0, false)),
        ("POST", "sys/quotas/rate-limit/x", json!({ "path": "kv" }), 400, json!("'rate' is invalid")),
        ("POST", "sys/quotas/rate-limit/x", json!({ "rate": 1, "path": "nosuch" }), 400, json!("invalid mount path \"nosuch/\"")),
        ("POST", "sys/quotas/rate-limit/x", json!({ "rate": 1, "path": "kv" }), 400, json!("the quota \"q1\" already covers the same requests")),
        ("POST", "sys/quotas/rate-limit/x", json!({ "rate": 1, "path": "kv", "role": "r" }), 400, json!("a quota with a role needs the path of an auth method, which \"kv/\" is not")),
        ("POST", "sys/quotas/rate-limit/x", json!({ "rate": 1, "path": "auth/token", "role": "r" }), 400, json!("the auth method at \"auth/token/\" has no roles that a quota could name")),
        ("POST", "sys/quotas/lease-count/l", json!({ "path": "auth/token" }), 400, json!("'max_leases' is invalid")),
        ("POST", "sys/quotas/lease-count/l", json!({ "path": "auth/token", "max_leases": 1000 }), 204, none()),
        ("GET", "sys/quotas/lease-count/l", none(), 200, json!({ "data": { "type": "lease-count", "path": "auth/token/", "max_leases": 1000 } })),
        ("DELETE", "sys/quotas/lease-count/l", none(), 204, none()),
        ("GET", "sys/quotas/lease-count/l", none(), 404, none()),
        // They move with their mount, and go with it.
        ("POST", "sys/remount", json!({ "from": "kv", "to": "kv2" }), 200, none()),
        ("GET", "sys/quotas/rate-limit/q3", none(), 200, rate("kv2/a", 1.0, false)),
        ("DELETE", "sys/quotas/rate-limit/q2", none(), 204, none()),
        ("DELETE", "sys/mounts/kv2", none(), 204, none()),
        ("GET", "sys/quotas/rate-limit/q1", none(), 404, none()),
        ("LIST", "sys/quotas/rate-limit", none(), 404, none()),
    ]).await;
}

#[tokio::test]
async fn settings_that_are_not_enforced_are_refused() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let (none, quota) = (|| Value::Null, "sys/quotas/rate-limit/q");
    #[rustfmt::skip]
    check(&nodes[0], &token, &[
        ("POST", quota, json!({ "rate": 99, "group_by": "none", "secondary_rate": 3 }), 400, none()),
        ("POST", quota, json!({ "rate": 99, "group_by": "entity_then_ip", "secondary_rate": -1 }), 400, none()),
        ("POST", quota, json!({ "rate": 99, "group_by": "IP" }), 400, json!("invalid grouping mode \"IP\"")),
        ("POST", quota, json!({ "rate": 99, "secondary_rate": "-1" }), 400, json!("secondary_rate needs a group_by that groups by entity")),
        ("GET", quota, none(), 404, none()),
        ("POST", quota, json!({ "rate": 99, "group_by": "" }), 204, none()),
        ("POST", quota, json!({ "rate": 99, "group_by": "ip", "secondary_rate": 0 }), 204, none()),
        ("GET", quota, none(), 200, json!({ "data": { "group_by": "ip", "secondary_rate": 0 } })),
        ("POST", quota, json!({ "rate": 99, "group_by": "none" }), 400, none()),
        ("POST", "sys/quotas/config", json!({ "absolute_rate_limit_exempt_paths": ["kv/a"] }), 400, none()),
        ("POST", "sys/quotas/config", json!({ "absolute_rate_limit_exempt_paths": [] }), 204, none()),
    ]).await;
}

#[tokio::test]
async fn too_many_requests_are_refused_on_every_node() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let none = || Value::Null;
    #[rustfmt::skip]
    check(&nodes[0], &token, &[
        ("POST", "sys/mounts/kv", json!({ "type": "kv" }), 204, none()),
        ("POST", "kv/a", json!({ "a": 1 }), 204, none()),
        ("POST", "sys/quotas/config", json!({ "enable_rate_limit_response_headers": true }), 204, none()),
        ("POST", "sys/quotas/rate-limit/all", json!({ "rate": 1, "interval": "1h" }), 204, none()),
        ("POST", "sys/quotas/rate-limit/kv", json!({ "rate": 2, "interval": "1h", "path": "kv" }), 204, none()),
    ]).await;
    let refused = "request path \"kv/a\": rate limit quota exceeded";
    for node in &nodes {
        // From the next request on every node knows.
        node.call("GET", "sys/quotas/config", &token, "").await;
        for (method, status, left) in [
            ("GET", 200, "1"),
            ("PUT", 204, "0"),
            ("PUT", 429, "0"),
            ("GET", 429, "0"),
        ] {
            let applied = cluster.applied();
            let response = node.call(method, "kv/a", &token, r#"{"a":2}"#).await;
            assert_eq!(response.code(), status, "{method}: {response:?}");
            assert_eq!(response.header("x-ratelimit-remaining"), Some(left));
            assert_eq!(response.header("x-ratelimit-limit"), Some("2"));
            if status == 429 {
                assert_eq!(
                    (response.error().as_str(), response.header("retry-after")),
                    (refused, Some("3600"))
                );
                assert_eq!(cluster.applied(), applied);
            }
        }
    }
    // A quota that is too small can still be changed, and a node always says how it is.
    #[rustfmt::skip]
    check(&nodes[0], &token, &[
        ("GET", "sys/mounts", none(), 200, none()),
        ("GET", "sys/mounts", none(), 429, none()),
        ("GET", "sys/health", none(), 200, none()),
        ("DELETE", "sys/quotas/rate-limit/all", none(), 204, none()),
        ("GET", "sys/quotas/rate-limit/kv", none(), 200, none()),
        ("GET", "sys/mounts", none(), 200, none()),
    ]).await;
}

#[tokio::test]
async fn a_quota_can_be_for_the_logins_of_one_role() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let none = || Value::Null;
    #[rustfmt::skip]
    check(&nodes[0], &token, &[
        ("POST", "sys/auth/ar", json!({ "type": "approle" }), 204, none()),
        ("POST", "auth/ar/role/one", json!({ "role_id": "one", "bind_secret_id": false, "secret_id_bound_cidrs": "127.0.0.1/32" }), 204, none()),
        ("POST", "auth/ar/role/two", json!({ "role_id": "two", "bind_secret_id": false, "secret_id_bound_cidrs": "127.0.0.1/32" }), 204, none()),
        ("POST", "sys/quotas/rate-limit/r", json!({ "rate": 1, "interval": "1h", "path": "auth/ar", "role": "one" }), 204, none()),
        ("GET", "sys/quotas/rate-limit/r", none(), 200, json!({ "data": { "role": "one" } })),
        ("POST", "auth/ar/login", json!({ "role_id": "one" }), 200, none()),
        ("POST", "auth/ar/login", json!({ "role_id": "one" }), 429, json!("request path \"auth/ar/login\": rate limit quota exceeded")),
        ("POST", "auth/ar/login", json!({ "role_id": "two" }), 200, none()),
        ("POST", "auth/ar/login", json!({ "role_id": "two" }), 200, none()),
    ]).await;
}

#[tokio::test]
async fn a_mount_issues_as_many_tokens_as_it_may() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let none = || Value::Null;
    let login = || json!({ "role_id": "r" });
    let refused = "request path \"auth/ar/login\": lease count quota exceeded";
    #[rustfmt::skip]
    check(&nodes[0], &token, &[
        ("POST", "sys/auth/ar", json!({ "type": "approle" }), 204, none()),
        ("POST", "auth/ar/role/r", json!({ "role_id": "r", "bind_secret_id": false, "secret_id_bound_cidrs": "127.0.0.1/32" }), 204, none()),
        ("POST", "auth/ar/login", login(), 200, none()),
        ("POST", "sys/quotas/lease-count/l", json!({ "path": "auth/ar", "max_leases": 3 }), 204, none()),
        ("POST", "auth/ar/login", login(), 200, none()),
        ("POST", "auth/ar/login", login(), 200, none()),
        ("POST", "auth/ar/login", login(), 429, json!(refused)),
        ("POST", "auth/token/create", json!({}), 200, none()),
        ("POST", "sys/leases/revoke-prefix/auth/ar", json!({}), 204, none()),
        // Leases are counted again when a quota has changed, or after some time.
        ("POST", "sys/quotas/lease-count/l", json!({ "path": "auth/ar", "max_leases": 1 }), 204, none()),
        ("POST", "auth/ar/login", login(), 200, none()),
        ("POST", "auth/ar/login", login(), 429, json!(refused)),
    ]).await;
}

#[tokio::test]
async fn the_tokens_of_an_entity_share_its_rate() {
    let lab = Lab::new(1).await;
    lab.raise_level(3);
    lab.role(json!({ "token_policies": "kv" })).await;
    let quota = json!({ "path": "kv", "rate": 2, "interval": "1h", "group_by": "entity_then_ip", "secondary_rate": 1 });
    lab.set("sys/quotas/rate-limit/q", quota).await;
    for status in [200, 200, 429] {
        let token = issued_token(&lab.log_in(0).await.json());
        assert_eq!(lab.codes("GET kv/a", &token).await, [status]);
    }
    for status in [200, 429] {
        assert_eq!(lab.codes("GET kv/a", &lab.root).await, [status]);
    }
}

#[tokio::test]
async fn the_first_rate_limit_counts_the_next_request() {
    let lab = Lab::new(1).await;
    let quota = json!({ "path": "kv", "rate": 1, "interval": "1h" });
    lab.set("sys/quotas/rate-limit/q", quota).await;
    for status in [200, 429] {
        assert_eq!(lab.codes("GET kv/a", &lab.root).await, [status]);
    }
}

#[tokio::test]
async fn a_block_lasts_until_its_own_quota_changes() {
    let lab = Lab::new(2).await;
    let quota = |path, rate| json!({ "path": path, "rate": rate, "interval": "1h", "block_interval": "1h" });
    lab.set("sys/quotas/rate-limit/a", quota("kv", 1)).await;
    lab.codes("GET sys/quotas/config", &lab.root).await;
    for status in [200, 429] {
        assert_eq!(lab.codes("GET kv/a", &lab.root).await, [status; 2]);
    }
    for (name, settings, status) in [
        ("b", quota("cubbyhole", 5), 429),
        ("a", quota("kv", 1), 429),
        ("a", quota("kv", 2), 200),
    ] {
        lab.set(&format!("sys/quotas/rate-limit/{name}"), settings)
            .await;
        assert_eq!(lab.codes("GET kv/a", &lab.root).await, [status; 2]);
    }
}
