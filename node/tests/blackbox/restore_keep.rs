//! A restore keeps what `-keep` names, and loses no acknowledged write between two timelines.

use std::{
    collections::BTreeMap,
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster,
    cluster::{Options, read, write},
    dr::{self, Sites},
};

use crate::{
    BINARY,
    rekey::{are_valid, keys},
    restore_effects::{assert_prints, put, snapshot, wait_for_chain},
    seals::wait_fully_wrapped,
};

fn put_json(cluster: &Cluster, path: &str, body: &Value) -> Value {
    serde_json::from_slice(&put(cluster, path, body)).unwrap()
}

fn save(cluster: &Cluster) -> String {
    let file = cluster.dir().join("a.snap").display().to_string();
    let _ = snapshot(cluster, &["save", &file]).ok();
    file
}

/// Returns the flag that restores from the backup.
fn start_backup(cluster: &Cluster) -> String {
    let dir = cluster.dir().join("backups");
    fs::create_dir(&dir).unwrap();
    let config = json!({"storage_type": "local", "path_prefix": dir});
    put(cluster, "sys/storage/raft/backup/config", &config);
    wait_for_chain(cluster);
    format!("-from={}", dir.display())
}

fn enable_audit(cluster: &Cluster, name: &str) {
    let file = cluster.dir().join(name).join("audit.log");
    let device = json!({"type": "file", "options": {"file_path": file}});
    put(cluster, &format!("sys/audit/{name}"), &device);
}

fn rekey(cluster: &Cluster) -> Vec<String> {
    let sharing = json!({"secret_shares": 4, "secret_threshold": 2});
    let begun = put_json(cluster, "sys/rekey-recovery-key/init", &sharing);
    let mut responses = cluster.recovery_keys().iter().map(|share| {
        let body = json!({"key": share, "nonce": begun["nonce"]});
        put_json(cluster, "sys/rekey-recovery-key/update", &body)
    });
    keys(
        &responses
            .find(|response| response["complete"] == true)
            .unwrap(),
    )
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_printed_command_keeps_keys_and_safeguards_across_key_rotations() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: false,
    });
    cluster.bring_up();
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/a", "old");
    enable_audit(&cluster, "old");
    let file = save(&cluster);

    write(&cluster.client(1), "kv/a", "new");
    put(&cluster, "sys/rotate/seal", &json!({}));
    wait_fully_wrapped(&cluster, 2);
    let ciphertexts = ["envelope", "direct"].map(|mode| {
        let mount = json!({"type": "transit", "seal_wrap": true, "seal_wrap_mode": mode});
        put(&cluster, &format!("sys/mounts/{mode}"), &mount);
        let encrypted = put_json(
            &cluster,
            &format!("{mode}/encrypt/k"),
            &json!({"plaintext": "YQ=="}),
        );
        (mode, json!({"ciphertext": encrypted["data"]["ciphertext"]}))
    });
    let shares = rekey(&cluster);
    start_backup(&cluster);
    enable_audit(&cluster, "new");
    let _ = cluster.client(1).delete("sys/audit/old").expect(204);
    let verified = snapshot(&cluster, &["restore", "-verify-only", &file]).ok();
    let keep = "-keep=audit,backup,direct/,envelope/,recovery-keys";
    let command = format!("strongroom operator raft snapshot restore {keep} {file}");
    assert_prints(&verified, &[&command, "recovery keys stop working"]);

    // A file in the directory's place breaks the snapshot's device.
    fs::remove_dir_all(cluster.dir().join("old")).unwrap();
    fs::write(cluster.dir().join("old"), "").unwrap();
    for (flag, cause) in [
        ("-verify-only", "-keep=audit"),
        ("-force", "do not work on node"),
        ("-keep=typo", "cannot keep \"typo\""),
    ] {
        assert_prints(
            &snapshot(&cluster, &["restore", flag, &file]).expect(2),
            &[cause],
        );
    }
    let verified = snapshot(&cluster, &["restore", "-verify-only", keep, &file]).ok();
    assert!(!verified.all().contains("-keep="), "{}", verified.all());
    assert_eq!(read(&cluster.client(1), "kv/a").unwrap(), "new");

    let _ = snapshot(&cluster, &["restore", keep, &file]).ok();
    assert!(cluster.terminate(1).success());
    cluster.start_node(1);
    cluster.wait_all();
    let root = cluster.client(1);
    assert_eq!(read(&root, "kv/a").unwrap(), "old");
    for (mount, ciphertext) in ciphertexts {
        put(&cluster, &format!("{mount}/decrypt/k"), &ciphertext);
    }
    let devices = root.get("sys/audit").json()["data"].take();
    assert!(devices["new/"].is_object() && devices["old/"].is_null());
    let _ = root.get("sys/storage/raft/backup/config").expect(200);
    assert!(are_valid(&cluster, 1, &shares));

    assert!(cluster.terminate(1).success());
    cluster.wipe(1);
    cluster.start_node(1);
    for (flag, cause) in [(keep, "nothing to keep"), ("-paused", "an audit stanza")] {
        assert_prints(
            &snapshot(&cluster, &["restore", flag, &file]).expect(2),
            &[cause],
        );
    }
    cluster.assert_no_panics();
}

