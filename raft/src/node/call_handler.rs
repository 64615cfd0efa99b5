//! Dispatches the peer calls that are not Raft's own to the component that handles them.
//!
//! A member *announces* its addresses and version. `ChosenByOperator` names this node as the next
//! leader. A *check* is this node's part in verifying the members' data.

use std::sync::Arc;

use super::RaftInner;
use crate::{
    health::vitals::FreeSpace,
    members::failure_detector::LeaderFailureDetector,
    net::{ClusterPortHandler, PeerCall, PeerReply},
};

/// Connects the cluster port to the rest of the node.
pub(super) struct PeerCallHandler {
    pub(super) node: Arc<RaftInner>,
    pub(super) failure_detector: Arc<LeaderFailureDetector>,
}

impl ClusterPortHandler for PeerCallHandler {
    fn has_space_for_entries(&self) -> bool {
        self.node.members.vitals.free_space() != FreeSpace::Critical
    }

    fn is_stopping(&self) -> bool {
        self.node.members.vitals.health().stopping
    }

    fn connection_ended(&self, from: u64) {
        self.failure_detector.connection_ended(from);
    }

    async fn handle_call(&self, call: PeerCall, from: u64) -> PeerReply {
        let RaftInner {
            members,
            read_index,
            writes,
            integrity,
            ..
        } = &*self.node;
        match call {
            PeerCall::ReadIndex(vote) => read_index.handle_read_index(from, vote.into()).await,
            PeerCall::CurrentVote(_) => read_index.handle_vote_query(),
            PeerCall::Health(_) => PeerReply::Health(members.vitals.health().into()),
            PeerCall::Announce(info) => members.handle_announce(from, info).await,
            PeerCall::Leave(_) => members.handle_leave(from).await,
            PeerCall::TransferVote(_) => members.handle_transfer_vote(from),
            PeerCall::ChosenByOperator(_) => {
                members.tracker.mark_chosen_by_operator();
                PeerReply::Done(true)
            }
            PeerCall::Propose(call) => PeerReply::Proposed(writes.handle_propose(call).await),
            PeerCall::StartCheck(call) => integrity.start_check(&call),
            PeerCall::PollCheck(call) => integrity.poll_check(call),
            PeerCall::Append(_)
            | PeerCall::Vote(_)
            | PeerCall::PreVote(_)
            | PeerCall::Transfer(_) => {
                PeerReply::Failed("a Raft call reached the wrong handler".to_owned())
            }
        }
    }
}
