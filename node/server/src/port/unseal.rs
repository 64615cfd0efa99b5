//! Manual unseal: operators submit their shares of the unseal key to each node, one at a time.
//!
//! Any client that reaches the port may submit shares. So the node holds at most a threshold of
//! shares in memory, and no share is reported as right or wrong before the last one has arrived.
//!
//! Invariants
//! - A key that does not unlock the cluster's seal changes nothing; all shares must then be
//!   submitted again.
//! - Shares are zeroized once their key has been checked and passed to the seal, before the request
//!   waits for the node to serve.
//!
//! A seal is *locked* while it waits for unseal keys or break-glass shares.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_core::ports::{UnsealError, UnsealStep};
use strongroom_seal::{config::SealConfig, hsm::SealHealth, shares};

use crate::{
    handles::ServingHandle,
    keys::{
        bundle::{BundleError, SealBundle},
        snapshot_keys::SnapshotUnsealProgress,
        unseal_attempt::UnsealAttempt,
    },
    rotation::recovery,
    shared::{JoinSource, NodePhase, REMOVED_MESSAGE, STARTING_MESSAGE, SharedNodeState},
    unsealed_node::UnsealedNode,
};

/// How long the response to the last share waits for the node to serve. A node that must first join
/// a cluster may need longer.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between two checks of a condition that this module waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Handles one `sys/unseal` request.
pub(crate) async fn handle_unseal_step(
    shared: &SharedNodeState,
    step: UnsealStep,
) -> Result<(), UnsealError> {
    if let Some(outcome) = handle_snapshot_unseal_step(shared, &step).await {
        return outcome;
    }

    let config = prepare_step(shared, &step).await?;
    let unsealed = shared.unsealed();
    let is_locked = shared.hsm.health_for(Some(&config)) == SealHealth::Locked;
    if unsealed.is_none() && !is_locked {
        // The node already has its keys; the seal status reports what else it is waiting for.
        if shared.config.seal.needs_unseal_keys() && !shared.hsm.is_migration(&config) {
            return Ok(());
        }
        return Err(UnsealError::Refused(format!(
            "this node uses auto-unseal and does not accept unseal keys; it is sealed because: {}",
            shared.conditions().warnings().join("; ")
        )));
    }

    let mut attempt = shared.unseal_attempt.0.lock().await;
    let UnsealStep::Share { share, migrate } = step else {
        *attempt = UnsealAttempt::default();
        return Ok(());
    };
    let break_glass = shared.hsm.awaits_break_glass(&config);
    let threshold = break_glass.unwrap_or(config.recovery()).threshold;
    let Some(shares) = attempt.add_share(share, threshold) else {
        return Ok(());
    };

    let is_valid = match &unsealed {
        Some(unsealed) if !is_locked => recovery::verify_shares(&unsealed.key_store, &shares)
            .await
            .map_err(|error| UnsealError::Unavailable(format_chain(&error)))?,
        Some(_) | None => {
            let key = shares::combine(&shares, threshold);
            key.is_ok_and(|key| shared.hsm.unlock(&config, &key).is_ok())
        }
    };
    if !is_valid {
        // The shares were also collected for a snapshot's unseal key, whose threshold may be
        // higher. So they are not rejected yet.
        let snapshot_shares = shared.restore_coordinator.snapshot_unseal_keys.progress();
        if snapshot_shares.is_some_and(|progress| progress.provided > 0)
            && !migrate
            && unsealed.is_some()
        {
            return Ok(());
        }
        tracing::warn!("the unseal keys provided do not belong to this cluster");
        return Err(UnsealError::Refused(
            "invalid key: the keys provided do not reconstruct this cluster's key; at least one \
             is wrong, and all must be provided again (a node that was offline during a rekey \
             needs the old keys once more)"
                .to_owned(),
        ));
    }

    if break_glass.is_some() {
        tracing::error!(
            "the break-glass key was provided: this node decrypts all data without its seal"
        );
    } else {
        tracing::info!("the unseal key was provided");
    }
    // The unseal key is needed later to encrypt a new seal key.
    if shared.config.seal.needs_unseal_keys()
        && let Ok(key) = shares::combine(&shares, threshold)
    {
        shared.hsm.set_unseal_key(&key);
    }
    // Zeroize the shares before the waits below, which take seconds.
    drop(shares);
    if migrate {
        shared.hsm.allow_migration();
    }
    drop(attempt);

    wait_until_serving(shared).await;
    if migrate && let Some(unsealed) = shared.unsealed() {
        unsealed.seal_key_rotation.wakeup.notify_one();
        // Wait only in a cluster of one node: in a larger one, the others may not have been
        // restarted with the new seal yet.
        if unsealed.raft.status().members.len() < 2 {
            wait_for_migration(shared).await;
        }
    }
    Ok(())
}

/// Returns the seal configuration that `step` applies to. A step of a seal migration first waits
/// for auto-unseal, and fails if the cluster's feature level does not allow the new seal.
async fn prepare_step(
    shared: &SharedNodeState,
    step: &UnsealStep,
) -> Result<SealConfig, UnsealError> {
    let is_migration = matches!(step, UnsealStep::Share { migrate: true, .. });
    if is_migration && can_auto_unseal(shared) {
        // The node unseals itself with the old seal, which is still in its configuration.
        wait_until_serving(shared).await;
    }
    let config = seal_config_for_step(shared, step)?;
    if is_migration {
        let allowed = shared.seals.borrow().require_feature_level(config.level());
        allowed.map_err(|reason| {
            UnsealError::Refused(format!("{reason} with the previous seal configured"))
        })?;
    }
    Ok(config)
}

