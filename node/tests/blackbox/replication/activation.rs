//! Which activation tokens and which clusters `secondary/enable` accepts.

use std::fs;

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster, Response,
    cluster::{read, write},
    dr::{self, TIMEOUT},
    machine::wait_for,
};

use super::{
    activation_token, assert_no_panics, call, create_token, ok, prepare, rejected, replaced,
    status, text,
};

const FEATURE_LEVEL: &str = "sys/storage/raft/feature-level";

fn enable(cluster: &Cluster, token: &str) -> Response {
    let body = json!({ "token": token });
    call(&cluster.client(1), "secondary/enable", &body)
}

fn mount_own_data(cluster: &Cluster) {
    cluster.mount_kv("own", true);
    write(&cluster.client(1), "own/a", "before");
}

/// Returns the error message. The cluster must still serve the data of [`mount_own_data`].
#[track_caller]
fn assert_refused(cluster: &Cluster, what: &str, token: &str) -> String {
    let message = rejected(what, enable(cluster, token));
    assert!(
        token.len() < 16 || !message.contains(token),
        "{what}: the error repeats the token"
    );
    assert_eq!(status(cluster)["mode"], "disabled", "{what}");
    let client = cluster.client(1);
    assert_eq!(read(&client, "own/a").as_deref(), Some("before"), "{what}");
    write(&client, "own/b", what);
    assert!(replaced(cluster).is_empty(), "{what}");
    message
}

fn public_key(cluster: &Cluster) -> String {
    let operation = "secondary/generate-public-key";
    let generated = ok(call(&cluster.client(1), operation, &json!({})));
    text(&generated["data"]["secondary_public_key"])
}

fn bound_token(primary: &Cluster, id: &str, public_key: &str) -> String {
    let body = json!({ "id": id, "secondary_public_key": public_key });
    let issued = ok(call(&primary.client(1), "primary/secondary-token", &body));
    text(&issued["data"]["token"])
}

