//! Leaving the cluster at a graceful shutdown (`leave_on_shutdown`), and rejoining at the next
//! start.
//!
//! Invariants
//! - A node leaves only if the others keep a quorum, three voters and `min_quorum`; if not, it
//!   stops as a member.
//! - The old data stays in place until the node has been admitted to a cluster. Unless an operator
//!   requests the join, that must be the cluster that it left.
//! - The marker file `left` is written after the cluster has removed the node, and deleted after
//!   the old data is archived. After a crash during archiving, the next start archives the
//!   remaining files in another folder.
//! - No data is deleted: it is moved to the folder `removed-<time>` in the data directory.

use std::{
    io,
    path::Path,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_raft::{MembershipError, Raft, RaftIdentity};

use crate::process::files;

/// Records that the cluster has removed this node.
const LEFT_MARKER_FILE: &str = "left";
/// The files and directories that belong to one cluster membership. The identity, `node.json`, is
/// moved last: once it is gone, the node counts as uninitialized.
const MEMBERSHIP_FILES: [&str; 7] = [
    "raft",
    "state",
    "snapshots",
    "recv",
    "raft.lock",
    "seal.json",
    "node.json",
];
const ARCHIVE_PREFIX: &str = "removed-";
const MIN_REMAINING_VOTERS: usize = 3;
/// How long to retry, because a leader change may be in progress.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Requests the removal of this node, which is no longer the leader.
pub(crate) async fn leave(raft: &Raft, dir: &Path) {
    // A leader of version 0.3.0 or older does not check this.
    let status = raft.status();
    let other_voters = status
        .members
        .iter()
        .filter(|member| member.voter && member.raft_id != status.raft_id);
    let is_voter = status
        .members
        .iter()
        .any(|member| member.voter && member.raft_id == status.raft_id);
    if is_voter && other_voters.count() < MIN_REMAINING_VOTERS {
        tracing::info!("this node stays a member, because the cluster needs its vote");
        return;
    }

    let deadline = Instant::now() + LEAVE_TIMEOUT;
    loop {
        match raft.leave().await {
            Ok(()) => break,
            Err(
                MembershipError::NotLeader { .. }
                | MembershipError::NoQuorum
                | MembershipError::InProgress,
            ) if Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
            Err(error) => {
                tracing::warn!(
                    "this node is stopping without leaving the cluster: {}",
                    format_chain(&error)
                );
                return;
            }
        }
    }

    if let Err(error) = files::write_atomically(dir, LEFT_MARKER_FILE, b"") {
        // The next start detects that the node was removed, and reports what to do.
        tracing::error!(%error, "the node has left the cluster, but could not record that on disk");
    }
    tracing::info!("this node has left the cluster");
}

/// Whether the node left the cluster at its last shutdown.
pub(crate) fn has_left(dir: &Path) -> io::Result<bool> {
    dir.join(LEFT_MARKER_FILE).try_exists()
}

/// The ID of the cluster that the node left at its last shutdown, if its data still shows that.
pub(crate) fn former_cluster_id(dir: &Path) -> Option<[u8; 16]> {
    let identity = RaftIdentity::load(dir).ok()??;
    has_left(dir).ok()?.then_some(identity.cluster_id)
}

/// Whether the directory holds the data of a former membership, archived or not.
pub(crate) fn was_member(dir: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(dir)? {
        if entry?
            .file_name()
            .to_string_lossy()
            .starts_with(ARCHIVE_PREFIX)
        {
            return Ok(true);
        }
    }
    has_left(dir)
}

/// If the node has left, moves its data to a new folder, so that it can join again.
pub(crate) fn archive_old_data(dir: &Path) -> io::Result<()> {
    if !has_left(dir)? {
        return Ok(());
    }
    let archive_dir = dir.join(format!("{ARCHIVE_PREFIX}{}", clock::now_ms()));
    std::fs::create_dir(&archive_dir)?;
    for name in MEMBERSHIP_FILES {
        match std::fs::rename(dir.join(name), archive_dir.join(name)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    files::sync_dir(&archive_dir)?;
    files::sync_dir(dir)?;
    std::fs::remove_file(dir.join(LEFT_MARKER_FILE))?;
    files::sync_dir(dir)?;
    tracing::info!(
        path = %archive_dir.display(),
        "this node left the cluster at its last shutdown and is rejoining; its previous data was \
         moved aside"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archiving_moves_only_the_membership_files() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        assert!(!has_left(dir.path()).unwrap());
        for name in [
            "node.json",
            "seal.json",
            "raft.lock",
            "node-id",
            "hsm-pin-guard",
            LEFT_MARKER_FILE,
        ] {
            std::fs::write(at(name), name).unwrap();
        }
        std::fs::create_dir_all(at("raft/log")).unwrap();
        assert!(has_left(dir.path()).unwrap());
        archive_old_data(dir.path()).unwrap();
        assert!(!has_left(dir.path()).unwrap());
        let mut names: Vec<String> = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        let aside = names.pop().unwrap();
        assert_eq!(names, ["hsm-pin-guard", "node-id"]);
        assert!(aside.starts_with("removed-"), "{aside}");
        assert!(at(&aside).join("raft/log").is_dir() && at(&aside).join("node.json").is_file());
    }
}
