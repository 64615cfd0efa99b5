//! A restore is refused unless every member could open the snapshot's keys after a restart.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster, Options,
    client::Response,
    cluster::{read, write, write_all},
    hsm::KEY_LABEL,
    machine::wait_for,
};

use crate::{BINARY, seals::wait_fully_wrapped};

const TIMEOUT: Duration = Duration::from_secs(60);
const NEXT_LABEL: &str = "next";
const VALUES: u64 = 5;

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).display().to_string()
}

fn save(cluster: &Cluster, client: &Client, name: &str) {
    let file = client.get("sys/storage/raft/snapshot").expect(200);
    fs::write(path(cluster, name), file.body).unwrap();
}

/// Posts the snapshot `name` to `sys/storage/raft/snapshot` and `suffix`.
fn post(cluster: &Cluster, client: &Client, suffix: &str, name: &str) -> Response {
    let target = format!("/v1/sys/storage/raft/snapshot{suffix}");
    let file = fs::read(path(cluster, name)).unwrap();
    let client = client.clone().with_timeout(TIMEOUT);
    client
        .request_bytes("POST", target.as_bytes(), &file)
        .unwrap()
}

/// The error of a restore that is refused with `status`, verified or forced.
fn refusal(cluster: &Cluster, client: &Client, name: &str, status: u16) -> String {
    let _ = post(cluster, client, "-verify", name).expect(status);
    let _ = post(cluster, client, "-force", name).expect(status);
    let refused = post(cluster, client, "", name).expect(status);
    refused.errors().concat()
}

/// Label and number of values of each key that `snapshot inspect` lists as needed.
fn needed_keys(cluster: &Cluster, name: &str) -> Vec<(String, u64)> {
    let file = path(cluster, name);
    let inspect = [
        "operator",
        "raft",
        "snapshot",
        "inspect",
        "-format=json",
        &file,
    ];
    let shown = cluster.strongroom(1, &inspect).ok().json();
    let describe = |key: &Value| {
        let label = key["label"].as_str().unwrap().to_owned();
        (label, key["values"].as_u64().unwrap())
    };
    let keys = shown["NeededKeys"].as_array().unwrap();
    keys.iter().map(describe).collect()
}

fn fill(cluster: &Cluster, value: &str) {
    for at in 0..VALUES {
        write(&cluster.client(1), &format!("kv/{at}"), value);
    }
}

fn assert_filled(cluster: &Cluster, value: &str) {
    for node in 1..=cluster.len() {
        cluster.wait_unsealed(node);
        for at in 0..VALUES {
            let stored = read(&cluster.client(node), &format!("kv/{at}"));
            assert_eq!(stored.as_deref(), Some(value), "node {node}");
        }
    }
}

fn give_unseal_keys(cluster: &Cluster) {
    for key in cluster.recovery_keys().iter().take(2) {
        let client = cluster.anonymous(1).with_timeout(TIMEOUT);
        let _ = client.put("sys/unseal", &json!({"key": key})).expect(200);
    }
}

fn restart_all(cluster: &mut Cluster) {
    cluster.terminate_all();
    cluster.start_all();
}

/// One node, whose seal is `seal`, with a seal-wrapped mount.
fn one_node(seal: &str) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    });
    cluster.configure(1, |config| config.seal = Some(seal.to_owned()));
    cluster.start_node(1);
    cluster.init();
    if seal.is_empty() {
        cluster.unseal(1);
    }
    cluster.wait_all();
    cluster.mount_kv("kv", true);
    cluster
}

