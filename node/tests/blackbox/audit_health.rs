//! A node that cannot audit leaves the load balancer while another can, and returns without a
//! client's request.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
    time::Duration,
};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, Options,
    cluster::{read, write},
    machine::wait_for,
    nginx::Nginx,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Makes the directory of its configuration file the working directory of `node`.
pub(crate) fn run_in_own_directory(cluster: &mut Cluster, node: usize) {
    let config = cluster.config_file(node);
    let (dir, script) = (config.parent().unwrap(), config.with_file_name("start"));
    let text = format!(
        "#!/bin/sh\ncd {dir:?} && exec {:?} \"$@\"\n",
        cluster.binary()
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    cluster.set_binary(node, Some(&script));
}

/// Three nodes with a device at a relative path, so that each has its own file.
fn audited() -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    for node in 1..=3 {
        run_in_own_directory(&mut cluster, node);
    }
    cluster.bring_up();
    cluster.mount_kv("kv", false);
    enable(&cluster, 1, "main", "");
    for node in 1..=3 {
        write(&cluster.client(node), "kv/a", "before");
    }
    cluster
}

fn enable(cluster: &Cluster, node: usize, name: &str, filter: &str) {
    let mut options = json!({"file_path": format!("{name}.audit")});
    if !filter.is_empty() {
        options["filter"] = filter.into();
    }
    let (path, device) = (
        format!("sys/audit/{name}"),
        json!({"type": "file", "options": options}),
    );
    let _ = cluster.client(node).put(&path, &device).expect(204);
}

fn file(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.config_file(node).with_file_name("main.audit")
}

/// Has the node write to a full disk, and find that out.
fn fill_disk(cluster: &Cluster, node: usize) {
    let file = file(cluster, node);
    fs::remove_file(&file).unwrap();
    symlink("/dev/full", &file).unwrap();
    let _ = cluster.client(node).get("kv/a").expect(500);
}

fn wait_health(cluster: &Cluster, node: usize, status: u16) {
    wait_for(&format!("health {status}"), TIMEOUT, || {
        (cluster.health(node) == status).then_some(())
    });
}

fn wait_healthy(cluster: &Cluster, node: usize) {
    wait_for("the node to audit again", TIMEOUT, || {
        let path = "sys/health?standbyok=true&auditunhealthycode=503";
        (cluster.anonymous(node).get(path).status == 200).then_some(())
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_leader_that_cannot_audit_is_replaced_and_recovers() {
    let cluster = audited();
    let leader = cluster.leader();
    // A device that takes only some requests does not make the node healthy.
    enable(&cluster, leader, "some", "mount_type == transit");
    fill_disk(&cluster, leader);
    wait_health(&cluster, leader, 503);
    let health = |query: &str| {
        let path = format!("sys/health?standbyok=true&haunhealthycode=200&{query}");
        cluster.anonymous(leader).get(&path)
    };
    assert_eq!(health("").json()["audit_failing"], true);
    let _ = health("auditunhealthycode=299").expect(299);
    // A liveness probe must not restart the node.
    let _ = health("sealedcode=200").expect(200);
    wait_for("another leader", TIMEOUT, || {
        cluster.find_leader().filter(|next| *next != leader)
    });
    // The file opens, but still takes nothing.
    let _ = cluster.reload(leader);
    wait_health(&cluster, leader, 503);

    let nginx = Nginx::start(&cluster);
    for number in 0..6 {
        write(&nginx.client(), "kv/a", &number.to_string());
        assert_eq!(read(&nginx.client(), "kv/a"), Some(number.to_string()));
    }

    fs::remove_file(file(&cluster, leader)).unwrap();
    wait_healthy(&cluster, leader);
    let records = fs::read_to_string(file(&cluster, leader)).unwrap();
    assert!(records.contains(r#""path":"sys/audit/test""#), "{records}");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_cluster_that_cannot_audit_is_repaired_through_one_node() {
    let cluster = audited();
    let leader = cluster.leader();
    for node in (1..=3).filter(|node| *node != leader).chain([leader]) {
        fill_disk(&cluster, node);
    }
    for node in 1..=3 {
        wait_health(&cluster, node, 200);
        cluster.wait_warning(node, "no audit device works");
    }
    let _ = cluster.client(leader).get("sys/metrics").expect(200);

    fs::remove_file(file(&cluster, leader)).unwrap();
    wait_healthy(&cluster, leader);
    // The others learn of a new device without a request.
    enable(&cluster, leader, "spare", "");
    for node in 1..=3 {
        wait_healthy(&cluster, node);
        assert!(!cluster.log_text(node).contains("transferred leadership"));
    }
}
