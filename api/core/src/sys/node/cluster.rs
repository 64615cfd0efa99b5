//! The node's interface for membership and upgrades, used by the handlers in `operations/`.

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
    /// The members of the cluster without those that [have left](Self::has_left), and the log index
    /// of that Raft membership.
    fn members(&self) -> (Vec<ClusterMember>, u64);
    /// As [`Self::members`], including those that have left. This is for listings, and for requests
    /// about single nodes, because a node that has left by being sealed still responds.
    fn all_members(&self) -> (Vec<ClusterMember>, u64) {
        self.members()
    }
    /// Whether the member `name` has stopped gracefully and has no vote. The cluster does not
    /// expect it to respond.
    fn has_left(&self, _name: &str) -> bool {
        false
    }
    /// Whether this node removes itself from the cluster when it stops.
    fn leaves_on_shutdown(&self) -> bool {
        false
    }
    /// The Raft IDs and cluster addresses of this node and of its leader. Empty while it is sealed.
    fn cluster_addresses(&self) -> Vec<(u64, String)> {
        Vec::new()
    }
    /// The active feature level, and the levels that every member reports now.
    async fn feature_levels(&self) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels_error())
    }
    /// Raises the feature level if every member supports `level`, and waits for each to record it
    /// in its data directory. Succeeds only on the leader.
    async fn raise_feature_level(
        &self,
        _level: u32,
        _deadline: Instant,
    ) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels_error())
    }
    /// Asks every member to scrub its storage (read it all and verify the checksums), and compares
    /// the digests of their states.
    async fn verify_storage(
        &self,
        _throttle: bool,
        _deadline: Instant,
    ) -> Result<ClusterIntegrityReport, ClusterError> {
        let reason = "this node cannot verify its storage";
        Err(ClusterError::Refused(reason.to_owned()))
    }
    /// Sends a request to the member `name`, which handles it locally.
    async fn ask_member(
        &self,
        name: &str,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// Transfers leadership to the node `to`, or to the best candidate, and returns once another
    /// node is the leader.
    async fn step_down(&self, to: Option<String>, deadline: Instant) -> Result<(), ClusterError>;
    /// Removes, promotes or demotes the member `name`. Also returns `NotLeader` if that member is
    /// this node and leadership was just transferred, so that the new leader makes the change.
    async fn change_peer(
        &self,
        change: PeerChange,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError>;
    /// The leader's view of the members. `None` on any other node.
    fn autopilot(&self) -> Option<AutopilotState>;
    /// Notifies this node, the leader, that it has just committed an operator's change of the
    /// autopilot configuration.
    fn autopilot_changed(&self, config: &AutopilotConfig);
    /// The leader's first step of a join: issues a challenge to the joining node.
    async fn join_challenge(&self, request: ChallengeRequest) -> Result<JoinChallenge, JoinError>;
    /// The leader's second step of a join: verifies the answer to the challenge, and adds the node.
    async fn join_answer(&self, request: JoinAnswerRequest) -> Result<JoinGrant, JoinError>;
}

fn no_feature_levels_error() -> ClusterError {
    ClusterError::Refused("this node does not manage feature levels".to_owned())
}
