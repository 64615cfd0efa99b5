//! How the sites find out that their data differs.

use std::{fs, process::Command};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster,
    cluster::{read, write},
    dr::{self, Sites},
};

use super::{assert_no_panics, call, ok, rejected, replaced, status};
use crate::BINARY;

const MERKLE_CHECK: &str = "sys/replication/merkle-check";

/// Waits until the data has been verified since the time `after`, which may be empty.
#[track_caller]
fn wait_verified(cluster: &Cluster, after: &Value) -> Value {
    dr::wait_status(cluster, "a verification", |status| {
        status["verifying"] == false
            && status["last_verified"] != ""
            && status["last_verified"] != *after
    })
}

/// Has the primary lose its last log entry, the deletion of `kv/a`, which the secondary has. Both
/// sites are stopped afterwards.
fn lose_a_deletion(sites: &mut Sites) {
    write(&sites.primary.client(1), "kv/a", "served");
    sites.wait_caught_up();
    let (data, copy) = (sites.primary.data_dir(1), sites.primary.dir().join("copy"));
    sites.primary.freeze(1);
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    sites.primary.resume(1);
    assert!(copied.unwrap().success());
    ok(sites.primary.client(1).delete("kv/a"));
    sites.wait_caught_up();

    assert!(sites.secondary.terminate(1).success());
    assert!(sites.primary.terminate(1).success());
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_detects_that_the_primary_has_reused_its_last_log_index() {
    let mut sites = Sites::start(1, BINARY);
    sites.primary.mount_kv("kv", true);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    // No verification is due after this one, so only the log's hash can show the difference.
    wait_verified(&sites.secondary, &json!(""));
    lose_a_deletion(&mut sites);

    // The new leader's empty entry takes the index of the deletion.
    sites.primary.start_node(1);
    dr::resume(&sites.primary);
    sites.secondary.start_node(1);
    sites.wait_caught_up();
    assert_eq!(replaced(&sites.secondary).len(), 2);
    assert_eq!(status(&sites.secondary)["last_mismatch"], "");
    sites.promote(&operator);
    let value = read(&sites.primary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("served"));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_comparison_fails_without_the_hsm_although_the_data_keys_are_cached() {
    let mut sites = Sites::start(1, BINARY);
    sites.replicate();
    wait_verified(&sites.secondary, &json!(""));
    wait_verified(&sites.primary, &json!(""));
    sites.secondary.token(1).take_away();
    sites.secondary.wait_warning(1, "HSM: ");
    dr::wait_status(&sites.secondary, "the lost seal", |status| {
        status["promotable"] == false && status["problems"][0].to_string().contains("seal-status")
    });
    let response = sites.primary.client(1).put(MERKLE_CHECK, &json!({}));
    assert_ne!(response.json()["data"]["result"], "equal");
    dr::wait_status(&sites.secondary, "the failure", |status| {
        status["verification_error"]
            .to_string()
            .contains("using the seal failed")
    });
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_sites_verify_their_data_and_a_full_copy_repairs_a_difference() {
    let mut sites = Sites::start(1, BINARY);
    let (root, none) = (sites.primary.client(1), json!({}));
    sites.primary.mount_kv("kv", true);
    let operator = dr::batch_token(&sites.primary);
    rejected("a check without replication", root.put(MERKLE_CHECK, &none));
    sites.replicate();

    // Without a request, after the first copy.
    let first = wait_verified(&sites.secondary, &json!(""));
    let on_primary = wait_verified(&sites.primary, &json!(""));
    assert_eq!(on_primary["last_verified"], first["last_verified"]);
    let printed = sites.primary.strongroom(1, &["operator", "dr", "status"]);
    let time = first["last_verified"].as_str().unwrap();
    assert!(printed.ok().stdout.contains(time));

    // On request at either site, while writes and the rewrap of a new barrier key go on.
    let client = sites.secondary.anonymous(1).with_token(&operator);
    ok(root.put("sys/rotate", &none));
    for (client, path) in [
        (&root, MERKLE_CHECK),
        (&client, "sys/replication/dr/secondary/merkle-check"),
    ] {
        let result = dr::poll("a comparison under load", || {
            std::thread::scope(|scope| {
                let check = scope.spawn(|| client.put(path, &none));
                while !check.is_finished() {
                    write(&root, "kv/load", "x");
                }
                let response = check.join().unwrap();
                match response.json()["data"]["result"].as_str() {
                    Some("in-progress") | None => Err(response.text()),
                    Some(result) => Ok(result.to_owned()),
                }
            })
        });
        assert_eq!(result, "equal");
    }
    wait_verified(&sites.primary, &first["last_verified"]);
    let verified = wait_verified(&sites.secondary, &first["last_verified"]);
    assert_eq!(verified["last_mismatch"], "");

    // A difference that nothing else notices.
    lose_a_deletion(&mut sites);
    sites.primary.configure(1, |config| {
        let variable = "STRONGROOM_DISABLE_SAFEGUARD".to_owned();
        config
            .environment
            .push((variable, "dr-log-hash".to_owned()));
    });
    sites.primary.start_node(1);
    dr::resume(&sites.primary);
    for number in 0..10 {
        write(&root, &format!("kv/{number}"), "x");
    }
    sites.secondary.start_node(1);
    sites.wait_caught_up();
    assert_eq!(replaced(&sites.secondary).len(), 1);
    let restarted = status(&sites.secondary);
    assert_eq!(restarted["last_verified"], verified["last_verified"]);

    ok(call(&client, "secondary/merkle-check", &none));
    for cluster in [&sites.secondary, &sites.primary] {
        let repaired = wait_verified(cluster, &verified["last_verified"]);
        assert_ne!(repaired["last_mismatch"], "");
        assert_eq!(repaired["last_error"], "");
    }
    assert_eq!(replaced(&sites.secondary).len(), 2);
    sites.promote(&operator);
    let value = read(&sites.primary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("served"));
    assert_no_panics(&sites);
}
