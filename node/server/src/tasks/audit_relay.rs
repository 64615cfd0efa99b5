//! Connects a node without an audit device to the devices of the other members.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use strongroom_core::{
    audit::{AuditPeers, AuditRelayReply, RelayedAuditRecord},
    core::Core,
};
use strongroom_raft::{RaftId, next_tick};

use super::transfer;
use crate::{
    failure_log::FailureLog,
    handles::{NodeClusterHandle, ServingHandle},
    keys::core_parameters::COMMIT_TIMEOUT,
    net::member_call::{self, MemberCall, MemberCallError},
};

pub(crate) const CALL: MemberCall<RelayedAuditRecord, AuditRelayReply> = MemberCall::new("audit");
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a call waits for the core after a restore.
const CORE_TIMEOUT: Duration = Duration::from_secs(2);
const CORE_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct ClusterAuditPeers(pub(super) Arc<NodeClusterHandle>);

#[async_trait]
impl AuditPeers for ClusterAuditPeers {
    fn members(&self) -> Vec<u64> {
        transfer::other_members(&self.0)
    }

    async fn call(
        &self,
        member: u64,
        record: &RelayedAuditRecord,
        timeout: Duration,
    ) -> Option<AuditRelayReply> {
        let deadline = Instant::now() + timeout;
        let reply = member_call::send(&self.0.forwarder, RaftId(member), &CALL, record, deadline);
        reply.await.ok()
    }
}

/// Handles another member's call.
pub(crate) async fn respond(
    serving: &ServingHandle,
    record: RelayedAuditRecord,
) -> Result<AuditRelayReply, MemberCallError> {
    let deadline = Instant::now() + CORE_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(core) = serving.core() {
            return Ok(core.audit().accept_relayed(record).await);
        }
        tokio::time::sleep(CORE_POLL_INTERVAL).await;
    }
    Err(MemberCallError::Failed("it is not serving".to_owned()))
}

/// Calls [`Core::maintain_auditing`], and logs each change of the node's audit coverage.
pub(super) async fn maintain(core: &Core) -> ! {
    let mut failure_log = FailureLog::default();
    loop {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        if let Err(error) = core.maintain_auditing(deadline).await {
            tracing::debug!(%error, "updating the cluster's audit state failed; retrying");
        }
        let warning = core.audit().coverage().warning();
        if warning.is_none() && failure_log.clear() {
            tracing::info!("this node has an audit device, or auditing has ended");
        } else if let Some(warning) = failure_log.failure_to_report(warning) {
            tracing::warn!("{warning}");
        }
        next_tick(POLL_INTERVAL).await;
    }
}
