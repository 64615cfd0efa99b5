//! Transfers leadership from a node that has lost its seal to a voter that has not.
//!
//! A seal counts as lost while its HSM is unreachable, it responds but does not decrypt with the
//! cluster's key (a *failed proof*), or it does not decrypt the newest keys. A request that has
//! failed for that reason starts a transfer at once, and waits for it.
//!
//! Invariants
//! - The successor has just passed the checks that this node fails, so leadership does not keep
//!   moving when all nodes have lost their seals.
//! - After an attempt has found no successor, requests do not wait for further attempts.
//! - Members receive only requests that release 0.2.0 supports, and no check logs in to an HSM.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use strongroom_base::errors::format_chain;
use strongroom_core::ports::SealFailover;
use strongroom_raft::{LogIndex, RaftId, next_tick};
use strongroom_seal::hsm::{HsmError, SealHealth};
use tokio::{
    sync::{Notify, watch},
    time::{timeout, timeout_at},
};

use super::transfer::{self, TRANSFER_TIMEOUT};
use crate::{
    handles::{KeyStore, NodeClusterHandle},
    keys::bundle::SealBundle,
    rotation::key_report,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the seal must be lost before a transfer starts without a request, since reconnecting
/// may restore it. Also the delay between such attempts.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// How long a node may take to prove its seal key, that is, to show that its seal can use that key
/// now.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest time that a request waits for the outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Returns 200 unless the node is sealed, stopping or damaged, or its seal key has failed its
/// proof.
const HEALTH_PATH: &str = "/v1/sys/health?standbyok=true&drsecondarycode=200&haunhealthycode=200";

/// The state that requests share with the failover task.
pub(crate) struct SealFailoverState {
    is_lost: AtomicBool,
    /// This leader has lost its seal, and the last attempt found no successor.
    has_no_successor: AtomicBool,
    requested: Notify,
    last_outcome: watch::Sender<SealFailover>,
}

impl SealFailoverState {
    pub(crate) fn new() -> Self {
        Self {
            is_lost: AtomicBool::new(false),
            has_no_successor: AtomicBool::new(false),
            requested: Notify::new(),
            last_outcome: watch::Sender::new(SealFailover::Impossible),
        }
    }

    /// Whether the seal was lost at the last poll.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    /// Requests a failover attempt and waits for its outcome. Concurrent requests share one
    /// attempt.
    pub(crate) async fn request(&self, deadline: Instant) -> SealFailover {
        let mut outcome = self.last_outcome.subscribe();
        if self.has_no_successor.load(Ordering::Relaxed) {
            return SealFailover::Impossible;
        }
        self.requested.notify_one();
        // Leave half of the remaining time to execute the request on another node.
        let max_wait = deadline.saturating_duration_since(Instant::now()) / 2;
        match timeout(max_wait.min(REQUEST_TIMEOUT), outcome.changed()).await {
            Ok(Ok(())) => *outcome.borrow(),
            Ok(Err(_)) | Err(_) => SealFailover::Impossible,
        }
    }
}

/// Monitors the seal, and attempts a failover when it is lost or a request calls for one. Never
/// returns.
pub(crate) async fn run(
    cluster: Arc<NodeClusterHandle>,
    key_store: Arc<KeyStore>,
    state: Arc<SealFailoverState>,
) {
    let mut next_attempt = Instant::now() + FAILOVER_DELAY;
    loop {
        let is_requested = timeout_at(
            next_tick(POLL_INTERVAL).deadline(),
            state.requested.notified(),
        )
        .await
        .is_ok();
        let health = key_store.seal_health();
        let is_lost =
            !matches!(health, SealHealth::Ok | SealHealth::Locked) || has_unusable_keys(&key_store);
        state.is_lost.store(is_lost, Ordering::Relaxed);
        if !is_lost || !cluster.raft.role().is_ready_leader {
            state.has_no_successor.store(false, Ordering::Relaxed);
            next_attempt = Instant::now() + FAILOVER_DELAY;
        }

        if is_requested || Instant::now() >= next_attempt {
            let outcome = try_failover(&cluster, &key_store).await;
            let has_no_successor = outcome == SealFailover::Impossible;
            state
                .has_no_successor
                .store(has_no_successor, Ordering::Relaxed);
            state.last_outcome.send_replace(outcome);
            next_attempt = Instant::now() + FAILOVER_DELAY;
        }
    }
}

/// Whether the seal does not decrypt the newest keys, has failed a proof, or does not encrypt.
fn has_unusable_keys(key_store: &KeyStore) -> bool {
    key_store.keys_are_stale.load(Ordering::Relaxed)
        || key_store.seal_proof_failure().is_some()
        || key_store.seal_cannot_encrypt()
}

async fn try_failover(cluster: &NodeClusterHandle, key_store: &KeyStore) -> SealFailover {
    let is_leader = || cluster.raft.role().is_ready_leader;
    if !is_leader() {
        return SealFailover::OtherLeader;
    }
    let candidates = transfer::candidates(cluster);
    if candidates.is_empty() {
        return SealFailover::Impossible;
    }
    if can_prove_active_key(key_store).await {
        return SealFailover::SealWorks;
    }

    // A failed transfer is retried until this deadline.
    let retry_deadline = Instant::now() + TRANSFER_TIMEOUT;
    loop {
        let mut failure = None;
        let check = |member| can_lead(cluster, key_store, member);
        let on_failure = |_, error| failure = Some(error);
        // Check all candidates in parallel, so that a member that is down delays nothing.
        let successor = transfer::to_first_eligible(
            &cluster.raft,
            candidates.clone(),
            candidates.len(),
            check,
            on_failure,
        )
        .await;
        if successor.is_some() {
            tracing::info!("this node cannot use its HSM or seal; transferred leadership");
            return SealFailover::OtherLeader;
        }

        match failure {
            _ if !is_leader() => return SealFailover::OtherLeader,
            None => return SealFailover::Impossible,
            Some(error) if Instant::now() >= retry_deadline => {
                tracing::warn!(
                    error = %format_chain(&error),
                    "this node cannot use its HSM or seal, and transferring leadership failed"
                );
                return SealFailover::Impossible;
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Whether one of this node's seals proves the active key now.
async fn can_prove_active_key(key_store: &KeyStore) -> bool {
    if has_unusable_keys(key_store) {
        return false;
    }
    let bundle = key_store.bundle.load_full();
    let config = &bundle.config;
    // A key outside an HSM is held in memory, and serves requests without its transit
    // server or cloud KMS.
    if config.active_parts().any(|part| part.is_software_key()) {
        return true;
    }
    // An overloaded HSM counts as working, because the same load would overload the next leader's
    // HSM.
    let proof = timeout(PROBE_TIMEOUT, key_store.hsm.prove_any_seal(config)).await;
    matches!(proof, Ok(Ok(()) | Err(HsmError::Overloaded)))
}

/// Whether the member is healthy, and one of its seals proves the active key now.
async fn can_lead(cluster: &NodeClusterHandle, key_store: &KeyStore, member: RaftId) -> bool {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let keys_are_stale = key_store.keys_are_stale.load(Ordering::Relaxed);
    let Ok(Some(newest)) = SealBundle::from_state(&cluster.raft.state()) else {
        return false;
    };
    // A member may briefly lag behind a rotation. That matters only if this node's failure is that
    // it cannot decrypt the rotated keys.
    let min_index = if keys_are_stale {
        newest.index
    } else {
        LogIndex::ZERO
    };
    if !transfer::is_healthy(cluster, member, HEALTH_PATH, deadline).await {
        return false;
    }

    let mut proofs = FuturesUnordered::new();
    for part in newest.config.active_parts() {
        proofs.push(key_report::prove_on_member(cluster, member, part, deadline));
    }
    while let Some(proved) = proofs.next().await {
        if proved.is_some_and(|index| index >= min_index) {
            return true;
        }
    }
    false
}
