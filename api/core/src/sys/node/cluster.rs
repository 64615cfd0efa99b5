//! What `sys/cluster` needs from the node for membership and upgrades.

use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;

use crate::{
    ports::{
        AutopilotState, ChallengeRequest, ClusterError, ClusterMember, ForwardError,
        JoinAnswerRequest, JoinChallenge, JoinError, JoinGrant, PeerChange,
        integrity::ClusterIntegrityReport, upgrade::FeatureLevels,
    },
    state::autopilot::AutopilotConfig,
};

/// Members, autopilot, feature levels, and the leader's side of a join.
#[async_trait]
pub trait NodeCluster: Send + Sync {
    /// Every member of the cluster and the log index of the configuration.
    fn members(&self) -> (Vec<ClusterMember>, u64);
    /// The active feature level, and the levels that every member reports now.
    async fn feature_levels(&self) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels_error())
    }
    /// Raises the feature level if every member supports `level`, and waits for them to record it. Only the leader can.
    async fn raise_feature_level(
        &self,
        _level: u32,
        _deadline: Instant,
    ) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels_error())
    }
    /// Has every member scrub its storage, and compares the digests of their states.
    async fn verify_storage(
        &self,
        _throttle: bool,
        _deadline: Instant,
    ) -> Result<ClusterIntegrityReport, ClusterError> {
        let reason = "this node cannot verify its storage";
        Err(ClusterError::Refused(reason.to_owned()))
    }
    /// Has the member of this name answer a request itself.
    async fn ask_member(
        &self,
        name: &str,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// Hands leadership to the node of this name, or to the best one, and returns when another node leads.
    async fn step_down(&self, to: Option<String>, deadline: Instant) -> Result<(), ClusterError>;
    /// Changes the part of the member of this name. `NotLeader` as well when it is about this node and another one has
    /// just been made the leader: that one can do it.
    async fn change_peer(
        &self,
        change: PeerChange,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError>;
    /// The leader's view of the members; `None` on another node.
    fn autopilot(&self) -> Option<AutopilotState>;
    /// The operator's settings of autopilot were changed through this node, the leader.
    fn autopilot_changed(&self, config: &AutopilotConfig);
    /// Leader's side of a join, step one.
    async fn join_challenge(&self, request: ChallengeRequest) -> Result<JoinChallenge, JoinError>;
    /// Leader's side of a join, step two.
    async fn join_answer(&self, request: JoinAnswerRequest) -> Result<JoinGrant, JoinError>;
}

fn no_feature_levels_error() -> ClusterError {
    ClusterError::Refused("this node does not manage feature levels".to_owned())
}
