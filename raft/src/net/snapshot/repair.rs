//! A snapshot that a damaged node requests from any healthy member.
//!
//! The damaged node dials and names the lowest index that it can use. The member takes a snapshot at or after it, and from its offer on
//! the transfer is the same as a leader's. A member that cannot supply one closes the connection.

use std::{io, sync::Arc};

use prost::Message;
use tokio::time::{sleep, timeout};

use super::{
    Answer, Offer, PATIENCE, Push, Receiver, Talk, answer_frame, push_frame,
    receive::{Failure, push_of},
    send::send_on,
};
use crate::{
    disk::state::snapshot::{self, Meta, Received, blocking},
    net::{
        control::chain,
        error::PeerError,
        frame::Kind,
        peer::{self, Connection},
        wire::Purpose,
    },
    types::Vote,
};

/// How many times [`PATIENCE`] this node's log may take to reach the snapshot.
const LOG_TIMEOUT: u32 = 6;

#[derive(Clone, Copy, PartialEq, Message)]
struct RepairRequest {
    /// The snapshot must cover this log index.
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// Stands in for a leader's vote. It is the lowest, so a leader's snapshot takes precedence over a repair.
fn no_vote() -> Vote {
    Vote::new(0, 0)
}

impl Receiver {
    /// Replaces this node's state by that of member `source`. Entries are not applied meanwhile, and must be caught up afterwards.
    pub(crate) async fn repair_from(&self, source: u64) -> io::Result<()> {
        let links = self.cluster.links.as_ref();
        let links = links.ok_or_else(|| io::Error::other("this node has no cluster network"))?;
        let opened = links.dialer.open(source, Purpose::Repair).await;
        let mut talk = Talk(opened.map_err(|error| io::Error::other(chain(&error)))?);
        let displaced = || io::Error::other("a snapshot is being received from the leader");
        let (permit, ended) = self.incoming.enter(no_vote()).await.ok_or_else(displaced)?;
        let _ended = ended.clone().drop_guard();
        let _paused = self.state.pause();
        let repairing = async {
            let offer = self.request(&mut talk).await?;
            let received = match self.fetch(&mut talk, &offer, permit).await {
                Ok(received) => received,
                Err(Failure::Peer(error)) => return Err(error),
                Err(Failure::Here(why)) => {
                    drop(talk.send(answer_frame(Answer::Refused(why.clone()))).await);
                    return Err(io::Error::other(why));
                }
            };
            // The source only logs the outcome.
            let answer = Answer::Vote((&offer.vote).into());
            drop(talk.send(answer_frame(answer)).await);
            Box::pin(self.replace_state(offer.meta, received)).await
        };
        let repaired = ended.run_until_cancelled(Box::pin(repairing)).await;
        repaired.ok_or_else(displaced)?
    }

    async fn request(&self, talk: &mut Talk) -> io::Result<Offer> {
        // Past the kept snapshot, which may be damaged too and is only replaced by a newer one.
        let kept = self.state.snapshots.newest();
        let past_kept = kept.map_or(0, |kept| kept.index() + 1);
        let index = self.state.delivered().await.max(past_kept);
        talk.send(peer::frame(Kind::Snapshot, &RepairRequest { index }))
            .await?;
        loop {
            match push_of(talk.next().await?)? {
                Some(Push::Offer(offer)) => return offer.try_into().map_err(io::Error::other),
                Some(Push::Working(_)) => {}
                _ => return Err(io::Error::other(PeerError::OutOfOrder)),
            }
        }
    }

    async fn replace_state(&self, meta: Meta, received: Received) -> io::Result<()> {
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let delivered = async {
            while self.state.delivered().await < index {
                sleep(self.cluster.timing.heartbeat / 5).await;
            }
        };
        timeout(PATIENCE * LOG_TIMEOUT, delivered)
            .await
            .map_err(|_| {
                io::Error::other(format!(
                    "log entry {index} is not yet committed on this node"
                ))
            })?;
        let log = self.cluster.log.clone();
        // An entry that cannot be read is no objection: the snapshot replaces it.
        if let Ok(Some(logged)) = blocking(move || log.id_at(index)).await
            && Some(logged) != meta.last_log_id
        {
            return Err(io::Error::other("the snapshot contradicts this node's log"));
        }
        Box::pin(self.state.replace(meta, received)).await?;
        // An error means that Raft has stopped, which its owner learns elsewhere.
        drop(self.cluster.core.trigger().snapshot().await);
        Ok(())
    }

    /// Sends a new snapshot to damaged member `to`.
    pub(crate) async fn supply(&self, connection: Connection, to: u64) -> io::Result<()> {
        let supplied = Box::pin(self.try_supply(Talk(connection), to)).await;
        match &supplied {
            Ok(()) => tracing::info!(node = to, "sent a snapshot to a damaged member"),
            Err(error) => {
                tracing::warn!(node = to, %error, "failed to send a snapshot to a damaged member")
            }
        }
        supplied
    }

    async fn try_supply(&self, mut talk: Talk, to: u64) -> io::Result<()> {
        let cluster = &self.cluster;
        if !cluster.metrics(|metrics| metrics.membership_config.get_node(&to).is_some()) {
            return Err(io::Error::other(PeerError::NotMember));
        }
        let frame = talk.next().await?;
        if frame.kind != Kind::Snapshot {
            return Err(io::Error::other(PeerError::Expected("a repair request")));
        }
        let RepairRequest { index } =
            RepairRequest::decode(frame.body).map_err(io::Error::other)?;
        let building = async {
            let mut position = self.state.position();
            let reached = position.wait_for(|now| now.applied.is_some_and(|id| id.index >= index));
            let behind =
                |_| io::Error::other(format!("log entry {index} is not yet applied on this node"));
            drop(timeout(PATIENCE, reached).await.map_err(behind)?);
            if let Some(damage) = self.state.damage() {
                return Err(io::Error::other(damage.to_string()));
            }
            let state = Arc::clone(&self.state);
            blocking(move || snapshot::build(&state)).await
        };
        let sign_of_life = || push_frame(Push::Working(true));
        let kept = talk.working(sign_of_life, building).await??;
        // An error means that Raft has stopped, which its owner learns elsewhere.
        drop(cluster.core.trigger().snapshot().await);
        let sent = send_on(talk, no_vote(), kept, &self.state.counters).await;
        sent.map(drop)
            .map_err(|error| io::Error::other(chain(&error)))
    }
}
