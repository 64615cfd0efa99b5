//! Membership, autopilot, feature levels, and the admission of joining nodes.

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    autopilot::AutopilotConfig,
    integrity::ClusterIntegrityReport,
    ports::{
        AutopilotState, ChallengeRequest, ClusterError, ClusterMember, ForwardError,
        JoinAnswerRequest, JoinChallenge, JoinError, JoinGrant, NodeCluster, PeerChange,
    },
    upgrade::FeatureLevels,
};
use strongroom_raft::RaftId;

use super::{NodePort, integrity};
use crate::{
    cluster::join,
    keys::core_parameters::CoreParameters,
    rotation::feature_level,
    tasks::{audit_evidence, autopilot},
    unsealed_node::UnsealedNode,
};

fn to_api_member(member: strongroom_raft::RaftMemberStatus) -> ClusterMember {
    ClusterMember {
        upgrade_version: autopilot::upgrade_version(&member.info),
        name: member.info.name,
        hostname: member.info.hostname,
        api_addr: member.info.api_addr,
        cluster_addr: member.info.cluster_addr,
        version: member.info.version,
        leader: member.leader,
        voter: member.voter,
        redundancy_zone: member.info.redundancy_zone,
        last_echo: member.last_ack.map(|age| {
            let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            clock::rfc3339(clock::now_ms().saturating_sub(age))
        }),
    }
}

#[async_trait]
impl NodeCluster for NodePort {
    fn members(&self) -> (Vec<ClusterMember>, u64) {
        let Some(unsealed) = self.0.unsealed() else {
            return (Vec::new(), 0);
        };
        let status = unsealed.raft.status();
        let members = status.members.into_iter().map(to_api_member);
        (members.collect(), status.membership_index)
    }

    fn all_members(&self) -> (Vec<ClusterMember>, u64) {
        let Some(unsealed) = self.0.unsealed() else {
            return (Vec::new(), 0);
        };
        let index = unsealed.raft.status().membership_index;
        let members = unsealed.raft.all_members().into_iter().map(to_api_member);
        (members.collect(), index)
    }

    fn has_left(&self, name: &str) -> bool {
        self.0.unsealed().is_some_and(|unsealed| {
            let mut members = unsealed.raft.all_members().into_iter();
            let newest = members.rfind(|member| member.info.name == name);
            newest.is_some_and(|member| unsealed.raft.has_left(member.raft_id))
        })
    }

    fn leaves_on_shutdown(&self) -> bool {
        self.0.config.storage.leave_on_shutdown
    }

    fn cluster_addresses(&self) -> Vec<(u64, String)> {
        let Some(unsealed) = self.0.unsealed() else {
            return Vec::new();
        };
        let status = unsealed.raft.status();
        let mut addresses = vec![(status.raft_id, self.0.config.cluster_host_port())];
        let leader = status.leader.filter(|id| *id != status.raft_id);
        let leader = status
            .members
            .into_iter()
            .find(|member| Some(member.raft_id) == leader);
        addresses.extend(leader.map(|member| (member.raft_id, member.info.cluster_addr)));
        addresses
    }

