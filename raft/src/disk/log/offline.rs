//! Read-only checks of a stopped node's log, used to take a snapshot of its data.
//!
//! `recover` only scans the segments for the last intact record; it is not a quorum recovery.

use std::path::Path;

use super::{ReadOnlyLog, check_no_lost_entries_marker, existence, recover::recover, witness};
use crate::{
    disk::identity::RaftIdentity,
    types::{LogId, error::OpenError},
};

impl ReadOnlyLog {
    /// Opens the log of `identity` in `path` to read the entries after `applied`, the state's last
    /// applied entry.
    pub(crate) fn open_after(
        path: &Path,
        identity: &RaftIdentity,
        applied: Option<LogId>,
    ) -> Result<Self, OpenError> {
        let damaged = |reason: &str| OpenError::damaged(path, reason);

        if !path.is_dir() {
            return Err(existence::missing_log_error(path));
        }
        let recovered = recover(path)?;
        let segments = recovered.segments;
        let Some(header) = recovered.last_header else {
            return Err(existence::missing_log_error(path));
        };
        existence::require_vote(path, Some(&header))?;
        identity.check_owns(path, &header.owner)?;

        let summary = header.summary();
        let log_indexes = summary.indexes();
        let next = applied.map_or(0, |id| id.index + 1);
        if log_indexes.start > next {
            return Err(damaged("the log begins after the end of the state"));
        }

        // A log may end before the state if a snapshot was just installed. `check_complete` detects
        // lost writes.
        if let Some(applied) = applied.filter(|id| log_indexes.contains(&id.index)) {
            let logged = segments.read(applied.index..next, 0).unwrap_or_default();
            if logged.first().is_some_and(|entry| entry.log_id != applied) {
                return Err(damaged("the log and the state disagree"));
            }
        }

        Ok(Self {
            segments,
            indexes: next..log_indexes.end.max(next),
            last_change: summary.change_number,
        })
    }

    /// Refuses a log whose end is known to be missing.
    pub(crate) fn check_complete(&self) -> Result<(), OpenError> {
        check_no_lost_entries_marker(&self.segments.dir)?;
        witness::check(&self.segments.dir, self.last_change)
    }
}
