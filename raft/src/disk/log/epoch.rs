//! The [`Epoch`] of a log and of its vote.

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

    /// The last entry that is recorded as committed. It may lag.
    pub(crate) fn committed(&self) -> Option<LogId> {
        lock(&self.0.writer).now.committed
    }
}
