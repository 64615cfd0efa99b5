//! Detects that the leader's process has exited, so that followers need not wait until its *lease*
//! expires: the time after its last message during which a follower refuses to vote for another
//! node.
//!
//! In: closed connections from the leader. Out: an election as soon as a majority has detected the
//! same.
//!
//! When a process dies, its kernel closes its connections at once, and refuses new ones on its
//! port. A follower that sees both ends *its own* lease and requests a pre-vote. A voter that has
//! not seen both still holds its lease and refuses, so a network fault at one follower causes no
//! election. A vanished machine or a hung process closes nothing; in those cases the lease expires
//! as usual.
//!
//! Invariants
//! - Only an address that *refuses* the connection counts; a timeout, a reset or a response does
//!   not.
//! - Nothing is decided here: this only calls an election earlier, by Raft's own rules. No read
//!   relies on a lease, so ending one early costs stability at worst, never safety.
//!
//! Source: openraft `Raft::handle_transfer_leader`, which ends the lease of the leader named, and
//! nothing else unless this node is the target; Ongaro's dissertation §4.2.3 (disruptive servers),
//! §9.6 (pre-vote).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::raft::TransferLeaderRequest;
use tokio::time::{Instant, sleep};

use crate::{
    members::{MembershipManager, candidacy},
    net::{Dialer, TcpProbeResult, cluster::ClusterHandle},
    process::tasks::TaskSupervisor,
    types::Vote,
};

/// Delay between two probes of the leader. Its listener may close a moment after its connections.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Delay between the first campaigns of two nodes, so that they do not collide.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(15);

/// Probes the leader when one of its connections closes.
pub(crate) struct LeaderFailureDetector {
    members: MembershipManager,
    dialer: Arc<Dialer>,
    tasks: TaskSupervisor,
    /// Ensures that only one probe runs at a time.
    is_probing: AtomicBool,
}

impl LeaderFailureDetector {
    pub(crate) fn new(
        members: MembershipManager,
        dialer: Arc<Dialer>,
        tasks: TaskSupervisor,
    ) -> Self {
        Self {
            members,
            dialer,
            tasks,
            is_probing: AtomicBool::new(false),
        }
    }

    /// Call when a connection from member `from` has closed, for whatever reason.
    pub(crate) fn connection_ended(self: &Arc<Self>, from: u64) {
        let vote = self.members.cluster.metrics(|metrics| metrics.vote);
        if followed_leader(&vote, self.members.cluster.raft_id) != Some(from)
            || self.is_probing.swap(true, Ordering::Relaxed)
        {
            return;
        }
        let detector = Arc::clone(self);
        self.tasks.spawn_critical("suspicion", async move {
            detector.check_leader(from, vote).await;
            detector.is_probing.store(false, Ordering::Relaxed);
        });
    }

    async fn check_leader(&self, leader: u64, vote: Vote) {
        if !self.has_leader_exited(leader, &vote).await {
            return;
        }
        tracing::info!(
            node = leader,
            "the leader's process has exited; requesting an election"
        );
        end_leader_lease(&self.members.cluster, vote).await;
        self.campaign(leader, &vote).await;
    }

    /// Whether `leader`'s address refuses connections, and it still is the leader as far as this
    /// node knows.
    async fn has_leader_exited(&self, leader: u64, vote: &Vote) -> bool {
        let deadline = Instant::now() + self.members.cluster.timing.heartbeat * 3;
        while Instant::now() < deadline {
            let probe = self
                .dialer
                .probe_tcp(leader, self.members.cluster.timing.heartbeat)
                .await;
            if self.members.cluster.metrics(|metrics| metrics.vote) != *vote {
                return false;
            }
            match probe {
                TcpProbeResult::Refused => return true,
                TcpProbeResult::Unknown => return false,
                TcpProbeResult::Listening => sleep(PROBE_INTERVAL).await,
            }
        }
        false
    }

    /// Requests pre-votes until there is another leader, or openraft's own timer would have done
    /// so.
    async fn campaign(&self, old_leader: u64, vote: &Vote) {
        let timing = self.members.cluster.timing;
        let (rank, is_voter) = self.members.cluster.metrics(|metrics| {
            let mut others: Vec<u64> = metrics
                .membership_config
                .voter_ids()
                .filter(|id| *id != old_leader)
                .collect();
            others.sort_unstable();
            let rank = others
                .iter()
                .position(|id| *id == self.members.cluster.raft_id);
            (
                u32::try_from(rank.unwrap_or(0)).unwrap_or(0),
                rank.is_some(),
            )
        });

        // A node that should not lead does not campaign. It has already ended the old leader's
        // lease, so it can vote for another node.
        if !is_voter || !candidacy::may_campaign_immediately(&self.members) {
            return;
        }

        sleep(CAMPAIGN_STAGGER * rank).await;
        let deadline = Instant::now() + timing.election_max;
        // An election that is in progress gets time before the next one is called.
        let mut last_election: Option<(Vote, Instant)> = None;
        while Instant::now() < deadline {
            let current_vote = self.members.cluster.metrics(|metrics| metrics.vote);
            if current_vote.committed && current_vote != *vote {
                return;
            }

            let in_flight = last_election.is_some_and(|(vote_at_trigger, since)| {
                vote_at_trigger != *vote
                    && vote_at_trigger == current_vote
                    && since.elapsed() < timing.election_min
            });
            if !in_flight {
                if self
                    .members
                    .cluster
                    .openraft_handle
                    .trigger()
                    .elect(true)
                    .await
                    .is_err()
                {
                    return;
                }
                last_election = Some((current_vote, Instant::now()));
            }
            sleep(timing.heartbeat / 2 + CAMPAIGN_STAGGER * rank).await;
        }
    }
}

/// Lets this node vote for another one at once, if `vote` is its current vote and names a leader.
pub(crate) async fn end_leader_lease(cluster: &ClusterHandle, vote: Vote) {
    let Some(leader) = followed_leader(&vote, cluster.raft_id) else {
        return;
    };
    // Naming the leader as its own successor ends its lease on this node, and does nothing else.
    let request = TransferLeaderRequest::new(vote, leader, None);
    // An error means that Raft has stopped, which is reported to its owner elsewhere.
    drop(
        cluster
            .openraft_handle
            .handle_transfer_leader(request)
            .await,
    );
}

/// The leader that this node follows, according to `vote`.
fn followed_leader(vote: &Vote, own_id: u64) -> Option<u64> {
    let leader = vote.leader_id.node_id;
    (vote.committed && leader != own_id).then_some(leader)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;

    #[test]
    fn only_a_closed_connection_from_the_current_leader_starts_a_probe() {
        let vote = |node_id, committed| Vote {
            leader_id: LeaderId { term: 3, node_id },
            committed,
        };
        for (vote, from, own, want) in [
            (vote(1, true), 1, 2, true),
            (vote(1, true), 3, 2, false),
            (vote(1, false), 1, 2, false),
            (vote(2, true), 2, 2, false),
        ] {
            assert_eq!(
                followed_leader(&vote, own) == Some(from),
                want,
                "{vote:?} {from} {own}"
            );
        }
    }
}
