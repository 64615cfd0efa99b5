//! A secondary's storage: seal wrapping, barrier keys, cluster-local settings and snapshots.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster,
    cluster::{read, write},
    dr::{self, Sites, TIMEOUT},
    machine::wait_for,
};

use super::{AUTOPILOT, assert_no_panics, ok, replaced, status};
use crate::{BINARY, at_rest::inspect};

const SCHEDULES: &str = "sys/storage/raft/snapshot-auto/config";
/// The sizes of the values that arrive in the full copy and in the stream. No other record is that
/// large.
const SIZES: [usize; 2] = [20_000, 30_000];

fn configure(cluster: &Cluster, schedule: &str, max_trailing_logs: u64) {
    let root = cluster.client(1);
    ok(root.put(
        AUTOPILOT,
        &json!({ "max_trailing_logs": max_trailing_logs }),
    ));
    let body = json!({ "storage_type": "local", "interval": "24h", "path_prefix": cluster.dir(), "file_prefix": schedule });
    ok(root.put(&format!("{SCHEDULES}/{schedule}"), &body));
}

#[track_caller]
fn assert_own_settings(client: &Client) {
    assert_eq!(ok(client.get(AUTOPILOT))["data"]["max_trailing_logs"], 777);
    assert_eq!(client.list(SCHEDULES), ["own"]);
    let schedule = ok(client.get(&format!("{SCHEDULES}/own")));
    assert_eq!(schedule["data"]["interval"], 86_400);
}

fn write_values(root: &Client, size: usize) {
    for mount in ["plain", "wrapped"] {
        write(root, &format!("{mount}/{size}"), &"x".repeat(size));
    }
}

/// Stops the node, checks the layers of the values of [`write_values`], and starts it again.
#[track_caller]
fn assert_wrapped_on_disk(cluster: &mut Cluster) {
    assert!(cluster.terminate(1).success());
    let rows = inspect(cluster, 1);
    for size in SIZES {
        let lengths = size as u64..size as u64 + 1000;
        let count = |layer: &str| {
            let matches = |row: &&Value| {
                lengths.contains(&row["length"].as_u64().unwrap())
                    && row["layer"].as_str().unwrap().starts_with(layer)
            };
            rows.iter().filter(matches).count()
        };
        let counts = (count("barrier"), count("seal-wrapped"));
        assert_eq!(counts, (1, 1), "values of {size} bytes");
    }
    cluster.start_node(1);
    dr::wait_healthy(cluster);
}

