//! Finds the members that do not share a backup directory with this node. One of them could not
//! continue the chain as the next leader.
//!
//! This node creates an empty file there, and asks the others whether they see it.
//!
//! Invariant: a member is reported only on its own word, never for being unreachable or too old.

use std::{
    fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use strongroom_kit::random;
use tokio::{task::spawn_blocking, time::timeout};

use crate::{handles::NodeClusterHandle, net::member_call::MemberCall};

pub(crate) const CALL: MemberCall<PathBuf, bool> = MemberCall::new("sees-backup-probe");
/// The limit for each step, because a network file system can hang.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// Deletes the file when dropped, also if the request is canceled.
struct ProbeFile(PathBuf);

impl Drop for ProbeFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// The names of those members. Empty if this node cannot write there, which the backup's status
/// reports.
pub(crate) async fn members_without(cluster: &NodeClusterHandle, dir: PathBuf) -> Vec<String> {
    let members = cluster.raft.status().members;
    if members
        .iter()
        .all(|member| member.raft_id == cluster.raft_id.0)
    {
        return Vec::new();
    }
    let create = spawn_blocking(move || {
        let path = dir.join(format!(".probe-{}", random::base62(16).ok()?.as_str()));
        fs::File::create_new(&path).ok()?;
        Some(ProbeFile(path))
    });
    let Ok(Ok(Some(probe))) = timeout(STEP_TIMEOUT, create).await else {
        return Vec::new();
    };

    let deadline = Instant::now() + STEP_TIMEOUT;
    let responses = join_all(cluster.ask_others(members, &CALL, &probe.0, deadline)).await;
    let _ = timeout(STEP_TIMEOUT, spawn_blocking(move || drop(probe))).await;
    let without = responses
        .into_iter()
        .filter(|(_, is_seen)| *is_seen == Ok(false));
    without.map(|(member, _)| member.info.name).collect()
}

/// Whether this node sees `probe`. It does not if it may not enter the directory.
pub(crate) async fn respond(probe: PathBuf) -> io::Result<bool> {
    Ok(spawn_blocking(move || probe.exists()).await?)
}
