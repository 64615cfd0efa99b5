//! Autopilot on real nodes: redundancy zones, removal of dead nodes, and votes that go to a new
//! version.

use std::time::Duration;

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster, Options,
    cluster::{read, write},
    machine::wait_for,
    verdict,
    workload::Load,
};

use crate::BINARY;

const PATIENCE: Duration = Duration::from_secs(40);
/// Vault's shortest.
const DEAD_AFTER: Duration = Duration::from_secs(60);

/// A running cluster whose nodes have `storage(number)` in their configuration.
fn start(nodes: usize, storage: impl Fn(usize) -> String) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    });
    for node in 1..=nodes {
        let text = storage(node);
        cluster.configure(node, |config| config.storage_extra = text);
        cluster.spawn(node);
    }
    for node in 1..=nodes {
        cluster.wait_listening(node);
    }
    cluster.init();
    for node in 1..=nodes {
        cluster.wait_unsealed(node);
    }
    cluster.mount_kv("kv", false);
    cluster
}

fn set(cluster: &Cluster, settings: &Value) {
    let client = cluster.client(1);
    let answer = client.put("sys/storage/raft/autopilot/configuration", settings);
    assert_eq!(answer.status, 204, "{}", answer.text());
}

/// Number and vote of every member, as `asked` says.
pub(crate) fn members(cluster: &Cluster, asked: usize) -> Vec<(usize, bool)> {
    // None is no answer: whoever is asked may have been between two leaders.
    let servers = wait_for("the members", PATIENCE, || {
        Some(cluster.servers(asked)).filter(|servers| !servers.is_empty())
    });
    let mut members: Vec<(usize, bool)> = servers
        .iter()
        .map(|server| {
            let name = server["node_id"].as_str().unwrap();
            let number = name.trim_start_matches("node-").parse().unwrap();
            (number, server["voter"] == true)
        })
        .collect();
    members.sort_unstable();
    members
}

fn voters(cluster: &Cluster, asked: usize) -> Vec<usize> {
    let all = members(cluster, asked).into_iter();
    all.filter(|(_, votes)| *votes).map(|(n, _)| n).collect()
}

fn wait_members(cluster: &Cluster, asked: usize, limit: Duration, want: &[(usize, bool)]) {
    let mut want = want.to_vec();
    want.sort_unstable();
    wait_for(&format!("members {want:?}"), limit, || {
        (members(cluster, asked) == want).then_some(())
    });
}

/// What `autopilot/state` says of one node.
fn server(cluster: &Cluster, asked: usize, node: usize) -> Value {
    let state = cluster
        .client(asked)
        .get("sys/storage/raft/autopilot/state");
    state.json()["data"]["servers"][cluster.name(node)].clone()
}

/// Six nodes in three zones: 1 and 2, 3 and 4, 5 and 6.
#[test]
#[ignore = "waits a minute for dead servers: deploy/test slow-tests"]
fn a_zones_spare_takes_over_and_the_dead_leave() {
    let zone = |node: usize| (node - 1) / 2;
    let other = |node: usize| {
        if node.is_multiple_of(2) {
            node - 1
        } else {
            node + 1
        }
    };
    let mut cluster = start(6, |node| {
        format!("  autopilot_redundancy_zone = \"zone-{}\"\n", zone(node))
    });
    set(
        &cluster,
        &json!({
            "last_contact_threshold": "3s", "server_stabilization_time": "1s", "cleanup_dead_servers": true,
            "min_quorum": 3, "dead_server_last_contact_threshold": "1m",
        }),
    );
    wait_for("one vote in each zone", PATIENCE, || {
        let zones: Vec<usize> = voters(&cluster, 1).into_iter().map(zone).collect();
        (zones == [0, 1, 2]).then_some(())
    });
    let leader = cluster.leader();
    let state = cluster
        .client(leader)
        .get("sys/storage/raft/autopilot/state");
    let state = state.expect(200).json()["data"].clone();
    assert_eq!(state["failure_tolerance"], 1, "{state}");
    assert_eq!(state["optimistic_failure_tolerance"], 4, "{state}");
    write(&cluster.client(leader), "kv/a", "1");

    // The voter of one zone dies: its spare takes the vote over, and the dead one has none any
    // more.
    let mut others = voters(&cluster, leader)
        .into_iter()
        .filter(|node| *node != leader);
    let (first, second) = (others.next().unwrap(), others.next().unwrap());
    cluster.kill9(first);
    let (spare, standby) = (other(first), other(leader));
    let mut want = vec![
        (first, false),
        (spare, true),
        (second, true),
        (other(second), false),
        (leader, true),
        (standby, false),
    ];
    wait_members(&cluster, leader, PATIENCE, &want);
    write(&cluster.client(standby), "kv/a", "2");

    // A zone dies whole. Two voters are left of three: none of them may leave, but who has no vote
    // may.
    for node in [other(second), second] {
        cluster.kill9(node);
        // Else the spare is given the vote of the one that has died just before it.
        wait_for("the node to be unhealthy", PATIENCE, || {
            (server(&cluster, leader, node)["healthy"] == false).then_some(())
        });
    }
    assert_eq!(
        members(&cluster, leader).len(),
        6,
        "silent, and not dead yet"
    );
    want.retain(|(node, _)| *node != first && *node != other(second));
    wait_members(&cluster, leader, DEAD_AFTER + PATIENCE, &want);
    wait_for("the silent voter to count as dead", PATIENCE, || {
        let contact = server(&cluster, leader, second)["last_contact"].clone();
        let silence: jiff::SignedDuration = contact.as_str()?.parse().ok()?;
        (silence.unsigned_abs() > DEAD_AFTER + Duration::from_secs(2)).then_some(())
    });
    assert_eq!(voters(&cluster, leader).len(), 3, "never below min_quorum");
    write(&cluster.client(standby), "kv/a", "3");

    // Standing by is no reason to be taken for cut off.
    let health = cluster.anonymous(standby).get("sys/health?standbyok=true");
    assert_eq!(health.status, 200, "{}", health.text());

    // With one more voter the dead one can go. Its leader is older than the time after which a node
    // is dead, and has never heard of it.
    let new = cluster.add_node();
    cluster.start_node(new);
    cluster.wait_unsealed(new);
    want.retain(|(node, _)| *node != second);
    want.push((new, true));
    wait_members(&cluster, leader, PATIENCE, &want);
    for node in [leader, standby, spare, new] {
        assert_eq!(read(&cluster.client(node), "kv/a").as_deref(), Some("3"));
    }
    // It was away when it happened.
    cluster.start_node(second);
    wait_for("the removed node to know", PATIENCE, || {
        (cluster.health(second) == 530).then_some(())
    });
    cluster.assert_no_panics();
}

