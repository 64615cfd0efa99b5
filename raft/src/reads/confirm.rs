//! Read indexes from votes: a leader that still holds the votes of a quorum knows every
//! acknowledged write.
//!
//! In: a waiting reader, on this node or on a follower. Out: a log index that covers every write
//! acknowledged, and every state read, before the reader arrived; or nothing, in which case
//! openraft finds one with a round of heartbeats to all members.
//!
//! A node's *vote* is the pair of a term and the Raft ID of the candidate that it voted for, or of
//! the leader that it follows. Votes are ordered by term first.
//!
//! Why this is correct: a node's vote never decreases. A newer leader that was elected before the
//! reader arrived got the votes of a quorum. One of those voters is also in the quorum that is
//! queried here after the reader arrived, so its vote would be higher. (The two quorums share a
//! voter even if the membership has just changed: each change waits until the previous one is
//! committed, and openraft's metrics, from which the voters are read, are at most one change
//! behind.) Hence only this leader and its predecessors have acknowledged or applied anything.
//!
//! Invariants
//! - A vote is read from the log store, which records it before any other node learns of it; never
//!   from openraft's metrics, which lag behind.
//! - Only a leader elected in this process counts: one that has restarted may have forgotten what
//!   it had committed.
//! - The index covers everything that any client can have seen: on this node, every entry from the
//!   moment before its changes become readable; on other nodes, every commit index that this node
//!   has sent. The leader's own first entry is applied, and with it all entries of its
//!   predecessors.
//!
//! Source: Ongaro's dissertation §6.4; instead of exchanging a heartbeat, the leader queries a
//! voter directly for its vote.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::{
    disk::{
        log::LogStore,
        state::{OpenraftHandle, RaftState},
    },
    net::{PeerCall, PeerLinks, PeerReply},
    types::{LeaderId, LogId, proto::VoteProto},
};

/// One more voter is queried after this fraction of the probe timeout, which is longer than a
/// normal response takes.
const EXTRA_VOTER_DELAY_DIVISOR: u32 = 8;
/// Once in this many probes, one more voter than necessary is queried.
const EXTRA_VOTER_PROBE_INTERVAL: u32 = 256;

/// The result of querying the voter with this Raft ID for its vote.
enum VoteCheck {
    Confirmed(u64),
    Unconfirmed(u64),
}

/// Confirms with the voters that this node is still the leader.
#[derive(Clone)]
pub(crate) struct LeadershipConfirmer(Arc<ConfirmerInner>);

struct ConfirmerInner {
    raft_id: u64,
    openraft_handle: OpenraftHandle,
    log: LogStore,
    state: Arc<RaftState>,
    links: Option<Arc<PeerLinks>>,
    /// How long the queried voters may take to respond.
    probe_timeout: Duration,
    /// The voters of the last quorum, in the order of their responses.
    fastest_voters: Mutex<Vec<u64>>,
    probe_count: AtomicU32,
}

/// A leader's read index, valid if a quorum of `voters` still holds `vote`.
struct LeadershipClaim {
    vote: LeaderId,
    index: u64,
    /// The voters of the newest membership: one set, or several in a joint configuration.
    voters: Vec<BTreeSet<u64>>,
}

impl LeadershipClaim {
    /// Returns a claim if `leading_as`, the vote under which openraft reports this node as the
    /// leader, is `vote`, and this node has applied an entry of that term. Clients may have seen
    /// everything up to `visible_index`.
    fn new(
        vote: LeaderId,
        leading_as: Option<LeaderId>,
        applied: Option<LogId>,
        visible_index: u64,
        voters: Vec<BTreeSet<u64>>,
    ) -> Option<Self> {
        // After a restart the vote is still stored, but the node is no longer the leader.
        if leading_as != Some(vote) {
            return None;
        }
        let applied = applied.filter(|id| id.leader_id == vote)?;
        Some(Self {
            vote,
            index: applied.index.max(visible_index),
            voters,
        })
    }

    /// Whether the nodes that have `confirmed` the vote are a majority of every set of voters.
    fn is_proven_by(&self, confirmed: &BTreeSet<u64>) -> bool {
        #[cfg(feature = "simulation")]
        if crate::simulated::Bug::ReadWithoutQuorum.is_planted() {
            return true;
        }
        let has_majority =
            |voters: &BTreeSet<u64>| voters.intersection(confirmed).count() > voters.len() / 2;
        !self.voters.is_empty() && self.voters.iter().all(has_majority)
    }
}

