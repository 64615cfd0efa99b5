//! Tests regularly what a promotion needs from a secondary's own nodes, so that a fault shows before
//! the disaster.
//!
//! Invariant: the tests store nothing, and their results refuse no promotion.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_core::audit::AuditCoverage;
use strongroom_dr::{Event, Problem, PromotionBlocker};
use strongroom_seal::hsm::SealHealth;

use crate::{
    failure_log::FailureLog,
    handles::ActiveCore,
    keys::replication::ReplicationState,
    replication::{
        protocol::error::ReplicationError,
        shared::{
            state::Replication,
            transition::{self, EventContext},
        },
    },
    rotation::{self, RequiredSeals},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A rehearsal takes a few calls to the seal.
const REHEARSAL_INTERVAL: Duration = Duration::from_secs(30);
const REHEARSAL_RETRY_DELAY: Duration = Duration::from_secs(3);

/// Whether this node's seal works. As in `seal_failover`, a seal that waits for unseal keys does
/// not count as lost.
pub(crate) fn has_seal(dr: &Replication) -> bool {
    let health = dr.key_store.seal_health();
    matches!(health, SealHealth::Ok | SealHealth::Locked)
        && !dr.key_store.seal_cannot_encrypt()
        && dr.key_store.seal_proof_failure().is_none()
}

/// What, besides a lost seal, would make a promotion on this node fail. Does no I/O.
pub(crate) fn blockers(dr: &Replication, active: &ActiveCore) -> Vec<PromotionBlocker> {
    let (raft, audit) = (&dr.cluster.raft, active.core.audit());
    let mut blockers = Vec::new();
    if !raft.has_leader() {
        blockers.push(PromotionBlocker::NoQuorum);
    }
    if raft.is_disk_full() || (raft.role().is_ready_leader && raft.is_falling_behind()) {
        blockers.push(PromotionBlocker::Disk);
    }
    if audit.coverage() == AuditCoverage::Refusing {
        blockers.push(PromotionBlocker::AuditMissing);
    } else if audit.blocks_promotion() {
        blockers.push(PromotionBlocker::AuditFailing);
    }
    if dr.links.has_failed_rehearsal.load(Ordering::Relaxed) {
        blockers.push(PromotionBlocker::Keyring);
    }
    blockers
}

/// The most urgent result of [`has_seal`] and [`blockers`].
pub(super) fn first_problem(dr: &Replication) -> Option<Problem<'static>> {
    let active = dr.serving.active_core()?;
    if !has_seal(dr) {
        return Some(Problem::SealUnavailable);
    }
    blockers(dr, &active).first().copied().map(Problem::Blocked)
}

/// Decrypts the keyring, applies a promotion to it and encrypts it again, but stores nothing.
pub(super) async fn rehearse(
    dr: &Replication,
    context: &EventContext<'_>,
) -> Result<(), ReplicationError> {
    let hsm = &dr.host.hsm;
    let _guard = dr.key_store.update_lock.lock().await;
    let (_, root_key, mut keyring) = rotation::decrypt_stored_keys(&dr.cluster.raft, hsm).await?;
    let mut state = ReplicationState::of(&keyring)?;
    // Forced, because a cluster that is superseded now may no longer be once the drain has
    // fetched the primary's data.
    let event = Event::Promote { force: true };
    transition::apply(dr, &mut state, &mut keyring, event, context)?;
    state.store(&mut keyring)?;
    rotation::wrap_keyring(hsm, &root_key, &keyring, RequiredSeals::AvailableSeals).await?;
    Ok(())
}

/// Runs while the node is unsealed. A seal that hangs does not delay the other tests.
pub(crate) async fn run(dr: &Replication) {
    tokio::join!(test_audit_and_log(dr), rehearse_regularly(dr));
}

/// Followers test their devices too, so that a leader that cannot audit finds a successor that can.
async fn test_audit_and_log(dr: &Replication) {
    let mut failure_log = FailureLog::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let active = dr.serving.active_core();
        let Some(active) = active.filter(|it| it.keys.dr_role().is_secondary()) else {
            continue;
        };
        let audit = active.core.audit();
        // `audit_failover` retests the devices only while the node fails as a whole.
        if audit.blocks_promotion() && !audit.is_failing() {
            active.core.retest_audit(clock::now_ms()).await;
        }
        audit.test_devices().await;

        // A follower's own faults do not prevent a promotion.
        if dr.cluster.raft.has_leader() && !dr.cluster.raft.role().is_ready_leader {
            continue;
        }
        let problem = first_problem(dr).map(|problem| problem.to_string());
        if problem.is_none() && failure_log.clear() {
            tracing::info!("the secondary passes the tests for a promotion again");
        } else if let Some(problem) = failure_log.failure_to_report(problem) {
            tracing::warn!("{problem}");
        }
    }
}

async fn rehearse_regularly(dr: &Replication) {
    let mut due = Instant::now();
    let mut failures = 0_u32;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let active = dr.serving.active_core();
        let is_secondary = active.is_some_and(|it| it.keys.dr_role().is_secondary());
        if !is_secondary || !dr.cluster.raft.role().is_ready_leader || !has_seal(dr) {
            (due, failures) = (Instant::now(), 0);
        } else if Instant::now() >= due {
            match Box::pin(rehearse(dr, &EventContext::default())).await {
                Ok(()) => (due, failures) = (Instant::now() + REHEARSAL_INTERVAL, 0),
                Err(error) => {
                    if failures == 1 {
                        tracing::warn!(error = %format_chain(&error), "a test of the promotion failed");
                    }
                    due = Instant::now() + REHEARSAL_RETRY_DELAY;
                    failures = failures.saturating_add(1);
                }
            }
        }
        // A single failure may come from a busy HSM, or from a full copy that has just ended.
        dr.links
            .has_failed_rehearsal
            .store(failures > 1, Ordering::Relaxed);
    }
}
