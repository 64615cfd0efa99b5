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

    /// Whether the log ends before entry `id`, or has another one at its index. If that index is purged, an entry of another recovered
    /// epoch counts as lacking: it may be a fork's.
    pub(crate) async fn lacks(&self, id: LogId) -> io::Result<bool> {
        let found = self.read(id.index, id.index.saturating_add(1), 0).await?;
        if let Some(entry) = found.first() {
            return Ok(entry.log_id != id);
        }
        let epoch = Epoch::of(id.leader_id.term);
        let purged = self.purged().filter(|purged| id.index <= purged.index);
        Ok(purged.is_none_or(|purged| {
            epoch != Epoch::default() && epoch != Epoch::of(purged.leader_id.term)
        }))
    }

    /// The last entry that is recorded as committed. It may lag.
    pub(crate) fn committed(&self) -> Option<LogId> {
        lock(&self.0.writer).now.committed
    }
}
