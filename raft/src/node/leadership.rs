//! What the application contributes to leadership transfers: its preference, and its preparation.

use futures_util::FutureExt as _;

use super::Raft;
use crate::health::{drain::Drained, vitals::unfit_reason};

impl Raft {
    /// Has `drain` awaited before every leadership transfer that this node begins, for whatever
    /// reason. Its result is dropped when the transfer has ended. It must bound its own time, and
    /// must not keep this `Raft` alive. Only the first call has an effect.
    pub fn drain_before_transfers<F>(&self, drain: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let boxed = move || drain().map(|guard| Box::new(guard) as Drained).boxed();
        self.0.members.drain.set(Box::new(boxed));
    }

    /// Ranks this node as a leader. A transfer that names no node prefers the voter with the lowest
    /// penalty, which is initially 0. Elections ignore it, and it starts no transfer.
    pub fn set_leader_penalty(&self, penalty: u32) {
        self.0.members.vitals.set_leader_penalty(penalty);
    }

    /// The penalty that member `raft_id` last reported to this leader, or else 0.
    #[must_use]
    pub fn leader_penalty(&self, raft_id: u64) -> u32 {
        let view = self.0.members.view();
        view.map_or(0, |view| view.leader_penalty(raft_id))
    }

    /// Whether this node would keep leadership: its disk is not damaged, full, hung or slow.
    #[must_use]
    pub fn is_fit_to_lead(&self) -> bool {
        let heartbeat = self.0.cluster.timing.heartbeat;
        unfit_reason(self.0.members.vitals.health(), heartbeat).is_none()
    }
}
