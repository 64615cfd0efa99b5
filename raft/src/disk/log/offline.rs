//! Checks of a stopped node's log that change nothing, for a snapshot of its data.

use std::path::Path;

use super::{ReadOnlyLog, check_not_set_back, existence, recover::recover, witness};
use crate::{
    disk::identity::Identity,
    types::{LogId, error::OpenError},
};

impl ReadOnlyLog {
    /// The entries of `identity`'s log in `path` that follow a state which has `applied` so far.
    pub(crate) fn open_after(
        path: &Path,
        identity: &Identity,
        applied: Option<LogId>,
    ) -> Result<Self, OpenError> {
        let damaged = |why: &str| OpenError::Damaged {
            path: path.to_owned(),
            why: why.to_owned(),
        };
        let found = path.is_dir().then(|| recover(path)).transpose()?;
        let found = found.and_then(|it| Some((it.segments, it.last?)));
        let Some((segments, head)) = found else {
            return Err(existence::lost(path));
        };
        existence::require_vote(path, Some(&head))?;
        identity.check_owns(path, &head.owner)?;
        let summary = head.summary();
        let (held, next) = (summary.indexes(), applied.map_or(0, |id| id.index + 1));
        if held.start > next {
            return Err(damaged("the log begins after the end of the state"));
        }
        // A log that ends earlier is one whose snapshot was just installed; lost writes are the witness's to tell.
        if let Some(applied) = applied.filter(|id| held.contains(&id.index)) {
            let logged = segments.read(applied.index..next, 0).unwrap_or_default();
            if logged.first().is_some_and(|entry| entry.log_id != applied) {
                return Err(damaged("the log and the state disagree"));
            }
        }
        Ok(Self {
            segments,
            indexes: next..held.end.max(next),
            changes: summary.number,
        })
    }

    /// Refuses a log whose end is known to be missing.
    pub(crate) fn check_complete(&self) -> Result<(), OpenError> {
        check_not_set_back(&self.segments.dir)?;
        witness::check(&self.segments.dir, self.changes)
    }
}
