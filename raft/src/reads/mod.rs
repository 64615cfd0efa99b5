//! Linearizable reads: first a read index, a log index that covers every earlier write; then a read
//! of the local state once it has applied that index.
//!
//! A *probe* obtains one read index for a batch of readers.

pub(crate) mod batcher;
pub(crate) mod confirm;
pub(crate) mod local;
pub(crate) mod read_pool;
mod thread_stack;

use std::{sync::Arc, time::Duration};

use openraft::{
    ReadPolicy,
    async_runtime::WatchReceiver as _,
    errors::{LinearizableReadError, RaftError},
};

use crate::{
    disk::state::{OpenraftHandle, RaftState},
    net::{PeerCall, PeerLinks, PeerReply, cluster::ClusterHandle},
    process::{metrics::instruments, tasks::TaskSupervisor},
    reads::{
        batcher::{ReadBatcher, ReadIndexError},
        confirm::LeadershipConfirmer,
    },
    types::LeaderId,
};

/// Determines read indexes, for this node and for followers that request one.
pub(crate) struct ReadIndexProvider {
    cluster: ClusterHandle,
    confirmer: LeadershipConfirmer,
    /// Batches the reads of a leader, which confirms its leadership with a quorum.
    leader_reads: ReadBatcher,
    /// Batches the reads of any other node, which queries the leader.
    follower_reads: ReadBatcher,
}

impl ReadIndexProvider {
    pub(crate) fn new(
        cluster: ClusterHandle,
        state: Arc<RaftState>,
        tasks: &TaskSupervisor,
    ) -> Self {
        let ClusterHandle {
            raft_id,
            openraft_handle: raft_handle,
            log,
            links,
            timing,
            ..
        } = cluster.clone();
        let confirmer = LeadershipConfirmer::new(
            raft_id,
            raft_handle.clone(),
            log,
            state,
            links.clone(),
            timing.heartbeat,
        );
        let probe_timeout = timing.election_max;

        let leader_raft = raft_handle.clone();
        let probe_confirmer = confirmer.clone();
        let leader_reads = ReadBatcher::spawn(
            move || probe_quorum(leader_raft.clone(), probe_confirmer.clone()),
            probe_timeout,
            &instruments().quorum_probe,
            tasks,
        );

        let follower_raft = raft_handle.clone();
        let probe_confirmer = confirmer.clone();
        let probe_links = links.clone();
        let follower_reads = ReadBatcher::spawn(
            move || {
                fetch_from_leader(
                    follower_raft.clone(),
                    probe_confirmer.clone(),
                    probe_links.clone(),
                    probe_timeout,
                )
            },
            probe_timeout,
            &instruments().leader_probe,
            tasks,
        );

        let watching = watch_quorum(cluster.clone(), confirmer.clone());
        tasks.spawn_critical("quorum confirmation", watching);

        Self {
            cluster,
            confirmer,
            leader_reads,
            follower_reads,
        }
    }

    /// An index that covers every write acknowledged before the call.
    pub(crate) async fn get(&self) -> Result<u64, ReadIndexError> {
        self.cluster.count_read();
        if self.cluster.is_leading() {
            self.leader_reads.read().await
        } else {
            self.follower_reads.read().await
        }
    }

    /// Handles a read index request from node `from`, whose current vote is `vote`.
    pub(crate) async fn handle_read_index(&self, from: u64, vote: LeaderId) -> PeerReply {
        self.cluster.count_read();
        if let Some(index) = self.confirmer.confirm_with_vote(from, vote) {
            return PeerReply::ReadIndex(index);
        }
        // A leader that cannot commit its first entry has only an index that nobody can reach.
        if !self.cluster.is_leading() || !self.confirmer.is_established() {
            return PeerReply::NotLeader(true);
        }
        match self.leader_reads.read().await {
            Ok(index) => PeerReply::ReadIndex(index),
            Err(ReadIndexError::NoLeader | ReadIndexError::NoQuorum) => PeerReply::NotLeader(true),
            Err(error @ ReadIndexError::Fatal(_)) => PeerReply::Failed(error.to_string()),
        }
    }

    /// Responds with this node's current vote, so that a leader can confirm its leadership.
    pub(crate) fn handle_vote_query(&self) -> PeerReply {
        self.cluster.count_read();
        match self.confirmer.vote() {
            Some(vote) => PeerReply::CurrentVote(vote),
            None => PeerReply::Failed("the node has not voted yet".to_owned()),
        }
    }
}

/// Requests a read index from the leader once per election timeout, so that an idle node, too,
/// knows whether it could serve a read. Runs until cancelled.
async fn watch_quorum(cluster: ClusterHandle, confirmer: LeadershipConfirmer) {
    let timing = cluster.timing;
    let mut newest_leader = cluster.newest_leader();
    loop {
        let leader = *newest_leader.borrow_and_update();
        let is_confirmed = match &cluster.links {
            _ if cluster.is_leading() => cluster.leader().is_some() && confirmer.is_established(),
            Some(links) if leader.term > 0 => {
                let call = PeerCall::ReadIndex(confirmer.vote().unwrap_or_default());
                let link = links.control_link(leader.node_id);
                matches!(
                    link.call(call, timing.election_max).await,
                    Ok(PeerReply::ReadIndex(_))
                )
            }
            Some(_) | None => false,
        };
        cluster.record_confirmation(is_confirmed);
        let pause = if is_confirmed {
            timing.election_max
        } else {
            timing.heartbeat
        };
        // A new leader ends the pause early.
        let _ = tokio::time::timeout(pause, newest_leader.changed()).await;
    }
}

/// The leader's read index: from the voters' votes if they confirm it, or else from openraft's
/// round of heartbeats.
async fn probe_quorum(
    raft_handle: OpenraftHandle,
    confirmer: LeadershipConfirmer,
) -> Result<u64, ReadIndexError> {
    if let Some(index) = confirmer.confirm_with_quorum().await {
        return Ok(index);
    }
    match raft_handle.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
            Err(ReadIndexError::NoLeader)
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            Err(ReadIndexError::NoQuorum)
        }
        Err(RaftError::Fatal(fatal)) => Err(ReadIndexError::Fatal(fatal.to_string())),
    }
}

async fn fetch_from_leader(
    raft_handle: OpenraftHandle,
    confirmer: LeadershipConfirmer,
    links: Option<Arc<PeerLinks>>,
    probe_timeout: Duration,
) -> Result<u64, ReadIndexError> {
    let (own_id, leader) = {
        let metrics = raft_handle.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.id, metrics.current_leader)
    };
    // After a restart openraft may still name this node as the leader, which proves nothing.
    let leader = leader.filter(|leader| *leader != own_id);
    let (Some(links), Some(leader)) = (links, leader) else {
        return Err(ReadIndexError::NoLeader);
    };
    let call = PeerCall::ReadIndex(confirmer.vote().unwrap_or_default());
    match links.control_link(leader).call(call, probe_timeout).await {
        Ok(PeerReply::ReadIndex(index)) => Ok(index),
        Ok(_) => Err(ReadIndexError::NoLeader),
        Err(_) => Err(ReadIndexError::NoQuorum),
    }
}
