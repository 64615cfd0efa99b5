//! Seals without an HSM that operators open: unseal keys on three nodes, by the command line and
//! over HTTP.

use std::time::Duration;

use serde_json::{Value, json};
use strongroom_core::ports::ConditionKind;
use strongroom_jepsen_tests::{
    Cluster, Options,
    cluster::{NodeConfig, read, write},
    hsm::KEY_LABEL,
    logs::{NODES_AWAY, STARTING},
    machine::wait_for,
};

use crate::{
    BINARY,
    conditions::{Operator, observe},
    seal_keys::wait_key,
};

const PATIENCE: Duration = Duration::from_secs(30);

/// `nodes` running nodes whose configuration names no seal at all, as a newcomer's.
fn without_stanza(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    });
    for node in 1..=nodes {
        cluster.configure(node, |config| config.seal = Some(String::new()));
        cluster.configure(node, observe);
        cluster.start_node(node);
    }
    cluster
}

/// What `seal-status` says of an unseal: sealed, given keys, needed ones, all.
fn progress(status: &Value) -> (bool, u64, u64, u64) {
    let number = |name: &str| status[name].as_u64().unwrap();
    let sealed = status["sealed"].as_bool().unwrap();
    (sealed, number("progress"), number("t"), number("n"))
}

/// Gives `node` two unseal or recovery keys to have the cluster change its seal, and waits until the
/// new seal is active.
fn migrate(cluster: &Cluster, node: usize) {
    for key in cluster.recovery_keys().iter().take(2) {
        let share = json!({"key": key, "migrate": true});
        let _ = cluster
            .anonymous(node)
            .put("sys/unseal", &share)
            .expect(200);
    }
    wait_for("the new seal", PATIENCE, || {
        let status = cluster.seal_status(node);
        let warnings = status["warnings"].to_string();
        (status["migration"] == false || warnings.contains("keep the disabled seal")).then_some(())
    });
}

/// Restarts all nodes with another `seal`.
fn restart_with(cluster: &mut Cluster, seal: impl Fn(&NodeConfig) -> Option<String>) {
    for node in 1..=cluster.len() {
        assert!(cluster.terminate(node).success());
    }
    for node in 1..=cluster.len() {
        cluster.configure(node, |config| config.seal = seal(config));
        cluster.start_node(node);
    }
}

/// From unseal keys into an HSM, from there into a key of the configuration, and back to unseal
/// keys.
#[test]
#[ignore = "needs SoftHSM"]
fn a_cluster_changes_its_seal() {
    let mut cluster = without_stanza(1);
    cluster.init();
    cluster.unseal(1);
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/shamir", "1");
    let nodes = cluster.client(1).get("sys/nodes").expect(200).json();
    let seal = &nodes["data"]["nodes"]["node-1"]["hsm"];
    assert_eq!(seal["state"], "unsealed; needs unseal keys after a restart");
    assert_eq!(seal["available"], false);
    let state = |cluster: &Cluster| {
        let status = cluster.seal_status(1);
        let kind = status["type"].as_str().unwrap().to_owned();
        (kind, status["sealed"] == true, status["migration"] == true)
    };

    restart_with(&mut cluster, |_| None);
    assert_eq!(state(&cluster), ("pkcs11".to_owned(), true, true));
    let key = json!({"key": cluster.recovery_keys()[0]});
    let refused = cluster.anonymous(1).put("sys/unseal", &key).expect(400);
    assert!(refused.errors()[0].contains("migrate option not provided"));
    migrate(&cluster, 1);
    assert_eq!(state(&cluster), ("pkcs11".to_owned(), false, false));
    write(&cluster.client(1), "kv/pkcs11", "2");

    // It serves by the old seal until operators agree.
    let key = "6b".repeat(32);
    let new =
        format!("seal \"static\" {{\n  current_key_id = \"a\"\n  current_key = \"{key}\"\n}}\n");
    let both = |config: &NodeConfig| Some(config.hsm_seal("disabled = \"true\"") + "\n" + &new);
    restart_with(&mut cluster, both);
    cluster.wait_unsealed(1);
    assert_eq!(state(&cluster), ("static".to_owned(), false, true));
    let early = cluster
        .client(1)
        .get("sys/sealwrap/rewrap")
        .expect(200)
        .json();
    assert!(
        early["data"]["fully_wrapped"] == false && early["data"]["waits_for"].is_string(),
        "{early}"
    );
    migrate(&cluster, 1);
    write(&cluster.client(1), "kv/static", "3");
    // What the HSM has wrapped is wrapped anew before the HSM can go.
    wait_for("the end of the migration", PATIENCE, || {
        (cluster.seal_status(1)["migration"] == false).then_some(())
    });
    let status = cluster.client(1).get("sys/sealwrap/rewrap").json();
    assert_eq!(status["data"]["fully_wrapped"], true, "{status}");
    wait_fully_wrapped(&cluster, 3);
    wait_key(
        &cluster,
        1,
        KEY_LABEL,
        "decrypt-only",
        &["still_configured"],
    );
    wait_key(&cluster, 1, "unseal-key", "decrypt-only", &["recovery_key"]);
    restart_with(&mut cluster, |_| Some(new.clone()));
    cluster.wait_unsealed(1);

    restart_with(&mut cluster, |_| {
        Some(new.replace('{', "{\n  disabled = true"))
    });
    cluster.wait_unsealed(1);
    migrate(&cluster, 1);
    // Killed in the middle of wrapping anew: nothing of the old seal is needed any more.
    cluster.kill9(1);
    cluster.configure(1, |config| config.seal = Some(String::new()));
    cluster.start_node(1);
    assert_eq!(state(&cluster), ("shamir".to_owned(), true, false));
    cluster.unseal(1);
    for (name, value) in [("shamir", "1"), ("pkcs11", "2"), ("static", "3")] {
        let stored = read(&cluster.client(1), &format!("kv/{name}"));
        assert_eq!(stored.as_deref(), Some(value), "{name}");
    }
}

