//! Checks of a stopped node's log that change nothing, for a snapshot of its data.

use std::path::Path;

use super::{ReadOnlyLog, check_not_rolled_back, existence, recover::recover, witness};
use crate::{
    disk::identity::RaftIdentity,
    types::{LogId, error::OpenError},
};

impl ReadOnlyLog {
    /// The entries of `identity`'s log in `path` that follow a state which has `applied` so far.
    pub(crate) fn open_after(
        path: &Path,
        identity: &RaftIdentity,
        applied: Option<LogId>,
    ) -> Result<Self, OpenError> {
        let damaged = |reason: &str| OpenError::Damaged {
            path: path.to_owned(),
            why: reason.to_owned(),
        };
        let recovered = path.is_dir().then(|| recover(path)).transpose()?;
        let recovered = recovered.and_then(|log| Some((log.segments, log.last_header?)));
        let Some((segments, head)) = recovered else {
            return Err(existence::missing_log_error(path));
        };
        existence::require_vote(path, Some(&head))?;
        identity.check_owns(path, &head.owner)?;
        let summary = head.summary();
        let (log_indexes, next) = (summary.indexes(), applied.map_or(0, |id| id.index + 1));
        if log_indexes.start > next {
            return Err(damaged("the log begins after the end of the state"));
        }
        // A log that ends earlier is one whose snapshot was just installed; lost writes are the witness's to tell.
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
        check_not_rolled_back(&self.segments.dir)?;
        witness::check(&self.segments.dir, self.last_change)
    }
}