impl LeadershipConfirmer {
    pub(crate) fn new(
        raft_id: u64,
        openraft_handle: OpenraftHandle,
        log: LogStore,
        state: Arc<RaftState>,
        links: Option<Arc<PeerLinks>>,
        probe_timeout: Duration,
    ) -> Self {
        Self(Arc::new(ConfirmerInner {
            raft_id,
            openraft_handle,
            log,
            state,
            links,
            probe_timeout,
            fastest_voters: Mutex::default(),
            probe_count: AtomicU32::new(0),
        }))
    }

    /// This node's current vote.
    pub(crate) fn vote(&self) -> Option<VoteProto> {
        self.0.log.vote().as_ref().map(VoteProto::from)
    }

    /// Whether this node is the leader, and has applied an entry of its own term.
    pub(crate) fn is_established(&self) -> bool {
        self.claim().is_some()
    }

    /// The read index, if the `vote` of another node `id` and this node's own are a quorum for this
    /// leader. `id` must have sent `vote` after the reader arrived.
    pub(crate) fn confirm_with_vote(&self, id: u64, vote: LeaderId) -> Option<u64> {
        let claim = self.claim().filter(|claim| claim.vote == vote)?;
        let confirmed = BTreeSet::from([self.0.raft_id, id]);
        claim.is_proven_by(&confirmed).then_some(claim.index)
    }

    /// The read index, after querying as many voters as needed. `None` if this node is not a ready
    /// leader, or too few voters confirm it in time.
    pub(crate) async fn confirm_with_quorum(&self) -> Option<u64> {
        let claim = self.claim()?;
        let proven = timeout(self.0.probe_timeout, self.poll_voters(&claim)).await;
        (proven == Ok(true)).then_some(claim.index)
    }

    /// Whether a quorum still holds the claim's vote. Queries the voters that were fastest last
    /// time, and further ones if a response is negative or slow.
    async fn poll_voters(&self, claim: &LeadershipClaim) -> bool {
        let mut confirmed = BTreeSet::from([self.0.raft_id]);
        // Also includes the voters that were queried and have not responded yet.
        let mut confirmed_or_pending = confirmed.clone();
        let mut others = self.voters_fastest_first(claim).into_iter();
        let mut not_refused: BTreeSet<u64> = others.clone().collect();
        not_refused.insert(self.0.raft_id);
        let mut fastest = Vec::new();
        let mut responses = FuturesUnordered::new();

        // Occasionally query one more voter than needed, since it may have become faster.
        let probe = self.0.probe_count.fetch_add(1, Ordering::Relaxed);
        let poll_extra_voter = probe.is_multiple_of(EXTRA_VOTER_PROBE_INTERVAL);
        if poll_extra_voter && let Some(id) = others.next_back() {
            responses.push(self.check_vote(id, claim.vote));
        }

        loop {
            if claim.is_proven_by(&confirmed) {
                if !fastest.is_empty() {
                    *self.0.fastest_voters.lock() = fastest;
                }
                return true;
            }

            while !claim.is_proven_by(&confirmed_or_pending)
                && let Some(id) = others.next()
            {
                confirmed_or_pending.insert(id);
                responses.push(self.check_vote(id, claim.vote));
            }

            tokio::select! {
                biased;
                response = responses.next() => match response {
                    Some(VoteCheck::Confirmed(id)) => {
                        confirmed.insert(id);
                        fastest.push(id);
                    }
                    Some(VoteCheck::Unconfirmed(id)) => {
                        confirmed_or_pending.remove(&id);
                        not_refused.remove(&id);
                        if !claim.is_proven_by(&not_refused) {
                            return false;
                        }
                    }
                    None => return false,
                },
                () = sleep(self.0.probe_timeout / EXTRA_VOTER_DELAY_DIVISOR), if others.len() > 0 => {
                    if let Some(id) = others.next() {
                        confirmed_or_pending.insert(id);
                        responses.push(self.check_vote(id, claim.vote));
                    }
                }
            }
        }
    }

    /// Queries whether voter `id` still holds `vote`.
    async fn check_vote(&self, id: u64, vote: LeaderId) -> VoteCheck {
        let Some(links) = &self.0.links else {
            return VoteCheck::Unconfirmed(id);
        };
        let link = links.control_link(id);
        let response = link
            .call(PeerCall::CurrentVote(true), self.0.probe_timeout)
            .await;
        // Any other result means that the voter has a different vote, is unreachable, or runs a
        // version that does not know this call.
        let is_unchanged = matches!(
            response,
            Ok(PeerReply::CurrentVote(peer_vote)) if LeaderId::from(peer_vote) == vote
        );
        if is_unchanged {
            VoteCheck::Confirmed(id)
        } else {
            VoteCheck::Unconfirmed(id)
        }
    }

