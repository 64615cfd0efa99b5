//! Retests the audit devices of a node that cannot audit, and transfers its leadership to a healthy node.
//!
//! Such a node fails its health check. It then gets no request that would show its recovery, and a load balancer that looks for the
//! active node would find none.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::chain};
use strongroom_raft::TransferError;

use super::transfer;
use crate::handles::{Cluster, Serving};

const POLL: Duration = Duration::from_secs(1);
/// Time that another node's health check may take.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Between attempts to transfer leadership.
const PAUSE: Duration = Duration::from_secs(10);
const HEALTH: &str = "/v1/sys/health?standbyok=true";

/// Never returns.
pub(crate) async fn run(cluster: Arc<Cluster>, serving: Arc<Serving>) {
    let mut next_attempt = Instant::now();
    loop {
        tokio::time::sleep(POLL).await;
        let Some(core) = serving.core().filter(|core| core.audit().is_failing()) else {
            continue;
        };
        core.retest_audit(clock::now_ms()).await;
        let is_due = Instant::now() >= next_attempt;
        if is_due && core.audit().is_failing() && cluster.raft.role().is_ready_leader {
            fail_over(&cluster).await;
            next_attempt = Instant::now() + PAUSE;
        }
    }
}

/// Leadership stays here if no other node is healthy, so that it does not circle in a cluster that cannot audit anywhere.
async fn fail_over(cluster: &Cluster) {
    let check = |member| transfer::is_healthy(cluster, member, HEALTH, Instant::now() + TIMEOUT);
    let failed = |to: String, error: TransferError| {
        tracing::warn!(to, error = %chain(&error), "no audit device works, and transferring leadership failed");
    };
    let candidates = transfer::candidates(cluster);
    if let Some(to) = transfer::to_first(&cluster.raft, candidates, 1, check, failed).await {
        tracing::info!(to, "no audit device works; transferred leadership");
    }
}
