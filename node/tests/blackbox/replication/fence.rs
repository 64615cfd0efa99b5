//! A primary that may have been replaced asks before it acts.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use strongroom_core::ports::ConditionKind;
use strongroom_database::testing::{Database, PASSWORD};
use strongroom_jepsen_tests::{
    Client, Cluster,
    cluster::{read, write},
    dr::{self, Sites, TIMEOUT},
    machine::wait_for,
};

use super::{
    assert_no_panics, call, create_token, ok, rejected, replaced, status, text, with_unlimited_wait,
};
use crate::conditions::Operator;
use crate::recovery::list_peers;

/// What a node logs when an absence closes its fence.
const ABSENCE: &str = "was suspended or has lost its quorum";

#[track_caller]
fn assert_refuses_clients(client: &Client) {
    let body = json!({ "value": "fenced" });
    for response in [client.get("kv/a"), client.put("kv/a", &body)] {
        let response = response.expect(503).text();
        assert!(response.contains("fenced"), "{response}");
    }
}

#[track_caller]
fn wait_fenced_health(cluster: &Cluster, node: usize) {
    wait_for("the health of a fenced node", TIMEOUT, || {
        (cluster.health(node) == 472).then_some(())
    });
}

#[track_caller]
fn wait_fenced(cluster: &Cluster, cause: &str) -> Value {
    dr::wait_status(cluster, "the fence", |status| {
        status["fenced"] == true && status["problems"][0].to_string().contains(cause)
    })
}

/// Copies the data directory of the stopped node 1.
fn copy_data(cluster: &Cluster) -> PathBuf {
    let (data, copy) = (cluster.data_dir(1), cluster.dir().join("copy"));
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.unwrap().success());
    copy
}

/// Stops node 1, and replaces its data directory with `copy`.
fn revert_to(cluster: &mut Cluster, copy: &Path) {
    assert!(cluster.terminate(1).success());
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    fs::rename(copy, cluster.data_dir(1)).unwrap();
}

/// Starts node 1 in a quorum recovery from `copy`, as if that were a survivor that had been down.
fn recover_from(cluster: &mut Cluster, copy: &Path) {
    revert_to(cluster, copy);
    list_peers(cluster, 1, &[(1, false)]);
    cluster.start_node(1);
}

/// Writes to a former primary until it has demoted itself. No write may succeed.
#[track_caller]
fn assert_never_serves(former: &Cluster) {
    let (client, body) = (former.client(1), json!({ "value": "too late" }));
    wait_for("the demotion", TIMEOUT, || {
        let response = client.put("kv/a", &body);
        assert!(response.status >= 400, "a write was acknowledged");
        response.text().contains(dr::DISABLED).then_some(())
    });
}

/// A database whose role `reports` is rotated every five seconds.
fn database_with_static_role(root: &Client) -> Database {
    let database = Database::postgresql();
    database.sql("CREATE ROLE reports LOGIN");
    let url = format!(
        "postgresql://{{{{username}}}}:{{{{password}}}}@127.0.0.1:{}/postgres",
        database.port
    );
    let connection = json!({
        "plugin_name": "postgresql-database-plugin", "allowed_roles": "*",
        "connection_url": url, "username": "postgres", "password": PASSWORD,
    });
    ok(root.put("sys/mounts/database", &json!({ "type": "database" })));
    ok(root.put("database/config/db", &connection));
    let role = json!({ "db_name": "db", "username": "reports", "rotation_period": "5s" });
    ok(root.put("database/static-roles/reports", &role));
    database
}

fn password_hash(database: &Database) -> String {
    database.sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'reports'")
}

