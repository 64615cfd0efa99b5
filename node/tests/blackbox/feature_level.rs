//! The feature level on a real cluster, and the replacement of nodes by an orchestrator that only
//! checks `sys/health`.
//!
//! All nodes are this build. `jepsen-tests/src/upgrade` does the same with the previous release.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster, Options,
    cluster::{read, write},
    machine::wait_for,
};
use strongroom_kit::feature::MAX_LEVEL;

use crate::{
    BINARY,
    autopilot::members,
    limits::{figure, prometheus},
};

const PATH: &str = "sys/storage/raft/feature-level";
const TIMEOUT: Duration = Duration::from_secs(90);

/// A cluster that is initialized at level 1.
pub(crate) fn at_level_one(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    });
    for node in 1..=nodes {
        cluster.start_node(node);
    }
    for level in ["-feature-level=0", "-feature-level=99"] {
        let refused = cluster
            .strongroom(1, &["operator", "init", level])
            .expect(2);
        assert!(refused.all().contains("feature_level must be 1 to"));
    }
    let init = ["operator", "init", "-feature-level=1", "-format=json"];
    let response = cluster.strongroom(1, &init).ok().json();
    cluster.keep_init(&response);
    cluster.wait_all();
    cluster.mount_kv("kv", true);
    cluster
}

fn status(cluster: &Cluster, node: usize) -> Value {
    let command = ["operator", "upgrade", "status", "-format=json"];
    cluster.strongroom(node, &command).ok().json()
}

fn identity(cluster: &Cluster, node: usize) -> Value {
    serde_json::from_slice(&fs::read(cluster.data_dir(node).join("node.json")).unwrap()).unwrap()
}

fn metric(cluster: &Cluster, node: usize) -> f64 {
    figure(
        &prometheus(&cluster.client(node)),
        "strongroom_feature_level",
    )
}

pub(crate) fn snapshot(
    cluster: &Cluster,
    action: &str,
    file: &str,
) -> strongroom_jepsen_tests::cli::Output {
    let file = cluster.dir().join(file);
    let command = [
        "operator",
        "raft",
        "snapshot",
        action,
        file.to_str().unwrap(),
    ];
    cluster.strongroom(cluster.leader(), &command)
}

