//! `operator replace` stops no node before its checks pass, and no request fails while it replaces
//! nodes or rolls back.

use std::{fs, path::Path, time::Duration};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, cli,
    haproxy::Haproxy,
    machine::{self, wait_for},
    openloop::OpenLoop,
};

use crate::{BINARY, autopilot::members, seals::wait_fully_wrapped};

/// Runs the command with the root token. Returns whether it succeeded.
fn replace(
    cluster: &mut Cluster,
    haproxy: &Haproxy,
    pairs: &[(usize, usize)],
    stuck: Option<usize>,
) -> bool {
    let token = cluster.root_token().unwrap().to_owned();
    run(cluster, (&haproxy.url(), &token), "60s", pairs, stuck).0
}

/// Runs the command, starting and stopping the nodes that it asks for; stopping node `stuck` fails.
/// Returns whether it succeeded, and its standard error.
fn run(
    cluster: &mut Cluster,
    (address, token): (&str, &str),
    wait: &str,
    pairs: &[(usize, usize)],
    stuck: Option<usize>,
) -> (bool, String) {
    let log = cluster.dir().join("replace.stderr");
    let ask = |what| {
        format!(
            "touch {what}-$NODE; for i in $(seq 600); do test -e {what}-$NODE || break; sleep 0.1; done"
        )
    };
    let mut command = cli::clean(&machine::server(Path::new(BINARY)));
    command
        .current_dir(cluster.dir())
        .env("VAULT_ADDR", address)
        .stderr(fs::File::create(&log).unwrap())
        .env("VAULT_CACERT", &cluster.tls().ca_file)
        .env("VAULT_TOKEN", token)
        .args([
            "operator",
            "replace",
            &format!("-wait={wait}"),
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
                assert!(
                    members(cluster, new)
                        .iter()
                        .filter(|(_, is_voter)| *is_voter)
                        .count()
                        >= 3
                );
                assert!(cluster.terminate(old).success());
                fs::remove_file(stop).unwrap();
            }
        }
        child.try_wait().unwrap()
    });
    let stderr = fs::read_to_string(log).unwrap();
    println!("{stderr}");
    assert!(!stderr.contains("do not restart"));
    (child.wait().unwrap().success(), stderr)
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
    let back = forth.map(|(old, new)| (new, old));
    assert!(!replace(&mut cluster, &haproxy, &back, Some(5)));
    assert!(replace(&mut cluster, &haproxy, &back, None));
    assert_eq!(members(&cluster, 1), [(1, true), (2, true), (3, true)]);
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

/// A token without the default policy, which can read what the command needs, and has `rules`.
fn operator_token(cluster: &Cluster, rules: &str) -> String {
    let policy = format!(
        r#"path "sys/storage/raft/autopilot/state" {{ capabilities = ["read"] }}
        path "sys/nodes/*" {{ capabilities = ["read"] }}
        {rules}"#
    );
    let client = cluster.client(1);
    let _ = client
        .put("sys/policies/acl/replace", &json!({"policy": policy}))
        .expect(204);
    let request = json!({"policies": ["replace"], "no_default_policy": true});
    let issued = client.put("auth/token/create", &request).expect(200).json();
    issued["auth"]["client_token"].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "needs SoftHSM"]
fn no_node_is_stopped_before_the_checks_pass() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.golden().make_key("next", "0b");
    for node in 1..=3 {
        cluster.kill9(node);
        cluster.configure(node, |config| config.key_label = "next".to_owned());
    }
    cluster.start_all();
    cluster.wait_all();
    wait_fully_wrapped(&cluster, 2);
    // The load balancer lacks the new node, which has the retired key's label.
    let haproxy = Haproxy::start(&cluster);
    let pairs = [(3, cluster.add_node())];

    let token = operator_token(&cluster, "");
    let (is_done, stderr) = run(
        &mut cluster,
        (&haproxy.url(), &token),
        "1h",
        &pairs,
        Some(3),
    );
    assert!(!is_done && stderr.contains("update capability on sys/storage/raft/remove-peer"));
    assert!(!cluster.runs(4));

    let token = operator_token(
        &cluster,
        r#"path "sys/storage/raft/remove-peer" {
            capabilities = ["update"]
            allowed_parameters = { server_id = ["node-3"] }
            required_parameters = ["server_id"]
        }"#,
    );
    cluster.start_node(4);
    cluster.wait_all();
    let (is_done, stderr) = run(&mut cluster, (&haproxy.url(), &token), "3s", &pairs, None);
    assert!(!is_done && stderr.contains("but node-4 does not"));
    assert!(cluster.runs(3));

    let (stopping, root) = (cluster.url(3), cluster.root_token().unwrap().to_owned());
    let (is_done, stderr) = run(&mut cluster, (&stopping, &root), "3s", &pairs, None);
    assert!(!is_done && stderr.contains("or to a node that stays"));

    let staying = cluster.url(1);
    let (is_done, stderr) = run(&mut cluster, (&staying, &token), "60s", &pairs, None);
    assert!(is_done && stderr.contains("WARNING! node-4: this node is configured for a seal key"));
    assert_eq!(members(&cluster, 1), [(1, true), (2, true), (4, true)]);
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_sticky_address_and_nodes_that_remove_themselves_need_no_flag() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.kill9(3);
    cluster.configure(3, |config| {
        config.storage_extra = "leave_on_shutdown = true".to_owned()
    });
    cluster.start_node(3);
    let pairs = [(3, cluster.add_node())];
    cluster.start_node(4);
    cluster.wait_all();
    let token = operator_token(&cluster, "");

    // Without `sys/ha-status`, a node's own address looks like a sticky load balancer.
    let sticky = cluster.url(3);
    let (_, stderr) = run(&mut cluster, (&sticky, &token), "3s", &pairs, Some(3));
    assert!(stderr.contains("but node-4 does not") && !stderr.contains("the command for"));
    let _health_checks = Haproxy::start(&cluster);
    let (_, stderr) = run(&mut cluster, (&sticky, &token), "60s", &pairs, Some(3));
    assert!(stderr.contains("go to one node") && stderr.contains("the command for node-3 failed"));

    let staying = cluster.url(1);
    assert!(run(&mut cluster, (&staying, &token), "60s", &pairs, None).0);
    assert_eq!(members(&cluster, 1), [(1, true), (2, true), (4, true)]);
}
