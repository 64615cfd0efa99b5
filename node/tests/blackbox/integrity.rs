//! Damage to one disk is detected, contained and repaired, and the last copy is never discarded.

use std::{fs, os::unix::fs::FileExt as _, time::Duration};

use strongroom_jepsen_tests::{
    Cluster, Options,
    cluster::{assert_stored, write_all},
    machine::wait_for,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const SECRETS: usize = 60;
const VERIFY: [&str; 3] = ["operator", "raft", "verify"];

fn secrets() -> impl Iterator<Item = (String, String)> {
    (0..SECRETS).map(|number| (format!("kv/{number}"), format!("{number:04}").repeat(250)))
}

/// Has `node` purge its log after 60 entries, and serve its metrics.
pub(crate) fn purge_early(cluster: &mut Cluster, node: usize, more_settings: &str) {
    cluster.configure(node, |config| {
            config.storage_extra = format!(
                "snapshot_interval = \"100ms\"\nsnapshot_threshold = 60\ntrailing_logs = 1\n{more_settings}"
            );
            config.listener_extra = "telemetry { unauthenticated_metrics_access = true }".into();
        });
}

/// A cluster whose secrets are in table files and no longer in the log.
pub(crate) fn filled(nodes: usize, more_settings: &str) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    });
    for node in 1..=nodes {
        purge_early(&mut cluster, node, more_settings);
    }
    cluster.bring_up();
    cluster.mount_kv("kv", false);
    write_all(&cluster.client(1), secrets());
    wait_for("every log to be purged", TIMEOUT, || {
        let is_purged = |node| metric(&cluster, node, "log_purged_index") > 0.0;
        (1..=nodes).all(is_purged).then_some(())
    });
    cluster
}

pub(crate) fn metric(cluster: &Cluster, node: usize, name: &str) -> f64 {
    let text = cluster
        .anonymous(node)
        .get("sys/metrics?format=prometheus")
        .text();
    let prefix = format!("strongroom_{name} ");
    let found = text.lines().find_map(|line| line.strip_prefix(&prefix));
    found
        .unwrap_or_else(|| panic!("no {name} in {text}"))
        .parse()
        .unwrap()
}

/// In the middle of the largest table file, which the node's Raft snapshot shares by a hard link.
pub(crate) fn flip_a_bit(cluster: &Cluster, node: usize) {
    let generations = fs::read_dir(cluster.data_dir(node).join("state")).unwrap();
    let generations = generations.filter_map(|entry| fs::read_dir(entry.ok()?.path()).ok());
    let files = generations.flatten().flatten().map(|entry| entry.path());
    let tables = files.filter(|path| path.extension().is_some_and(|it| it == "sst"));
    let size = |path: &std::path::PathBuf| fs::metadata(path).map_or(0, |it| it.len());
    let table = tables.max_by_key(size).unwrap();
    let bytes = fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    let file = fs::File::options().write(true).open(table).unwrap();
    file.write_all_at(&[bytes[middle] ^ 4], middle as u64)
        .unwrap();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_flipped_bit_on_the_leader_does_not_survive_an_immutable_upgrade() {
    let mut cluster = filled(3, "");
    let intact = cluster.strongroom(2, &VERIFY).ok().stdout;
    assert_eq!(intact.matches("healthy").count(), 3, "{intact}");

    let leader = cluster.leader();
    flip_a_bit(&cluster, leader);
    // The leader last, so that it is the source of the first snapshot.
    for node in [leader % 3 + 1, (leader + 1) % 3 + 1, leader] {
        assert!(cluster.terminate(node).success());
        cluster.wipe(node);
        cluster.start_node(node);
        cluster.wait_all();
        if node != leader {
            wait_for("the old leader's repair", TIMEOUT, || {
                (metric(&cluster, leader, "storage_repairs_total") > 0.0).then_some(())
            });
        }
    }
    for node in 1..=3 {
        assert_stored(&cluster.client(node), secrets());
    }
    let _ = cluster
        .client(1)
        .get("sys/storage/raft/snapshot")
        .expect(200);
    let _ = cluster.strongroom(1, &VERIFY).ok();
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_single_node_reports_damage_and_keeps_its_data() {
    let cluster = filled(1, "scrub_interval = \"1s\"");
    for name in ["node.json", "seal.json"] {
        let file = cluster.data_dir(1).join(name);
        let intact = fs::read(&file).unwrap();
        fs::write(&file, "damaged").unwrap();
        wait_for(name, TIMEOUT, || {
            (fs::read(&file).ok()? == intact).then_some(())
        });
    }
    flip_a_bit(&cluster, 1);
    wait_for("the periodic scrub to find it", TIMEOUT, || {
        (cluster.anonymous(1).get("sys/health").json()["storage_damaged"] == true).then_some(())
    });
    // No other node would serve better.
    for (query, status) in [("damagedcode=299", 299), ("", 200)] {
        let health = cluster.anonymous(1).get(&format!("sys/health?{query}"));
        assert_eq!(health.expect(status).json()["storage_damaged"], true);
    }
    assert!(metric(&cluster, 1, "storage_damaged") > 0.0);
    wait_for("autopilot to know", TIMEOUT, || {
        let state = cluster.client(1).get("sys/storage/raft/autopilot/state");
        (state.json()["data"]["healthy"] == false).then_some(())
    });
    let nodes = cluster.client(1).get("sys/nodes").expect(200).json();
    assert!(
        nodes["data"]["nodes"]["node-1"]["storage_damage"].is_string(),
        "{nodes}"
    );
    let report = cluster.strongroom(1, &VERIFY).expect(2).stdout;
    assert!(
        report.contains("damaged") && report.contains(".sst"),
        "{report}"
    );

    let statuses = (0..SECRETS).map(|number| cluster.client(1).get(&format!("kv/{number}")).status);
    let (readable, failed): (Vec<_>, Vec<_>) = statuses.partition(|status| *status == 200);
    assert!(readable.len() > SECRETS / 2, "{failed:?}");
    assert!(failed.iter().all(|status| *status >= 500), "{failed:?}");
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_node_whose_state_does_not_open_unseals_and_repairs_itself() {
    let mut cluster = filled(3, "");
    // In order, so that node 3 has the longest log.
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
    }
    // The footer of every table file, so that the node's own snapshot is of no use either.
    let generations = fs::read_dir(cluster.data_dir(2).join("state")).unwrap();
    let generations = generations.filter_map(|entry| fs::read_dir(entry.ok()?.path()).ok());
    let files = generations.flatten().flatten().map(|entry| entry.path());
    for table in files.filter(|path| path.extension().is_some_and(|it| it == "sst")) {
        let mut bytes = fs::read(&table).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(table, bytes).unwrap();
    }
    cluster.start_node(2);
    wait_for("the node to report the damage", TIMEOUT, || {
        let health = cluster.anonymous(2).get("sys/health");
        (health.json()["storage_damaged"] == true).then_some(())
    });
    // Its vote makes the quorum.
    cluster.start_node(3);
    wait_for("the repair", TIMEOUT, || {
        (cluster.health(2) == 200).then_some(())
    });
    assert_stored(&cluster.client(2), secrets());
    cluster.assert_no_panics();
}