/// What everybody types first.
#[test]
#[ignore = "needs SoftHSM"]
fn init_and_unseal_on_the_command_line() {
    let mut cluster = without_stanza(3);
    let printed = cluster
        .strongroom(1, &["operator", "init", "-format=json"])
        .ok()
        .json();
    let keys = printed["unseal_keys_b64"].as_array().unwrap().clone();
    assert_eq!((keys.len(), &printed["recovery_keys_b64"]), (5, &json!([])));
    cluster.keep_init(&printed);
    let status = cluster.strongroom(1, &["status"]).expect(2).stdout;
    assert!(
        status.contains("shamir") && status.contains("0/3"),
        "{status}"
    );

    // All nodes have the others in `retry_join`: they show what they need to join.
    for node in 1..=3 {
        wait_for("the threshold", PATIENCE, || {
            (cluster.seal_status(node)["t"] == 3).then_some(())
        });
        for (given, key) in (1..).zip(&keys[2..]) {
            let unseal = ["operator", "unseal", "-format=json", key.as_str().unwrap()];
            let status = cluster.strongroom(node, &unseal).ok().json();
            let want = if given < 3 {
                (true, given, 3, 5)
            } else {
                (false, 0, 3, 5)
            };
            if (node, given) == (1, 3) || given < 3 {
                assert_eq!(progress(&status), want, "node {node}: {status}");
            }
        }
        cluster.wait_unsealed(node);
    }
    cluster.wait_all();
    let token = cluster.strongroom(1, &["token", "lookup", "-format=json"]);
    assert_eq!(token.ok().json()["data"]["policies"], json!(["root"]));
    cluster.assert_logs_clean(&[STARTING]);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_sealed_node_takes_unseal_keys_again() {
    let mut cluster = unsealed_by_hand();

    // By request, the leader too: it can be unsealed again at once.
    for node in [cluster.follower(), cluster.leader()] {
        let sealed = cluster.client(node).put("sys/seal", &json!({}));
        let _ = sealed.expect(204);
        assert_eq!(cluster.health(node), 503);
        cluster.unseal(node);
        assert_eq!(read(&cluster.client(node), "kv/a").as_deref(), Some("b"));
    }
    cluster.wait_all();

    // After a restart and after a crash.
    assert!(cluster.terminate(1).success());
    cluster.kill9(2);
    for node in [1, 2] {
        cluster.start_node(node);
        let anonymous = cluster.anonymous(node);
        let put = |body: Value| anonymous.put("sys/unseal", &body);
        let keys = cluster.recovery_keys();
        let status = cluster.seal_status(node);
        assert_eq!(progress(&status), (true, 0, 2, 3), "{status}");
        assert_eq!(cluster.health(node), 503);

        let first = put(json!({"key": keys[0]})).expect(200).json();
        assert_eq!(progress(&first), (true, 1, 2, 3));
        let again = put(json!({"key": keys[0]})).expect(200).json();
        assert_eq!(
            (progress(&again), &again["nonce"]),
            ((true, 1, 2, 3), &first["nonce"])
        );
        let reset = put(json!({"reset": true})).expect(200).json();
        assert_eq!(
            (progress(&reset), &reset["nonce"]),
            ((true, 0, 2, 3), &json!(""))
        );

        // Nothing is said of a wrong one before the last has come.
        let wrong = format!("{}07", "ab".repeat(32));
        let given = put(json!({"key": wrong})).expect(200).json();
        assert_eq!(progress(&given), (true, 1, 2, 3));
        let refused = put(json!({"key": keys[1]})).expect(400);
        assert!(refused.errors()[0].contains("all must be provided again"));
        for (body, why) in [
            (json!({}), "needs a 'key'"),
            (json!({"key": "?"}), "valid hex or base64"),
            (json!({"key": "abcd"}), "33 bytes"),
            (
                json!({"key": keys[1], "migrate": true}),
                "no migration seal found",
            ),
        ] {
            let refused = put(body).expect(400);
            assert!(refused.errors()[0].contains(why), "{}", refused.text());
        }
        assert_eq!(progress(&cluster.seal_status(node)), (true, 0, 2, 3));
        cluster.unseal(node);
    }
    cluster.wait_all();
    assert_eq!(read(&cluster.client(2), "kv/a").as_deref(), Some("b"));
    cluster.assert_logs_clean(&[
        STARTING,
        NODES_AWAY,
        &["unseal keys provided", "was sealed"],
    ]);
}

/// Three nodes that operators have unsealed, with `kv/a` in a seal-wrapped mount.
fn unsealed_by_hand() -> Cluster {
    let mut cluster = without_stanza(3);
    cluster.init();
    for node in 1..=3 {
        wait_for("the threshold", PATIENCE, || {
            (cluster.seal_status(node)["t"] == 2).then_some(())
        });
        cluster.unseal(node);
    }
    cluster.wait_all();
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/a", "b");
    cluster
}

/// Waits until `sys/sealwrap/rewrap` says that the seal key of `version` protects everything, on
/// every node.
pub(crate) fn wait_fully_wrapped(cluster: &Cluster, version: u32) -> Value {
    wait_for(
        &format!("seal key {version} to wrap everything"),
        2 * PATIENCE,
        || {
            let client = cluster.client(cluster.find_leader()?);
            let answer = client
                .request("GET", "/v1/sys/sealwrap/rewrap", None)
                .ok()?;
            let data = answer.json()["data"].take();
            let mut keys = data["seal_keys"].as_array()?.iter();
            let is_active = keys.any(|key| key["version"] == version && key["state"] == "active");
            (is_active && data["fully_wrapped"] == true).then_some(data)
        },
    )
}

/// The documented procedure, while the cluster serves.
#[test]
#[ignore = "needs SoftHSM"]
fn three_nodes_change_their_seal_one_by_one() {
    let mut cluster = unsealed_by_hand();
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
        cluster.configure(node, |config| config.seal = None);
        cluster.start_node(node);
        for key in cluster.recovery_keys().iter().take(2) {
            let _ = cluster
                .strongroom(node, &["operator", "unseal", "-migrate", key])
                .ok();
        }
        cluster.wait_all();
        assert_eq!(read(&cluster.client(node), "kv/a").as_deref(), Some("b"));
        if node < 3 {
            assert_eq!(cluster.seal_status(node)["migration"], true);
        }
    }
    wait_fully_wrapped(&cluster, 2);
    (1..=3).for_each(|node| cluster.kill9(node));
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_all();
    assert_eq!(read(&cluster.client(2), "kv/a").as_deref(), Some("b"));
}

