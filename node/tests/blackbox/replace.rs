//! `operator replace`: all machines are exchanged behind HAProxy, half way back and forth again,
//! and no request fails.

use std::{fs, path::Path, time::Duration};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, cli,
    haproxy::Haproxy,
    machine::{self, wait_for},
    openloop::OpenLoop,
};

use crate::{BINARY, autopilot::members};

/// Runs the command, starting and stopping the nodes that it asks for; stopping node `stuck` fails.
/// Gives whether it succeeded.
fn replace(
    cluster: &mut Cluster,
    haproxy: &Haproxy,
    pairs: &[(usize, usize)],
    stuck: Option<usize>,
) -> bool {
    let ask = |what| {
        format!(
            "touch {what}-$NODE; for i in $(seq 600); do test -e {what}-$NODE || break; sleep 0.1; done"
        )
    };
    let mut command = cli::clean(&machine::server(Path::new(BINARY)));
    command
        .current_dir(cluster.dir())
        .env("VAULT_ADDR", haproxy.url())
        .env("VAULT_CACERT", &cluster.tls().ca_file)
        .env("VAULT_TOKEN", cluster.root_token().unwrap())
        .args([
            "operator",
            "replace",
            "-wait=60s",
            &format!("-start={}", ask("start")),
        ])
        .arg(format!(
            "-stop=test $NODE != node-{} || exit; {}",
            stuck.unwrap_or(0),
            ask("stop")
        ))
        .args(
            pairs
                .iter()
                .map(|(old, new)| format!("node-{old}=node-{new}")),
        );
    let mut child = command.spawn().unwrap();
    wait_for("the command to end", Duration::from_secs(300), || {
        for (old, new) in pairs.iter().copied() {
            let start = cluster.dir().join(format!("start-node-{new}"));
            if start.exists() {
                if !cluster.runs(new) {
                    cluster.wipe(new);
                    cluster.start_node(new);
                }
                fs::remove_file(start).unwrap();
            }
            let stop = cluster.dir().join(format!("stop-node-{old}"));
            if stop.exists() {
                assert!(members(cluster, new).contains(&(new, true)));
                assert!(cluster.terminate(old).success());
                fs::remove_file(stop).unwrap();
            }
        }
        child.try_wait().unwrap()
    });
    child.wait().unwrap().success()
}

#[test]
#[ignore = "slow, and the docs stage also replaces nodes: deploy/test slow-tests"]
fn three_nodes_are_replaced_by_a_newer_version_and_back() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.mount_kv("kv", true);
    for _ in 0..3 {
        let node = cluster.add_node();
        cluster.configure(node, |config| {
            config.storage_extra = "autopilot_upgrade_version = \"9.0.0\"".to_owned()
        });
    }
    let haproxy = Haproxy::start(&cluster);
    // Until its first check HAProxy takes a server for healthy, and would send requests to one that
    // has not joined yet.
    wait_for("HAProxy's first checks", Duration::from_secs(20), || {
        let log = fs::read_to_string(cluster.dir().join("haproxy.log")).unwrap();
        (4..=6)
            .all(|node| log.contains(&format!("node-{node} is DOWN")))
            .then_some(())
    });
    let client = haproxy
        .client(&cluster)
        .with_timeout(Duration::from_secs(30));
    let autopilot = |settings| {
        assert_eq!(
            client
                .put("sys/storage/raft/autopilot/configuration", &settings)
                .status,
            204
        )
    };
    autopilot(json!({"server_stabilization_time": "1s"}));
    let users = OpenLoop::start(vec![client.clone(); 4], "kv", Duration::from_millis(100));
    let forth = [(1, 4), (2, 5), (3, 6)];

    assert!(!replace(&mut cluster, &haproxy, &[(7, 4)], None));
    assert!(!replace(&mut cluster, &haproxy, &forth, Some(2)));
    assert_eq!(
        members(&cluster, 4),
        [(2, false), (3, false), (4, true), (5, true), (6, true)]
    );
    // Back from half way; that is cut off too, and goes on.
    autopilot(json!({"disable_upgrade_migration": true}));
    let back = forth.map(|(old, new)| (new, old));
    assert!(!replace(&mut cluster, &haproxy, &back, Some(5)));
    assert!(replace(&mut cluster, &haproxy, &back, None));
    assert_eq!(members(&cluster, 1), [(1, true), (2, true), (3, true)]);
    autopilot(json!({"disable_upgrade_migration": false}));
    assert!(replace(&mut cluster, &haproxy, &forth, None));
    assert_eq!(members(&cluster, 4), [(4, true), (5, true), (6, true)]);

    let requests = users.stop();
    println!("{} requests", requests.len());
    let failed: Vec<_> = requests
        .iter()
        .filter_map(|request| Some((request.due - requests[0].due, request.failed.as_ref()?)))
        .collect();
    assert!(failed.is_empty() && requests.len() > 100, "{failed:?}");
    cluster.assert_no_panics();
}
