//! The public interface of the change stream: the effects of committed commands, for continuous
//! backup and DR replication. `disk/state/change_stream.rs` reads them from the log.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    health::compaction::{NO_LOG_HOLD, WHOLE_LOG_HOLD},
    net::guest::GuestProtocol,
    node::Raft,
    process::now,
    types::change::{ChangeStreamBatch, ChangesError},
};

impl Raft {
    /// Returns the applied changes after log index `after`: about `max_bytes` of log at most, but
    /// at least one entry. `through == after` if there is no entry. The batch stops before a
    /// restore or a quorum recovery. Works on any node.
    ///
    /// # Errors
    /// `Forked` if the next entry is a restore or a quorum recovery. After that and `Unavailable`,
    /// a consumer starts again from a [`Checkpoint`](crate::Checkpoint), a consistent view of the
    /// whole state.
    pub async fn changes(
        &self,
        after: u64,
        max_bytes: usize,
    ) -> Result<ChangeStreamBatch, ChangesError> {
        let cluster = &self.0.cluster;
        // `after` may come from a checkpoint or another node, which can briefly be ahead of the
        // applied index that this node has published.
        self.wait_applied(after, now() + cluster.timing.election_max)
            .await
            .map_err(|_| ChangesError::Unavailable)?;
        self.0.state.changes(&cluster.log, after, max_bytes).await
    }

    /// Identifies the history through log index `index`: two logs with the same hash there have the
    /// same entries, even if one comes from storage that was reverted to an earlier copy. `None` if
    /// this node has not applied that entry, or has purged those that the hash covers.
    ///
    /// # Errors
    /// `Failed` if the log cannot be read.
    pub async fn log_hash(&self, index: u64) -> Result<Option<[u8; 32]>, ChangesError> {
        let cluster = &self.0.cluster;
        let applied = self.wait_applied(index, now() + cluster.timing.election_max);
        if applied.await.is_err() {
            return Ok(None);
        }
        let hash = cluster.log.hash_through(index).await;
        hash.map_err(|error| ChangesError::Failed(error.to_string()))
    }

    /// Keeps the log entries after index `after` from being purged on this node, up to the 1 GiB of
    /// log that is also kept for lagging members, and while the disk has space; `None` releases
    /// this hold. There is only one hold, and it does not survive a restart.
    pub fn hold_changes(&self, after: Option<u64>) {
        let after = after.unwrap_or(NO_LOG_HOLD);
        self.0.change_stream_hold.store(after, Ordering::Relaxed);
    }

    /// Like [`Raft::hold_changes`], for all entries that the log still has. For the time after a
    /// start, when backup and DR replication do not know yet which entries they need.
    pub fn hold_all_changes(&self) {
        self.hold_changes(Some(WHOLE_LOG_HOLD));
    }

    /// Lets peers that are not members, such as a DR secondary, connect to this node's cluster port
    /// with `protocol`; `None` stops that. Open connections stay open.
    pub fn set_guest_protocol(&self, protocol: Option<GuestProtocol>) {
        self.0.guest_protocol.store(protocol.map(Arc::new));
    }

    /// Stamps the commands that this node proposes or forwards with this clock's time, in
    /// milliseconds since the Unix epoch; `None` stops that. A command that arrives with a time
    /// keeps it. Version 0.1.0 cannot apply such commands, so the feature level must allow them.
    pub fn set_command_clock(&self, clock: Option<fn() -> u64>) {
        self.0.writes.set_clock(clock);
    }
}
