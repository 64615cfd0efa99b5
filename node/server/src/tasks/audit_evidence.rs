//! Writes this node's system records, and stores the heads of its audit logs in the cluster.
//!
//! Invariants
//! - No request waits for either. A stop, a seal, a removal or a demotion waits at most
//!   [`FLUSH_TIMEOUT`] for each of its flushes, and then continues whatever the outcome.
//! - A running node stores heads at most once in [`COMMIT_INTERVAL`], and only if they have changed.
//!   The first head of a new device does not wait, because its log could not be attributed.
//! - A fenced DR primary stores none, because another site may have taken over its data.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use strongroom_base::errors::format_chain;
use strongroom_core::{core::Core, evidence};
use tokio::time::{sleep, timeout};

use crate::{
    failure_log::FailureLog,
    keys::core_parameters::COMMIT_TIMEOUT,
    net::member_call::MemberCall,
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
    let may_write = node.cluster.raft.has_leader() && fence::cause(node).is_none();
    let core = node.serving.core()?;
    (may_write && evidence::can_store_heads(&core)).then_some(core)
}

async fn commit_heads(node: &Replication) {
    let chains = &node.host.audit_chains;
    let mut failure_log = FailureLog::after(COMMIT_INTERVAL);
    loop {
        chains.wait_for_pending().await;
        if let Some(core) = core_for_heads(node) {
            let deadline = Instant::now() + COMMIT_TIMEOUT;
            let committed = evidence::commit_heads(&core, chains, deadline).await;
            let Err(error) = committed else {
                failure_log.clear();
                // The core is not held meanwhile, because a restore may replace it.
                drop(core);
                let _ = timeout(COMMIT_INTERVAL, chains.wait_for_unknown_run()).await;
                continue;
            };
            let reason = format_chain(&error);
            if failure_log.should_report(&reason) {
                tracing::warn!("storing the heads of the audit logs failed; retrying: {reason}");
            }
        }
        sleep(RETRY_DELAY).await;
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

/// On the leader, lets the other members that `selects` [`flush`], because a removal or a demotion
/// is about to keep them from storing heads.
pub(crate) async fn flush_members(node: &Replication, selects: impl Fn(&str) -> bool) {
    if !core_for_heads(node).is_some_and(|core| core.audit().is_enabled()) {
        return;
    }
    let mut members = node.cluster.raft.status().members;
    // A dead member must not delay its own removal.
    members
        .retain(|it| selects(&it.info.name) && it.last_ack.is_some_and(|age| age < FLUSH_TIMEOUT));
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let calls = node.cluster.ask_others(members, &CALL, &(), deadline);
    for (member, flushed) in join_all(calls).await {
        if let Err(error) = flushed {
            tracing::debug!(node = member.info.name, %error, "a member did not store its audit heads");
        }
    }
}
