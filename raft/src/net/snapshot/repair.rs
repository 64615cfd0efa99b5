//! A snapshot that a damaged node requests from any healthy member.
//!
//! The damaged node dials and names the lowest index that it can use. The member takes a snapshot
//! at or after it, and from its offer on the transfer is the same as a leader's. A member that
//! cannot supply one closes the connection.
//!
//! A *push* is a message from the snapshot's sender; its *offer* lists the snapshot's files.

use std::{io, sync::Arc};

use prost::Message;
use tokio::time::{sleep, timeout};

use super::{
    IDLE_TIMEOUT, SnapshotConnection, SnapshotOffer, SnapshotPush, SnapshotReceiver, SnapshotReply,
    push_frame,
    receive::{SnapshotReceiveError, decode_push},
    reply_frame,
    send::send_on_connection,
};
use crate::{
    disk::state::snapshot::{self, RaftSnapshotMeta, ReceivedSnapshot, run_blocking_io},
    net::{
        error::PeerError,
        frame::FrameKind,
        peer::{self, PeerConnection},
        wire::ConnectionPurpose,
    },
    types::{Vote, error::error_chain},
};

/// The wait for this node's committed log to reach the snapshot's index, in multiples of
/// [`IDLE_TIMEOUT`].
const LOG_WAIT_IDLE_TIMEOUTS: u32 = 6;

#[derive(Clone, Copy, PartialEq, Message)]
struct RepairRequest {
    /// The snapshot must cover this log index.
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// A placeholder for a leader's vote. It is the lowest, so a leader's snapshot takes precedence
/// over a repair.
fn repair_vote() -> Vote {
    Vote::new(0, 0)
}

impl SnapshotReceiver {
    /// Replaces this node's state with that of member `source`. Entries are not applied meanwhile,
    /// so the caller must apply them afterwards (`StateMachine::catch_up`).
    pub(crate) async fn repair_from(&self, source: u64) -> io::Result<()> {
        let links = self.cluster.links.as_ref();
        let links = links.ok_or_else(|| io::Error::other("this node has no cluster network"))?;
        let opened = links
            .dialer
            .open_raft_connection(source, ConnectionPurpose::Repair)
            .await;
        let mut stream = SnapshotConnection(opened.map_err(io::Error::other)?);

        let preempted_error = || io::Error::other("a snapshot is being received from the leader");
        let (permit, cancelled) = self
            .incoming
            .acquire(repair_vote())
            .await
            .ok_or_else(preempted_error)?;
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let _paused = self.state.pause_apply();

        let repairing = async {
            let offer = self.request_snapshot(&mut stream).await?;
            let received = match self.fetch_and_prepare(&mut stream, &offer, permit).await {
                Ok(received) => received,
                Err(SnapshotReceiveError::Peer(error)) => return Err(error),
                Err(SnapshotReceiveError::Local(error)) => {
                    let refusal = SnapshotReply::Refused(error.to_string());
                    drop(stream.send(reply_frame(refusal)).await);
                    return Err(io::Error::other(error));
                }
            };
            // A `Vote` reply means success, whatever its value. The source only logs the outcome,
            // so a failure to send it is ignored.
            let reply = SnapshotReply::Vote((&offer.vote).into());
            drop(stream.send(reply_frame(reply)).await);
            Box::pin(self.replace_state(offer.meta, received)).await
        };

        let repaired = cancelled.run_until_cancelled(Box::pin(repairing)).await;
        repaired.ok_or_else(preempted_error)?
    }

    async fn request_snapshot(&self, stream: &mut SnapshotConnection) -> io::Result<SnapshotOffer> {
        // Request an index past the local snapshot, which may be damaged too and is only replaced
        // by a newer one.
        let local_snapshot = self.state.snapshots.newest();
        let min_index = local_snapshot.map_or(0, |local_snapshot| local_snapshot.index() + 1);
        let index = self.state.durable_committed_index().await.max(min_index);
        stream
            .send(peer::message_frame(
                FrameKind::Snapshot,
                &RepairRequest { index },
            ))
            .await?;
        loop {
            match decode_push(stream.next_frame().await?)? {
                Some(SnapshotPush::Offer(offer)) => {
                    return offer.try_into().map_err(io::Error::other);
                }
                Some(SnapshotPush::Keepalive(_)) => {}
                _ => return Err(io::Error::other(PeerError::OutOfOrder)),
            }
        }
    }

