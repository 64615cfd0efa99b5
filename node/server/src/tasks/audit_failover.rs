//! Retests the audit devices of a node that cannot audit, and transfers its leadership to a healthy node.
//!
//! Such a node fails its health check. It then gets no request that would show its recovery, and a load balancer that looks for the
//! active node would find none.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use strongroom_base::{clock, errors::chain};
use strongroom_raft::Next;

use crate::handles::{Cluster, Serving};

const POLL: Duration = Duration::from_secs(1);
/// Time that another node's health check, or a transfer, may take.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Between attempts to transfer leadership.
const PAUSE: Duration = Duration::from_secs(10);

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
            transfer(&cluster).await;
            next_attempt = Instant::now() + PAUSE;
        }
    }
}

/// Leadership stays here if no other node is healthy, so that it does not circle in a cluster that cannot audit anywhere.
async fn transfer(cluster: &Cluster) {
    for member in cluster.raft.status().members {
        let is_candidate = member.voter && !member.leader && !member.info.leader_ineligible;
        if !is_candidate || !is_healthy(cluster, member.raft_id).await {
            continue;
        }
        let to = member.info.name;
        let (next, deadline) = (Next::Named(to.clone()), Instant::now() + TIMEOUT);
        match cluster.raft.transfer_leader(next, deadline).await {
            Ok(()) => {
                tracing::info!(to, "no audit device works; transferred leadership");
                return;
            }
            Err(error) => {
                tracing::warn!(to, error = %chain(&error), "no audit device works, and transferring leadership failed");
            }
        }
    }
}

async fn is_healthy(cluster: &Cluster, member: u64) -> bool {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static("/v1/sys/health?standbyok=true");
    let deadline = Instant::now() + TIMEOUT;
    let response = cluster.forwarder.ask_member(member, request, deadline);
    let response = response.await;
    response.is_ok_and(|response| response.status() == StatusCode::OK)
}
