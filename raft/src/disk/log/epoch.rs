//! Compares the [`Epoch`] of this node's vote with that of its log entries, for quorum recovery.

use std::io;

use super::LogStore;
use crate::types::{LogId, epoch::Epoch};

impl LogStore {
    /// The epoch that this node has voted in.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch::from_term(self.vote().map_or(0, |vote| vote.leader_id.term))
    }

    /// Whether this node has voted in an epoch of which its log has no entry yet. Its membership is
    /// then one from before the quorum recovery, so it must neither campaign nor contact those
    /// members.
    pub(crate) fn awaits_recovered_membership(&self) -> bool {
        let summary = self.0.writer.lock().summary;
        let voted_epoch = Epoch::from_term(summary.vote.map_or(0, |vote| vote.leader_id.term));
        voted_epoch != Epoch::from_term(summary.last.map_or(0, |id| id.leader_id.term))
    }

    /// Whether the log ends before entry `id`, or has a different entry at its index. If that index
    /// is purged, only epochs can be compared: `id` counts as missing if it is from a quorum
    /// recovery other than that of the last purged entry, because it may belong to another history.
    pub(crate) async fn lacks_entry(&self, id: LogId) -> io::Result<bool> {
        let entries = self.read(id.index..id.index.saturating_add(1), 0).await?;
        if let Some(entry) = entries.first() {
            return Ok(entry.log_id != id);
        }
        let epoch = Epoch::from_term(id.leader_id.term);
        let purged = self.last_purged().filter(|purged| id.index <= purged.index);
        Ok(purged.is_none_or(|purged| {
            epoch != Epoch::default() && epoch != Epoch::from_term(purged.leader_id.term)
        }))
    }

    /// The last entry that is recorded as committed. It may lag behind the actual commit index.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.0.writer.lock().summary.committed
    }
}