#[test]
#[ignore = "needs SoftHSM"]
fn only_a_valid_token_activates_a_secondary_and_no_log_contains_it() {
    let mut sites = prepare();
    for cluster in [&mut sites.primary, &mut sites.secondary] {
        cluster.configure(1, |config| config.log_level = "trace");
        cluster.start_node(1);
        let init = json!({ "recovery_shares": 3, "recovery_threshold": 2, "feature_level": 1 });
        let init = ok(cluster.anonymous(1).put("sys/init", &init));
        cluster.keep_init(&init);
        cluster.wait_all();
        let options = json!({ "file_path": cluster.dir().join("audit.log") });
        let device = json!({ "type": "file", "options": options });
        ok(cluster.client(1).put("sys/audit/file", &device));
    }
    let (primary, secondary) = (&sites.primary, &sites.secondary);
    let (root, none) = (primary.client(1), json!({}));
    mount_own_data(secondary);

    // Both clusters need feature level 2.
    let message = rejected("level 1", call(&root, "primary/enable", &none));
    assert!(message.contains("feature level"), "{message}");
    ok(root.put(FEATURE_LEVEL, &none));
    let foreign_key = public_key(primary);
    ok(call(&root, "primary/enable", &none));
    let valid = activation_token(primary, &json!({ "id": "west" }));
    let message = assert_refused(secondary, "level 1", &valid);
    assert!(message.contains("feature level"), "{message}");
    ok(secondary.client(1).put(FEATURE_LEVEL, &none));

    for body in [
        json!({}),
        json!({ "id": "a", "ttl": "soon" }),
        json!({ "id": "a", "secondary_public_key": "garbage" }),
    ] {
        let response = call(&root, "primary/secondary-token", &body);
        rejected(&body.to_string(), response);
    }
    let expired = activation_token(primary, &json!({ "id": "expired", "ttl": "1s" }));
    let clock = create_token(&root, &json!({ "policies": ["default"], "ttl": "3s" }));
    let revoked = activation_token(primary, &json!({ "id": "revoked" }));
    let body = json!({ "id": "revoked" });
    ok(call(&root, "primary/revoke-secondary", &body));
    let foreign = bound_token(primary, "foreign", &foreign_key);
    for (what, token) in [
        ("empty", ""),
        ("garbage", "this is not an activation token"),
        ("another kind of token", primary.root_token().unwrap()),
        ("half a token", &valid[..valid.len() / 2]),
        ("a token without its end", &valid[..valid.len() - 8]),
        ("revoked", revoked.as_str()),
        ("bound, and the cluster has no key", foreign.as_str()),
    ] {
        assert_refused(secondary, what, token);
    }
    public_key(secondary);
    assert_refused(secondary, "bound to another key", &foreign);
    let clock = primary.anonymous(1).with_token(&clock);
    wait_for("the activation token to expire", TIMEOUT, || {
        (clock.get("auth/token/lookup-self").status == 403).then_some(())
    });
    assert_refused(secondary, "expired", &expired);
    rejected("its own token", enable(primary, &valid));
    assert_eq!(status(primary)["mode"], "primary");
    assert_eq!(status(primary)["known_secondaries"], json!([]));

    // None of these attempts has consumed the token.
    ok(enable(secondary, &valid));
    sites.wait_caught_up();
    assert_eq!(status(primary)["known_secondaries"], json!(["west"]));
    assert_eq!(status(secondary)["secondary_id"], "west");

    // A new cluster takes the secondary's place.
    sites.secondary.kill9(1);
    sites.secondary.wipe(1);
    sites.secondary.bring_up();
    let (primary, secondary) = (&sites.primary, &sites.secondary);
    mount_own_data(secondary);
    assert_refused(secondary, "used before", &valid);
    let bound = bound_token(primary, "bound", &public_key(secondary));
    ok(enable(secondary, &bound));
    sites.wait_caught_up();

    for (cluster, path) in [
        (primary, "dr/primary/secondary-token"),
        (secondary, "dr/secondary/enable"),
    ] {
        let audit = wait_for("the audit record", TIMEOUT, || {
            let audit = fs::read_to_string(cluster.dir().join("audit.log")).ok();
            audit.filter(|audit| audit.contains(path))
        });
        let log = cluster.log_text(1);
        for token in [&valid, &expired, &revoked, &foreign, &bound] {
            assert!(!audit.contains(token), "a token is in the audit log");
            assert!(!log.contains(token), "a token is in the server log");
        }
    }
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_shamir_secondary_needs_permission_and_keeps_its_unseal_keys() {
    let mut sites = prepare();
    sites.primary.bring_up();
    sites.primary.mount_kv("kv", true);
    write(&sites.primary.client(1), "kv/a", "copied");
    let secondary = &mut sites.secondary;
    secondary.configure(1, |config| config.seal = Some(String::new()));
    secondary.start_node(1);
    secondary.init();
    secondary.unseal(1);
    secondary.wait_all();
    mount_own_data(secondary);

    let root = sites.primary.client(1);
    ok(call(&root, "primary/enable", &json!({})));
    let strict = activation_token(&sites.primary, &json!({ "id": "strict" }));
    let message = assert_refused(&sites.secondary, "no HSM", &strict);
    assert!(message.contains("allow_without_hsm"), "{message}");
    let request = json!({ "id": "allowed", "allow_without_hsm": true });
    let allowed = activation_token(&sites.primary, &request);
    ok(enable(&sites.secondary, &allowed));
    sites.wait_caught_up();

    rekey_shamir_secondary(&mut sites.secondary);
    sites.secondary.kill9(1);
    write(&root, "kv/b", "streamed");
    sites.secondary.start_node(1);
    assert_eq!(sites.secondary.seal_status(1)["sealed"], true);
    let anonymous = sites.secondary.anonymous(1);
    for key in &sites.secondary.recovery_keys()[..2] {
        ok(anonymous.put("sys/unseal", &json!({ "key": key })));
    }
    dr::wait_healthy(&sites.secondary);
    sites.wait_caught_up();

    // The harness still has the secondary's own unseal keys.
    let operator = dr::operation_token(&sites.secondary);
    let client = anonymous.with_token(sites.primary.root_token().unwrap());
    sites.primary.kill9(1);
    sites.promote(&operator);
    assert_eq!(read(&client, "kv/a").as_deref(), Some("copied"));
    assert_eq!(read(&client, "kv/b").as_deref(), Some("streamed"));
    assert_eq!(client.get("own/a").status, 404);
    assert_eq!(sites.primary.seal_status(1)["type"], "shamir");
    assert_no_panics(&sites);
}

/// Replaces the unseal keys, which revokes the operation tokens, and keeps the new ones.
fn rekey_shamir_secondary(secondary: &mut Cluster) {
    let anonymous = secondary.anonymous(1);
    let operator = secondary
        .anonymous(1)
        .with_token(&dr::operation_token(secondary));
    let mut body = json!({ "secret_shares": 3, "secret_threshold": 2, "backup": true });
    let refusal = rejected("a backup", anonymous.put("sys/rekey/init", &body));
    assert!(refusal.contains("cannot store a backup"), "{refusal}");

    body["backup"] = false.into();
    let mut progress = ok(anonymous.put("sys/rekey/init", &body));
    for key in &secondary.recovery_keys()[..2] {
        let body = json!({ "key": key, "nonce": progress["nonce"] });
        progress = ok(operator.put("sys/rekey/update", &body));
    }
    assert_eq!(operator.get("sys/storage/raft/configuration").status, 403);
    // The response waits only a few seconds for this file, which the next start unseals from.
    wait_for("the node to store the new unseal keys", TIMEOUT, || {
        let stored = fs::read(secondary.data_dir(1).join("seal.json")).unwrap();
        let stored: Value = serde_json::from_slice(&stored).unwrap();
        stored["config"]["rekeys"].as_u64()
    });
    let init = json!({ "keys": progress["keys"], "root_token": secondary.root_token() });
    secondary.keep_init(&init);
}
