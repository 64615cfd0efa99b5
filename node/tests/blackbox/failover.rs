//! Clients behind a load balancer while the leader dies, and while it leaves in order.

use std::time::Duration;

use serde_json::json;
use strongroom_jepsen_tests::{
    Client, Cluster,
    haproxy::Haproxy,
    nemesis::{Fault, Nemesis},
    nginx::Nginx,
    verdict,
    workload::Load,
};

use crate::BINARY;

#[test]
#[ignore = "needs SoftHSM"]
fn behind_haproxy() {
    let mut cluster = Cluster::initialized(3, BINARY);
    assert_eq!(
        cluster
            .client(1)
            .put("sys/mounts/kv", &json!({"type": "kv"}))
            .status,
        204
    );
    let mut haproxy = Haproxy::start(&cluster);
    let clients: Vec<Client> = (0..6).map(|_| haproxy.client(&cluster)).collect();
    let paths: Vec<String> = (0..10).map(|n| format!("kv/register-{n}")).collect();

    for (how, kill) in [
        ("kill -9 of the leader", true),
        ("SIGTERM of the leader", false),
    ] {
        let load = Load::start(
            clients.clone(),
            paths.iter().map(|path| format!("{path}-{kill}")).collect(),
            Duration::from_millis(10),
        );
        load.wait_writes(60);
        if kill {
            Nemesis::new(0).inflict(&mut cluster, Fault::KillLeader);
        } else {
            let leader = cluster.leader();
            assert!(cluster.terminate(leader).success());
            load.wait_writes(60);
            cluster.start_node(leader);
            cluster.wait_all();
        }
        load.wait_writes(60);
        let mut finished = load.stop();
        finished.look_at_everything(&[
            haproxy.client(&cluster),
            cluster.client(1),
            cluster.client(2),
            cluster.client(3),
        ]);
        let history = finished.history;
        println!(
            "{how}: {:?}, longest time without an acknowledged write {:?}",
            history.counts,
            history.longest_gap()
        );
        for complaint in &history.complaints {
            println!("{complaint}");
        }
        assert!(history.counts.writes > 100, "{:?}", history.counts);
        assert!(
            kill || (history.counts.failed, history.counts.unknown) == (0, 0),
            "requests were lost although the leader left in order: {:?}",
            history.counts
        );
        verdict::assert_linearizable(&history.ops);
    }
    assert!(haproxy.runs());
}

#[test]
#[ignore = "needs SoftHSM"]
fn behind_nginx() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.mount_kv("kv", false);
    let nginx = Nginx::start(&cluster);
    let load = Load::start(
        vec![nginx.client(); 4],
        (0..10).map(|n| format!("kv/register-{n}")).collect(),
        Duration::from_millis(10),
    );
    load.wait_writes(30);
    let leader = cluster.leader();
    assert!(cluster.terminate(leader).success());
    load.wait_writes(30);
    cluster.start_node(leader);
    cluster.wait_all();
    load.wait_writes(30);
    let mut finished = load.stop();
    finished.look_at_everything(&[nginx.client(), cluster.client(leader)]);
    let history = finished.history;
    let lost = (history.counts.failed, history.counts.unknown);
    assert_eq!(lost, (0, 0), "{:?}", history.complaints);
    verdict::assert_linearizable(&history.ops);
    // nginx's idle connections did not hold up the shutdown.
    assert!(!cluster.log_text(leader).contains("shutdown timeout"));
}
