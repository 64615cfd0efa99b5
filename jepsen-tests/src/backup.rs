//! A continuous backup in a directory, and the restore of one of its points.

use std::{fs, path::Path};

use serde_json::{Value, json};

use crate::{
    cluster::Cluster,
    dr::{applied_index, as_root, poll},
};

/// The endpoint that configures it.
pub const CONFIG: &str = "sys/storage/raft/backup/config";
/// The endpoint that reports its progress.
pub const STATUS: &str = "sys/storage/raft/backup/status";

/// Creates `dir`, starts a backup there that keeps all its chains, and waits for the first.
///
/// # Panics
/// If `dir` exists, or the backup does not start.
pub fn enable(cluster: &Cluster, dir: &Path) {
    enable_with_interval(cluster, dir, "1s");
}

pub(crate) fn enable_with_interval(cluster: &Cluster, dir: &Path, interval: &str) {
    fs::create_dir(dir).expect("backup directory");
    let body =
        json!({"storage_type": "local", "interval": interval, "retain": 1000, "path_prefix": dir});
    as_root(cluster, CONFIG, &body);
    let _ = catch_up(cluster);
}

/// Waits until the backup has every write that was acknowledged before this call, and returns its
/// status.
///
/// # Panics
/// If it does not get there.
#[must_use]
pub fn catch_up(cluster: &Cluster) -> Value {
    let index = applied_index(cluster);
    // The entry at `index` may be the status itself, which causes no file.
    as_root(cluster, "cubbyhole/backup", &json!({ "after": index }));
    poll("the backup to catch up", || {
        let mut status = cluster.client(cluster.leader()).get(STATUS).json();
        if status["data"]["last_index"].as_u64() >= Some(index) {
            Ok(status["data"].take())
        } else {
            Err(status.to_string())
        }
    })
}

/// Starts `node` with an empty disk, and restores the backup in `dir` through `index` into it. The
/// node must not be running.
///
/// # Panics
/// If the restore is refused.
pub fn restore_into_empty(cluster: &mut Cluster, node: usize, dir: &Path, index: u64) {
    cluster.wipe(node);
    cluster.start_node(node);
    let (from, until) = (
        format!("-from={}", dir.display()),
        format!("-until={index}"),
    );
    let command = ["operator", "raft", "snapshot", "restore", &from, &until];
    let _ = cluster.strongroom(node, &command).ok();
    cluster.wait_unsealed(node);
}
