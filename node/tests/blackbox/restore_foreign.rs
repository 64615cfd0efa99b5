//! A forced restore brings another cluster's seal key with the same version number, while values
//! are in flight.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, Options,
    client::Client,
    cluster::{read, write},
    machine::wait_for,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A running cluster, and the snapshot and root token of an earlier one that had another key of the
/// same HSM.
fn with_foreign_snapshot(nodes: usize) -> (Cluster, String, String) {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    });
    cluster.golden().make_key("other", "4f54");
    for node in 1..=nodes {
        cluster.token(node).restore_from(cluster.golden());
    }
    cluster.bring_up();
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/a", "foreign");
    let file = cluster.dir().join("foreign.snap").display().to_string();
    let save = ["operator", "raft", "snapshot", "save", &file];
    let _ = cluster.strongroom(1, &save).ok();
    let token = cluster.root_token().unwrap().to_owned();
    for node in 1..=nodes {
        cluster.kill9(node);
        cluster.wipe(node);
        cluster.configure(node, |config| config.key_label = "other".to_owned());
    }
    cluster.bring_up();
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/a", "own");
    (cluster, file, token)
}

fn restore(cluster: &Cluster, arguments: &[&str]) -> bool {
    let command = [&["operator", "raft", "snapshot", "restore"], arguments].concat();
    cluster.strongroom(1, &command).code == 0
}

/// Has every node write with each of `tokens` during `action`, and until each has acknowledged
/// another write. Returns the paths that were acknowledged, for each token.
fn write_during(
    cluster: &Cluster,
    folder: &str,
    tokens: [&str; 2],
    action: impl FnOnce(),
) -> [Vec<String>; 2] {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let stopped = AtomicBool::new(false);
    let counts: Vec<_> = (0..cluster.len()).map(|_| AtomicUsize::new(0)).collect();
    let writer = |node: usize, client: Client| {
        let mut acknowledged = Vec::new();
        for n in (0..u32::MAX).take_while(|_| !stopped.load(Ordering::SeqCst)) {
            for (at, token) in tokens.into_iter().enumerate() {
                let path = format!("kv/{folder}/{at}-{node}-{n}");
                let client = client.clone().with_token(token);
                let body = json!({"value": "in flight"});
                let response = client.request("PUT", &format!("/v1/{path}"), Some(&body));
                if response.is_ok_and(|response| response.status == 204) {
                    acknowledged.push((at, path));
                    counts[node - 1].fetch_add(1, Ordering::SeqCst);
                }
            }
        }
        acknowledged
    };
    let await_writes = || {
        for count in &counts {
            let before = count.load(Ordering::SeqCst);
            wait_for("writes", TIMEOUT, || {
                (count.load(Ordering::SeqCst) > before + 1).then_some(())
            });
        }
    };
    std::thread::scope(|scope| {
        let stop = Stop(&stopped);
        let writers: Vec<_> = (1..=cluster.len())
            .map(|node| {
                let (writer, client) = (&writer, cluster.anonymous(node));
                scope.spawn(move || writer(node, client))
            })
            .collect();
        await_writes();
        action();
        await_writes();
        drop(stop);
        let mut paths = [Vec::new(), Vec::new()];
        for (at, path) in writers.into_iter().flat_map(|one| one.join().unwrap()) {
            paths[at].push(path);
        }
        paths
    })
}

/// After a restart, so that no cached data key helps.
fn assert_readable(cluster: &mut Cluster, token: &str, paths: &[String]) {
    for node in 1..=cluster.len() {
        cluster.kill9_keep_token(node);
    }
    for node in 1..=cluster.len() {
        cluster.start_node(node);
    }
    for node in 1..=cluster.len() {
        cluster.wait_unsealed(node);
    }
    let client = cluster.anonymous(1).with_token(token);
    for path in paths {
        let response = wait_for(path, TIMEOUT, || {
            Some(client.get(path)).filter(|response| response.status != 503)
        });
        assert_eq!(response.expect(200).json()["data"]["value"], "in flight");
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn no_stored_value_is_wrapped_by_the_other_clusters_key() {
    let (mut cluster, file, foreign) = with_foreign_snapshot(3);
    let own = cluster.root_token().unwrap().to_owned();
    let [kept, _] = write_during(&cluster, "unchanged", [&own, &foreign], || {
        assert!(!restore(&cluster, &[&file]));
        assert!(restore(&cluster, &["-force", "-verify-only", &file]));
    });
    assert_readable(&mut cluster, &own, &kept);

    let [replaced, kept] = write_during(&cluster, "forced", [&own, &foreign], || {
        assert!(restore(&cluster, &["-force", &file]));
    });
    assert!(!replaced.is_empty() && !kept.is_empty());
    assert_readable(&mut cluster, &foreign, &kept);
    let client = cluster.anonymous(1).with_token(&foreign);
    assert_eq!(read(&client, "kv/a").as_deref(), Some("foreign"));
    let stored = client.list("kv/forced");
    assert!(
        stored.iter().all(|name| name.starts_with("1-")),
        "{stored:?}"
    );
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_snapshot_in_flight_is_not_sealed_by_the_other_clusters_key() {
    let (cluster, file, _) = with_foreign_snapshot(1);
    // More than the buffers of a connection hold.
    let large = "x".repeat(300 << 10);
    for n in 0..80 {
        write(&cluster.client(1), &format!("kv/large-{n}"), &large);
    }
    let client = cluster.client(1).with_timeout(TIMEOUT);
    let saved = client.get_with_pause("sys/storage/raft/snapshot", || {
        assert!(restore(&cluster, &["-force", &file]));
    });
    assert!(saved.is_err(), "the download must not look complete");
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_snapshot_in_flight_is_not_sealed_by_a_key_that_it_lacks() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: false,
    });
    cluster.bring_up();
    cluster.mount_kv("kv", false);
    // More than the buffers of a connection hold.
    let large = "x".repeat(300 << 10);
    for n in 0..80 {
        write(&cluster.client(1), &format!("kv/large-{n}"), &large);
    }
    let client = cluster.client(1).with_timeout(TIMEOUT);
    let saved = client.get_with_pause("sys/storage/raft/snapshot", || {
        let _ = cluster.strongroom(1, &["operator", "seal", "rotate"]).ok();
        wait_for("the new seal key", TIMEOUT, || {
            let status = cluster.client(1).get("sys/sealwrap/rewrap").json();
            let mut keys = status["data"]["seal_keys"].as_array()?.iter();
            keys.any(|key| key["version"] == 2 && key["state"] == "active")
                .then_some(())
        });
    });
    let file = cluster.dir().join("rotated.snap").display().to_string();
    std::fs::write(&file, saved.unwrap().body).unwrap();
    assert!(restore(&cluster, &[&file]));
    // The cluster has only the snapshot's own keys on record now.
    assert!(restore(&cluster, &["-verify-only", &file]));
    cluster.assert_no_panics();
}
