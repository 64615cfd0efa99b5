//! Unsealing by hand: operators give their shares of the unseal key, one after the other, to each node.
//!
//! Anybody who reaches the port may give shares. So nothing is kept but as many as are needed, and nothing is told of any of them
//! before the last one has come.
//!
//! Invariants
//! - A key that does not open the cluster's seal changes nothing; all shares must be given again then.
//! - Shares are wiped as soon as they have been put together.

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
    shared::{
        NodePhase, REMOVED_MESSAGE, SNAPSHOT_NEEDS_UNSEAL_KEYS, STARTING_MESSAGE, SharedNodeState,
    },
    unsealed_node::UnsealedNode,
};

/// How long the answer to the last share waits for the node to serve. A node that is about to join may need longer.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before looking again whether it does.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Carries out `sys/unseal`.
pub(crate) async fn handle_unseal_step(
    shared: &SharedNodeState,
    step: UnsealStep,
) -> Result<(), UnsealError> {
    let reject = |reason: &str| Err(UnsealError::Refused(reason.to_owned()));
    if let Some(outcome) = handle_snapshot_unseal_step(shared, &step).await {
        return outcome;
    }
    let is_migration = matches!(step, UnsealStep::Share { migrate: true, .. });
    if is_migration
        && matches!(&**shared.phase.load(), NodePhase::Sealed { config, .. } if shared.hsm.health_for(Some(config)) != SealHealth::Locked)
    {
        // It unseals itself by the seal that it has still.
        wait_until_serving(shared).await;
    }
    let config = match &**shared.phase.load() {
        NodePhase::Starting => return Err(UnsealError::Unavailable(STARTING_MESSAGE.to_owned())),
        NodePhase::Uninitialized { .. } => return reject("Vault is not initialized"),
        NodePhase::Removed { .. } => return reject(REMOVED_MESSAGE),
        NodePhase::Unsealed(_)
            if matches!(step, UnsealStep::Reset)
                && shared.migration_state().is_none()
                && !lacks_unseal_keys(shared) =>
        {
            return reject("vault is unsealed");
        }
        NodePhase::Unsealed(unsealed) => newest_config(unsealed)
            .map_err(|error| UnsealError::Unavailable(format_chain(&error)))?,
        NodePhase::Sealed { config, .. } | NodePhase::Joining { config, .. } => config.clone(),
    };
    if is_migration {
        let allowed = shared.seals.borrow().require_feature_level(config.level());
        allowed.map_err(|reason| {
            UnsealError::Refused(format!("{reason} with the previous seal configured"))
        })?;
    }
    let unsealed = shared.unsealed();
    let is_locked = shared.hsm.health_for(Some(&config)) == SealHealth::Locked;
    if unsealed.is_none() && !is_locked {
        // It has its keys, and the status says what else it waits for.
        if shared.config.seal.needs_unseal_keys() && !shared.hsm.is_migration(&config) {
            return Ok(());
        }
        return Err(UnsealError::Refused(format!(
            "this node uses auto-unseal and does not accept unseal keys; it is sealed because: {}",
            shared.warnings(&shared.phase.load()).join("; ")
        )));
    }
    let mut attempt = shared.unseal_attempt.0.lock().await;
    let UnsealStep::Share { share, migrate } = step else {
        *attempt = UnsealAttempt::default();
        return Ok(());
    };
    let break_glass = shared.hsm.awaits_break_glass(&config);
    let threshold = break_glass.unwrap_or(config.recovery()).threshold;
    let shares = match attempt.add_share(share, threshold) {
        Some(shares) => shares,
        None => return Ok(()),
    };
    let is_valid = match unsealed.as_ref().filter(|_| !is_locked) {
        Some(unsealed) => recovery::verify_shares(&unsealed.key_store, &shares)
            .await
            .map_err(|error| UnsealError::Unavailable(format_chain(&error)))?,
        None => {
            let key = shares::combine(&shares, threshold);
            key.is_ok_and(|key| shared.hsm.unlock(&config, &key).is_ok())
        }
    };
    if !is_valid {
        // They may be the first of a snapshot's, whose threshold is higher.
        if matches!(shared.restorer.unseal_keys.progress(), Some((1.., _)))
            && !migrate
            && unsealed.is_some()
        {
            return Ok(());
        }
        tracing::warn!("the unseal keys provided do not belong to this cluster");
        return reject(
            "invalid key: the keys provided do not reconstruct this cluster's key; at least one is wrong, and all must be provided again \
             (a node that was offline during a rekey needs the old keys once more)",
        );
    }
    if break_glass.is_some() {
        tracing::error!(
            "the break-glass key was provided: this node decrypts all data without its seal"
        );
    } else {
        tracing::info!("the unseal key was provided");
    }
    // A new seal key is kept by it.
    if shared.config.seal.needs_unseal_keys()
        && let Ok(key) = shares::combine(&shares, threshold)
    {
        shared.hsm.set_unseal_key(&key);
    }
    if migrate {
        shared.hsm.allow_migration();
    }
    drop(attempt);
    wait_until_serving(shared).await;
    if let Some(unsealed) = shared.unsealed().filter(|_| migrate) {
        unsealed.seal_key_rotation.wakeup.notify_one();
        // Of several nodes, the others may not even have been restarted yet.
        if unsealed.raft.status().members.len() < 2 {
            wait_for_migration(shared).await;
        }
    }
    Ok(())
}

/// Takes a step with the unseal keys of a snapshot. `None`: none are awaited, or it may be meant for the cluster's current ones.
async fn handle_snapshot_unseal_step(
    shared: &SharedNodeState,
    step: &UnsealStep,
) -> Option<Result<(), UnsealError>> {
    shared.unsealed()?;
    let snapshot_keys = &shared.restorer.unseal_keys;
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
            "invalid key: the keys provided do not decrypt the snapshot; all must be provided again".to_owned(),
        ))),
    }
}

/// See [`strongroom_core::ports::NodeLifecycle::lacks_unseal_keys`].
pub(crate) fn lacks_unseal_keys(shared: &SharedNodeState) -> bool {
    shared.config.seal.needs_unseal_keys()
        && shared.unsealed().is_some_and(|unsealed| {
            newest_config(&unsealed).is_ok_and(|config| shared.hsm.lacks_unseal_key(&config))
        })
}

/// A node that has died before it stored new keys starts by the old ones, and finds in its log those that it needs unseal keys for.
fn newest_config(unsealed: &UnsealedNode) -> Result<SealConfig, BundleError> {
    let in_use = unsealed.key_store.bundle.load_full();
    let stored = SealBundle::from_state(&unsealed.raft.state())?;
    Ok(match stored {
        Some(stored) if stored.index > in_use.index => stored.config,
        Some(_) | None => in_use.config.clone(),
    })
}

/// Tells the audit devices of an `event` from before this node served, as soon as they can be known: their table is encrypted.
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
                tracing::warn!(event, error = %format_chain(&error), "writing an event to the audit log failed; retrying")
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
        // It is for the operators to go on.
        NodePhase::Joining { reason, .. } => reason == SNAPSHOT_NEEDS_UNSEAL_KEYS,
        NodePhase::Starting
        | NodePhase::Uninitialized { .. }
        | NodePhase::Sealed { .. }
        | NodePhase::Removed { .. } => false,
    };
    while Instant::now() < deadline && !is_serving() && !shared.stop.is_cancelled() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
