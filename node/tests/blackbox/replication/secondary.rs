//! What a secondary serves, and to whom.

use serde_json::json;
use strongroom_jepsen_tests::{
    Client, Cluster,
    cluster::{read, write},
    dr::{self, DISABLED, Sites, TIMEOUT},
    machine::wait_for,
};

use super::{
    AUTOPILOT, assert_no_panics, call, create_token, ok, rejected, status, text,
    use_primary_credentials,
};
use crate::BINARY;

const MEMBERS: &str = "sys/storage/raft/configuration";

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_serves_only_its_operators() {
    let mut sites = Sites::start(1, BINARY);
    sites.primary.mount_kv("kv", true);
    let root = sites.primary.client(1);
    write(&root, "kv/a", "1");
    ok(root.put("sys/auth/userpass", &json!({ "type": "userpass" })));
    ok(root.put("auth/userpass/users/ann", &json!({ "password": "x" })));
    let own_root = sites.secondary.root_token().unwrap().to_owned();
    let own_shares = sites.secondary.recovery_keys().to_vec();
    sites.replicate();

    let anonymous = sites.secondary.anonymous(1);
    let health = anonymous.get("sys/health").expect(472).json();
    assert_eq!(health["replication_dr_mode"], "secondary");
    assert_eq!(anonymous.get("sys/health?standbyok=true").status, 472);
    assert_eq!(anonymous.get("sys/health?drsecondarycode=299").status, 299);
    let health = root.get("sys/health").expect(200).json();
    assert_eq!(health["replication_dr_mode"], "primary");

    let first = dr::operation_token(&sites.secondary);
    assert_gate(&anonymous);
    assert_gate(&sites.secondary.client(1));
    assert_gate(&anonymous.clone().with_token(&first));
    assert_not_operator(&sites.secondary, "the former root token", &own_root);
    assert!(!accepts_shares(&sites.secondary, &own_shares));
    assert_only_batch_tokens_with_the_policy_work(&sites);
    let on_primary = sites.primary.anonymous(1).with_token(&first);
    assert_eq!(on_primary.get(MEMBERS).status, 403);

    let shares = rekey(&sites.primary);
    sites.wait_caught_up();
    let old_shares = sites.primary.recovery_keys();
    assert!(!accepts_shares(&sites.secondary, old_shares));
    use_primary_credentials(&mut sites, &shares);
    assert_not_operator(&sites.secondary, "a token of the old shares", &first);
    assert_tokens_are_listed_and_revoked(&sites.secondary);
    let second = dr::operation_token(&sites.secondary);
    join_restart_and_promote(&mut sites, &second);
    assert_no_panics(&sites);
}

#[track_caller]
fn assert_gate(client: &Client) {
    let body = json!({ "password": "x" });
    for (method, path) in [
        ("GET", "kv/a"),
        ("LIST", "kv/"),
        ("PUT", "kv/a"),
        ("DELETE", "kv/a"),
        ("GET", "not-mounted/a"),
        ("GET", "cubbyhole/a"),
        ("PUT", "auth/userpass/login/ann"),
        ("GET", "auth/token/lookup-self"),
        ("PUT", "auth/token/create"),
        ("GET", "sys/mounts"),
        ("GET", "sys/policies/acl/default"),
        ("PUT", "sys/wrapping/unwrap"),
        ("PUT", "sys/storage/raft/snapshot"),
        ("PUT", "sys/storage/raft/snapshot-force"),
        ("PUT", "sys/rotate"),
        ("PUT", "sys/rekey/init"),
        ("PUT", "sys/rekey-recovery-key/init"),
        ("PUT", "sys/rotate/recovery/init"),
        ("PUT", "sys/generate-root/attempt"),
    ] {
        let body = (method == "PUT").then_some(&body);
        let response = client.request(method, &format!("/v1/{path}"), body);
        let what = format!("{method} {path}");
        let message = rejected(&what, response.unwrap());
        assert!(message.contains(DISABLED), "{what}: {message}");
    }
}

/// The token is refused in the header and in the body.
#[track_caller]
fn assert_not_operator(secondary: &Cluster, what: &str, token: &str) {
    let anonymous = secondary.anonymous(1);
    let client = anonymous.clone().with_token(token);
    let body = json!({ "dr_operation_token": token });
    for response in [
        client.get(MEMBERS),
        client.get("sys/storage/raft/snapshot"),
        call(&client, "secondary/promote", &json!({ "force": true })),
        call(&anonymous, "secondary/promote", &body),
        call(&anonymous, "secondary/disable", &body),
        call(&anonymous, "secondary/generate-public-key", &body),
    ] {
        let status = response.status;
        assert!(matches!(status, 400 | 403), "{what}: status {status}");
    }
    assert_eq!(status(secondary)["mode"], "secondary", "{what}");
}

fn assert_only_batch_tokens_with_the_policy_work(sites: &Sites) {
    let root = sites.primary.client(1);
    let allowed = dr::batch_token(&sites.primary);
    let other = create_token(&root, &json!({ "type": "batch", "policies": ["default"] }));
    let service = create_token(&root, &json!({ "policies": ["dr-operator"] }));
    sites.wait_caught_up();
    for (what, token) in [
        ("garbage", "hvs.garbage"),
        ("the root token", sites.primary.root_token().unwrap()),
        ("a service token with the policy", service.as_str()),
        ("a batch token without the policy", other.as_str()),
    ] {
        assert_not_operator(&sites.secondary, what, token);
    }
    let anonymous = sites.secondary.anonymous(1);
    let client = anonymous.clone().with_token(&allowed);
    let operation = "secondary/generate-public-key";
    ok(call(&client, operation, &json!({})));
    let body = json!({ "dr_operation_token": allowed });
    ok(call(&anonymous, operation, &body));
    assert_eq!(client.get(MEMBERS).status, 403, "not in its policy");

    // The secondary follows changes of the policy.
    ok(root.delete("sys/policies/acl/dr-operator"));
    sites.wait_caught_up();
    assert_not_operator(&sites.secondary, "a deleted policy", &allowed);
}

