//! The last writes before a graceful stop, and a secondary's own backup.

use std::{fs, thread};

use serde_json::json;
use strongroom_jepsen_tests::{
    Client, Cluster,
    cluster::read,
    dr::{self, Sites},
    machine::wait_for,
};

use super::{assert_no_panics, ok};
use crate::{BINARY, stopping::wait_health};

/// Starts a backup that uploads no change by itself during a test. Returns the flag `-from`.
fn start_backup(cluster: &Cluster, client: &Client) -> String {
    let dir = cluster.dir().join("continuous");
    fs::create_dir(&dir).unwrap();
    let config = json!({ "storage_type": "local", "interval": "5m", "path_prefix": dir });
    ok(client.put("sys/storage/raft/backup/config", &config));
    wait_for("a chain", dr::TIMEOUT, || {
        let status = client.get("sys/storage/raft/backup/status").json();
        (status["data"]["last_index"].as_u64() > Some(0)).then_some(())
    });
    format!("-from={}", dir.display())
}

/// Writes until the node is gone or sealed. Returns the last acknowledged path.
fn write_until_stopped(client: &Client, node: usize) -> Option<String> {
    let mut acknowledged = None;
    for number in 0..u32::MAX {
        let path = format!("kv/{node}/{number}");
        match client.request(
            "PUT",
            &format!("/v1/{path}"),
            Some(&json!({ "value": "v" })),
        ) {
            Ok(response) if response.status == 204 => acknowledged = Some(path),
            Ok(response) if !response.text().contains("is sealed") => {}
            Ok(_) | Err(_) => break,
        }
    }
    acknowledged
}

fn assert_nothing_is_left_behind(nodes: usize, stop: fn(&mut Cluster)) {
    let mut sites = Sites::start(nodes, BINARY);
    sites.primary.mount_kv("kv", true);
    let operator = dr::batch_token(&sites.primary);
    let from = start_backup(&sites.primary, &sites.primary.client(1));
    sites.replicate();

    let primary = &mut sites.primary;
    let spawn = |node| {
        let client = primary.client(node);
        thread::spawn(move || write_until_stopped(&client, node))
    };
    let writers: Vec<_> = (1..=nodes).map(spawn).collect();
    wait_for("writes", dr::TIMEOUT, || {
        (primary.client(1).list("kv/1").len() > 3).then_some(())
    });
    stop(primary);
    let paths: Vec<_> = writers
        .into_iter()
        .filter_map(|it| it.join().unwrap())
        .collect();
    assert!(!paths.is_empty());

    sites.promote(&operator);
    let restored = &mut sites.secondary;
    restored.wipe(1);
    restored.start_node(1);
    let _ = restored
        .strongroom(1, &["operator", "raft", "snapshot", "restore", &from])
        .ok();
    for (copy, cluster) in [("secondary", &sites.primary), ("backup", &sites.secondary)] {
        for path in &paths {
            assert!(
                read(&cluster.client(1), path).is_some(),
                "the {copy} lacks {path}"
            );
        }
    }
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_only_node_sends_its_last_writes_when_it_stops() {
    assert_nothing_is_left_behind(1, Cluster::terminate_all);
}

#[test]
#[ignore = "needs SoftHSM"]
fn last_writes_survive_a_seal() {
    assert_nothing_is_left_behind(1, |cluster| {
        let _ = cluster.strongroom(1, &["operator", "seal"]).ok();
        cluster.kill9(1);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn last_writes_survive_a_stop_of_all_nodes_at_once() {
    assert_nothing_is_left_behind(3, Cluster::terminate_all);
}

#[test]
#[ignore = "needs SoftHSM"]
fn last_writes_survive_a_stop_of_one_leader_after_another() {
    assert_nothing_is_left_behind(3, |cluster| {
        let mut running = vec![1, 2, 3];
        for _ in 0..2 {
            let leader = cluster.leader();
            assert!(cluster.terminate(leader).success());
            running.retain(|node| *node != leader);
        }
        cluster.kill9(running[0]);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn last_writes_survive_a_stop_of_the_followers() {
    assert_nothing_is_left_behind(3, |cluster| {
        let leader = cluster.leader();
        for node in (1..=3).filter(|node| *node != leader) {
            assert!(cluster.terminate(node).success());
        }
        cluster.kill9(leader);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_non_voter_pauses_no_writes_when_it_stops_beside_stopping_voters() {
    let mut cluster = Cluster::initialized(1, BINARY);
    let (voter, non_voter) = (1, cluster.add_node());
    cluster.kill9(voter);
    cluster.configure(voter, |config| {
        config.extra = "shutdown_delay = \"1h\"".to_owned()
    });
    cluster.configure(non_voter, |config| {
        config.storage_extra = "retry_join_as_non_voter = true".to_owned()
    });
    for node in [voter, non_voter] {
        cluster.start_node(node);
        wait_health(&cluster, node, 200);
    }
    cluster.mount_kv("kv", true);
    let client = cluster.client(voter);
    start_backup(&cluster, &client);

    cluster.request_stop(voter);
    wait_health(&cluster, voter, 503);
    assert!(cluster.terminate(non_voter).success());
    let _ = client.put("kv/a", &json!({ "value": "v" })).expect(204);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_verifies_its_backup_but_does_not_restore_it() {
    let mut sites = Sites::start(1, BINARY);
    sites.replicate();
    let site = &mut sites.secondary;
    let init =
        json!({ "recovery_keys": site.recovery_keys(), "root_token": dr::operation_token(site) });
    site.keep_init(&init);
    let from = start_backup(site, &site.client(1));
    let restore =
        |flag| site.strongroom(1, &["operator", "raft", "snapshot", "restore", &from, flag]);
    assert!(
        restore("-verify-only")
            .ok()
            .all()
            .contains("is a DR secondary")
    );
    assert!(restore("-force").expect(2).all().contains("path disabled"));
}
