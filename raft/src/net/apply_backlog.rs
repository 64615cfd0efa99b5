//! Keeps a follower from receiving log entries much faster than it applies them.
//!
//! openraft reads committed entries into memory ahead of applying them, and limits only their
//! number. A follower that falls behind on large entries, as in a restore, would hold gigabytes.
//! The leader needs no such limit, because it admits a bounded amount of proposals.
//!
//! Only committed entries count: committing the others may need the entries that come next.

use openraft::async_runtime::WatchReceiver as _;

use super::cluster::ClusterHandle;

/// Committed entries that a follower may have left to apply before it stops receiving.
pub(crate) const MAX_UNAPPLIED_BYTES: u64 = 32 << 20;

/// Approximate size of the entries that are committed, but not yet applied.
pub(crate) fn unapplied_bytes(cluster: &ClusterHandle) -> u64 {
    let indexes = cluster.metrics(|metrics| [metrics.last_applied, metrics.local_committed]);
    let [applied, committed] = indexes.map(|id| id.map_or(0, |id| id.index));
    if applied >= committed {
        return 0;
    }
    let after_applied = cluster.log.bytes_after(applied);
    after_applied.saturating_sub(cluster.log.bytes_after(committed))
}

/// Waits until at most [`MAX_UNAPPLIED_BYTES`] are left to apply, or Raft has stopped. Can be
/// cancelled at any time.
pub(crate) async fn wait_for_apply(cluster: &ClusterHandle) {
    let mut metrics = cluster.openraft_handle.metrics();
    while unapplied_bytes(cluster) > MAX_UNAPPLIED_BYTES && metrics.changed().await.is_ok() {}
}
