//! Distinguishes a member's log from a new one, so that a node that has lost its log never votes
//! under its old Raft id.
//!
//! Invariants
//! - A joining node's log is created, with a vote in term 0, before its identity is saved. A
//!   cluster's first node votes before it saves `seal.json`, which completes its initialization. So
//!   a member's log always holds a vote, and a log without a vote means that the member's log was
//!   lost or replaced.
//! - Refusing to open such a log changes nothing in the log or the state.

use std::{fs, io, path::Path};

use super::{LogStore, record::LogRecordHeader, recover::recover};
use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{LOG_DIR, STATE_DIR, segment_number},
    },
    types::{Vote, error::OpenError},
};

/// The error for a member whose log in `path` is gone.
pub(crate) fn missing_log_error(path: &Path) -> OpenError {
    OpenError::damaged(
        path,
        "the Raft log is missing, and with it this node's vote and the entries that it has \
              acknowledged; if it is on a volume that is not mounted, mount that and start again",
    )
}

/// Whether the directory `path` contains any segment file.
pub(crate) fn has_segments(path: &Path) -> bool {
    let mut files = fs::read_dir(path).into_iter().flatten().flatten();
    files.any(|file| file.file_name().to_str().and_then(segment_number).is_some())
}

/// Refuses the log in `path`, whose last record is `last`, unless it holds a vote.
pub(super) fn require_vote(path: &Path, last: Option<&LogRecordHeader>) -> Result<(), OpenError> {
    let vote = last.and_then(|last| last.summary().vote);
    vote.map(drop).ok_or_else(|| missing_log_error(path))
}

/// Durably creates the log of a node that is joining a cluster, in data directory `dir`. Call it
/// before [`RaftIdentity::save`]. Blocks.
///
/// # Errors
/// `Foreign` if `dir` has another node's log; `Read` if it cannot be written.
pub fn create_log(dir: &Path, identity: &RaftIdentity) -> Result<(), OpenError> {
    let path = dir.join(LOG_DIR);
    let io_error = |source| OpenError::io(&path, source);
    fs::create_dir_all(&path).map_err(io_error)?;
    let synced = fs::File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(io_error)?;

    let log = LogStore::open(&path, identity)?;
    let first_vote = Vote::new(0, identity.raft_id);
    let queued = log.queue_summary_change(None, |summary| {
        summary.vote = summary.vote.or(Some(first_vote))
    });
    log.close();
    queued
        .and_then(|()| log.0.flusher.check_not_failed())
        .map_err(io_error)
}

/// Removes what [`create_log`] has left in `dir` when the join was interrupted. Returns `false`,
/// and removes nothing, if `dir` holds a state or log entries. Call it only if `dir` has no
/// identity. Blocks.
///
/// # Errors
/// When the log cannot be read or removed.
pub fn remove_unused_log(dir: &Path) -> Result<bool, OpenError> {
    let path = dir.join(LOG_DIR);
    let io_error = |source| OpenError::io(&path, source);
    if dir.join(STATE_DIR).try_exists().map_err(io_error)? {
        return Ok(false);
    }
    if !path.try_exists().map_err(io_error)? {
        return Ok(true);
    }
    let last = recover(&path)?.last_header;
    if last.is_some_and(|header| header.summary().last.is_some()) {
        return Ok(false);
    }
    remove_files(&path).map_err(io_error)?;
    Ok(true)
}

/// Removes the log's files but keeps the directory, which may be a mount point. The witness
/// (`witness.rs`), whose name has no extension, is removed first: if a crash left it without the
/// segment file, the next start would report lost writes.
fn remove_files(path: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            files.push(entry.path());
        }
    }
    files.sort_by_key(|file| file.extension().is_some());
    files.iter().try_for_each(fs::remove_file)?;
    fs::File::open(path)?.sync_all()
}
