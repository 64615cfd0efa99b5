//! Writes this node's system records, and stores the heads of its audit logs in the cluster.
//!
//! Invariants
//! - No request waits for either. A stop, a seal or a removal waits at most [`FLUSH_TIMEOUT`] for
//!   each of its flushes, and then continues whatever the outcome.
//! - A running node stores heads at most once in [`COMMIT_INTERVAL`], and only if they have changed.
//! - A fenced DR primary stores none, because another site may have taken over its data.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_core::{core::Core, evidence};
use strongroom_kit::Feature;
use strongroom_raft::RaftId;
use tokio::time::{sleep, timeout};

use crate::{
    failure_log::FailureLog,
    keys::core_parameters::COMMIT_TIMEOUT,
    net::member_call::{self, MemberCall},
    replication::shared::{fence, state::Replication},
};

/// Makes a member [`flush`].
pub(crate) const CALL: MemberCall<(), ()> = MemberCall::new("audit-flush");
const COMMIT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs while the node is unsealed.
pub(crate) async fn run(node: Arc<Replication>) {
    tokio::join!(write_system_records(&node), commit_heads(&node));
}

async fn write_system_records(node: &Replication) {
    let events = &node.host.system_events;
    let mut has_loaded_devices = false;
    loop {
        events.wait_for_events().await;
        if let Some(core) = node.serving.core() {
            let deadline = Instant::now() + RETRY_DELAY;
            has_loaded_devices =
                has_loaded_devices || evidence::load_devices(&core, deadline).await.is_ok();
            // A device logs its own failure.
            if has_loaded_devices && evidence::write_system_records(&core, events).await.is_ok() {
                continue;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

fn core_for_heads(node: &Replication) -> Option<Arc<Core>> {
    let may_write = node.cluster.raft.has_leader() && fence::allows_background_work(node);
    let core = node.serving.core()?;
    (may_write && evidence::can_store_heads(&core)).then_some(core)
}

async fn commit_heads(node: &Replication) {
    let chains = &node.host.audit_chains;
    let mut failure_log = FailureLog::after(COMMIT_INTERVAL);
    loop {
        chains.wait_for_pending().await;
        let mut delay = RETRY_DELAY;
        if let Some(core) = core_for_heads(node) {
            let deadline = Instant::now() + COMMIT_TIMEOUT;
            let committed = evidence::commit_heads(&core, chains, deadline).await;
            if committed.is_ok() {
                delay = COMMIT_INTERVAL;
            }
            let failure = committed.err().map(|error| format_chain(&error));
            if let Some(reason) = failure_log.failure_to_report(failure) {
                tracing::warn!("storing the heads of the audit logs failed; retrying: {reason}");
            }
        }
        sleep(delay).await;
    }
}

/// Writes the queued system records and stores the heads now, because the node may soon be unable
/// to.
pub(crate) async fn flush(node: &Replication) {
    flush_and(node, || {}).await;
}

/// Like [`flush`], after the listeners have drained. It also stores that no record follows.
pub(crate) async fn finish(node: &Replication) {
    flush_and(node, || node.host.audit_chains.close_all()).await;
}

async fn flush_and(node: &Replication, when_written: impl FnOnce()) {
    let Some(core) = node.serving.core() else {
        return;
    };
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let written = async {
        // A device logs its own failure, and the others still have heads.
        let _ = evidence::write_system_records(&core, &node.host.system_events).await;
        evidence::drain_devices(&core).await;
    };
    if timeout(FLUSH_TIMEOUT / 2, Box::pin(written)).await.is_ok() {
        when_written();
    }

    if let Some(core) = core_for_heads(node) {
        let commit = evidence::commit_heads(&core, &node.host.audit_chains, deadline);
        let outcome = tokio::time::timeout_at(deadline.into(), Box::pin(commit)).await;
        if !matches!(outcome, Ok(Ok(()))) {
            tracing::info!("the heads of this node's last audit records were not stored");
        }
    }
}

/// On the leader, lets the member `name` store its heads, which it cannot do once it is removed.
pub(crate) async fn before_removal(node: &Replication, name: &str) {
    let is_audited = node.serving.core().is_some_and(|core| {
        core.audit().is_enabled() && core.storage().feature_level() >= Feature::AuditHeads.level()
    });
    let members = node.cluster.raft.status().members;
    let member = members.iter().find(|member| member.info.name == name);
    // A dead member must not delay its own removal.
    if let Some(member) = member
        && member.last_ack.is_some_and(|age| age < FLUSH_TIMEOUT)
        && is_audited
    {
        let (id, deadline) = (RaftId(member.raft_id), Instant::now() + FLUSH_TIMEOUT);
        let flushed = member_call::send(&node.cluster.forwarder, id, &CALL, &(), deadline).await;
        if let Err(error) = flushed {
            tracing::debug!(%error, "a member did not store its audit heads before its removal");
        }
    }
}
