//! Retention deletes only files that are its own and superseded: never the newest, and never what a
//! restore has made history.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Value, json};
use strongroom_base::clock;
use strongroom_jepsen_tests::{
    Cluster, Output,
    cluster::{read, write},
    dr::Sites,
    machine::wait_for,
    run_cases,
};

use crate::{BINARY, feature_level::at_level_one, recovery::list_peers};

const TIMEOUT: Duration = Duration::from_secs(60);
const AUTO: &str = "sys/storage/raft/snapshot-auto";
const BACKUP: &str = "sys/storage/raft/backup";
const FUTURE_MS: &str = "9999999999999";

/// One node with a KV mount, and an empty directory.
fn start() -> (Cluster, PathBuf) {
    let cluster = Cluster::initialized(1, BINARY);
    cluster.mount_kv("kv", false);
    let dir = new_directory(&cluster, "backups");
    (cluster, dir)
}

fn new_directory(cluster: &Cluster, name: &str) -> PathBuf {
    let dir = cluster.dir().join(name);
    fs::create_dir(&dir).unwrap();
    dir
}

/// Null while the node does not serve.
fn data(cluster: &Cluster, path: &str) -> Value {
    let client = cluster.client(1);
    let response = client.request("GET", &format!("/v1/{path}"), None);
    response.map_or(Value::Null, |response| response.json()["data"].take())
}

fn wait_data(cluster: &Cluster, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    wait_for(&format!("a change of {path}"), TIMEOUT, || {
        let found = data(cluster, path);
        if found != last {
            println!("{found}");
            last = found.clone();
        }
        (!found.is_null() && condition(&found)).then_some(found)
    })
}

fn snapshots(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|found| found == "snap"))
        .collect()
}

fn snapshot_command(cluster: &Cluster, words: &[&str]) -> Output {
    cluster.strongroom(1, &[&["operator", "raft", "snapshot"], words].concat())
}

fn save(cluster: &Cluster, file: &Path) {
    let _ = snapshot_command(cluster, &["save", file.to_str().unwrap()]).ok();
}

fn restore(cluster: &Cluster, file: &Path) {
    let _ = snapshot_command(cluster, &["restore", file.to_str().unwrap()]).ok();
    cluster.wait_unsealed(1);
}

fn recover_quorum(cluster: &mut Cluster) {
    cluster.kill9(1);
    list_peers(cluster, 1, &[(1, false)]);
    cluster.start_node(1);
    cluster.wait_all();
}

/// Returns the response's status.
fn try_schedule(cluster: &Cluster, name: &str, dir: &Path, interval: &str, retain: u32) -> u16 {
    let body = json!({"storage_type": "local", "path_prefix": dir, "interval": interval, "retain": retain});
    let path = format!("{AUTO}/config/{name}");
    cluster.client(1).put(&path, &body).status
}

fn schedule(cluster: &Cluster, name: &str, dir: &Path, interval: &str, retain: u32) {
    assert_eq!(try_schedule(cluster, name, dir, interval, retain), 204);
}

/// Writes the schedule or the backup configuration at `path` with `retain=1`, which then covers
/// earlier timelines.
fn delete_earlier_timelines(cluster: &Cluster, path: &str, dir: &Path) {
    let mut body =
        json!({"storage_type": "local", "path_prefix": dir, "interval": "1s", "retain": 1});
    body["delete_earlier_timelines"] = true.into();
    let _ = cluster.client(1).put(path, &body).expect(204);
}

fn unschedule(cluster: &Cluster, name: &str) {
    let path = format!("{AUTO}/config/{name}");
    let _ = cluster.client(1).delete(&path).expect(204);
}

/// The status after `count` more attempts have ended.
fn after_attempts(cluster: &Cluster, name: &str, count: usize) -> Value {
    let path = format!("{AUTO}/status/{name}");
    let mut status = wait_data(cluster, &path, |_| true);
    for _ in 0..count {
        let end = status["last_snapshot_end"].take();
        status = wait_data(cluster, &path, |next| next["last_snapshot_end"] != end);
    }
    status
}

