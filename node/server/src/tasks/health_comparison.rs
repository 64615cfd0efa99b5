//! Decides whether an impaired node fails its health check: only while another would serve better.
//!
//! A node compares itself only after it has noticed its own fault. So of the nodes that share a
//! fault, the last one to notice it finds no better node, and stays in the load balancer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use strongroom_core::ports::Conditions;
use strongroom_raft::{RaftId, next_tick};
use tokio::{
    sync::{Notify, watch},
    time::{timeout, timeout_at},
};

use super::transfer::{self, Impairment};
use crate::handles::NodeClusterHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a health check waits for the first comparison. Load balancers allow a second or more.
const FIRST_RESULT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a node stays in the load balancer after a shared fault. The first node to recover may
/// have been removed, and the load balancer needs several checks to take it back.
const RECOVERY_DELAY: Duration = Duration::from_secs(10);
/// With every code set, the member reports its faults without comparing itself.
const HEALTH_PATH: &str = "/v1/sys/health?standbyok=true&drsecondarycode=200&damagedcode=299\
    &auditunhealthycode=299&sealunhealthycode=299";

/// The state that health checks share with the comparing task.
#[derive(Default)]
pub(crate) struct HealthComparison {
    /// `None` until the task has noticed an impairment.
    has_better_peer: watch::Sender<Option<bool>>,
    requested: Notify,
}

impl HealthComparison {
    /// Whether another node is known to be less impaired than this one.
    pub(crate) async fn has_better_peer(&self) -> bool {
        let mut result = self.has_better_peer.subscribe();
        if result.borrow().is_none() {
            self.requested.notify_one();
        }
        let known = timeout(FIRST_RESULT_TIMEOUT, result.wait_for(Option::is_some)).await;
        matches!(known, Ok(Ok(known)) if *known == Some(true))
    }
}

/// When an impaired node leaves its traffic to the others.
struct SheddingRule {
    stays_until: Instant,
}

impl SheddingRule {
    fn should_shed(&mut self, own: Impairment, best_peer: Impairment, now: Instant) -> bool {
        if (own..Impairment::NotServing).contains(&best_peer) {
            self.stays_until = now + RECOVERY_DELAY;
        }
        best_peer < own && now >= self.stays_until
    }
}

/// Asks the other members for their health while this node is impaired. Never returns.
pub(crate) async fn run(
    cluster: Arc<NodeClusterHandle>,
    conditions: impl Fn() -> Conditions,
    state: Arc<HealthComparison>,
) {
    let mut rule = SheddingRule {
        stays_until: Instant::now(),
    };
    loop {
        let _ = timeout_at(
            next_tick(POLL_INTERVAL).deadline(),
            state.requested.notified(),
        )
        .await;
        let conditions = conditions();
        let own = Impairment::from_conditions(|kind| conditions.has(kind));
        if own == Impairment::None {
            state.has_better_peer.send_replace(None);
            continue;
        }

        let deadline = Instant::now() + PEER_TIMEOUT;
        let mut peers = FuturesUnordered::new();
        for member in transfer::other_members(&cluster) {
            peers.push(transfer::impairment(
                &cluster,
                RaftId(member),
                HEALTH_PATH,
                deadline,
            ));
        }
        let mut best = Impairment::NotServing;
        while best >= own
            && let Some(peer) = peers.next().await
        {
            best = best.min(peer);
        }
        let has_better_peer = rule.should_shed(own, best, Instant::now());
        state.has_better_peer.send_replace(Some(has_better_peer));
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Impairment::{Audit, NotServing, Seal},
        *,
    };

    #[test]
    fn only_a_shared_fault_delays_shedding() {
        let now = Instant::now();
        let mut rule = SheddingRule { stays_until: now };
        assert!(!rule.should_shed(Audit, NotServing, now));
        assert!(rule.should_shed(Audit, Seal, now));

        assert!(!rule.should_shed(Audit, Audit, now));
        assert!(!rule.should_shed(Audit, Seal, now + RECOVERY_DELAY / 2));
        assert!(rule.should_shed(Audit, Seal, now + RECOVERY_DELAY));
    }
}
