//! Nodes that stop and return without an operator. The `autoscaler` workload of `jepsen-tests`
//! replaces nodes under load.

use std::{fs, process::Command, time::Duration};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster,
    client::Session,
    cluster::{read, write},
    machine::{free_port, wait_for},
};

use crate::{BINARY, feature_level::at_level_one};

const TIMEOUT: Duration = Duration::from_secs(60);

fn with_secret(nodes: usize) -> Cluster {
    let cluster = Cluster::initialized(nodes, BINARY);
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/a", "1");
    cluster
}

fn autopilot_state(cluster: &Cluster, node: usize) -> Value {
    cluster
        .client(node)
        .get("sys/storage/raft/autopilot/state")
        .json()["data"]
        .take()
}

fn health(cluster: &Cluster, node: usize) -> u16 {
    cluster
        .anonymous(node)
        .get("sys/health?standbyok=true")
        .status
}

pub(crate) fn wait_health(cluster: &Cluster, node: usize, status: u16) {
    wait_for(&format!("{status} from node {node}"), TIMEOUT, || {
        (health(cluster, node) == status).then_some(())
    });
}

fn send_sigterm(cluster: &Cluster, node: usize) {
    let command = format!("kill -TERM {}", cluster.pid(node));
    assert!(
        Command::new("sh")
            .args(["-c", &command])
            .status()
            .unwrap()
            .success()
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn members_that_have_left_block_nothing_and_return_or_learn_of_their_removal() {
    let mut cluster = at_level_one(3);
    write(&cluster.client(1), "kv/a", "1");
    for _ in 0..3 {
        let node = cluster.add_node();
        cluster.configure(node, |config| {
            config.storage_extra = "autopilot_upgrade_version = \"9.0.0\"".to_owned();
        });
        cluster.start_node(node);
    }
    (4..=6).for_each(|node| wait_health(&cluster, node, 200));
    let _ = cluster.strongroom(3, &["operator", "seal"]).ok();
    (1..=3).for_each(|node| send_sigterm(&cluster, node));
    assert!((1..=3).all(|node| cluster.wait_ended(node).success()));

    wait_for("a healthy cluster of the new nodes", TIMEOUT, || {
        let state = autopilot_state(&cluster, 4);
        let has_left = |node| state["servers"][cluster.name(node)]["node_status"] == "left";
        ((1..=3).all(has_left) && state["healthy"] == true).then_some(())
    });
    assert_eq!(
        autopilot_state(&cluster, 4)["voters"],
        json!(["node-4", "node-5", "node-6"])
    );
    for command in [
        ["operator", "upgrade", "finalize"],
        ["operator", "raft", "verify"],
    ] {
        let _ = cluster.strongroom(4, &command).ok();
    }

    let _ = cluster
        .strongroom(4, &["write", "-f", "sys/rotate/cluster-ca"])
        .ok();
    cluster.wait_warning(4, "the rotation of the cluster CA is waiting");

    cluster.start_node(1);
    cluster.wait_unsealed(1);
    assert_eq!(read(&cluster.client(1), "kv/a").as_deref(), Some("1"));
    let _ = cluster
        .strongroom(4, &["operator", "raft", "remove-peer", "node-2"])
        .ok();
    cluster.start_node(2);
    wait_health(&cluster, 2, 530);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_cluster_that_stops_in_turn_starts_again_at_new_addresses() {
    let mut cluster = with_secret(5);
    for node in 1..=5 {
        assert!(cluster.terminate(node).success());
        cluster.configure(node, |config| {
            (config.api_port, config.cluster_port) = (free_port(), free_port());
            config.listener_extra = format!("redact_addresses = {}", node >= 3);
        });
    }
    let targets: Vec<_> = (1..=5).map(|node| cluster.url(node)).collect();
    for node in 1..=5 {
        cluster.configure(node, |config| config.retry_join.clone_from(&targets));
    }

    cluster.start_node(3);
    wait_for("node 3 to unseal", TIMEOUT, || {
        (cluster.seal_status(3)["sealed"] == false).then_some(())
    });
    assert_eq!(health(&cluster, 3), 474);
    cluster.wait_warning(3, "2 of 3 voters, and it is waiting for node-4, node-5");
    for node in [1, 2, 4, 5] {
        cluster.start_node(node);
    }
    cluster.wait_all();
    for node in 1..=5 {
        assert_eq!(read(&cluster.client(node), "kv/a").as_deref(), Some("1"));
    }

    // The leader's heartbeats to its last follower do not make that follower healthy.
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for node in (1..=5).filter(|node| ![leader, follower].contains(node)) {
        cluster.kill9(node);
    }
    wait_health(&cluster, follower, 474);
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_unreachable_cluster_is_not_replaced_by_accident() {
    let mut cluster = with_secret(1);
    let (former, fresh) = (cluster.add_node(), cluster.add_node());
    cluster.configure(former, |config| {
        config.storage_extra =
            "join_only = true\nleave_on_shutdown = true\nretry_join_as_non_voter = true".to_owned();
    });
    cluster.start_node(former);
    wait_health(&cluster, former, 200);
    assert!(cluster.terminate(former).success());
    cluster.kill9(1);

    for (join_only, exit_code) in [(true, 2), (false, 0)] {
        cluster.configure(fresh, |config| {
            config.storage_extra = format!("join_only = {join_only}")
        });
        cluster.start_node(fresh);
        wait_health(&cluster, fresh, 501);
        let output = cluster
            .strongroom(fresh, &["operator", "init"])
            .expect(exit_code);
        assert_eq!(output.all().contains("`join_only`"), join_only);
        if join_only {
            cluster.kill9(fresh);
        }
    }
    wait_health(&cluster, fresh, 200);

    let other = cluster.url(fresh);
    cluster.configure(former, |config| config.retry_join = vec![other.clone()]);
    cluster.start_node(former);
    cluster.wait_warning(former, "but this node has left the cluster");
    assert!(cluster.data_dir(former).join("state").exists());
    assert!(!cluster.log_text(fresh).contains("a node joined"));

    let ca = fs::read_to_string(&cluster.tls().ca_file).unwrap();
    let request = json!({"leader_api_addr": other, "leader_ca_cert": ca, "retry": true});
    let _ = cluster
        .anonymous(former)
        .put("sys/storage/raft/join", &request)
        .expect(200);
    wait_health(&cluster, former, 200);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_node_serves_during_its_shutdown_delay_also_after_a_key_rotation() {
    let mut cluster = with_secret(1);
    let node = cluster.add_node();
    cluster.configure(node, |config| {
        config.extra = "shutdown_delay = \"1h\"".to_owned()
    });
    cluster.start_node(node);
    cluster.wait_all();

    send_sigterm(&cluster, node);
    wait_health(&cluster, node, 503);
    let _ = cluster.strongroom(1, &["operator", "rotate"]).ok();
    write(&cluster.client(node), "kv/a", "2");
    assert_eq!(read(&cluster.client(node), "kv/a").as_deref(), Some("2"));

    let mut session = Session::new(cluster.client(node));
    let response = session.request("GET", "kv/a", None).unwrap();
    assert_eq!(response.header("connection"), Some("close"));
    send_sigterm(&cluster, node);
    assert_eq!(cluster.wait_ended(node).code(), Some(1));
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_node_whose_applied_entries_contradict_the_leader_stops_and_keeps_its_data() {
    let mut cluster = with_secret(3);
    let (reverted, behind, witness) = (1, 2, 3);
    let (data, copy) = (cluster.data_dir(reverted), cluster.dir().join("copy"));
    cluster.kill9(reverted);
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&data, &copy])
            .status()
            .unwrap()
            .success()
    );
    cluster.start_node(reverted);
    cluster.wait_all();
    // The witness must not end with a higher term than the others reach without it.
    wait_for("the witness to lead", TIMEOUT, || {
        let _ = cluster
            .client(witness)
            .put("sys/step-down", &json!({"to": cluster.name(witness)}));
        (cluster.leader() == witness).then_some(())
    });
    assert!(read(&cluster.client(behind), "kv/a").is_some());
    cluster.kill9(behind);
    write(&cluster.client(witness), "kv/lost", "1");
    write(&cluster.client(witness), "kv/lost", "2");
    cluster.kill9(witness);
    cluster.kill9(reverted);

    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
    cluster.start_node(reverted);
    cluster.start_node(behind);
    cluster.wait_all();
    (0..5).for_each(|value| write(&cluster.client(behind), "kv/a", &value.to_string()));

    for _ in 0..2 {
        let logged = cluster.log_text(witness).len();
        cluster.spawn(witness);
        assert_eq!(cluster.wait_ended(witness).code(), Some(1));
        assert!(cluster.log_text(witness)[logged..].contains("which contradicts entry"));
    }
    let (data, file) = (
        cluster.data_dir(witness),
        cluster.dir().join("evidence.snap"),
    );
    let save = [
        "operator",
        "storage",
        "snapshot",
        "-allow-data-loss",
        data.to_str().unwrap(),
        file.to_str().unwrap(),
    ];
    let _ = cluster.strongroom(witness, &save).ok();
    write(&cluster.client(behind), "kv/a", "after");
}