    /// The other voters, in the order in which to query them.
    fn voters_fastest_first(&self, claim: &LeadershipClaim) -> Vec<u64> {
        let mut others: BTreeSet<u64> = claim.voters.iter().flatten().copied().collect();
        others.remove(&self.0.raft_id);
        let fastest = self.0.fastest_voters.lock().clone();
        let mut order: Vec<u64> = fastest.into_iter().filter(|id| others.remove(id)).collect();
        order.extend(others);
        order
    }

    /// This node's claim to be the leader; `None` if it is not the leader, or has not yet applied
    /// an entry of its own term.
    fn claim(&self) -> Option<LeadershipClaim> {
        let inner = &*self.0;
        let vote = inner.log.vote()?.leader_id;
        let (leading_as, voters) = {
            let metrics = inner.openraft_handle.metrics();
            let metrics = metrics.borrow_watched();
            let leading_as = metrics.state.is_leader().then_some(metrics.vote.leader_id);
            (
                leading_as,
                metrics.membership_config.get_joint_config().clone(),
            )
        };
        let applied = inner.state.position().borrow().applied;
        let sent_index = inner
            .links
            .as_ref()
            .map_or(0, |links| links.sent_commit_index());
        let visible_index = inner.state.readable_index().max(sent_index);
        LeadershipClaim::new(vote, leading_as, applied, visible_index, voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    fn leader(term: u64, node_id: u64) -> LeaderId {
        LeaderId { term, node_id }
    }

    #[test]
    fn only_a_leader_elected_since_startup_that_applied_its_own_entry_claims_an_index() {
        let own = leader(3, 1);
        for (vote, leading_as, applied, visible_index, index) in [
            (own, Some(own), Some(log_id(3, 1, 7)), 0, Some(7)),
            // A reader may have seen more, here or on a follower.
            (own, Some(own), Some(log_id(3, 1, 7)), 9, Some(9)),
            // After a restart the node still has its own vote.
            (own, None, Some(log_id(3, 1, 7)), 9, None),
            // openraft's metrics lag behind a newer vote, for another node or for this one.
            (leader(4, 2), Some(own), Some(log_id(3, 1, 7)), 0, None),
            (leader(4, 1), Some(own), Some(log_id(3, 1, 7)), 0, None),
            // Entries of former leaders may be missing, its own included.
            (own, Some(own), Some(log_id(2, 2, 7)), 0, None),
            (own, Some(own), Some(log_id(2, 1, 7)), 9, None),
            (own, Some(own), None, 0, None),
        ] {
            let claim = LeadershipClaim::new(
                vote,
                leading_as,
                applied,
                visible_index,
                vec![BTreeSet::from([1])],
            );
            assert_eq!(
                claim.map(|claim| claim.index),
                index,
                "{vote:?} {leading_as:?} {applied:?} {visible_index}"
            );
        }
    }

    #[test]
    fn a_majority_of_every_voter_set_must_confirm_the_vote() {
        let sets = |sets: &[&[u64]]| {
            let sets = sets.iter().map(|set| set.iter().copied().collect());
            sets.collect::<Vec<BTreeSet<u64>>>()
        };
        for (voters, confirmed, proven) in [
            (sets(&[&[1]]), vec![1], true),
            (sets(&[&[1, 2]]), vec![1], false),
            (sets(&[&[1, 2, 3]]), vec![1], false),
            (sets(&[&[1, 2, 3]]), vec![1, 3], true),
            // A learner does not count.
            (sets(&[&[1, 2, 3]]), vec![1, 4], false),
            (sets(&[&[1, 2, 3, 4]]), vec![1, 2], false),
            (sets(&[&[1, 2, 3, 4, 5]]), vec![1, 4, 5], true),
            (sets(&[&[1, 2, 3], &[1, 4, 5]]), vec![1, 2], false),
            (sets(&[&[1, 2, 3], &[1, 4, 5]]), vec![1, 2, 5], true),
            // A leader that is being removed.
            (sets(&[&[1, 2, 3], &[2, 3]]), vec![1, 2], false),
            (sets(&[]), vec![1], false),
        ] {
            let claim = LeadershipClaim {
                vote: leader(1, 1),
                index: 0,
                voters,
            };
            let is_proven = claim.is_proven_by(&confirmed.iter().copied().collect());
            assert_eq!(is_proven, proven, "{:?} {confirmed:?}", claim.voters);
        }
    }
}