/// Whether the node is sealed, but has the cluster's seal, and that needs no unseal keys.
fn can_auto_unseal(shared: &SharedNodeState) -> bool {
    matches!(
        &**shared.phase.load(),
        NodePhase::Sealed { config, .. }
            if shared.hsm.health_for(Some(config)) != SealHealth::Locked
                && !shared.hsm.lacks_seal_for(config)
    )
}

/// Returns the seal configuration that `step` applies to, or an error if the node's phase does not
/// allow the step.
fn seal_config_for_step(
    shared: &SharedNodeState,
    step: &UnsealStep,
) -> Result<SealConfig, UnsealError> {
    let reject = |reason: &str| Err(UnsealError::Refused(reason.to_owned()));
    match &**shared.phase.load() {
        NodePhase::Starting => Err(UnsealError::Unavailable(STARTING_MESSAGE.to_owned())),
        NodePhase::Uninitialized { .. } => reject("Vault is not initialized"),
        NodePhase::Removed { .. } => reject(REMOVED_MESSAGE),
        NodePhase::Unsealed(_)
            if matches!(step, UnsealStep::Reset)
                && shared.migration_state().is_none()
                && !lacks_unseal_keys(shared) =>
        {
            reject("vault is unsealed")
        }
        NodePhase::Unsealed(unsealed) => {
            newest_config(unsealed).map_err(|error| UnsealError::Unavailable(format_chain(&error)))
        }
        NodePhase::Sealed { config, .. } | NodePhase::Joining { config, .. } => Ok(config.clone()),
    }
}

/// Applies `step` to the unseal keys of a snapshot. Returns `None` if no such keys are awaited, or
/// if the step may be meant for the cluster's current keys.
async fn handle_snapshot_unseal_step(
    shared: &SharedNodeState,
    step: &UnsealStep,
) -> Option<Result<(), UnsealError>> {
    shared.unsealed()?;
    let snapshot_keys = &shared.restore_coordinator.snapshot_unseal_keys;
    let progress = match step {
        UnsealStep::Share { migrate: true, .. } => return None,
        UnsealStep::Share { share, .. } => snapshot_keys.add_share(&shared.hsm, share)?,
        UnsealStep::Reset => snapshot_keys.reset()?,
    };

    match progress {
        SnapshotUnsealProgress::Accepted => {
            tracing::info!("the unseal key of a snapshot was provided");
            *shared.unseal_attempt.0.lock().await = UnsealAttempt::default();
            Some(Ok(()))
        }
        SnapshotUnsealProgress::Incomplete | SnapshotUnsealProgress::Invalid
            if lacks_unseal_keys(shared) || shared.migration_state().is_some() =>
        {
            None
        }
        SnapshotUnsealProgress::Incomplete => Some(Ok(())),
        SnapshotUnsealProgress::Invalid => Some(Err(UnsealError::Refused(
            "invalid key: the keys provided do not decrypt the snapshot; all must be provided \
             again"
                .to_owned(),
        ))),
    }
}

/// Whether this unsealed node lacks the cluster's current unseal keys, as after a rekey. See
/// [`strongroom_core::ports::NodeLifecycle::lacks_unseal_keys`].
pub(crate) fn lacks_unseal_keys(shared: &SharedNodeState) -> bool {
    shared.config.seal.needs_unseal_keys()
        && shared.unsealed().is_some_and(|unsealed| {
            newest_config(&unsealed).is_ok_and(|config| shared.hsm.lacks_unseal_key(&config))
        })
}

/// Returns the newer of the seal configuration in use and the one in the state. A node that crashed
/// before it wrote a new seal bundle to `seal.json` starts with the old one. Its Raft log then has
/// the new one, which needs new unseal keys.
fn newest_config(unsealed: &UnsealedNode) -> Result<SealConfig, BundleError> {
    let in_use = unsealed.key_store.bundle.load_full();
    let stored = SealBundle::from_state(&unsealed.raft.state())?;
    Ok(match stored {
        Some(stored) if stored.index > in_use.index => stored.config,
        Some(_) | None => in_use.config.clone(),
    })
}

/// Audits an `event` from before this node served requests. Waits for the core, because the table
/// of audit devices is encrypted.
pub(crate) async fn audit_startup_event(serving: Arc<ServingHandle>, event: &'static str) {
    let event_time_ms = clock::now_ms();
    loop {
        let Some(core) = serving.core() else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let deadline = Instant::now() + READY_TIMEOUT;
        match core.audit_event(event, event_time_ms, deadline).await {
            Ok(()) => return,
            Err(error) => {
                tracing::warn!(
                    event,
                    error = %format_chain(&error),
                    "writing an event to the audit log failed; retrying"
                )
            }
        }
        tokio::time::sleep_until(deadline.into()).await;
    }
}

/// Waits until the cluster has changed its seal, or for [`READY_TIMEOUT`].
async fn wait_for_migration(shared: &SharedNodeState) {
    let deadline = Instant::now() + READY_TIMEOUT;
    while Instant::now() < deadline
        && shared.migration_state().is_some()
        && !shared.stop.is_cancelled()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the node serves, or for [`READY_TIMEOUT`].
async fn wait_until_serving(shared: &SharedNodeState) {
    let deadline = Instant::now() + READY_TIMEOUT;
    let is_serving = || match &**shared.phase.load() {
        NodePhase::Unsealed(unsealed) => unsealed.core().is_some(),
        // With a snapshot's unseal keys there is nothing to wait for: the node serves only after
        // the operator has repeated the restore.
        NodePhase::Joining { source, .. } => matches!(source, JoinSource::Snapshot),
        NodePhase::Starting
        | NodePhase::Uninitialized { .. }
        | NodePhase::Sealed { .. }
        | NodePhase::Removed { .. } => false,
    };
    while Instant::now() < deadline && !is_serving() && !shared.stop.is_cancelled() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
