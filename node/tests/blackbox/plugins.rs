//! A node that lacks a plugin's program, or cannot confine plugins: its conditions, and the choice of
//! the leader. The tests in `node/tests/plugins` run working plugins.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command, time::Duration};

use serde_json::json;
use sha2::{Digest as _, Sha256};
use strongroom_core::ports::ConditionKind::*;
use strongroom_jepsen_tests::{Cluster, machine::wait_for};

use crate::conditions::{Operator, prepare};

const TIMEOUT: Duration = Duration::from_secs(60);
const PROGRAM: &str = "#!/bin/sh\nexit 1\n";

/// Makes the kernel seem to have version `LANDLOCK_VERSION` of Landlock, or none if that is 0.
const OLDER_KERNEL: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
long syscall(long number, long a, long b, long c, long d, long e, long f) {
    static long (*next)(long, ...);
    if (number == 444) { /* landlock_create_ruleset */
        errno = ENOSYS;
        return atoi(getenv("LANDLOCK_VERSION")) ?: -1;
    }
    if (!next) next = dlsym(RTLD_NEXT, "syscall");
    return next(number, a, b, c, d, e, f);
}
"#;

fn directory(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.config_file(node).with_file_name("plugins")
}

fn enable_plugins(cluster: &mut Cluster, node: usize) {
    let directory = directory(cluster, node);
    fs::create_dir(&directory).unwrap();
    cluster.configure(node, |config| {
        config.extra = format!("plugin_directory = {directory:?}");
    });
}

fn install(cluster: &Cluster, node: usize, text: &str) {
    let path = directory(cluster, node).join("example");
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn register(cluster: &Cluster) {
    let sha256 = hex::encode(Sha256::digest(PROGRAM));
    let entry = json!({ "command": "example", "sha256": sha256, "version": "v1.0.0" });
    let client = cluster.client(cluster.leader());
    let response = client.put("sys/plugins/catalog/secret/example", &entry);
    assert!(response.status < 300, "{}", response.text());
}

/// The cause that the check gives for `node`.
fn risk(operator: &Operator, cluster: &Cluster, node: usize) -> String {
    wait_for("the finding", TIMEOUT, || {
        let mut findings = operator.findings(cluster)?.into_iter();
        let found = findings
            .find(|it| it["id"] == "plugin-unavailable" && it["subject"] == cluster.name(node))?;
        found["risk"].as_str().map(str::to_owned)
    })
}

fn wait_leader(cluster: &Cluster, node: usize) {
    wait_for(&format!("node {node} to lead"), TIMEOUT, || {
        (cluster.find_leader()? == node).then_some(())
    });
}

fn count_failovers(cluster: &Cluster) -> usize {
    let logs = (1..=cluster.len()).map(|node| cluster.log_text(node));
    logs.map(|log| log.matches("lacks a plugin; transferred").count())
        .sum()
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_node_that_lacks_a_plugin_says_so_and_is_the_last_choice_as_leader() {
    // Node 3 has no plugin_directory, and would be chosen for its Raft ID.
    let mut cluster = prepare(3);
    for node in 1..=2 {
        enable_plugins(&mut cluster, node);
        install(&cluster, node, PROGRAM);
    }
    cluster.bring_up();
    let operator = Operator::log_in(&cluster, 1);
    register(&cluster);
    operator.assert_verdict(&cluster, 3, PluginUnavailable);
    let cause = risk(&operator, &cluster, 3);
    assert!(
        cause.contains("secret/example v1.0.0") && cause.contains("plugin_directory"),
        "{cause}"
    );
    assert!(!cluster.seal_status(3).to_string().contains("example"));

    for _ in 0..2 {
        let leader = cluster.leader();
        let _ = cluster
            .client(leader)
            .put("sys/step-down", &json!({}))
            .expect(204);
        wait_leader(&cluster, 3 - leader);
    }
    assert_eq!(count_failovers(&cluster), 0);

    // While no node can run the plugin, leadership stays.
    let leader = cluster.leader();
    let other = 3 - leader;
    install(&cluster, other, "#!/bin/sh\nexit 2\n");
    assert!(risk(&operator, &cluster, other).contains("SHA-256"));
    fs::remove_file(directory(&cluster, leader).join("example")).unwrap();
    operator.assert_verdict(&cluster, leader, PluginUnavailable);
    assert_eq!(cluster.leader(), leader);
    assert!((1..=3).all(|node| cluster.health(node) == 200));

    install(&cluster, other, PROGRAM);
    wait_leader(&cluster, other);
    let client = cluster.client(other);
    let deleted = client.delete("sys/plugins/catalog/secret/example?version=v1.0.0");
    assert!(deleted.status < 300, "{}", deleted.text());
    operator.assert_cleared(&cluster, 3, PluginUnavailable);
    assert_eq!(count_failovers(&cluster), 1);
}

#[test]
#[ignore = "needs SoftHSM"]
fn no_node_is_replaced_by_one_that_lacks_its_plugin() {
    let mut cluster = prepare(2);
    enable_plugins(&mut cluster, 1);
    install(&cluster, 1, PROGRAM);
    cluster.bring_up();
    register(&cluster);
    let replace = |pair: &str, flag: &str| {
        let commands = ["-start=true", "-stop=echo stopping $NODE >&2; false"];
        let args = [
            &["operator", "replace", "-skip-check=address", flag],
            &commands[..],
            &[pair],
        ];
        cluster.strongroom(1, &args.concat()).all()
    };

    let refused = replace("node-1=node-2", "-wait=60s");
    assert!(
        refused.contains("node-2 cannot run these plugins: secret/example"),
        "{refused}"
    );
    assert!(!refused.contains("stopping node-1"), "{refused}");
    let forced = replace("node-1=node-2", "-skip-check=plugins");
    assert!(forced.contains("stopping node-1"), "{forced}");
    // A plugin that the old node lacks too is no reason to keep that node.
    fs::remove_file(directory(&cluster, 1).join("example")).unwrap();
    let allowed = replace("node-1=node-2", "-wait=60s");
    assert!(allowed.contains("stopping node-1"), "{allowed}");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_node_reports_that_its_kernel_cannot_confine_plugins() {
    let mut cluster = prepare(2);
    let (source, library) = (
        cluster.dir().join("kernel.c"),
        cluster.dir().join("kernel.so"),
    );
    fs::write(&source, OLDER_KERNEL).unwrap();
    let mut compile = Command::new("cc");
    compile
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source]);
    assert!(compile.status().unwrap().success());
    // Debian 12 has version 2.
    for (node, version) in [(1, "2"), (2, "0")] {
        enable_plugins(&mut cluster, node);
        cluster.configure(node, |config| {
            let variables = [
                ("LD_PRELOAD", library.to_str().unwrap()),
                ("LANDLOCK_VERSION", version),
            ];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
            config.environment.extend(variables);
        });
    }
    cluster.bring_up();
    let operator = Operator::log_in(&cluster, 1);
    operator.assert_verdict(&cluster, 1, PluginsPartlyConfined);
    operator.assert_verdict(&cluster, 2, PluginsUnconfined);
    assert_eq!([cluster.health(1), cluster.health(2)], [200, 200]);
}
