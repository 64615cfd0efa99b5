//! The types that all other folders use, and their encodings. This file defines openraft's type
//! parameters.
//!
//! Invariants
//! - A Raft ID is never reused within the history of one log, so a plain `u64` serves as openraft's
//!   node ID. `net/epoch_check.rs` separates the histories that a quorum recovery creates.
//! - The `Debug` and `Display` of application data print a length only: openraft logs entries at
//!   debug level.

pub(crate) mod change;
pub(crate) mod command;
pub(crate) mod damage;
pub(crate) mod disk_fault;
pub(crate) mod epoch;
pub(crate) mod error;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
pub(crate) mod ids;
pub(crate) mod proto;
pub(crate) mod restore;

use std::time::Duration;

use openraft::RaftTypeConfig;

use crate::types::command::{Applied, EncodedCommand};

/// What the operator and the other nodes must know about one member. Replicated with the
/// membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerInfo {
    /// The operator's `node_id`: a name that survives a wiped disk, unlike the Raft ID.
    pub name: String,
    /// `host:port` of the cluster port, as other nodes reach it.
    pub cluster_addr: String,
    /// The node's `api_addr`, e.g. `https://10.0.0.2:8200`.
    pub api_addr: String,
    /// Host name, for display.
    pub hostname: String,
    /// Software version, for display and for upgrades.
    pub version: String,
    /// If true, the node remains a learner and is never promoted; if it is a voter, autopilot
    /// demotes it.
    pub non_voter: bool,
    /// If true, the node avoids leading while an eligible voter can: it campaigns late, is a
    /// transfer's target only as a last resort, and transfers leadership if it is elected.
    pub leader_ineligible: bool,
    /// The version that upgrade migration uses for this node; if empty, it uses
    /// [`PeerInfo::version`].
    pub upgrade_version: String,
    /// The node's redundancy zone, or empty for none. One node of each zone votes, or more if the
    /// cluster would otherwise have fewer than three voters.
    pub redundancy_zone: String,
}

/// A member's entry in the membership: what it has announced, and what the leader has recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) info: PeerInfo,
    /// Set from the start of a graceful stop until the leader sees the member run again.
    pub(crate) stop: Option<GracefulStop>,
}

impl From<PeerInfo> for Member {
    fn from(info: PeerInfo) -> Self {
        Self { info, stop: None }
    }
}

impl std::ops::Deref for Member {
    type Target = PeerInfo;

    fn deref(&self) -> &PeerInfo {
        &self.info
    }
}

/// The record of a member's graceful stop. A leader of version 0.3.0 or older drops it, after which
/// the member counts as failed.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct GracefulStop {
    /// The leader's time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub(crate) at_ms: u64,
    /// The member gave up a vote that no learner took, and regains it when it returns.
    #[prost(bool, tag = "2")]
    pub(crate) regains_vote: bool,
}

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = EncodedCommand;
    type R = Applied;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = openraft::EntryPayload<Self::D, Membership>;
    type Entry = openraft::alias::DefaultEntryOf<Self>;
    type AsyncRuntime = crate::process::runtime::RaftRuntime;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// A term and a Raft ID, ordered by term first: a leader, or a candidate.
pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
/// A log index and the [`LeaderId`] of the leader that wrote the entry.
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// The [`LeaderId`] that a node has voted for or follows, and whether a quorum has granted it
/// (`committed`).
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type RaftEntry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type RaftPayload = openraft::alias::PayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type OpenraftMetrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type Fatal = openraft::errors::Fatal<TypeConfig>;
pub(crate) type RpcError = openraft::errors::RPCError<TypeConfig>;
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResult = openraft::raft::AppendResult<TypeConfig>;

/// Builds a log ID from its parts. Only for tests: the three numbers are easily swapped.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn log_id(term: u64, node: u64, index: u64) -> LogId {
    LogId::new(
        LeaderId {
            term,
            node_id: node,
        },
        index,
    )
}

/// Whether member `id` is shown as a voter. The leader shows a promotion only once it is
/// committed, because an operator who sees it may stop another voter.
pub(crate) fn is_shown_as_voter(metrics: &OpenraftMetrics, id: u64) -> bool {
    let configs = metrics.membership_config.get_joint_config();
    let committed = &metrics.committed_membership_config;
    let is_pending = metrics.state.is_leader()
        && committed.log_id().is_some()
        && committed.voter_ids().all(|voter| voter != id);
    configs.first().is_some_and(|voters| voters.contains(&id)) && !is_pending
}

/// Time elapsed since an openraft instant.
pub(crate) fn elapsed_since(instant: &openraft::alias::SerdeInstantOf<TypeConfig>) -> Duration {
    use openraft::Instant as _;
    instant.elapsed()
}

/// Size in bytes of the command in an entry; 0 for other entries.
pub(crate) fn payload_size(payload: &RaftPayload) -> usize {
    match payload {
        openraft::EntryPayload::Normal(command) => command.0.len(),
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use super::*;

    #[test]
    fn the_leader_shows_a_promotion_only_once_it_is_committed() {
        let stored = |index, configs: &[&[u64]]| {
            let configs = configs
                .iter()
                .map(|ids| ids.iter().copied().collect::<BTreeSet<_>>());
            let membership = Membership::new_with_defaults(configs.collect(), [1, 2, 3]);
            Arc::new(StoredMembership::new(Some(log_id(1, 1, index)), membership))
        };
        let two = stored(1, &[&[1, 2]]);
        let joint = stored(2, &[&[1, 2], &[1, 2, 3]]);
        let three = stored(3, &[&[1, 2, 3]]);
        for (committed, newest, is_shown) in [
            (&two, &three, false),
            (&two, &joint, false),
            (&joint, &joint, false),
            (&joint, &three, true),
            (&three, &three, true),
            (&three, &two, false),
            (&Arc::default(), &three, true),
        ] {
            let mut metrics = OpenraftMetrics::new_initial(1);
            metrics.state = openraft::ServerState::Leader;
            metrics.committed_membership_config = Arc::clone(committed);
            metrics.membership_config = Arc::clone(newest);
            assert_eq!(
                is_shown_as_voter(&metrics, 3),
                is_shown,
                "{committed} {newest}"
            );
            assert!(is_shown_as_voter(&metrics, 2));
        }
    }
}
