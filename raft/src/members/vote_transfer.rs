//! Makes a stopping node wait until the leader has transferred its vote.
//!
//! Autopilot decides and executes the transfer (`plan/stops.rs`). The call between the nodes holds
//! no state, so it is simply repeated, also to another leader.

use futures_util::future::join_all;

use crate::{
    health::fetch_health,
    members::{
        MembershipManager,
        plan::may_exit,
        reconcile::{VOTE_TRANSFER_SAFEGUARD, view_of_committed_membership},
    },
    net::{PeerCall, PeerReply, UNKNOWN_CALL_MESSAGE},
    process::fail::is_safeguard_disabled,
};

/// The fewest nodes that are a quorum of three voters.
const MIN_REMAINING_NODES: usize = 2;
/// How often in a row a node must find neither a leader nor enough other nodes before it gives up.
const MAX_HOPELESS_ATTEMPTS: u32 = 3;

impl MembershipManager {
    /// Returns when this node's vote is transferred, or cannot be. The caller bounds the time.
    pub(crate) async fn transfer_vote(&self) {
        if is_safeguard_disabled(VOTE_TRANSFER_SAFEGUARD) {
            return;
        }
        let mut hopeless_attempts = 0;
        while hopeless_attempts < MAX_HOPELESS_ATTEMPTS {
            match self.ask_leader().await {
                Some(PeerReply::Done(_)) => return,
                Some(PeerReply::Failed(reason)) if reason == UNKNOWN_CALL_MESSAGE => {
                    tracing::info!("the leader runs a version that does not transfer votes");
                    return;
                }
                Some(PeerReply::Failed(_)) => hopeless_attempts = 0,
                _ if self.count_remaining_nodes().await >= MIN_REMAINING_NODES => {
                    hopeless_attempts = 0
                }
                _ => hopeless_attempts += 1,
            }
            tokio::time::sleep(self.cluster.timing.heartbeat / 2).await;
        }
    }

    async fn ask_leader(&self) -> Option<PeerReply> {
        let cluster = &self.cluster;
        let leader = cluster.leader()?;
        if leader == cluster.raft_id {
            return Some(self.handle_transfer_vote(leader));
        }
        let link = cluster.links.as_ref()?.control_link(leader);
        link.call(PeerCall::TransferVote(true), cluster.timing.election_max)
            .await
            .ok()
    }

    /// The number of other members that respond and are not stopping.
    async fn count_remaining_nodes(&self) -> usize {
        let cluster = &self.cluster;
        let others: Vec<u64> = cluster.metrics(|metrics| {
            let members = metrics.membership_config.nodes().map(|(id, _)| *id);
            members
                .filter(|id| *id != cluster.raft_id && !cluster.has_left(metrics, *id))
                .collect()
        });
        let query = |id| fetch_health(cluster, id, cluster.timing.election_max);
        let reports = join_all(others.into_iter().map(query)).await;
        reports
            .iter()
            .flatten()
            .filter(|health| !health.stopping)
            .count()
    }

    pub(crate) fn handle_transfer_vote(&self, from: u64) -> PeerReply {
        if self.cluster.leader() != Some(self.cluster.raft_id) {
            return PeerReply::NotLeader(true);
        }
        if view_of_committed_membership(self).is_some_and(|(view, _)| may_exit(&view, from)) {
            return PeerReply::Done(true);
        }
        self.poll_wakeup.notify_one();
        PeerReply::Failed("the vote is not transferred yet".to_owned())
    }
}