/// One node that has changed its HSM key and rewrapped everything, with the snapshots `during` and
/// `after` of the rewrap; and a client whose token is not seal-wrapped.
fn rotated() -> (Cluster, Client) {
    let mut cluster = Cluster::initialized(1, BINARY);
    cluster.mount_kv("kv", true);
    fill(&cluster, "old");
    let root = cluster.client(1);
    // More than one step of a rewrap takes.
    write_all(
        &root,
        (0..300).map(|at| (format!("kv/more-{at}"), "x".to_owned())),
    );
    let policy = json!({"policy": r#"path "sys/storage/*" { capabilities = ["read"] }
        path "sys/sealwrap/*" { capabilities = ["read", "update", "sudo"] }"#});
    let _ = root.put("sys/policies/acl/backup", &policy).expect(204);
    let request = json!({"policies": ["backup"], "no_parent": true});
    let created = root.put("auth/token/create", &request).expect(200).json();
    let token = created["auth"]["client_token"].as_str().unwrap();

    // The node dies after the first step of the rewrap, which cannot advance without the old key.
    assert!(cluster.terminate(1).success());
    cluster.golden().make_key(NEXT_LABEL, "0b");
    cluster.token(1).restore_from(cluster.golden());
    for point in ["seal-taken-over", "rewrap-step"] {
        cluster.configure(1, |config| {
            config.key_label = NEXT_LABEL.to_owned();
            config.environment = vec![("STRONGROOM_FAIL_POINT".into(), point.into())];
        });
        cluster.spawn(1);
        cluster.wait_ended(1);
        cluster.kill9(1);
    }
    cluster.token(1).remove_key(KEY_LABEL);
    cluster.configure(1, |config| config.environment.clear());
    cluster.start_node(1);
    let backup = cluster.anonymous(1).with_token(token);
    cluster.wait_unsealed(1);
    save(&cluster, &backup, "during");
    let _ = post(&cluster, &backup, "-verify", "during").expect(403);

    cluster.kill9(1);
    cluster.start_node(1);
    wait_fully_wrapped(&cluster, 2);
    fill(&cluster, "new");
    save(&cluster, &root, "after");
    (cluster, backup)
}

#[test]
#[ignore = "needs SoftHSM"]
fn every_member_proves_the_hsm_keys_that_the_rows_need() {
    let (mut cluster, backup) = rotated();
    let during = needed_keys(&cluster, "during");
    assert_eq!((&*during[0].0, &*during[1].0), (KEY_LABEL, NEXT_LABEL));
    assert!(during[0].1 > VALUES, "{during:?}");
    let after = needed_keys(&cluster, "after");
    assert_eq!((after.len(), &*after[0].0), (1, NEXT_LABEL));
    for _ in 0..2 {
        let node = cluster.add_node();
        cluster.configure(node, |config| {
            config.key_label = NEXT_LABEL.to_owned();
            if node == 3 {
                config.seal = Some(config.hsm_seal("isolation = \"process\""));
            }
        });
        cluster.start_node(node);
    }
    cluster.wait_all();
    fill(&cluster, "live");
    let lacks = |node| format!("node node-{node} cannot open key `{KEY_LABEL}` (version 1");

    // Destroyed while the nodes run: first at one follower, then everywhere.
    cluster.token(3).remove_key(KEY_LABEL);
    let why = refusal(&cluster, &cluster.client(2), "during", 400);
    assert!(why.contains(&lacks(3)) && !why.contains("node-1"), "{why}");
    (1..=2).for_each(|node| cluster.token(node).remove_key(KEY_LABEL));
    let why = refusal(&cluster, &cluster.client(1), "during", 400);
    assert!((1..=3).all(|node| why.contains(&lacks(node))), "{why}");

    // A snapshot that only lists the destroyed key passes.
    let file = path(&cluster, "after");
    let verify = [
        "operator",
        "raft",
        "snapshot",
        "restore",
        "-verify-only",
        &file,
    ];
    let shown = cluster.strongroom(2, &verify).ok().stdout;
    assert_eq!(shown.matches("verified").count(), 3, "{shown}");
    assert!(
        shown.contains(NEXT_LABEL) && !shown.contains(KEY_LABEL),
        "{shown}"
    );
    assert_filled(&cluster, "live");
    restart_all(&mut cluster);
    cluster.wait_all();

    // The key is imported again while the nodes run.
    (1..=3).for_each(|node| cluster.token(node).import_missing(cluster.golden()));
    an_unreachable_member_needs_force(&mut cluster);
    let _ = post(&cluster, &cluster.client(1), "-force", "during").expect(204);
    assert_filled(&cluster, "old");
    restart_all(&mut cluster);
    cluster.wait_all();
    assert_filled(&cluster, "old");

    an_empty_node_refuses(&mut cluster, &lacks(1));
    the_last_backup_is_restored_without_a_lost_key(&mut cluster, &backup);
    cluster.assert_no_panics();
}

fn an_unreachable_member_needs_force(cluster: &mut Cluster) {
    let (client, frozen) = (cluster.client(cluster.leader()), cluster.follower());
    cluster.freeze(frozen);
    let why = post(cluster, &client, "", "during").expect(503).text();
    let expected = format!("node-{frozen} does not respond");
    assert!(why.contains(&expected), "{why}");
    let _ = post(cluster, &client, "-verify?force=true", "during").expect(200);
    cluster.resume(frozen);
    wait_for("the proof of every member", TIMEOUT, || {
        (post(cluster, &client, "-verify", "during").status == 200).then_some(())
    });
}

fn the_last_backup_is_restored_without_a_lost_key(cluster: &mut Cluster, admin: &Client) {
    let file = path(cluster, "during");
    let restore = [
        "operator",
        "raft",
        "snapshot",
        "restore",
        "-allow-data-loss",
        &file,
    ];
    let refused = cluster.strongroom(1, &restore).expect(2).stderr;
    assert!(refused.contains("not initialized"), "{refused}");
    assert!(cluster.terminate(1).success());
    cluster.wipe(1);
    cluster.token(1).restore_from(cluster.golden());
    cluster.token(1).remove_key(KEY_LABEL);
    cluster.start_node(1);
    let lost = needed_keys(cluster, "during")[0].1;
    let warned = cluster.strongroom(1, &restore).ok().all();
    assert!(warned.contains(&format!("{lost} value(s) are")), "{warned}");

    let wait_failed = |count: u64| {
        wait_for("the count of unreadable values", TIMEOUT, || {
            let status = admin.get("sys/sealwrap/rewrap").json()["data"].take();
            (status["is_running"] == false && status["entries"]["failed"] == count)
                .then_some(status)
        })
    };
    let value = json!({"id": wait_failed(lost)["unreadable"][0]["id"]});
    for (has_key, status) in [(true, 400), (false, 204)] {
        cluster.kill9(2);
        cluster.wipe(2);
        if !has_key {
            cluster.token(2).remove_key(KEY_LABEL);
        }
        cluster.configure(2, |config| {
            config.storage_extra = "retry_join_as_non_voter = true".to_owned()
        });
        cluster.start_node(2);
        wait_for("node 2 to be asked", TIMEOUT, || {
            let members = admin.get("sys/storage/raft/configuration").text();
            members.contains("node-2").then_some(())?;
            let response = admin.put("sys/sealwrap/discard", &value);
            assert!(!has_key || response.status != 204);
            let is_named = response.text().contains("node-2 may still have");
            (response.status == status && is_named == has_key).then_some(())
        });
    }
    let _ = admin.put("sys/sealwrap/discard", &value).expect(400);
    wait_failed(lost - 1);
}

fn an_empty_node_refuses(cluster: &mut Cluster, expected: &str) {
    cluster.terminate_all();
    cluster.wipe(1);
    cluster.token(1).remove_key(KEY_LABEL);
    cluster.start_node(1);
    let client = cluster.anonymous(1);
    let why = refusal(cluster, &client, "during", 400);
    assert!(why.contains(expected), "{why}");
    let report = post(cluster, &client, "-verify", "after")
        .expect(200)
        .json();
    assert_eq!(report["data"]["keys"][0]["label"], NEXT_LABEL);
    assert_eq!(cluster.seal_status(1)["initialized"], false);
    let _ = post(cluster, &client, "", "after").expect(204);
    assert_eq!(read(&cluster.client(1), "kv/0").as_deref(), Some("new"));
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_active_key_needs_no_proof_of_an_unreachable_member_and_a_ca_rotation_is_kept() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.mount_kv("kv", true);
    fill(&cluster, "old");
    let (leader, frozen) = (cluster.leader(), cluster.follower());
    let client = cluster.client(leader);
    save(&cluster, &client, "old");
    fill(&cluster, "live");
    let call = client.request("POST", "/member/restore-proof", Some(&json!({})));
    assert_eq!(
        call.unwrap().status,
        404,
        "only members can ask for a proof"
    );

    cluster.freeze(frozen);
    let report = post(&cluster, &client, "-verify", "old");
    let nodes = report.expect(200).json()["data"]["nodes"].take();
    let expected = json!({"node_id": format!("node-{frozen}"), "status": "unreachable"});
    assert!(nodes.as_array().unwrap().contains(&expected), "{nodes}");
    assert_eq!(read(&client, "kv/0").as_deref(), Some("live"));

    // The leader has copied the CA, and waits for the frozen node, when the rotation begins.
    std::thread::scope(|scope| {
        scope.spawn(|| post(&cluster, &client, "", "old").expect(204));
        wait_for("the CA rotation to begin", TIMEOUT, || {
            let log = cluster.log_text(leader);
            let is_asking = log
                .split_once("staging the rows")?
                .1
                .contains("asking the members");
            let rotate = || client.put("sys/rotate/cluster-ca", &json!({})).status < 300;
            (is_asking && rotate()).then_some(())
        });
    });
    cluster.resume(frozen);
    wait_for("the three steps of the CA rotation", TIMEOUT, || {
        let log = cluster.log_text(frozen);
        (log.matches("set of trusted cluster CAs").count() >= 3).then_some(())
    });
    assert!(cluster.terminate(frozen).success());
    cluster.start_node(frozen);
    assert_filled(&cluster, "old");
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn only_configured_seals_count() {
    let key = "6b".repeat(32);
    let stanza = |more: &str| {
        format!(
            "seal \"static\" {{\n  current_key_id = \"k1\"\n  current_key = \"{key}\"\n  {more}\n}}\n"
        )
    };
    let mut cluster = one_node(&stanza(""));
    let client = cluster.client(1);
    let reload = |cluster: &mut Cluster, beside_hsm: &str| {
        cluster.configure(1, |config| {
            let hsm = config.hsm_seal("priority = 1");
            config.seal = Some(format!("enable_multiseal = true\n{hsm}\n{beside_hsm}"));
        });
        let logged = cluster.reload(1);
        assert!(logged.contains("done"), "{logged}");
    };
    fill(&cluster, "static");
    save(&cluster, &client, "static");

    reload(&mut cluster, &stanza("priority = 2"));
    wait_fully_wrapped(&cluster, 2);
    fill(&cluster, "both");
    save(&cluster, &client, "both");
    // These values have no slot of the HSM.
    cluster.token(1).take_away();
    wait_for("a value that is wrapped in part", TIMEOUT, || {
        fill(&cluster, "partial");
        let status = cluster.anonymous(1).get("sys/seal-backend-status").json();
        (status["fully_wrapped"] == false).then_some(())
    });
    save(&cluster, &client, "partial");
    cluster.token(1).give_back();
    wait_fully_wrapped(&cluster, 2);

    // The static seal's keys stay in memory, kept by the HSM's.
    reload(&mut cluster, "");
    wait_fully_wrapped(&cluster, 3);
    fill(&cluster, "live");
    for name in ["static", "partial"] {
        let why = refusal(&cluster, &client, name, 400);
        assert!(why.contains("node node-1 cannot open key `k1`"), "{why}");
    }
    assert_filled(&cluster, "live");
    let _ = post(&cluster, &client, "", "both").expect(204);
    restart_all(&mut cluster);
    assert_filled(&cluster, "both");

    reload(&mut cluster, &stanza("priority = 2\n  disabled = true"));
    let _ = post(&cluster, &client, "", "static").expect(204);
    restart_all(&mut cluster);
    assert_filled(&cluster, "static");
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_brings_back_unseal_keys_after_the_new_ones_were_lost() {
    let mut cluster = one_node("");
    let client = cluster.client(1);
    fill(&cluster, "old");
    save(&cluster, &client, "old");
    let _ = cluster.strongroom(1, &["operator", "seal", "rotate"]).ok();
    wait_fully_wrapped(&cluster, 2);
    let request = json!({"secret_shares": 1, "secret_threshold": 1});
    let begun = client.put("sys/rekey/init", &request).expect(200).json();
    for key in cluster.recovery_keys().iter().take(2) {
        let share = json!({"key": key, "nonce": begun["nonce"]});
        let _ = client.put("sys/rekey/update", &share).expect(200);
    }
    fill(&cluster, "live");

    // The node has not been given the new keys, which it needs at its next start in any case.
    save(&cluster, &client, "new");
    let _ = post(&cluster, &client, "-verify", "new").expect(200);
    // The old ones are still in its memory, which does not show that operators have them.
    let why = refusal(&cluster, &client, "old", 400);
    assert!(why.contains("provide them with"), "{why}");
    give_unseal_keys(&cluster);
    let report = post(&cluster, &client, "-verify", "old").expect(200).text();
    assert!(
        report.contains("valid when the snapshot was taken"),
        "{report}"
    );
    assert_filled(&cluster, "live");

    let _ = post(&cluster, &client, "", "old").expect(204);
    assert_filled(&cluster, "old");
    restart_all(&mut cluster);
    cluster.unseal(1);
    assert_filled(&cluster, "old");

    // A drill on an empty node asks for them too.
    cluster.kill9(1);
    cluster.wipe(1);
    cluster.start_node(1);
    let _ = post(&cluster, &client, "-verify", "old").expect(503);
    give_unseal_keys(&cluster);
    let _ = post(&cluster, &client, "-verify", "old").expect(200);
    assert_eq!(cluster.seal_status(1)["initialized"], false);
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_hsm_whose_key_of_the_snapshot_is_destroyed_takes_part_again() {
    let other = format!(
        "seal \"static\" {{\n  current_key_id = \"k1\"\n  current_key = \"{}\"\n  priority = 2\n}}\n",
        "6b".repeat(32)
    );
    let mut cluster = Cluster::initialized(1, BINARY);
    cluster.mount_kv("kv", true);
    cluster.golden().make_key(NEXT_LABEL, "0b");
    let restart = |cluster: &mut Cluster, label: &str, version| {
        cluster.kill9(1);
        cluster.configure(1, |config| {
            config.key_label = label.to_owned();
            let hsm = config.hsm_seal("priority = 1");
            config.seal = Some(format!("enable_multiseal = true\n{hsm}\n{other}"));
        });
        cluster.start_node(1);
        wait_fully_wrapped(cluster, version);
    };
    restart(&mut cluster, KEY_LABEL, 2);
    fill(&cluster, "old");
    save(&cluster, &cluster.client(1), "old");
    restart(&mut cluster, NEXT_LABEL, 3);
    cluster.golden().remove_key(KEY_LABEL);
    restart(&mut cluster, NEXT_LABEL, 3);

    let restore = [
        "operator",
        "raft",
        "snapshot",
        "restore",
        &path(&cluster, "old"),
    ];
    let warned = cluster.strongroom(1, &restore).ok().all();
    assert!(warned.contains("these seals did not open"), "{warned}");
    wait_fully_wrapped(&cluster, 3);
    cluster.configure(1, |config| config.seal = None);
    restart_all(&mut cluster);
    assert_filled(&cluster, "old");
    cluster.assert_no_panics();
}
