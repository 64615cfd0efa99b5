//! The [`Epoch`] of a log and of its vote.

use std::io;

use super::LogStore;
use crate::{
    process::lock,
    types::{LogId, epoch::Epoch},
};

impl LogStore {
    /// The epoch that this node has voted in.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch::of(self.vote().map_or(0, |vote| vote.leader_id.term))
    }

    /// Whether this node has voted in an epoch of which its log has no entry yet. Its membership is then one from before the
    /// recovery, so it must neither campaign nor contact those members.
    pub(crate) fn awaits_epoch(&self) -> bool {
        let now = lock(&self.0.writer).now;
        let voted = Epoch::of(now.vote.map_or(0, |vote| vote.leader_id.term));
        voted != Epoch::of(now.last.map_or(0, |id| id.leader_id.term))
    }

    /// Whether the log ends before entry `id`, or has another one at its index. `false` if that index is purged.
    pub(crate) async fn lacks(&self, id: LogId) -> io::Result<bool> {
        if self.last().is_none_or(|last| last.index < id.index) {
            return Ok(true);
        }
        let is_purged = || self.purged().is_some_and(|purged| id.index <= purged.index);
        if is_purged() {
            return Ok(false);
        }
        let found = self.read(id.index, id.index.saturating_add(1), 0).await?;
        Ok(found.first().map(|entry| entry.log_id) != Some(id) && !is_purged())
    }

    /// The last entry that is recorded as committed. It may lag.
    pub(crate) fn committed(&self) -> Option<LogId> {
        lock(&self.0.writer).now.committed
    }
}
