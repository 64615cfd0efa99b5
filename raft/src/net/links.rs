//! This node's connections to the other members, and a record of what was sent and acknowledged on
//! them.
//!
//! A *link* is a connection for calls to one member that is dialed on demand.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    append::AckedIndex, control::ControlLink, directory::PeerDirectory, peer::Dialer,
    role::RaftRole, wire::ConnectionPurpose,
};
use crate::{
    disk::state::snapshot::{SnapshotCounters, increment},
    process::IdMap,
    types::{
        Vote,
        error::error_chain,
        ids::{LogIndex, RaftId},
    },
};

/// Connections to every member, shared by openraft's clients and by this crate's own calls.
pub(crate) struct PeerLinks {
    pub(super) raft_id: u64,
    pub(crate) dialer: Arc<Dialer>,
    /// The last entry that each member has acknowledged. It outlives openraft's clients for that
    /// member.
    acked: Mutex<IdMap<Arc<AckedIndex>>>,
    /// By Raft ID: the links for heartbeats, votes and other small calls.
    control: Mutex<IdMap<Arc<ControlLink>>>,
    /// By Raft ID: the links for forwarded commands.
    propose: Mutex<IdMap<Arc<ControlLink>>>,
    pub(super) response_timeout: Duration,
    closing: CancellationToken,
    /// Index of the snapshot that is being sent to each member.
    snapshots_in_flight: Mutex<IdMap<LogIndex>>,
    /// Why the last snapshot for a member was not sent.
    last_snapshot_errors: Mutex<IdMap<String>>,
    pub(super) counters: Arc<SnapshotCounters>,
    /// See [`PeerLinks::sent_commit_index`].
    sent_commit_index: AtomicU64,
    role: watch::Receiver<RaftRole>,
}

impl PeerLinks {
    pub(crate) fn new(
        raft_id: u64,
        dialer: Arc<Dialer>,
        response_timeout: Duration,
        closing: CancellationToken,
        counters: Arc<SnapshotCounters>,
        role: watch::Receiver<RaftRole>,
    ) -> Self {
        Self {
            raft_id,
            dialer,
            acked: Mutex::default(),
            control: Mutex::default(),
            propose: Mutex::default(),
            response_timeout,
            closing,
            snapshots_in_flight: Mutex::default(),
            last_snapshot_errors: Mutex::default(),
            counters,
            sent_commit_index: AtomicU64::new(0),
            role,
        }
    }

    /// The highest commit index that this node has sent to another node, in an append, a heartbeat
    /// or a snapshot. So no other node has learned of a later commit from this node.
    pub(crate) fn sent_commit_index(&self) -> u64 {
        self.sent_commit_index.load(Ordering::SeqCst)
    }

    /// Records a commit index. Must be called before that index is sent to another node.
    pub(super) fn record_sent_commit_index(&self, committed: Option<u64>) {
        if let Some(index) = committed {
            self.sent_commit_index.fetch_max(index, Ordering::SeqCst);
        }
    }

    /// Index of the snapshot that is being sent to member `id`.
    pub(crate) fn snapshots_in_flight(&self, id: RaftId) -> Option<LogIndex> {
        self.snapshots_in_flight.lock().get(&id.0).copied()
    }

    pub(super) fn begin_snapshot_send(
        self: &Arc<Self>,
        id: RaftId,
        index: LogIndex,
    ) -> SnapshotSendGuard {
        self.snapshots_in_flight.lock().insert(id.0, index);
        SnapshotSendGuard {
            links: Arc::clone(self),
            id,
            index,
        }
    }

    pub(super) fn acked(&self, id: u64) -> Arc<AckedIndex> {
        Arc::clone(self.acked.lock().entry(id).or_default())
    }

    /// The link for heartbeats, votes and other small calls to member `id`.
    pub(crate) fn control_link(&self, id: u64) -> Arc<ControlLink> {
        self.link(&self.control, id, ConnectionPurpose::Control)
    }

    /// The link for forwarding commands to member `id`, the leader.
    pub(crate) fn forwarding_link(&self, id: u64) -> Arc<ControlLink> {
        self.link(&self.propose, id, ConnectionPurpose::Propose)
    }

    fn link(
        &self,
        links: &Mutex<IdMap<Arc<ControlLink>>>,
        id: u64,
        purpose: ConnectionPurpose,
    ) -> Arc<ControlLink> {
        let mut links = links.lock();
        let link = links.entry(id).or_insert_with(|| {
            Arc::new(ControlLink::new(
                id,
                purpose,
                Arc::clone(&self.dialer),
                self.response_timeout,
                self.closing.clone(),
                self.role.clone(),
            ))
        });
        Arc::clone(link)
    }

    /// Drops the links to nodes that are no longer members.
    pub(crate) fn retain_members(&self, directory: &PeerDirectory) {
        self.acked.lock().retain(|id, _| directory.contains(*id));
        self.control.lock().retain(|id, _| directory.contains(*id));
        self.propose.lock().retain(|id, _| directory.contains(*id));
    }
}

/// Marks a snapshot transfer to a member as in flight until dropped.
pub(super) struct SnapshotSendGuard {
    links: Arc<PeerLinks>,
    id: RaftId,
    index: LogIndex,
}

impl SnapshotSendGuard {
    pub(super) fn record_result(&self, result: &Result<Vote, impl Error>) {
        let counters = &self.links.counters;
        let RaftId(node) = self.id;
        let LogIndex(index) = self.index;
        match result {
            Ok(_) => {
                increment(&counters.sent, 1);
                tracing::info!(node, index, "sent a snapshot");
                self.links.last_snapshot_errors.lock().remove(&node);
            }
            Err(error) => {
                increment(&counters.send_failures, 1);
                let reason = error_chain(error);
                // The transfer is retried every second, so a repeated reason is logged only once.
                let previous_reason = self
                    .links
                    .last_snapshot_errors
                    .lock()
                    .insert(node, reason.clone());
                if previous_reason.as_ref() != Some(&reason) {
                    tracing::warn!(node, index, "failed to send a snapshot; retrying: {reason}");
                }
            }
        }
    }
}

impl Drop for SnapshotSendGuard {
    fn drop(&mut self) {
        self.links.snapshots_in_flight.lock().remove(&self.id.0);
    }
}