    /// Waits until this node's log is committed up to the snapshot's last entry, checks that the
    /// two agree on that entry, and installs the snapshot.
    async fn replace_state(
        &self,
        meta: RaftSnapshotMeta,
        received: ReceivedSnapshot,
    ) -> io::Result<()> {
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let log_committed = async {
            while self.state.durable_committed_index().await < index {
                sleep(self.cluster.timing.heartbeat / 5).await;
            }
        };
        timeout(IDLE_TIMEOUT * LOG_WAIT_IDLE_TIMEOUTS, log_committed)
            .await
            .map_err(|_| {
                io::Error::other(format!(
                    "log entry {index} is not yet committed on this node"
                ))
            })?;

        let log = self.cluster.log.clone();
        // An unreadable entry is not a conflict: the snapshot replaces it.
        if let Ok(Some(logged)) = run_blocking_io(move || log.log_id_at(index)).await
            && Some(logged) != meta.last_log_id
        {
            return Err(io::Error::other("the snapshot contradicts this node's log"));
        }

        Box::pin(self.state.replace_with_snapshot(meta, received)).await?;
        // An error means that Raft has stopped, which `Raft::wait_for_fatal_error` reports.
        drop(self.cluster.openraft_handle.trigger().snapshot().await);
        Ok(())
    }

    /// Sends a new snapshot to damaged member `to`.
    pub(crate) async fn serve_repair(&self, connection: PeerConnection, to: u64) -> io::Result<()> {
        let result = Box::pin(self.try_serve_repair(SnapshotConnection(connection), to)).await;
        match &result {
            Ok(()) => tracing::info!(node = to, "sent a snapshot to a damaged member"),
            Err(error) => {
                let error = error_chain(error);
                tracing::warn!(node = to, %error, "failed to send a snapshot to a damaged member")
            }
        }
        result
    }

    async fn try_serve_repair(&self, mut stream: SnapshotConnection, to: u64) -> io::Result<()> {
        let cluster = &self.cluster;
        if !cluster.metrics(|metrics| metrics.membership_config.get_node(&to).is_some()) {
            return Err(io::Error::other(PeerError::NotMember));
        }

        let frame = stream.next_frame().await?;
        if frame.kind != FrameKind::Snapshot {
            return Err(io::Error::other(PeerError::UnexpectedMessage(
                "a repair request",
            )));
        }
        let RepairRequest { index } =
            RepairRequest::decode(frame.body).map_err(io::Error::other)?;

        let building = async {
            let mut position = self.state.position();
            let reached =
                position.wait_for(|current| current.applied.is_some_and(|id| id.index >= index));
            let not_applied_error =
                |_| io::Error::other(format!("log entry {index} is not yet applied on this node"));
            drop(
                timeout(IDLE_TIMEOUT, reached)
                    .await
                    .map_err(not_applied_error)?,
            );
            if let Some(damage) = self.state.damage() {
                return Err(io::Error::other(damage.to_string()));
            }
            let state = Arc::clone(&self.state);
            run_blocking_io(move || snapshot::build(&state)).await
        };

        let keepalive = || push_frame(SnapshotPush::Keepalive(true));
        let local_snapshot = stream.with_keepalive(keepalive, building).await??;
        // An error means that Raft has stopped, which `Raft::wait_for_fatal_error` reports.
        drop(cluster.openraft_handle.trigger().snapshot().await);

        let sent =
            send_on_connection(stream, repair_vote(), local_snapshot, &self.state.counters).await;
        sent.map(drop).map_err(io::Error::other)
    }
}
