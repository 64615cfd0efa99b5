//! Finds the members that do not share a backup directory with this node. One of them could not
//! continue the chain as the next leader.
//!
//! This node creates an empty file there, and asks the others whether they see it.
//!
//! Invariant: a member is reported only on its own word, never for being unreachable or too old.

use std::{
    io,
    path::PathBuf,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use strongroom_raft::RaftId;
use tokio::{task::spawn_blocking, time::timeout};

use crate::{handles::NodeClusterHandle, net::member_call};

pub(crate) const CALL_NAME: &str = "sees-backup-probe";
/// The limit for each step, because a network file system can hang.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The names of those members. Empty if this node cannot write there, which the backup's status
/// reports.
pub(crate) async fn members_without(cluster: &NodeClusterHandle, dir: PathBuf) -> Vec<String> {
    let mut others = cluster.raft.status().members;
    others.retain(|member| RaftId(member.raft_id) != cluster.raft_id);
    if others.is_empty() {
        return Vec::new();
    }
    let create = spawn_blocking(move || {
        let file = tempfile::Builder::new().prefix(".probe-").tempfile_in(dir);
        file.map(tempfile::NamedTempFile::into_temp_path)
    });
    let Ok(Ok(Ok(probe))) = timeout(STEP_TIMEOUT, create).await else {
        return Vec::new();
    };

    let path = &probe.to_path_buf();
    let deadline = Instant::now() + STEP_TIMEOUT;
    let calls = others.into_iter().map(|member| async move {
        let id = RaftId(member.raft_id);
        let is_seen = member_call::call(&cluster.forwarder, id, CALL_NAME, path, deadline).await;
        matches!(is_seen, Ok(false)).then_some(member.info.name)
    });
    let names = join_all(calls).await;
    let _ = timeout(STEP_TIMEOUT, spawn_blocking(move || drop(probe))).await;
    names.into_iter().flatten().collect()
}

/// Whether this node sees `probe`. It does not if it may not enter the directory.
pub(crate) async fn respond(probe: PathBuf) -> io::Result<bool> {
    Ok(spawn_blocking(move || probe.exists()).await?)
}
