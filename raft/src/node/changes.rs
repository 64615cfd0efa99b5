//! The change stream, as callers see it; `disk/state/stream.rs` reads it.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    health::compaction::NO_HOLD,
    net::guest::GuestProtocol,
    node::Raft,
    process::now,
    types::change::{ChangeStreamBatch, ChangesError},
};

impl Raft {
    /// Applied changes after log index `after`: about `max_bytes` of log at most, but at least one entry. `through == after` if there is
    /// no entry. It stops before a restore or a recovery from lost quorum. On any node.
    ///
    /// # Errors
    /// `Forked` if the next entry is such a fork. After that and `Unavailable`, a consumer starts again from a checkpoint.
    pub async fn changes(
        &self,
        after: u64,
        max_bytes: usize,
    ) -> Result<ChangeStreamBatch, ChangesError> {
        let cluster = &self.0.cluster;
        // A checkpoint can be ahead of the announced position for a moment, and another node can be.
        self.wait_applied(after, now() + cluster.timing.election_max)
            .await
            .map_err(|_| ChangesError::Unavailable)?;
        self.0.state.changes(&cluster.log, after, max_bytes).await
    }

    /// Keeps this node's log after that index, within the bound for members that are behind and while the disk has room; `None` releases
    /// it. There is one hold, and it ends with the process.
    pub fn hold_changes(&self, after: Option<u64>) {
        let after = after.unwrap_or(NO_HOLD);
        self.0.change_stream_hold.store(after, Ordering::Relaxed);
    }

    /// Lets consumers outside the cluster connect to this node's cluster port; `None` stops that. Open connections stay open.
    pub fn set_guest_protocol(&self, protocol: Option<GuestProtocol>) {
        self.0.guest_protocol.store(protocol.map(Arc::new));
    }

    /// From now on, commands that this node proposes or is forwarded carry this clock's time; `None` stops that. Version 0.1.0 cannot apply
    /// such commands, so the feature level must allow them.
    pub fn set_command_clock(&self, clock: Option<fn() -> u64>) {
        self.0.writes.set_clock(clock);
    }
}