fn wait_until_rotation_is_due(database: &Database) {
    // The last rotation preceded the stop, and the database has the same clock as the primary.
    let due = database.sql("SELECT now() + interval '5 seconds'");
    wait_for("the rotation to be due", TIMEOUT, || {
        (database.sql(&format!("SELECT (now() >= '{due}')::int")) == "1").then_some(())
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_primary_that_wakes_neither_serves_nor_rotates_before_its_secondary_has_called() {
    let (mut sites, operator) = with_unlimited_wait(1);
    let root = sites.primary.client(1);
    let database = database_with_static_role(&root);
    sites.wait_caught_up();
    sites.primary.freeze(1);
    wait_until_rotation_is_due(&database);
    sites.primary.resume(1);
    dr::wait_healthy(&sites.primary);
    write(&root, "kv/a", "the secondary still follows");

    sites.primary.freeze(1);
    wait_until_rotation_is_due(&database);
    sites.promote(&operator);
    // Its connections stay open, as behind a broken link.
    sites.primary.freeze(1);
    let password = password_hash(&database);
    sites.secondary.resume(1);
    assert_refuses_clients(&root);
    assert_eq!(password_hash(&database), password);
    sites.primary.resume(1);
    assert_never_serves(&sites.secondary);
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_lost_quorum_fences_a_primary_and_one_suspended_node_does_not() {
    let (mut sites, _) = with_unlimited_wait(3);
    (1..=3).for_each(|node| sites.secondary.kill9(node));
    let primary = &mut sites.primary;
    let absences = |cluster: &Cluster, node| cluster.log_text(node).matches(ABSENCE).count();
    for node in [primary.follower(), primary.leader()] {
        let before = absences(primary, node);
        primary.freeze(node);
        let end = Instant::now() + Duration::from_secs(4);
        wait_for("the suspension to count as an absence", TIMEOUT, || {
            (Instant::now() >= end).then_some(())
        });
        primary.resume(node);
        dr::wait_healthy(primary);
        write(&primary.client(node), "kv/a", "served");
        assert!(absences(primary, node) > before);
    }

    let survivor = primary.leader();
    let others = || (1..=3).filter(|node| *node != survivor);
    let before = absences(primary, survivor);
    others().for_each(|node| primary.kill9(node));
    wait_for("the survivor to notice", TIMEOUT, || {
        (absences(primary, survivor) > before).then_some(())
    });
    let stale = primary
        .client(survivor)
        .with_header("X-Strongroom-Consistency", "stale");
    assert_eq!(read(&stale, "kv/a").as_deref(), Some("served"));
    assert_eq!(dr::status_at(primary, survivor).unwrap()["fenced"], false);

    others().for_each(|node| primary.start_node(node));
    for node in 1..=3 {
        wait_fenced_health(primary, node);
        assert_refuses_clients(&primary.client(node));
    }
    (1..=3).for_each(|node| sites.secondary.start_node(node));
    dr::wait_healthy(&sites.primary);
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn after_a_second_failover_the_outdated_site_stops_and_the_current_one_serves() {
    let (mut sites, operator) = with_unlimited_wait(1);
    sites.promote(&operator);
    let Sites {
        primary: outdated,
        secondary: current,
        ..
    } = &mut sites;
    dr::wait_status(outdated, "the confirmation", |status| {
        status["former_primary_unconfirmed"] == false
    });
    assert!(outdated.terminate(1).success());
    let before_second_failover = copy_data(outdated);
    let client = current.anonymous(1).with_token(&operator);
    ok(call(
        &client,
        "secondary/promote",
        &json!({ "force": true }),
    ));

    outdated.start_node(1);
    assert_never_serves(outdated);
    assert_eq!(status(outdated)["superseded"], true);
    assert!(text(&status(outdated)["recommended_action"]).contains("new primary"));

    assert!(current.terminate(1).success());
    current.start_node(1);
    dr::wait_healthy(current);
    write(&current.client(1), "kv/a", "served");
    dr::wait_status(current, "the next step", |status| {
        text(&status["recommended_action"]).contains("keep the clients")
    });

    // A site that was revoked meanwhile stops too.
    let revocation = json!({ "id": "secondary-1" });
    ok(call(
        &current.client(1),
        "primary/revoke-secondary",
        &revocation,
    ));
    revert_to(outdated, &before_second_failover);
    outdated.start_node(1);
    assert_never_serves(outdated);
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restarted_primary_neither_serves_nor_rotates_before_its_secondary_has_called() {
    let (mut sites, operator) = with_unlimited_wait(1);
    let root = sites.primary.client(1);
    let database = database_with_static_role(&root);
    let observer = Operator::log_in(&sites.primary, 1);

    assert!(sites.secondary.terminate(1).success());
    assert!(sites.primary.terminate(1).success());
    let before_failover = copy_data(&sites.primary);
    let hash = || password_hash(&database);
    let password = hash();
    wait_until_rotation_is_due(&database);
    sites.primary.start_node(1);
    let fenced = wait_fenced(&sites.primary, "waits for its secondaries");
    assert!(text(&fenced["recommended_action"]).contains("primary/resume"));
    assert_refuses_clients(&root);
    wait_fenced_health(&sites.primary, 1);
    observer.assert_verdict(&sites.primary, 1, ConditionKind::Fenced);
    // This is logged several sweeps after the election.
    wait_for("the warning", TIMEOUT, || {
        let log = sites.primary.log_text(1);
        log.contains("waits for its secondaries").then_some(())
    });
    assert_eq!(hash(), password);

    sites.secondary.start_node(1);
    wait_for("the rotation", TIMEOUT, || {
        (hash() != password).then_some(())
    });
    write(&root, "kv/a", "served");
    sites.wait_caught_up();

    sites.primary.kill9(1);
    sites.promote(&operator);
    let Sites {
        primary,
        secondary: former,
        ..
    } = &mut sites;
    former.start_node(1);
    assert_never_serves(former);
    dr::wait_status(primary, "the confirmation", |status| {
        status["former_primary_unconfirmed"] == false
    });
    // The promoted cluster still calls after the confirmation.
    recover_from(former, &before_failover);
    assert_never_serves(former);
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn only_a_start_of_the_whole_cluster_fences_it() {
    let (mut sites, _) = with_unlimited_wait(3);
    (1..=3).for_each(|node| sites.secondary.kill9(node));
    let primary = &mut sites.primary;
    for node in 1..=3 {
        assert!(primary.terminate(node).success());
        primary.start_node(node);
        dr::wait_healthy(primary);
        write(&primary.client(node), "kv/a", "rolled");
    }

    (1..=3).for_each(|node| primary.kill9(node));
    (1..=3).for_each(|node| primary.start_node(node));
    wait_fenced(primary, "waits for its secondaries");
    for node in 1..=3 {
        wait_fenced_health(primary, node);
        assert_refuses_clients(&primary.client(node));
    }
    let follower = primary.follower();
    ok(call(
        &primary.client(follower),
        "primary/resume",
        &json!({}),
    ));
    for node in 1..=3 {
        primary.wait_unsealed(node);
        let value = read(&primary.client(node), "kv/a");
        assert_eq!(value.as_deref(), Some("rolled"));
    }
    assert_missed_resume_does_not_fence_again(primary);
    assert_no_panics(&sites);
}

/// Node 3 is down while the fence for a secondary that is ahead is lifted.
fn assert_missed_resume_does_not_fence_again(primary: &mut Cluster) {
    let file = |cluster: &Cluster, node| cluster.data_dir(node).join("dr-fence.json");
    for node in 1..=3 {
        primary.kill9(node);
        let fence = json!({ "version": 100, "fence": "secondary-ahead" });
        fs::write(file(primary, node), fence.to_string()).unwrap();
    }
    (1..=2).for_each(|node| primary.start_node(node));
    wait_fenced(primary, "has writes that it has lost");
    dr::as_root(primary, "sys/replication/dr/primary/resume", &json!({}));

    (1..=2).for_each(|node| primary.kill9(node));
    (1..=3).for_each(|node| primary.start_node(node));
    wait_for("node 3 to learn of the resume", TIMEOUT, || {
        let stored = fs::read_to_string(file(primary, 3)).unwrap();
        (!stored.contains("secondary-ahead")).then_some(())
    });
    wait_fenced(primary, "waits for its secondaries");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_primary_that_cannot_store_its_demotion_stops_and_is_drained() {
    let (sites, operator) = with_unlimited_wait(1);
    let (primary, none) = (&sites.primary, json!({}));
    // A root token needs the HSM.
    let policy = r#"path "*" { capabilities = ["create", "read", "update", "sudo"] }"#;
    let body = json!({ "policy": policy });
    ok(primary.client(1).put("sys/policies/acl/admin", &body));
    let token = create_token(&primary.client(1), &json!({ "policies": ["admin"] }));
    let admin = primary.anonymous(1).with_token(&token);
    write(&admin, "kv/a", "with the HSM");
    sites.wait_caught_up();
    primary.token(1).take_away();
    primary.wait_warning(1, "HSM: ");

    let demote = || call(&admin, "primary/demote", &none).expect(503).text();
    assert!(demote().contains("fenced instead"));
    assert_refuses_clients(&admin);
    ok(call(&admin, "primary/resume", &none));
    write(&admin, "kv/a", "the last write");
    demote();
    let last = wait_fenced(primary, "could not store")["last_wal"].as_u64();
    dr::wait_status(&sites.secondary, "the last write", |status| {
        status["last_remote_wal"].as_u64() >= last
            && status["problems"].to_string().contains("primary is fenced")
    });

    // The report of a promotion has the same effect.
    ok(call(&admin, "primary/resume", &none));
    let promoted = sites.secondary.anonymous(1).with_token(&operator);
    let forced = json!({ "force": true });
    ok(call(&promoted, "secondary/promote", &forced));
    let fenced = wait_fenced(primary, "could not store");
    assert!(text(&fenced["recommended_action"]).contains("repair"));
    let refusal = rejected("resuming", call(&admin, "primary/resume", &none));
    assert!(refusal.contains("has been promoted"), "{refusal}");
    assert_refuses_clients(&admin);
    assert_eq!(status(&sites.secondary)["former_primary_unconfirmed"], true);
    let value = read(&sites.secondary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("the last write"));

    primary.token(1).give_back();
    dr::wait_mode(primary, "secondary");
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_quorum_recovery_does_not_overwrite_a_secondary_that_has_more() {
    let (mut sites, operator) = with_unlimited_wait(1);
    let root = sites.primary.client(1);

    // The primary stores that the copy is complete while the sites verify it.
    dr::wait_status(&sites.primary, "a verification", |status| {
        status["last_verified"] != ""
    });
    write(&root, "kv/a", "committed after that record");
    sites.wait_caught_up();

    // A recovery that loses nothing needs no operator.
    assert!(sites.primary.terminate(1).success());
    let earlier_timeline = copy_data(&sites.primary);
    list_peers(&sites.primary, 1, &[(1, false)]);
    sites.primary.start_node(1);
    sites.wait_caught_up();

    // A revert of the disks loses the timeline that a recovery or a restore has started.
    revert_to(&mut sites.primary, &earlier_timeline);
    sites.primary.start_node(1);
    wait_fenced(&sites.primary, "has writes that it has lost");
    dr::as_root(
        &sites.primary,
        "sys/replication/dr/primary/resume",
        &json!({}),
    );
    sites.wait_caught_up();

    assert!(sites.primary.terminate(1).success());
    let survivor = copy_data(&sites.primary);
    sites.primary.start_node(1);
    dr::wait_healthy(&sites.primary);
    write(&root, "kv/a", "missed by the survivor");
    sites.wait_caught_up();
    let saved = replaced(&sites.secondary);
    assert_eq!(status(&sites.secondary)["replaced_snapshots"], saved.len());

    recover_from(&mut sites.primary, &survivor);
    let fenced = wait_fenced(&sites.primary, "has writes that it has lost");
    assert!(text(&fenced["recommended_action"]).contains("secondary/promote"));

    // Neither a restart without the secondary nor its removal lifts the fence.
    assert!(sites.secondary.terminate(1).success());
    assert!(sites.primary.terminate(1).success());
    sites.primary.start_node(1);
    wait_fenced(&sites.primary, "has writes that it has lost");
    for (operation, body) in [
        ("primary/revoke-secondary", json!({ "id": "secondary-1" })),
        ("primary/disable", json!({})),
    ] {
        let refusal = rejected(operation, call(&root, operation, &body));
        assert!(refusal.contains("primary/resume"), "{refusal}");
    }
    assert_refuses_clients(&root);
    sites.secondary.start_node(1);
    dr::wait_status(&sites.secondary, "the explanation", |status| {
        status["last_error"]
            .to_string()
            .contains("the primary has lost")
            && status["recommended_action"]
                .to_string()
                .contains("force=true")
    });

    let client = sites.secondary.anonymous(1).with_token(&operator);
    let forced = json!({ "force": true });
    ok(call(&client, "secondary/promote", &forced));
    let value = read(&sites.secondary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("missed by the survivor"));
    assert_eq!(replaced(&sites.secondary), saved);
    assert_never_serves(&sites.primary);
    assert_no_panics(&sites);
}