fn first_snapshot(cluster: &Cluster, name: &str) -> PathBuf {
    let path = format!("{AUTO}/status/{name}");
    let status = wait_data(cluster, &path, |it| it["last_snapshot_url"] != "");
    let url = status["last_snapshot_url"].as_str().unwrap();
    url.strip_prefix("file://").unwrap().into()
}

fn wait_deleted(dir: &Path, files: &BTreeSet<PathBuf>) {
    wait_for("the files to be deleted", TIMEOUT, || {
        snapshots(dir).is_disjoint(files).then_some(())
    });
}

#[track_caller]
fn assert_kept(dir: &Path, files: &BTreeSet<PathBuf>) {
    assert!(!files.is_empty());
    let found = snapshots(dir);
    assert!(
        found.is_superset(files),
        "{found:#?} lacks some of {files:#?}"
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn schedules_in_separate_directories_of_one_node() {
    let mut cluster = Cluster::initialized(1, BINARY);
    run_cases!(
        cluster,
        [
            a_second_schedule_with_the_same_files_is_refused,
            a_file_with_a_future_name_does_not_displace_the_new_snapshot,
            files_of_unknown_origin_are_kept_and_stop_no_other_deletion,
            a_schedule_without_space_still_applies_its_retention,
            // Last: it leaves a schedule that runs every second.
            a_schedule_keeps_the_files_of_another_also_after_that_is_deleted,
        ]
    );
}

fn a_second_schedule_with_the_same_files_is_refused(cluster: &mut Cluster) {
    let dir = new_directory(cluster, "first");
    let link = cluster.dir().join("link-to-first");
    symlink(&dir, &link).unwrap();
    schedule(cluster, "first", &dir, "24h", 30);
    let doubled_slash = PathBuf::from(format!("/{}", dir.display()));
    for spelling in [&dir, &dir.join("."), &doubled_slash, &link] {
        let status = try_schedule(cluster, "second", spelling, "1s", 2);
        assert_eq!(status, 400, "{spelling:?}");
    }
    schedule(cluster, "first", &link, "24h", 31);
}

fn a_schedule_without_space_still_applies_its_retention(cluster: &mut Cluster) {
    let dir = new_directory(cluster, "full");
    let named = |number: u8| dir.join(format!("vault-snapshot-160000000000{number}000000.snap"));
    for number in 0..4 {
        save(cluster, &named(number));
    }
    // Only reading it back shows that the newest is damaged.
    let newest = fs::read(named(3)).unwrap();
    fs::write(named(3), &newest[..newest.len() * 3 / 4]).unwrap();

    let body = json!({"storage_type": "local", "path_prefix": dir, "interval": "24h", "retain": 2, "local_max_space": 1});
    let path = format!("{AUTO}/config/full");
    let _ = cluster.client(1).put(&path, &body).expect(204);
    let status = wait_data(cluster, &format!("{AUTO}/status/full"), |status| {
        status["consecutive_errors"] != 0
    });
    let error = status["last_snapshot_error"].as_str().unwrap();
    assert!(error.contains("local_max_space allows 1"), "{error}");
    assert_eq!(snapshots(&dir), BTreeSet::from([1, 2, 3].map(named)));
    unschedule(cluster, "full");
}

/// The link is created after both schedules were accepted.
fn share_a_directory(cluster: &Cluster) -> (PathBuf, BTreeSet<PathBuf>, Value) {
    let dir = new_directory(cluster, "shared");
    let link = cluster.dir().join("link");
    schedule(cluster, "daily", &dir, "24h", 30);
    let daily = BTreeSet::from([first_snapshot(cluster, "daily")]);
    schedule(cluster, "often", &link, "1s", 1);
    symlink(&dir, &link).unwrap();
    let _ = first_snapshot(cluster, "often");
    let status = after_attempts(cluster, "often", 2);
    assert_kept(&dir, &daily);
    (dir, daily, status)
}

fn a_schedule_keeps_the_files_of_another_also_after_that_is_deleted(cluster: &mut Cluster) {
    let (dir, daily, status) = share_a_directory(cluster);
    assert_eq!(status["last_snapshot_error"], "");
    unschedule(cluster, "daily");
    let own = &snapshots(&dir) - &daily;
    wait_deleted(&dir, &own);
    assert_kept(&dir, &daily);
}

#[test]
#[ignore = "needs SoftHSM"]
fn below_level_3_schedules_with_one_location_report_it_and_delete_nothing() {
    let (_, _, status) = share_a_directory(&at_level_one(1));
    let error = status["last_snapshot_error"].as_str().unwrap();
    assert!(error.contains("the same location"), "{error}");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restored_copy_leaves_the_files_of_the_original_alone() {
    restore_a_copy(start().0);
}

#[test]
#[ignore = "needs SoftHSM"]
fn at_level_1_a_restored_copy_is_recognized_by_the_files() {
    restore_a_copy(at_level_one(1));
}

fn restore_a_copy(mut cluster: Cluster) {
    let dir = new_directory(&cluster, "original");
    schedule(&cluster, "often", &dir, "1s", 2);
    let _ = after_attempts(&cluster, "often", 2);
    cluster.kill9(1);
    cluster.wipe(1);
    cluster.start_node(1);
    let original = snapshots(&dir);
    restore(&cluster, original.last().unwrap());

    let status = after_attempts(&cluster, "often", 2);
    assert_eq!(snapshots(&dir), original);
    let error = status["last_snapshot_error"].as_str().unwrap();
    assert!(error.contains("restored from another cluster"), "{error}");

    schedule(&cluster, "often", &dir, "1s", 1);
    assert_eq!(
        after_attempts(&cluster, "often", 3)["last_snapshot_error"],
        ""
    );
    wait_deleted(&dir, &(&snapshots(&dir) - &original));
    assert_kept(&dir, &original);
}

fn restore_a_lower_retain(cluster: &Cluster) {
    let dir = new_directory(cluster, "restored");
    let file = cluster.dir().join("retain-1.snap");
    schedule(cluster, "often", &dir, "1s", 1);
    let _ = first_snapshot(cluster, "often");
    save(cluster, &file);
    schedule(cluster, "often", &dir, "1s", 100);
    let _ = after_attempts(cluster, "often", 3);
    let history = snapshots(&dir);

    restore(cluster, &file);
    let status = after_attempts(cluster, "often", 3);
    assert_kept(&dir, &history);
    assert_eq!(status["keeps_earlier_timelines"], true);

    schedule(cluster, "often", &dir, "1s", 2);
    let status = after_attempts(cluster, "often", 3);
    assert_kept(&dir, &history);
    assert_eq!(status["keeps_earlier_timelines"], true);

    delete_earlier_timelines(cluster, &format!("{AUTO}/config/often"), &dir);
    wait_deleted(&dir, &history);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_schedule_keeps_the_files_from_before_a_restore_until_it_is_told_to_delete_them() {
    restore_a_lower_retain(&start().0);
}

#[test]
#[ignore = "needs SoftHSM"]
fn at_level_1_a_restore_suspends_retention() {
    restore_a_lower_retain(&at_level_one(1));
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_schedule_keeps_the_files_from_before_a_quorum_recovery() {
    let (mut cluster, dir) = start();
    schedule(&cluster, "often", &dir, "1s", 2);
    let _ = after_attempts(&cluster, "often", 2);
    cluster.kill9(1);
    let history = snapshots(&dir);
    recover_quorum(&mut cluster);
    let _ = after_attempts(&cluster, "often", 3);
    wait_deleted(&dir, &(&snapshots(&dir) - &history));
    assert_kept(&dir, &history);
}

fn a_file_with_a_future_name_does_not_displace_the_new_snapshot(cluster: &mut Cluster) {
    let dir = new_directory(cluster, "future");
    let future = dir.join(format!("vault-snapshot-{FUTURE_MS}000000.snap"));
    save(cluster, &future);
    schedule(cluster, "future", &dir, "24h", 1);
    let new = first_snapshot(cluster, "future");
    assert_eq!(snapshots(&dir), BTreeSet::from([new]));
}

fn files_of_unknown_origin_are_kept_and_stop_no_other_deletion(cluster: &mut Cluster) {
    let dir = new_directory(cluster, "unknown");
    let named = |number: u8| dir.join(format!("vault-snapshot-160000000000{number}000000.snap"));
    let by_date = dir.join("vault-snapshot-20260131.snap");
    save(cluster, &by_date);
    save(cluster, &named(1));
    fs::write(named(0), "a pointer to archived data").unwrap();
    fs::write(named(2), [7; 4096]).unwrap();
    fs::create_dir(named(3)).unwrap();
    symlink(&by_date, named(4)).unwrap();

    schedule(cluster, "unknown", &dir, "24h", 1);
    let new = first_snapshot(cluster, "unknown");
    let kept = BTreeSet::from([by_date, named(0), named(2), named(3), named(4), new]);
    assert_eq!(snapshots(&dir), kept);
    let status = data(cluster, &format!("{AUTO}/status/unknown"));
    let error = status["last_snapshot_error"].as_str().unwrap();
    assert!(
        error.contains("1600000000002000000.snap is kept"),
        "{error}"
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn no_snapshot_of_replaced_data_is_deleted() {
    let mut sites = Sites::start(1, BINARY);
    let dir = sites.secondary.data_dir(1).join("replaced");
    fs::create_dir(&dir).unwrap();
    for number in 0..3 {
        let name = format!("replaced-{FUTURE_MS}00000{number}.snap");
        save(&sites.secondary, &dir.join(name));
    }
    let future = snapshots(&dir);
    sites.replicate();
    let found = snapshots(&dir);
    assert_eq!(
        (found.len(), (&found - &future).len()),
        (4, 1),
        "{found:#?}"
    );
}

fn configure_backup(cluster: &Cluster, dir: &Path, retain: u32) {
    let body =
        json!({"storage_type": "local", "path_prefix": dir, "interval": "1s", "retain": retain});
    let path = format!("{BACKUP}/config");
    let _ = cluster.client(1).put(&path, &body).expect(204);
}

/// The status, once retention has run for the current configuration and timeline.
fn after_retention(cluster: &Cluster) -> Value {
    wait_data(cluster, &format!("{BACKUP}/status"), |status| {
        status["config_applied"] == true && status["chains"] != 0
    })
}

/// Writes `kv/a`, and returns a log index at which the backup has that value.
fn write_backed_up(cluster: &Cluster, value: &str) -> u64 {
    let client = cluster.client(1);
    write(&client, "kv/a", value);
    let leader = client.get("sys/leader").expect(200).json();
    let index = leader["raft_applied_index"].as_u64().unwrap();
    wait_data(cluster, &format!("{BACKUP}/status"), |status| {
        // The entry at `index` may be the status itself, which causes no file.
        write(&client, "kv/filler", "a value");
        status["last_index"].as_u64() >= Some(index)
    });
    index
}

fn restore_until(cluster: &Cluster, dir: &Path, until: impl std::fmt::Display) -> Output {
    let (from, until) = (
        format!("-from={}", dir.display()),
        format!("-until={until}"),
    );
    snapshot_command(cluster, &["restore", &from, &until])
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_keeps_the_chains_that_it_was_read_from() {
    let (cluster, dir) = start();
    configure_backup(&cluster, &dir, 1);
    let _ = after_retention(&cluster);
    let good = write_backed_up(&cluster, "good");
    let bad = write_backed_up(&cluster, "bad");
    // The restore undoes this precaution.
    configure_backup(&cluster, &dir, 100);
    let latest = write_backed_up(&cluster, "latest");
    let history = snapshots(&dir);

    for (index, value) in [(bad, "bad"), (good, "good"), (latest, "latest")] {
        let _ = restore_until(&cluster, &dir, index).ok();
        let status = after_retention(&cluster);
        assert_kept(&dir, &history);
        assert_eq!(status["keeps_earlier_timelines"], true);
        assert_eq!(read(&cluster.client(1), "kv/a").unwrap(), value);
    }

    configure_backup(&cluster, &dir, 2);
    assert_eq!(after_retention(&cluster)["keeps_earlier_timelines"], true);
    assert_kept(&dir, &history);

    delete_earlier_timelines(&cluster, &format!("{BACKUP}/config"), &dir);
    let status = after_retention(&cluster);
    assert_eq!((snapshots(&dir).len(), &status["chains"]), (1, &json!(1)));
    configure_backup(&cluster, &dir, 2);
    assert_eq!(after_retention(&cluster)["keeps_earlier_timelines"], false);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_is_undone_with_an_idle_time_before_it() {
    let (cluster, dir) = start();
    configure_backup(&cluster, &dir, 1);
    let _ = after_retention(&cluster);
    let earlier = write_backed_up(&cluster, "earlier");
    let _ = write_backed_up(&cluster, "latest");
    let idle_time = clock::rfc3339(clock::now_ms());

    for (until, value) in [(earlier.to_string(), "earlier"), (idle_time, "latest")] {
        let _ = restore_until(&cluster, &dir, until).ok();
        let _ = after_retention(&cluster);
        assert_eq!(read(&cluster.client(1), "kv/a").unwrap(), value);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_quorum_recovery_keeps_the_earlier_chains() {
    let (mut cluster, dir) = start();
    configure_backup(&cluster, &dir, 1);
    let _ = after_retention(&cluster);
    let history = snapshots(&dir);
    recover_quorum(&mut cluster);
    let _ = after_retention(&cluster);
    assert_kept(&dir, &history);
}

#[test]
#[ignore = "needs SoftHSM"]
fn creating_again_what_a_restore_has_removed_keeps_the_history() {
    let (cluster, dir) = start();
    let file = cluster.dir().join("unconfigured.snap");
    save(&cluster, &file);
    let configure = || {
        configure_backup(&cluster, &dir, 1);
        schedule(&cluster, "daily", &dir, "24h", 1);
        let _ = (after_retention(&cluster), first_snapshot(&cluster, "daily"));
    };
    configure();
    // It names no schedule, like those that are saved below feature level 3.
    save(
        &cluster,
        &dir.join("vault-snapshot-1600000000000000000.snap"),
    );
    let history = snapshots(&dir);
    restore(&cluster, &file);
    configure();
    assert_kept(&dir, &history);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_chain_with_a_future_name_is_reported_and_no_time_is_guessed() {
    let (cluster, dir) = start();
    configure_backup(&cluster, &dir, 10);
    let _ = after_retention(&cluster);
    let _ = write_backed_up(&cluster, "before");
    let path = format!("{BACKUP}/config");
    let _ = cluster.client(1).delete(&path).expect(204);
    // As a leader whose clock was ahead would name it. The next chain is dated after it.
    let base = snapshots(&dir).pop_first().unwrap();
    let mut parts: Vec<_> = base
        .file_name()
        .unwrap()
        .to_str()
        .unwrap()
        .split('-')
        .collect();
    parts[3] = "9000000000000";
    fs::copy(&base, dir.join(parts.join("-"))).unwrap();
    configure_backup(&cluster, &dir, 10);
    let _ = after_retention(&cluster);
    let wanted = write_backed_up(&cluster, "wanted");

    let status = after_retention(&cluster);
    assert_eq!(status["failing"], true, "{status}");
    let now = strongroom_base::clock::rfc3339(strongroom_base::clock::now_ms());
    let refused = restore_until(&cluster, &dir, now).expect(1).all();
    assert!(refused.contains("a clock was wrong"), "{refused}");
    let _ = write_backed_up(&cluster, "later");
    let _ = restore_until(&cluster, &dir, wanted).ok();
    assert_eq!(read(&cluster.client(1), "kv/a").unwrap(), "wanted");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_damaged_list_of_locations_stays_and_stops_no_backup() {
    let (cluster, dir) = start();
    let lists = ["snapshot-locations.json", "backup-locations.json"];
    let lists = lists.map(|name| cluster.data_dir(1).join(name));
    for list in &lists {
        fs::write(list, "damaged").unwrap();
    }
    configure_backup(&cluster, &dir, 1);
    schedule(&cluster, "daily", &dir, "24h", 1);
    let _ = (after_retention(&cluster), first_snapshot(&cluster, "daily"));
    for list in &lists {
        assert_eq!(fs::read_to_string(list).unwrap(), "damaged");
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_damaged_chain_is_reported_and_replaced_and_an_operator_can_start_another() {
    let (cluster, dir) = start();
    let path = format!("{BACKUP}/status");
    configure_backup(&cluster, &dir, 10);
    let first = after_retention(&cluster);
    let good = write_backed_up(&cluster, "good");
    let older = snapshots(&dir);

    let _ = cluster
        .client(1)
        .put(&format!("{BACKUP}/new-chain"), &json!({}))
        .expect(204);
    let second = wait_data(&cluster, &path, |status| status["chains"] == 2);
    assert_ne!(second["chain"], first["chain"]);
    assert!(second["verified_index"].as_u64() >= second["base_index"].as_u64());
    assert_eq!(second["restorable_ranges"].as_array().unwrap().len(), 1);
    assert_eq!(second["restorable_from"], first["base_time"]);

    let lost = write_backed_up(&cluster, "lost");
    let damaged = (&snapshots(&dir) - &older).pop_first().unwrap();
    fs::write(&damaged, "cut").unwrap();
    // A new writer verifies at once. The damaged chain must not count for `retain`.
    configure_backup(&cluster, &dir, 2);
    let third = wait_data(&cluster, &path, |status| {
        status["chains"] == 3 && status["failing"] == false
    });
    let error = third["verification_errors"][0].as_str().unwrap();
    assert!(
        error.contains(damaged.file_name().unwrap().to_str().unwrap()),
        "{error}"
    );
    let ranges = third["restorable_ranges"].as_array().unwrap();
    assert_eq!(ranges.len(), 2, "{third}");
    let until = ranges[0]["until_index"].as_u64().unwrap();
    assert!((good..lost).contains(&until), "{third}");
    assert_eq!(third["restorable_from"], third["base_time"]);

    let _ = restore_until(&cluster, &dir, until).ok();
    assert_eq!(read(&cluster.client(1), "kv/a").unwrap(), "good");
}

#[test]
#[ignore = "needs SoftHSM"]
fn key_rotations_do_not_fail_a_scheduled_snapshot() {
    let (cluster, dir) = start();
    for name in ["a", "b", "c"] {
        schedule(&cluster, name, &new_directory(&cluster, name), "1s", 1);
    }
    schedule(&cluster, "counted", &dir, "1s", 100);
    let client = cluster.client(1);
    wait_for("three snapshots", TIMEOUT, || {
        for _ in 0..20 {
            let _ = client.put("sys/rotate", &json!({})).expect(204);
        }
        (snapshots(&dir).len() >= 3).then_some(())
    });
    let log = cluster.log_text(1);
    for failure in ["a scheduled snapshot failed", "could not be recorded"] {
        assert_eq!(log.lines().find(|line| line.contains(failure)), None);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_write_after_the_directory_was_replaced_is_reported_only_once_it_can_be_restored() {
    let (cluster, dir) = start();
    configure_backup(&cluster, &dir, 2);
    after_retention(&cluster);
    fs::rename(&dir, cluster.dir().join("unmounted")).unwrap();
    fs::create_dir(&dir).unwrap();
    write_backed_up(&cluster, "first");
    let index = write_backed_up(&cluster, "second");
    let _ = restore_until(&cluster, &dir, index).ok();
}

/// A node whose backup has several change files, and those files, oldest first.
fn with_change_files() -> (Cluster, PathBuf, BTreeSet<PathBuf>) {
    let (cluster, dir) = start();
    configure_backup(&cluster, &dir, 2);
    after_retention(&cluster);
    write_backed_up(&cluster, "first");
    save(&cluster, &cluster.dir().join("first.snap"));
    write_backed_up(&cluster, "second");
    let entries = fs::read_dir(&dir).unwrap();
    let files = entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|found| found == "changes"))
        .collect();
    (cluster, dir, files)
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_chain_that_lost_its_last_file_is_replaced_before_the_periodic_pass() {
    let (cluster, dir, _) = with_change_files();
    let bases = snapshots(&dir);
    let copy = new_directory(&cluster, "older-copy");
    for base in &bases {
        fs::copy(base, copy.join(base.file_name().unwrap())).unwrap();
    }
    let chain = after_retention(&cluster)["chain"].take();
    // This waits for the last upload, which could otherwise reach the copy.
    let first = cluster.dir().join("first.snap");
    let verify = ["restore", "-verify-only", first.to_str().unwrap()];
    let _ = snapshot_command(&cluster, &verify).ok();
    fs::rename(&dir, cluster.dir().join("original")).unwrap();
    fs::rename(&copy, &dir).unwrap();

    wait_data(&cluster, &format!("{BACKUP}/status"), |status| {
        status["chain"] != chain && status["failing"] == false
    });
    let index = write_backed_up(&cluster, "third");
    let _ = restore_until(&cluster, &dir, index).ok();
}

/// `damage` gets the base and the first change file.
fn assert_restore_can_be_undone(damage: fn(&Path, &Path) -> std::io::Result<()>) {
    let (cluster, dir, files) = with_change_files();
    let timeline = after_retention(&cluster)["timeline"].take();
    damage(snapshots(&dir).first().unwrap(), files.first().unwrap()).unwrap();

    let snapshot = fs::read(cluster.dir().join("first.snap")).unwrap();
    wait_for("the restore to be accepted", TIMEOUT, || {
        let path = b"/v1/sys/storage/raft/snapshot";
        let response = cluster.client(1).request_bytes("POST", path, &snapshot);
        (response.unwrap().status < 300).then_some(())
    });
    let status = wait_data(&cluster, &format!("{BACKUP}/status"), |status| {
        status["timeline"] != timeline
            && status["chains"] != 0
            && status["restorable_ranges"].is_array()
    });
    assert_eq!(read(&cluster.client(1), "kv/a").unwrap(), "first");

    let mut ranges = status["restorable_ranges"].as_array().unwrap().iter();
    let range = ranges.rfind(|range| range["timeline"] == timeline).unwrap();
    let _ = restore_until(&cluster, &dir, &range["until_index"]).ok();
    cluster.wait_unsealed(1);
    assert_eq!(read(&cluster.client(1), "kv/a").as_deref(), Some("second"));
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_waits_for_the_replacement_of_a_chain_with_a_gap() {
    assert_restore_can_be_undone(|_, changes| fs::remove_file(changes));
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_waits_for_the_replacement_of_a_chain_with_an_empty_base() {
    assert_restore_can_be_undone(|base, _| fs::write(base, ""));
}
