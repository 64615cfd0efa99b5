//! What peers may ask of this node besides Raft's own calls, and which part of it answers.

use std::sync::Arc;

use super::Inner;
use crate::{
    health::vitals::Room,
    members::suspect::Suspicion,
    net::{Call, Host, Reply},
};

/// The node behind the cluster port.
pub(super) struct Answers {
    pub(super) node: Arc<Inner>,
    pub(super) suspicion: Arc<Suspicion>,
}

impl Host for Answers {
    fn takes_entries(&self) -> bool {
        self.node.members.vitals.room() != Room::Critical
    }

    fn is_stopping(&self) -> bool {
        self.node.members.vitals.health().stopping
    }

    fn connection_ended(&self, from: u64) {
        self.suspicion.connection_ended(from);
    }

    async fn answer(&self, call: Call, from: u64) -> Reply {
        let Inner {
            members,
            read_index,
            writes,
            integrity,
            ..
        } = &*self.node;
        match call {
            Call::ReadIndex(vote) => read_index.answer_read_index(from, vote.into()).await,
            Call::Standing(_) => read_index.answer_standing(),
            Call::Health(_) => Reply::Health(members.vitals.health().into()),
            Call::Announce(info) => members.answer_announce(from, info).await,
            Call::Leave(_) => members.answer_leave(from).await,
            Call::Chosen(_) => {
                members.tracker.choose();
                Reply::Done(true)
            }
            Call::Propose(call) => Reply::Proposed(writes.answer_propose(call).await),
            Call::StartCheck(call) => integrity.start_check(&call),
            Call::PollCheck(call) => integrity.poll_check(call),
            Call::Append(_) | Call::Vote(_) | Call::PreVote(_) | Call::Transfer(_) => {
                Reply::Failed("a Raft call reached the wrong handler".to_owned())
            }
        }
    }
}