/// Writes secrets and deletes earlier ones until `stop`. Returns the names whose last request was
/// acknowledged, and whether each exists.
fn keep_writing(
    client: &Client,
    folder: &str,
    deletes: bool,
    stop: &AtomicBool,
) -> BTreeMap<String, bool> {
    let mut acknowledged = BTreeMap::new();
    let mut send = |method: &str, number: u32| {
        let response = client.request(
            method,
            &format!("/v1/{folder}/{number}"),
            Some(&json!({"value": "v"})),
        );
        acknowledged.remove(&number.to_string());
        if response.is_ok_and(|response| response.status == 204) {
            acknowledged.insert(number.to_string(), method == "PUT");
        }
    };
    for number in (0..u32::MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
        send("PUT", number);
        if deletes && number % 2 == 1 {
            send("DELETE", number / 2);
        }
    }
    acknowledged
}

#[test]
#[ignore = "needs SoftHSM"]
fn no_acknowledged_write_is_lost_in_a_restore_and_its_undoing() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.mount_kv("kept", true);
    cluster.mount_kv("other", false);
    let from = start_backup(&cluster);
    let file = save(&cluster);
    let chains = snapshot(&cluster, &["restore", &from, "-list", "-format=json"])
        .ok()
        .json();
    let timeline = format!("-timeline={}", chains[0]["timeline"].as_str().unwrap());
    // An unplanned election ends a restore without a change.
    let restore = |cluster: &Cluster, arguments: &[&str]| {
        let output = snapshot(cluster, arguments);
        if output.all().contains("leader") {
            return snapshot(cluster, arguments);
        }
        output
    };

    let follower = cluster.follower();
    let client = cluster.client(follower);
    let stop = AtomicBool::new(false);
    let (kept, other) = thread::scope(|scope| {
        let kept = scope.spawn(|| keep_writing(&client, "kept", true, &stop));
        let other = scope.spawn(|| keep_writing(&client, "other", false, &stop));
        let restored = restore(&cluster, &["restore", "-keep=kept", &file]);
        stop.store(true, Ordering::Relaxed);
        let _ = restored.ok();
        (kept.join().unwrap(), other.join().unwrap())
    });
    cluster.wait_all();
    let mut on_a_timeline = client.list("other");
    write(&client, "kept/late", "v");

    let _ = restore(
        &cluster,
        &["restore", &from, &timeline, "-keep=kept/", "-keep=backup"],
    )
    .ok();
    cluster.wait_all();
    on_a_timeline.extend(client.list("other"));
    assert!(!other.is_empty());
    for name in other.keys() {
        assert!(on_a_timeline.contains(name), "other/{name}");
    }
    let names = client.list("kept");
    for (name, exists) in kept {
        assert_eq!(names.contains(&name), exists, "kept/{name}");
    }
    assert!(read(&client, "kept/late").is_some());
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_printed_command_undoes_a_restore_and_advises_no_further_undo() {
    let mut cluster = Cluster::initialized(1, BINARY);
    let file = save(&cluster);
    let device = json!({ "type": "file", "options": { "file_path": "discard" } });
    put(&cluster, "sys/audit/later", &device);
    let from = start_backup(&cluster);

    let mistake = snapshot(&cluster, &["restore", &file]).ok().all();
    let undo = mistake.lines().find(|line| line.contains("-timeline="));
    let undo: Vec<_> = undo.expect(&mistake).split_whitespace().skip(4).collect();
    assert_eq!(undo[..2], ["restore", &from]);
    cluster.wait_all();

    let undone = snapshot(&cluster, &undo).ok().all();
    assert!(undone.contains("audit devices revived: later"), "{undone}");
    assert!(!undone.contains("undo this restore"), "{undone}");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_backup_that_lacks_changes_is_not_offered_as_the_undo() {
    let cluster = Cluster::initialized(1, BINARY);
    let file = save(&cluster);
    let from = start_backup(&cluster);
    let directory = from.strip_prefix("-from=").unwrap();
    std::fs::rename(directory, format!("{directory}.gone")).unwrap();
    let device = json!({ "type": "file", "options": { "file_path": "discard" } });
    put(&cluster, "sys/audit/later", &device);

    let forced = snapshot(&cluster, &["restore", "-force", &file]).ok().all();
    assert!(
        forced.contains("backup lacks the latest changes"),
        "{forced}"
    );
    assert!(
        forced.contains("Restore a snapshot from just before it"),
        "{forced}"
    );
    assert!(!forced.contains("-timeline="), "{forced}");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_dr_secondary_receives_the_kept_data() {
    let mut sites = Sites::start(1, BINARY);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    let file = save(&sites.primary);
    put(&sites.primary, "sys/rotate", &json!({}));
    for mount in ["kept", "other"] {
        sites.primary.mount_kv(mount, true);
        write(&sites.primary.client(1), &format!("{mount}/a"), "v");
    }
    let _ = snapshot(&sites.primary, &["restore", "-keep=kept", &file]).ok();
    sites.wait_caught_up();
    sites.primary.kill9(1);
    sites.promote(&operator);
    let root = sites.primary.client(1);
    assert_eq!(read(&root, "kept/a").unwrap(), "v");
    assert_eq!(read(&root, "other/a"), None);
}
