//! Retests the audit devices of a node that cannot audit, and transfers its leadership to a healthy
//! node.
//!
//! Such a node fails its health check while another can audit. It then receives no request that
//! would reveal its recovery, and a load balancer that looks for the active node would find none
//! while this node leads.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_raft::{TransferError, next_tick};

use super::transfer::{self, Impairment};
use crate::handles::{NodeClusterHandle, ServingHandle};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for another node's health check.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between two attempts to transfer leadership.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(10);
const HEALTH_PATH: &str = "/v1/sys/health?standbyok=true&drsecondarycode=200";

/// Polls for failing audit devices. Never returns.
pub(crate) async fn run(cluster: Arc<NodeClusterHandle>, serving: Arc<ServingHandle>) {
    let mut next_attempt = Instant::now();
    loop {
        next_tick(POLL_INTERVAL).await;
        let Some(core) = serving.core().filter(|core| core.audit().is_failing()) else {
            continue;
        };
        core.retest_audit(clock::now_ms()).await;
        let is_due = Instant::now() >= next_attempt;
        if is_due && core.audit().is_failing() && cluster.raft.role().is_ready_leader {
            fail_over(&cluster).await;
            next_attempt = Instant::now() + TRANSFER_RETRY_DELAY;
        }
    }
}

/// Transfers leadership only to a healthy node, so that leadership does not keep moving in a
/// cluster where no node can audit.
async fn fail_over(cluster: &NodeClusterHandle) {
    let check = |member| {
        let deadline = Instant::now() + HEALTH_CHECK_TIMEOUT;
        let impairment = transfer::impairment(cluster, member, HEALTH_PATH, deadline);
        async { impairment.await <= Impairment::Seal }
    };
    let on_failure = |to: String, error: TransferError| {
        tracing::warn!(
            to,
            error = %format_chain(&error),
            "no audit device works, and transferring leadership failed"
        );
    };
    let concurrency = 1;
    let candidates = transfer::candidates(cluster);
    if let Some(to) =
        transfer::to_first_eligible(&cluster.raft, candidates, concurrency, check, on_failure).await
    {
        tracing::info!(to, "no audit device works; transferred leadership");
    }
}