/// Waits until the keyring has one barrier key, and returns its term.
fn wait_one_barrier_key(client: &Client) -> u64 {
    wait_for("old barrier keys to be retired", TIMEOUT, || {
        let status = client.get("sys/sealwrap/rewrap").json();
        match status["data"]["barrier_keys"].as_array()?.as_slice() {
            [key] => key["term"].as_u64(),
            _ => None,
        }
    })
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_keeps_seal_wrapping_and_its_settings_through_a_key_retirement() {
    let mut sites = Sites::start(1, BINARY);
    let root = sites.primary.client(1);
    sites.primary.mount_kv("plain", false);
    sites.primary.mount_kv("wrapped", true);
    write_values(&root, SIZES[0]);
    configure(&sites.primary, "copied", 888);
    configure(&sites.secondary, "own", 777);
    sites.replicate();
    let token = dr::operation_token(&sites.secondary);
    let operator = sites.secondary.anonymous(1).with_token(&token);
    assert_own_settings(&operator);
    write_values(&root, SIZES[1]);
    configure(&sites.primary, "streamed", 999);
    sites.wait_caught_up();
    assert_own_settings(&operator);
    assert_wrapped_on_disk(&mut sites.secondary);

    let old_term = wait_one_barrier_key(&root);
    ok(root.put("sys/rotate", &json!({})));
    ok(root.put("sys/rotate/config", &json!({ "retire_after": 0 })));
    let term = wait_one_barrier_key(&root);
    assert!(term > old_term);
    sites.wait_caught_up();
    assert_eq!(wait_one_barrier_key(&operator), term);
    // After the restart, no key or setting comes from memory.
    assert_wrapped_on_disk(&mut sites.secondary);
    assert_own_settings(&operator);

    sites.primary.kill9(1);
    sites.promote(&token);
    let root = sites.primary.client(1);
    assert_own_settings(&root);
    for size in SIZES {
        for mount in ["plain", "wrapped"] {
            let value = read(&root, &format!("{mount}/{size}"));
            assert!(value == Some("x".repeat(size)), "{mount}/{size}");
        }
    }
    assert_no_panics(&sites);
}

fn save(client: &Client, file: PathBuf) -> PathBuf {
    let snapshot = client.get("sys/storage/raft/snapshot").expect(200);
    fs::write(&file, snapshot.body).unwrap();
    file
}

#[track_caller]
fn restore(cluster: &Cluster, file: &Path) {
    let file = file.to_str().unwrap();
    let command = ["operator", "raft", "snapshot", "restore", file];
    let _ = cluster.strongroom(1, &command).ok();
}

/// Restores `file` into the emptied node, which must then have DR disabled, `expected` in `kv/a`,
/// and accept writes.
#[track_caller]
fn assert_restores(cluster: &mut Cluster, file: &Path, root: &Client, expected: &str) {
    cluster.kill9(1);
    cluster.wipe(1);
    cluster.start_node(1);
    restore(cluster, file);
    cluster.wait_unsealed(1);
    assert_eq!(status(cluster)["mode"], "disabled");
    assert_eq!(read(root, "kv/a").as_deref(), Some(expected));
    write(root, "kv/a", "restored");
}

/// Copies the one snapshot in `replaced/` that is not `known` out of the data directory.
#[track_caller]
fn copy_replaced(cluster: &Cluster, known: Option<&Path>) -> PathBuf {
    let mut files = replaced(cluster);
    files.retain(|file| file.file_name() != known.and_then(Path::file_name));
    assert_eq!(files.len(), 1, "{files:?}");
    let file = files.first().unwrap();
    let copy = cluster.dir().join(file.file_name().unwrap());
    fs::copy(file, &copy).unwrap();
    copy
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_full_copy_saves_what_it_replaces_and_snapshots_restore_without_replication() {
    let mut sites = Sites::start(1, BINARY);
    let (root, own_root) = (sites.primary.client(1), sites.secondary.client(1));
    for cluster in [&sites.primary, &sites.secondary] {
        cluster.mount_kv("kv", true);
    }
    write(&own_root, "kv/a", "own");
    write(&root, "kv/a", "saved");
    sites.replicate();
    let before_first_sync = copy_replaced(&sites.secondary, None);
    let of_primary = save(&root, sites.primary.dir().join("primary.snap"));
    write(&root, "kv/a", "discarded");
    sites.wait_caught_up();

    restore(&sites.primary, &of_primary);
    let known = dr::wait_mode(&sites.primary, "primary")["known_secondaries"].take();
    assert_eq!(known, json!(["secondary-1"]));
    sites.wait_caught_up();
    let before_resync = copy_replaced(&sites.secondary, Some(&before_first_sync));
    let token = dr::operation_token(&sites.secondary);
    let operator = sites.secondary.anonymous(1).with_token(&token);
    let of_secondary = save(&operator, sites.secondary.dir().join("secondary.snap"));

    assert_restores(&mut sites.primary, &of_primary, &root, "saved");
    let root = sites.secondary.client(1);
    let secondary = &mut sites.secondary;
    assert_restores(secondary, &of_secondary, &root, "saved");
    assert_restores(secondary, &before_resync, &root, "discarded");
    assert_restores(secondary, &before_first_sync, &own_root, "own");
    assert_no_panics(&sites);
}