    async fn feature_levels(&self) -> Result<FeatureLevels, ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        feature_level::status(&unsealed.raft).await
    }

    async fn raise_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> Result<FeatureLevels, ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        // Runs in its own task, so that a client that disconnects does not release the join lock
        // early.
        let raise = async move { feature_level::raise(&unsealed.cluster, level, deadline).await };
        let raised = tokio::spawn(raise).await;
        raised.map_err(|error| ClusterError::Failed(format_chain(&error)))?
    }

    async fn verify_storage(
        &self,
        throttle: bool,
        deadline: Instant,
    ) -> Result<ClusterIntegrityReport, ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        Ok(integrity::verify(&unsealed.raft, throttle, deadline).await)
    }

    /// Sends `request` to the member `name`, which handles it locally.
    async fn ask_member(
        &self,
        name: &str,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let not_sent = |reason: &str| ForwardError::NotSent(reason.to_owned());
        let unsealed = self.0.unsealed();
        let unsealed = unsealed.ok_or_else(|| not_sent("this node is sealed"))?;
        // If two members have the same name, the newer one is meant.
        let mut newest_first = unsealed.raft.all_members().into_iter().rev();
        let member = newest_first.find(|member| member.info.name == name);
        let member = member.ok_or_else(|| not_sent("there is no such node"))?;
        let forwarder = &unsealed.cluster.forwarder;
        forwarder
            .send_to_member(RaftId(member.raft_id), request, deadline)
            .await
    }

    async fn step_down(&self, to: Option<String>, deadline: Instant) -> Result<(), ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        autopilot::step_down(&unsealed.raft, to, deadline).await
    }

    async fn change_peer(
        &self,
        change: PeerChange,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        if change == PeerChange::Remove {
            audit_evidence::flush_members(&unsealed.replication, |member| member == name).await;
        }
        autopilot::change_peer(&unsealed.raft, change, name, deadline).await
    }

    fn autopilot(&self) -> Option<AutopilotState> {
        let status = self.0.unsealed()?.raft.autopilot()?;
        Some(autopilot::to_api_state(status, clock::now()))
    }

    fn autopilot_changed(&self, config: &AutopilotConfig) {
        if let Some(unsealed) = self.0.unsealed() {
            unsealed
                .raft
                .set_autopilot(autopilot::to_raft_settings(config));
        }
    }

    async fn join_challenge(&self, request: ChallengeRequest) -> Result<JoinChallenge, JoinError> {
        let unsealed = self.require_leader()?;
        join::validate_node_id(&request.server_id)?;
        let term = unsealed.raft.role().term;
        let bundle = unsealed.key_store.bundle.load_full();
        // After a restore of a snapshot with a lower feature level, the log still holds commands of
        // the higher level that the data directory records. The joiner must support that one.
        let level = bundle.config.level().max(unsealed.raft.recorded_level());
        let config = bundle.config.at_level(level);
        let challenge =
            unsealed
                .join_gate
                .issue_challenge(&self.0.hsm, &config, term, &request.server_id);
        challenge.await
    }

    async fn join_answer(&self, request: JoinAnswerRequest) -> Result<JoinGrant, JoinError> {
        let unsealed = self.require_leader()?;
        join::validate_node_id(&request.server_id)?;
        let secret = unsealed
            .join_gate
            .verify_answer(unsealed.raft.role().term, &request)?;

        let _join_guard = unsealed.cluster.join_lock.try_read().map_err(|_| {
            JoinError::Unavailable(
                "the feature level is being raised, or a snapshot is being restored; try again"
                    .to_owned(),
            )
        })?;

        // The joining node supports the level of its challenge, but perhaps no higher one.
        let check_level = || match CoreParameters::read(&unsealed.raft)
            .and_then(|parameters| parameters.config())
        {
            Ok(config) if config.level() <= secret.feature_level() => Ok(()),
            Ok(_) => Err(JoinError::Unavailable(
                "the feature level has changed; request a new challenge".to_owned(),
            )),
            Err(error) => Err(JoinError::Unavailable(format_chain(&error))),
        };
        check_level()?;

        let bundle = unsealed.key_store.bundle.load_full();
        let mut grant =
            join::admit_learner(&unsealed.raft, &bundle, &unsealed.cluster.id, &request).await?;

        // Check again: a request to raise the level may have timed out, and still have been
        // committed before the node was admitted.
        check_level()?;
        secret.sign_grant(&request.answer, &mut grant);
        Ok(grant)
    }
}

impl NodePort {
    fn require_leader(&self) -> Result<Arc<UnsealedNode>, JoinError> {
        self.0
            .unsealed()
            .filter(|unsealed| unsealed.raft.watch().borrow().is_ready_leader)
            .ok_or_else(|| JoinError::Unavailable("this node is not the leader".to_owned()))
    }
}
