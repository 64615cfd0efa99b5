//! Events after which a secondary must not simply continue.

use std::{fs, process::Command};

use serde_json::json;
use strongroom_jepsen_tests::{
    cluster::{read, write},
    dr::{self, Sites, TIMEOUT},
    machine::wait_for,
};

use super::{assert_no_panics, call, ok, rejected, replaced, status};
use crate::BINARY;

#[test]
#[ignore = "needs SoftHSM"]
fn a_primary_whose_disk_was_reverted_sends_a_full_copy() {
    let mut sites = Sites::start(1, BINARY);
    let root = sites.primary.client(1);
    sites.primary.mount_kv("kv", false);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();

    assert!(sites.primary.terminate(1).success());
    let (data, copy) = (sites.primary.data_dir(1), sites.primary.dir().join("copy"));
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.unwrap().success());
    sites.primary.start_node(1);
    dr::wait_healthy(&sites.primary);
    for number in 0..5 {
        write(&root, &format!("kv/lost-{number}"), "x");
    }
    sites.wait_caught_up();
    let reached = status(&sites.secondary)["last_remote_wal"].as_u64();

    assert!(sites.secondary.terminate(1).success());
    assert!(sites.primary.terminate(1).success());
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
    // The secondary is down, so the primary serves when its wait ends.
    sites.primary.configure(1, |config| {
        config.extra.push_str("\ndr_startup_wait = \"1s\"\n");
    });
    sites.primary.start_node(1);
    dr::wait_healthy(&sites.primary);
    let names: Vec<_> = (10..40).map(|number| format!("new-{number}")).collect();
    for name in &names {
        write(&root, &format!("kv/{name}"), "x");
    }
    assert!(status(&sites.primary)["last_wal"].as_u64() > reached);

    sites.secondary.start_node(1);
    sites.wait_caught_up();
    assert_eq!(replaced(&sites.secondary).len(), 2);
    sites.promote(&operator);
    assert_eq!(sites.primary.client(1).list("kv"), names);
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_former_primary_at_a_later_epoch_stays_unconfirmed_while_it_serves() {
    let mut sites = Sites::start(1, BINARY);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    let (root, none) = (sites.primary.client(1), json!({}));
    let client = sites.primary.anonymous(1).with_token(&operator);

    assert!(sites.secondary.terminate(1).success());
    for _ in 0..2 {
        ok(call(&root, "primary/demote", &none));
        ok(call(&client, "secondary/promote", &none));
    }
    assert!(sites.primary.terminate(1).success());
    sites.secondary.start_node(1);
    dr::wait_healthy(&sites.secondary);
    sites.promote(&operator);
    sites.secondary.start_node(1);
    wait_for("the former primary's response", TIMEOUT, || {
        let log = sites.primary.log_text(1);
        log.contains("the later epoch 3").then_some(())
    });
    assert_eq!(status(&sites.primary)["former_primary_unconfirmed"], true);

    dr::as_root(&sites.secondary, "sys/replication/dr/primary/demote", &none);
    dr::wait_status(&sites.primary, "the confirmation", |status| {
        status["former_primary_unconfirmed"] == false
    });
    assert_eq!(status(&sites.secondary)["superseded"], true);
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_promotion_does_not_rely_on_an_earlier_demotion() {
    let mut sites = Sites::start(1, BINARY);
    let (root, none) = (sites.primary.client(1), json!({}));
    sites.primary.mount_kv("kv", false);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    sites.demote_and_drain();

    assert!(sites.secondary.terminate(1).success());
    let demoted = sites.primary.anonymous(1).with_token(&operator);
    ok(call(&demoted, "secondary/promote", &none));
    write(&root, "kv/a", "between the demotions");
    ok(call(&root, "primary/demote", &none));

    // While the primary is down, the secondary cannot learn of the second demotion.
    assert!(sites.primary.terminate(1).success());
    sites.secondary.start_node(1);
    dr::wait_status(&sites.secondary, "a failed connection", |status| {
        status["drained"] == true && status["last_error"] != ""
    });
    sites.primary.start_node(1);
    dr::wait_healthy(&sites.primary);

    let client = sites.secondary.anonymous(1).with_token(&operator);
    wait_for("the promotion", TIMEOUT, || {
        let response = call(&client, "secondary/promote", &none);
        (!response.text().contains("try again")).then(|| ok(response))
    });
    let value = read(&sites.secondary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("between the demotions"));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_that_migrates_away_from_its_hsm_gets_no_more_changes() {
    let mut sites = Sites::start(1, BINARY);
    let root = sites.primary.client(1);
    sites.primary.mount_kv("kv", true);
    let operator = dr::batch_token(&sites.primary);
    write(&root, "kv/a", "before");
    sites.replicate();

    assert!(sites.secondary.terminate(1).success());
    sites.secondary.configure(1, |config| {
        config.seal = Some(config.hsm_seal("disabled = \"true\""));
    });
    sites.secondary.start_node(1);
    sites.wait_caught_up();
    let anonymous = sites.secondary.anonymous(1);
    for key in sites.secondary.recovery_keys().iter().take(2) {
        ok(anonymous.put("sys/unseal", &json!({ "key": key, "migrate": true })));
    }
    dr::wait_status(&sites.secondary, "the refusal", |status| {
        let error = status["last_error"].as_str().unwrap_or_default();
        error.contains("allow_without_hsm")
    });
    write(&root, "kv/a", "after");

    // The stream is down, so only the promotion's own request can learn of the demotion.
    ok(call(&root, "primary/demote", &json!({})));
    let client = anonymous.with_token(&operator);
    let response = call(&client, "secondary/promote", &json!({}));
    let refusal = rejected("a promotion without force", response);
    for part in ["has changes that this cluster lacks", "allow_without_hsm"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    ok(call(
        &client,
        "secondary/promote",
        &json!({ "force": true }),
    ));
    let value = read(&sites.secondary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("before"));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_follower_passes_the_report_of_a_promotion_to_its_leader() {
    let mut sites = Sites::start(3, BINARY);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    let follower = sites.primary.follower();
    let address = sites.primary.cluster_socket(follower).to_string();
    let body = json!({ "update_primary_addrs": [address] });
    let path = "sys/replication/dr/secondary/update-primary";
    dr::send(&sites.secondary, Some(&operator), path, &body);

    // Forced, because a follower sends no changes.
    let path = "sys/replication/dr/secondary/promote";
    dr::send(
        &sites.secondary,
        Some(&operator),
        path,
        &json!({ "force": true }),
    );
    dr::wait_status(&sites.secondary, "the confirmation", |status| {
        status["mode"] == "primary" && status["former_primary_unconfirmed"] == false
    });
    assert_eq!(
        dr::wait_mode(&sites.primary, "secondary")["superseded"],
        true
    );
    assert_no_panics(&sites);
}