/// Gives two `keys` to an endpoint; the last answer.
pub(crate) fn give(
    cluster: &Cluster,
    node: usize,
    path: &str,
    keys: &Value,
    nonce: &Value,
) -> Value {
    let client = cluster.client(node);
    let put = |key: &Value| {
        client
            .put(path, &json!({"key": key, "nonce": nonce}))
            .json()
    };
    put(&keys[0]);
    put(&keys[1])
}

/// `operator rekey`: from then on the new keys unseal, and the old ones do not.
#[test]
#[ignore = "needs SoftHSM"]
fn new_unseal_keys_take_the_place_of_the_old_ones() {
    let mut cluster = unsealed_by_hand();
    let old = json!(cluster.recovery_keys());
    let snapshot = cluster.dir().join("before.snap").display().to_string();
    let _ = cluster
        .strongroom(1, &["operator", "raft", "snapshot", "save", &snapshot])
        .ok();
    assert!(cluster.terminate(3).success());
    // An attempt ends with its leader, and the old keys stay valid then.
    let (new, verified) = wait_for("a rekey under one leader", 2 * PATIENCE, || {
        let wanted =
            json!({"secret_shares": 4, "secret_threshold": 2, "require_verification": true});
        let _ = cluster
            .client(2)
            .request("DELETE", "/v1/sys/rekey/init", None);
        let begun = cluster.client(2).put("sys/rekey/init", &wanted).json();
        let made = give(&cluster, 2, "sys/rekey/update", &old, &begun["nonce"]);
        let verified = give(
            &cluster,
            2,
            "sys/rekey/verify",
            &made["keys"],
            &made["verification_nonce"],
        );
        (verified["complete"] == true).then(|| (made["keys"].clone(), verified))
    });
    let warning = verified["warnings"][0].as_str().unwrap();
    assert!(warning.contains("node-3"), "{warning}");

    // The power fails at once: who was not named has the new keys on its disk.
    let takes = |cluster: &Cluster, node, keys| {
        give(cluster, node, "sys/unseal", keys, &Value::Null)["errors"].is_null()
    };
    let mut stored = vec![1, 2];
    stored.retain(|node| !warning.contains(&format!("node-{node}")));
    stored.iter().for_each(|node| cluster.kill9(*node));
    for node in stored {
        cluster.start_node(node);
        assert!(!takes(&cluster, node, &old) && takes(&cluster, node, &new));
    }
    cluster.start_node(3);
    assert!(!takes(&cluster, 3, &new) && takes(&cluster, 3, &old));
    cluster.wait_all();
    wait_fully_wrapped(&cluster, 1);

    // Node 3 has the old keys and all that is stored, as a thief might: that does not get it the
    // next seal key.
    assert!(takes(&cluster, 1, &new) && takes(&cluster, 2, &new));
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.strongroom(1, &["operator", "seal", "rotate"]).ok());
        wait_for("the rotation to wait for node 3", PATIENCE, || {
            let said = cluster.client(1).get("sys/sealwrap/rewrap").text();
            said.contains("even if the node is unsealed); waiting for node-3")
                .then_some(())
        });
        assert!(!takes(&cluster, 3, &old) && takes(&cluster, 3, &new));
    });
    wait_fully_wrapped(&cluster, 2);
    cluster.kill9(3);
    cluster.start_node(3);
    assert!(!takes(&cluster, 3, &old) && takes(&cluster, 3, &new));
    cluster.wait_all();
    assert_eq!(read(&cluster.client(3), "kv/a").as_deref(), Some("b"));

    // The nodes have only the new keys now: the snapshot's must be shown to exist.
    let restore = ["operator", "raft", "snapshot", "restore", &snapshot];
    let operator = Operator::log_in(&cluster, 1);
    let refused = cluster.strongroom(1, &restore).expect(2).stderr;
    operator.assert_verdict(&cluster, 2, ConditionKind::RestoreWaiting);
    for node in 1..=3 {
        let lacks = format!("node node-{node} cannot open key `unseal-key`");
        assert!(refused.contains(&lacks), "{refused}");
        cluster.wait_warning(node, "the snapshot's unseal keys");
        assert!(!takes(&cluster, node, &new) && takes(&cluster, node, &old));
    }
    let _ = cluster.strongroom(1, &restore).ok();
    wait_for("the old seal data", PATIENCE, || {
        (cluster.seal_status(3)["n"] == 3).then_some(())
    });
    cluster.kill9(3);
    cluster.start_node(3);
    cluster.unseal(3);
    assert_eq!(read(&cluster.client(3), "kv/a").as_deref(), Some("b"));
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn seal_wrap_is_turned_on_later_and_suspended() {
    let mut cluster = Cluster::initialized(1, BINARY);
    cluster.mount_kv("kv", false);
    write(&cluster.client(1), "kv/a", "b");
    let _ = cluster
        .strongroom(1, &["write", "sys/mounts/kv/tune", "seal_wrap=true"])
        .ok();
    let wrapped_when = |cluster: &mut Cluster, state: Value, also: Option<&str>| {
        wait_for(&format!("the state {state}"), PATIENCE, || {
            let mount = cluster.client(1).get("sys/mounts/kv").json()["data"].take();
            (mount["seal_wrap"] == true && mount["seal_wrap_state"] == state).then_some(())
        });
        assert_eq!(read(&cluster.client(1), "kv/a").as_deref(), Some("b"));
        also.inspect(|path| write(&cluster.client(1), path, "b"));
        assert!(cluster.terminate(1).success());
        let data = cluster.data_dir(1).display().to_string();
        let shown = cluster
            .strongroom(1, &["operator", "storage", "inspect", &data])
            .ok();
        shown.stdout.matches("seal-wrapped by HSM key").count()
    };
    assert_eq!(wrapped_when(&mut cluster, Value::Null, None), 1);
    cluster.configure(1, |config| {
        config.extra = "disable_sealwrap = true".to_owned()
    });
    cluster.start_node(1);
    assert_eq!(
        wrapped_when(&mut cluster, json!("disabled"), Some("kv/a")),
        0
    );
}
