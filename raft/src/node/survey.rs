//! Queries every member for its current availability and the feature levels that it supports.
//!
//! The membership's record of a node is not used for this: it is stale after a downgrade, and a
//! leader of an older version drops the fields that it does not know.

use std::ops::RangeInclusive;

use futures_util::future::join_all;

use super::{Raft, RaftMemberStatus};
use crate::health::{fetch_health, vitals::ReportedHealth};

/// A member's response to [`Raft::query_members`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberReport {
    /// The feature levels that the member's build supports.
    pub levels: RangeInclusive<u32>,
    /// The feature level recorded in the member's data directory.
    pub recorded_level: u32,
    /// Whether a quorum can rely on the member: it is neither shutting down nor damaged, and has
    /// disk space for log entries.
    pub is_available: bool,
}

impl From<ReportedHealth> for MemberReport {
    fn from(health: ReportedHealth) -> Self {
        // Version 0.1.0 sends no levels.
        Self {
            levels: health.min_level.max(1)..=health.max_level.max(1),
            recorded_level: health.recorded_level.max(1),
            is_available: health.is_available(),
        }
    }
}

impl Raft {
    /// Queries `members` in parallel; works on any node. `None` for a member that does not respond
    /// within an election timeout.
    pub async fn query_members(&self, members: &[RaftMemberStatus]) -> Vec<Option<MemberReport>> {
        let cluster = &self.0.cluster;
        let query = async |id: u64| {
            if id == cluster.raft_id {
                return Some(self.0.members.vitals.health().into());
            }
            let health = fetch_health(cluster, id, cluster.timing.election_max).await;
            health.map(MemberReport::from)
        };
        join_all(members.iter().map(|member| query(member.raft_id))).await
    }

    /// Sets the feature level that this node reports as recorded in its data directory; see
    /// [`record_feature_level`](crate::record_feature_level).
    pub fn set_recorded_level(&self, level: u32) {
        self.0.members.vitals.set_recorded_level(level);
    }

    /// The feature level last given to [`Raft::set_recorded_level`]; 1 before that.
    #[must_use]
    pub fn recorded_level(&self) -> u32 {
        self.0.members.vitals.health().recorded_level.max(1)
    }
}
