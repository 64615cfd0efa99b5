//! Finalizes an upgrade, and checks that this locks out the old build.

use std::{
    collections::BTreeMap,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use super::{
    fleet::{Build, Fleet, TIMEOUT},
    records::CONSTANT,
};
use crate::{
    cli,
    client::Client,
    cluster::{read, write},
    machine::wait_for,
};

pub(super) const FEATURE_LEVEL: &str = "sys/storage/raft/feature-level";
const SNAPSHOT: &str = "sys/storage/raft/snapshot";
/// The old build's error must contain one of these, so that an unrelated failure is not mistaken
/// for a rejection.
const CAUSES: [&str; 3] = [
    "this program knows version",
    "seal configuration",
    "feature level",
];

/// The feature level status from the leader, which must run the new build.
fn status(fleet: &Fleet) -> Value {
    let leader = fleet.sites.primary.client(fleet.sites.primary.leader());
    leader.get(FEATURE_LEVEL).expect(200).json()["data"].take()
}

/// Whether the new build has a higher level than the old one. Needs a mixed cluster with a leader
/// of the new build.
pub(super) fn builds_differ(fleet: &Fleet) -> bool {
    let members = wait_for("every member to report its levels", TIMEOUT, || {
        let members = status(fleet)["members"].as_array()?.clone();
        let is_complete = members.iter().all(|member| member["reachable"] == true);
        is_complete.then_some(members)
    });
    let differs = |member: &Value| member["max_level"] != members[0]["max_level"];
    members.iter().any(differs)
}

/// Sends a finalize request to every member while one of them runs the old build, and asserts that
/// it has no effect.
pub(super) fn assert_finalize_is_refused(fleet: &Fleet, leading: Build) {
    for node in fleet.members() {
        let response = fleet
            .sites
            .primary
            .client(node)
            .put(FEATURE_LEVEL, &json!({}));
        // An old node may lack the endpoint, or find its highest level already active. [`finalize`]
        // checks that the level has not risen.
        let is_unchanged = leading == Build::Old && response.status == 200;
        assert!(
            is_unchanged || matches!(response.status, 400 | 404 | 405),
            "finalize at node {node}, beside an old member: {} {}",
            response.status,
            response.text()
        );
    }
}

/// As [`assert_finalize_is_refused`] under a leader of the new build, which must name the old
/// member.
pub(super) fn assert_old_member_is_named(fleet: &Fleet) {
    let leader = fleet.sites.primary.client(fleet.sites.primary.leader());
    let refusal = leader.put(FEATURE_LEVEL, &json!({})).expect(400).text();
    let mut old = fleet.members_of(Build::Old).into_iter();
    assert!(
        old.any(|node| refusal.contains(fleet.sites.primary.name(node))),
        "{refusal}"
    );
    assert_eq!(status(fleet)["can_finalize"], false);
}

/// Finalizes on the command line, and returns the levels before and after.
pub(super) fn finalize(fleet: &Fleet) -> (u64, u64) {
    let before = wait_for("finalizing to be possible", TIMEOUT, || {
        Some(status(fleet)).filter(|status| status["can_finalize"] == true)
    });
    let mut command = cli::clean(fleet.binary(Build::New));
    command
        .args(["operator", "upgrade", "finalize"])
        .env("HOME", fleet.sites.primary.home())
        .env("VAULT_ADDR", format!("https://{}", fleet.operator().addr()))
        .env("VAULT_CACERT", &fleet.sites.primary.tls().ca_file)
        .env(
            "VAULT_TOKEN",
            fleet.sites.primary.root_token().expect("a root token"),
        );
    let _ = cli::run(&command, "").ok();

    let after = status(fleet);
    assert_eq!(after["active"], before["possible"], "{after}");
    let level = |status: &Value| status["active"].as_u64().expect("a level");
    assert!(level(&after) > level(&before), "{before} {after}");
    (level(&before), level(&after))
}

/// Starts the old build on the data directory of `node`, which is stopped. It must exit and leave
/// every file as it was.
pub(super) fn assert_old_build_does_not_start(fleet: &mut Fleet, node: usize) {
    let data = fleet.sites.primary.data_dir(node);
    let before = hashes(&data);
    let logged = fleet.sites.primary.log_text(node).len();
    fleet.spawn(node, Build::Old);
    let status = fleet.sites.primary.wait_ended(node);
    let log = fleet.sites.primary.log_text(node).split_off(logged);
    assert!(
        status.code().is_some_and(|code| code != 0),
        "{status}: {log}"
    );
    println!("    the old build exits: {}", cause(&log).expect(&log));
    let after = hashes(&data);
    let paths = before.keys().chain(after.keys());
    let changed: Vec<_> = paths
        .filter(|path| before.get(*path) != after.get(*path))
        .collect();
    assert!(changed.is_empty(), "the old build has changed {changed:?}");
}

/// Starts the old build on `node`, which is not a member and has an empty disk. It must fail to
/// join.
pub(super) fn assert_old_build_does_not_join(fleet: &mut Fleet, node: usize) {
    // Use one address, because with several only the last one's error is logged.
    let member = fleet.sites.primary.url(fleet.members()[0]);
    fleet
        .sites
        .primary
        .configure(node, |config| config.retry_join = vec![member]);
    let logged = fleet.sites.primary.log_text(node).len();
    fleet.spawn(node, Build::Old);
    let refusal = wait_for("the old build to refuse to join", TIMEOUT, || {
        let log = fleet.sites.primary.log_text(node).split_off(logged);
        let mut attempts = log.lines().filter(|line| line.contains("joining:"));
        attempts.find_map(cause).map(str::to_owned)
    });
    println!("    the old build does not join: {refusal}");
    assert_eq!(fleet.sites.primary.seal_status(node)["initialized"], false);
    assert!(fleet.sites.primary.terminate(node).success());
    fleet.wait_settled();
}

pub(super) fn save_snapshot(fleet: &Fleet) -> Vec<u8> {
    fleet.operator().get(SNAPSHOT).expect(200).body
}

/// Initializes another cluster of the old build, with the same HSM key. It must refuse the snapshot
/// taken after finalizing, and restore the one that the new build took before.
pub(super) fn assert_old_build_restores_only_before(
    fleet: &mut Fleet,
    before: &[u8],
    after: &[u8],
) {
    let node = fleet.add_separate_node();
    fleet.spawn(node, Build::Old);
    fleet.sites.primary.wait_listening(node);
    let shares = json!({"recovery_shares": 1, "recovery_threshold": 1});
    let anonymous = fleet.sites.primary.anonymous(node);
    let init = anonymous.put("sys/init", &shares).expect(200).json();
    let own = anonymous.with_token(init["root_token"].as_str().expect("a root token"));
    fleet.sites.primary.wait_unsealed(node);
    let _ = own
        .put("sys/mounts/own", &json!({"type": "kv"}))
        .expect(204);
    write(&own, "own/secret", "kept");

    let restore = |client: &Client, suffix: &str, snapshot| {
        let path = format!("/v1/{SNAPSHOT}{suffix}");
        let response = client.request_bytes("POST", path.as_bytes(), snapshot);
        response.expect("a response to the restore")
    };
    for suffix in ["", "-force"] {
        let refusal = restore(&own, suffix, after).expect(400).text();
        println!(
            "    the old build does not restore: {}",
            cause(&refusal).expect(&refusal)
        );
        assert_eq!(read(&own, "own/secret").as_deref(), Some("kept"));
    }

    let _ = restore(&own, "-force", before).expect(204);
    fleet.sites.primary.wait_unsealed(node);
    assert_eq!(
        read(&fleet.sites.primary.client(node), CONSTANT).as_deref(),
        Some("constant")
    );
    assert!(fleet.sites.primary.terminate(node).success());
}

/// The last line of `text` that names one of [`CAUSES`].
fn cause(text: &str) -> Option<&str> {
    text.lines()
        .rfind(|line| CAUSES.iter().any(|cause| line.contains(cause)))
}

/// Everything below `dir`, with a hash of each file's contents.
fn hashes(dir: &Path) -> BTreeMap<PathBuf, Option<u64>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a data directory") {
        let path = entry.expect("a directory entry").path();
        if path.is_dir() {
            found.extend(hashes(&path));
            found.insert(path, None);
        } else {
            let mut hasher = DefaultHasher::new();
            fs::read(&path).expect("a data file").hash(&mut hasher);
            found.insert(path, Some(hasher.finish()));
        }
    }
    found
}