/// Three nodes that count as version 1, and three of version 2 that join them under load.
#[test]
#[ignore = "needs SoftHSM"]
fn nodes_of_a_new_version_take_over() {
    let version = |number: usize| {
        let major = if number <= 3 { 1 } else { 2 };
        format!("  autopilot_upgrade_version = \"{major}.0.0\"\n")
    };
    let mut cluster = start(3, version);
    cluster.wait_all();
    set(&cluster, &json!({"server_stabilization_time": "1s"}));
    let state = |cluster: &Cluster, node: usize| {
        let answer = cluster.client(node).get("sys/storage/raft/autopilot/state");
        answer.expect(200).json()["data"].clone()
    };
    let old: Vec<Client> = (1..=3).map(|node| cluster.client(node)).collect();
    let places = (0..6).map(|n| format!("kv/register-{n}")).collect();
    let load = Load::start(old, places, Duration::from_millis(20));

    for count in 1..=2 {
        let node = cluster.add_node();
        let text = version(node);
        cluster.configure(node, |config| config.storage_extra = text);
        cluster.start_node(node);
        cluster.wait_unsealed(node);
        // Healthy for twice the stabilization time by the leader's clock: it could have a vote by
        // now, and must not.
        wait_for("the learner to be stable", PATIENCE, || {
            let learner = server(&cluster, node, node);
            let since: jiff::Timestamp = learner["stable_since"].as_str()?.parse().ok()?;
            let now =
                cluster.anonymous(node).get("sys/health").json()["server_time_utc"].as_i64()?;
            (learner["healthy"] == true && now - since.as_second() > 2).then_some(())
        });
        let now = state(&cluster, node);
        assert_eq!(now["upgrade_info"]["status"], "await-new-voters", "{now}");
        assert_eq!(now["upgrade_info"]["target_version"], "2.0.0", "{now}");
        let waiting = now["upgrade_info"]["target_version_non_voters"].as_array();
        assert_eq!(waiting.map(Vec::len), Some(count), "{now}");
        assert_eq!(voters(&cluster, node), [1, 2, 3]);
    }
    let last = cluster.add_node();
    let text = version(last);
    cluster.configure(last, |config| config.storage_extra = text);
    cluster.start_node(last);
    let want: Vec<(usize, bool)> = (1..=6).map(|node| (node, node > 3)).collect();
    wait_members(&cluster, last, PATIENCE, &want);
    wait_for("a leader of the new version", PATIENCE, || {
        cluster.find_leader().filter(|leader| *leader > 3)
    });
    let now = state(&cluster, last);
    assert_eq!(
        now["upgrade_info"]["status"], "await-server-removal",
        "{now}"
    );

    // The old ones serve until they go.
    let mut finished = load.stop();
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
        let gone = json!({"server_id": format!("node-{node}")});
        let answer = cluster
            .client(last)
            .put("sys/storage/raft/remove-peer", &gone);
        assert_eq!(answer.status, 204, "{}", answer.text());
    }
    wait_members(&cluster, last, PATIENCE, &want[3..]);
    let now = state(&cluster, last);
    assert_eq!(now["upgrade_info"]["status"], "idle", "{now}");
    let new: Vec<Client> = (4..=6).map(|node| cluster.client(node)).collect();
    finished.look_at_everything(&new);
    let history = finished.history;
    println!("{:?}", history.counts);
    assert!(history.counts.writes > 100, "{:?}", history.counts);
    assert_eq!(history.counts.unknown, 0, "{:?}", history.complaints);
    verdict::assert_linearizable(&history.ops);
    cluster.assert_no_panics();
}