fn assert_tokens_are_listed_and_revoked(secondary: &Cluster) {
    const ACCESSORS: &str = "sys/replication/dr/secondary/operation-token/accessors";
    const REVOKE: &str = "secondary/operation-token/revoke";
    let revoked = dr::operation_token(secondary);
    let client = secondary.anonymous(1).with_token(&revoked);
    let listed = ok(client.get(&format!("{ACCESSORS}?list=true")))["data"].take();
    let accessor = text(&listed["keys"][0]);
    assert!(listed["key_info"][&accessor]["expire_time"].is_string());

    let [deleted, own, other] = [(); 3].map(|()| dr::operation_token(secondary));
    assert_eq!(status(secondary)["operation_tokens"], 4);
    let client = secondary.anonymous(1).with_token(&own);
    let body = json!({ "accessor": accessor });
    ok(call(&client, REVOKE, &body));
    rejected("an unknown accessor", call(&client, REVOKE, &body));
    assert_not_operator(secondary, "a revoked token", &revoked);
    let body = json!({ "dr_operation_token": deleted });
    ok(call(&client, "secondary/operation-token/delete", &body));
    assert_not_operator(secondary, "a deleted token", &deleted);
    assert_eq!(client.list(ACCESSORS).len(), 2);

    ok(call(&client, REVOKE, &json!({ "all": true })));
    assert_not_operator(secondary, "a token that was revoked with all", &other);
    assert_eq!(status(secondary)["operation_tokens"], 0);
}

fn accepts_shares(secondary: &Cluster, shares: &[String]) -> bool {
    let client = secondary.anonymous(1);
    let path =
        |action: &str| format!("sys/replication/dr/secondary/generate-operation-token/{action}");
    let attempt = ok(client.put(&path("attempt"), &json!({})));
    let mut last = 0;
    for share in &shares[..2] {
        let body = json!({ "key": share, "nonce": attempt["nonce"] });
        // After wrong shares, none are accepted for a second.
        last = wait_for("a share to be checked", TIMEOUT, || {
            Some(client.put(&path("update"), &body).status).filter(|status| *status != 429)
        });
    }
    ok(client.delete(&path("attempt")));
    last == 200
}

/// Replaces the recovery shares, and returns the new ones.
fn rekey(cluster: &Cluster) -> Vec<String> {
    let root = cluster.client(1);
    let body = json!({ "secret_shares": 4, "secret_threshold": 2 });
    let nonce = ok(root.put("sys/rotate/recovery/init", &body))["data"]["nonce"].take();
    let submit = |share: &str| {
        let body = json!({ "key": share, "nonce": nonce });
        ok(root.put("sys/rotate/recovery/update", &body))
    };
    submit(&cluster.recovery_keys()[0]);
    let done = submit(&cluster.recovery_keys()[1]);
    let shares = done["data"]["keys"].as_array().unwrap();
    shares.iter().map(text).collect()
}

fn join_restart_and_promote(sites: &mut Sites, operator: &str) {
    let first = sites.secondary.anonymous(1).with_token(operator);
    ok(first.put(AUTOPILOT, &json!({ "server_stabilization_time": "1s" })));
    let node = sites.secondary.add_node();
    sites.secondary.start_node(node);
    dr::wait_healthy(&sites.secondary);
    let second = sites.secondary.anonymous(node).with_token(operator);
    wait_for("the new node's vote", TIMEOUT, || {
        let members = second.get(MEMBERS).json();
        let servers = members["data"]["config"]["servers"].as_array()?;
        let voters = servers.iter().filter(|server| server["voter"] == true);
        (voters.count() == 2).then_some(())
    });
    assert_gate(&sites.secondary.client(node));

    for node in 1..=2 {
        sites.secondary.kill9(node);
    }
    write(&sites.primary.client(1), "kv/a", "2");
    for node in 1..=2 {
        sites.secondary.start_node(node);
    }
    dr::wait_healthy(&sites.secondary);
    sites.wait_caught_up();
    for client in [&first, &second] {
        // The status is 474 during an election.
        let health = wait_for("a leader", TIMEOUT, || {
            Some(client.get("sys/health").status).filter(|status| *status != 474)
        });
        assert_eq!(health, 472);
        ok(client.get(MEMBERS));
    }

    // Through a follower, while the former primary is running.
    let follower = sites.secondary.follower();
    let body = json!({ "dr_operation_token": operator });
    let anonymous = sites.secondary.anonymous(follower);
    ok(call(&anonymous, "secondary/promote", &body));
    for node in 1..=2 {
        let value = read(&sites.secondary.client(node), "kv/a");
        assert_eq!(value.as_deref(), Some("2"), "node {node}");
    }
    assert_eq!(first.get(MEMBERS).status, 403, "the operation token");
    dr::wait_status(&sites.primary, "the former primary's demotion", |status| {
        status["mode"] == "secondary" && status["superseded"] == true
    });
    assert_gate(&sites.primary.client(1));
}