fn wait_for_level(cluster: &Cluster, nodes: usize, level: f64) {
    for node in 1..=nodes {
        wait_for("the level", TIMEOUT, || {
            let page = cluster.client(node).get("sys/metrics?format=prometheus");
            let found = page.status == 200 && page.text().contains("strongroom_feature_level ");
            (found && figure(&page.text(), "strongroom_feature_level") == level).then_some(())
        });
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_level_rises_only_on_request_and_with_every_member() {
    let mut cluster = at_level_one(3);
    write(&cluster.client(1), "kv/a", "1");
    let follower = cluster.follower();
    let before = status(&cluster, follower);
    assert_eq!(
        (&before["active"], &before["possible"]),
        (&json!(1), &json!(MAX_LEVEL))
    );
    assert_eq!(identity(&cluster, follower)["version"], 1);
    assert_eq!(metric(&cluster, follower), 1.0);

    // It takes sudo.
    let policy = format!("path {PATH:?} {{ capabilities = [\"read\", \"update\"] }}");
    let root = cluster.client(1);
    let _ = root
        .put("sys/policy/p", &json!({ "policy": policy }))
        .expect(204);
    let token = root
        .put("auth/token/create", &json!({ "policies": ["p"] }))
        .json();
    let token = token["auth"]["client_token"].as_str().unwrap();
    let operator = cluster.anonymous(1).with_token(token);
    assert_eq!(operator.get(PATH).status, 200);
    assert_eq!(operator.put(PATH, &json!({})).status, 403);

    // A member that is down might come back as an older version, also if it has no vote.
    let demote = json!({ "server_id": cluster.name(follower) });
    let _ = root.put("sys/storage/raft/demote", &demote).expect(204);
    cluster.kill9(follower);
    let leader = cluster.leader();
    let finalize = ["operator", "upgrade", "finalize"];
    let refused = cluster.strongroom(leader, &finalize).expect(2).all();
    assert!(
        refused.contains(&format!("node-{follower} does not respond")),
        "{refused}"
    );
    assert_eq!(status(&cluster, leader)["can_finalize"], false);
    cluster.start_node(follower);
    cluster.wait_unsealed(follower);
    wait_for("every member to respond", TIMEOUT, || {
        (status(&cluster, leader)["can_finalize"] == true).then_some(())
    });
    assert_eq!(status(&cluster, leader)["active"], 1);
    let unknown = cluster.client(leader).put(PATH, &json!({ "level": 99 }));
    assert!(unknown.expect(400).text().contains("supports levels 1 to"));

    let finalized = cluster.strongroom(follower, &finalize).ok();
    assert_eq!(finalized.stderr, "");
    assert!(finalized.all().contains("The upgrade is finalized."));
    for node in 1..=3 {
        assert_eq!(identity(&cluster, node)["feature_level"], MAX_LEVEL);
        assert_eq!(metric(&cluster, node), f64::from(MAX_LEVEL));
    }
    let _ = cluster.strongroom(follower, &finalize).ok();
    let lowered = cluster.client(leader).put(PATH, &json!({ "level": 1 }));
    assert!(lowered.expect(400).text().contains("cannot be lowered"));

    // It outlasts a change of keys and a cold start, and a new member gets it.
    let _ = cluster
        .client(leader)
        .put("sys/rotate/root", &json!({}))
        .expect(204);
    for node in 1..=3 {
        cluster.kill9(node);
    }
    let new = cluster.add_node();
    for node in 1..=new {
        cluster.start_node(node);
    }
    wait_for_level(&cluster, new, f64::from(MAX_LEVEL));
    assert_eq!(identity(&cluster, new)["feature_level"], MAX_LEVEL);
    assert_eq!(read(&cluster.client(new), "kv/a").as_deref(), Some("1"));
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_brings_the_level_of_its_snapshot() {
    let mut cluster = at_level_one(3);
    let _ = snapshot(&cluster, "save", "one.snap").ok();
    let _ = cluster.client(1).put(PATH, &json!({})).expect(200);
    write(&cluster.client(1), "kv/a", "2");
    let _ = snapshot(&cluster, "save", "two.snap").ok();

    let _ = snapshot(&cluster, "restore", "one.snap").ok();
    wait_for_level(&cluster, 3, 1.0);
    assert_eq!(identity(&cluster, 1)["feature_level"], MAX_LEVEL);

    let follower = cluster.follower();
    cluster.kill9(follower);
    let refused = snapshot(&cluster, "restore", "two.snap").expect(2).all();
    assert!(
        refused.contains(&format!("node-{follower} does not respond")),
        "{refused}"
    );
    assert_eq!(read(&cluster.client(cluster.leader()), "kv/a"), None);
    cluster.start_node(follower);
    wait_for("every member to respond", TIMEOUT, || {
        (status(&cluster, cluster.leader())["can_finalize"] == true).then_some(())
    });
    let _ = snapshot(&cluster, "restore", "two.snap").ok();
    wait_for_level(&cluster, 3, f64::from(MAX_LEVEL));
    assert_eq!(
        read(&cluster.client(follower), "kv/a").as_deref(),
        Some("2")
    );
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_new_cluster_is_at_the_highest_level_and_a_higher_one_is_refused() {
    let mut cluster = Cluster::initialized(1, BINARY);
    let now = status(&cluster, 1);
    assert_eq!(now["active"], now["members"][0]["max_level"], "{now}");
    assert_eq!(now["can_finalize"], false);
    assert!(cluster.terminate(1).success());

    let mut newer = identity(&cluster, 1);
    newer["feature_level"] = 99.into();
    fs::write(cluster.data_dir(1).join("node.json"), newer.to_string()).unwrap();
    cluster.spawn(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(1));
    assert!(cluster.log_text(1).contains("is at feature level 99"));
}

#[test]
#[ignore = "needs SoftHSM"]
fn replacing_nodes_by_a_newer_version_keeps_quorum() {
    replace_by_health_check("autopilot_upgrade_version = \"9.0.0\"");
}

#[test]
#[ignore = "a variant of the test above: deploy/test slow-tests"]
fn replacing_nodes_by_the_same_version_keeps_quorum() {
    replace_by_health_check("");
}

/// Kills each old node as soon as a new one, with `storage_extra` in its configuration, is healthy.
fn replace_by_health_check(storage_extra: &str) {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.mount_kv("kv", true);
    let settings = json!({ "last_contact_threshold": "3s", "server_stabilization_time": "2s" });
    let autopilot = "sys/storage/raft/autopilot/configuration";
    let _ = cluster.client(1).put(autopilot, &settings).expect(204);
    for old in 1..=3 {
        let new = cluster.add_node();
        cluster.configure(new, |config| {
            config.storage_extra = storage_extra.to_owned();
        });
        cluster.start_node(new);
        wait_for("the new node's health check", TIMEOUT, || {
            let health = cluster.anonymous(new).get("sys/health?standbyok=true");
            (health.status == 200).then_some(())
        });
        if storage_extra.is_empty() && old != 2 {
            // A slow orchestrator: the new node has become a fourth voter.
            wait_for("the new node's vote", TIMEOUT, || {
                members(&cluster, new).contains(&(new, true)).then_some(())
            });
        }
        cluster.kill9(old);
        wait_for("a write", TIMEOUT, || {
            let response = cluster
                .client(new)
                .put(&format!("kv/{old}"), &json!({ "value": "1" }));
            (response.status == 204).then_some(())
        });
    }
    let replaced: Vec<_> = (1..=6).map(|node| (node, node > 3)).collect();
    wait_for("the new nodes to have all votes", TIMEOUT, || {
        (members(&cluster, 6) == replaced).then_some(())
    });
    cluster.kill9(6);
    wait_for("two of the new nodes to serve", TIMEOUT, || {
        (cluster.client(4).get("kv/1").status == 200).then_some(())
    });
    assert_eq!(cluster.client(4).list("kv/"), ["1", "2", "3"]);
    cluster.assert_no_panics();
}
