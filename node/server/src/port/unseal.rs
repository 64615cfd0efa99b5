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

use strongroom_base::{clock, errors::chain};
use strongroom_core::ports::{UnsealError, UnsealStep};
use strongroom_seal::{config::SealConfig, hsm::Health, shares};

use crate::{
    handles::Serving,
    keys::{
        attempt::Attempt,
        bundle::{BundleError, SealBundle},
        snapshot_keys::Progress,
    },
    rotation::recovery,
    running::Running,
    shared::{Phase, REMOVED, SNAPSHOT_WAITS, STARTING, Shared},
};

/// How long the answer to the last share waits for the node to serve. A node that is about to join may need longer.
const GRACE: Duration = Duration::from_secs(10);
/// Pause before looking again whether it does.
const LOOK: Duration = Duration::from_millis(20);

/// Carries out `sys/unseal`.
pub(crate) async fn step(shared: &Shared, step: UnsealStep) -> Result<(), UnsealError> {
    let refused = |why: &str| Err(UnsealError::Refused(why.to_owned()));
    if let Some(outcome) = for_snapshot(shared, &step).await {
        return outcome;
    }
    let migrates = matches!(step, UnsealStep::Share { migrate: true, .. });
    if migrates
        && matches!(&**shared.phase.load(), Phase::Sealed { config, .. } if shared.hsm.health_for(Some(config)) != Health::Locked)
    {
        // It unseals itself by the seal that it has still.
        serves(shared).await;
    }
    let config = match &**shared.phase.load() {
        Phase::Starting => return Err(UnsealError::Unavailable(STARTING.to_owned())),
        Phase::Uninitialized { .. } => return refused("Vault is not initialized"),
        Phase::Removed { .. } => return refused(REMOVED),
        Phase::Unsealed(_)
            if matches!(step, UnsealStep::Reset)
                && shared.is_migrating().is_none()
                && !lacks_keys(shared) =>
        {
            return refused("vault is unsealed");
        }
        Phase::Unsealed(running) => {
            newest_config(running).map_err(|error| UnsealError::Unavailable(chain(&error)))?
        }
        Phase::Sealed { config, .. } | Phase::Joining { config, .. } => config.clone(),
    };
    if migrates {
        let allowed = shared.seals.borrow().require_level(config.level());
        allowed.map_err(|why| {
            UnsealError::Refused(format!("{why} with the previous seal configured"))
        })?;
    }
    let running = shared.running();
    let is_locked = shared.hsm.health_for(Some(&config)) == Health::Locked;
    if running.is_none() && !is_locked {
        // It has its keys, and the status says what else it waits for.
        if shared.config.seal.is_opened_by_hand() && !shared.hsm.moves(&config) {
            return Ok(());
        }
        return Err(UnsealError::Refused(format!(
            "this node uses auto-unseal and does not accept unseal keys; it is sealed because: {}",
            shared.warnings(&shared.phase.load()).join("; ")
        )));
    }
    let mut attempt = shared.unsealing.0.lock().await;
    let UnsealStep::Share { share, migrate } = step else {
        *attempt = Attempt::default();
        return Ok(());
    };
    let break_glass = shared.hsm.awaits_break_glass(&config);
    let threshold = break_glass.unwrap_or(config.recovery()).threshold;
    let shares = match attempt.add(share, threshold) {
        Some(shares) => shares,
        None => return Ok(()),
    };
    let is_right = match running.as_ref().filter(|_| !is_locked) {
        Some(running) => recovery::is_key(&running.key_store, &shares)
            .await
            .map_err(|error| UnsealError::Unavailable(chain(&error)))?,
        None => {
            let key = shares::combine(&shares, threshold);
            key.is_ok_and(|key| shared.hsm.unlock(&config, &key).is_ok())
        }
    };
    if !is_right {
        // They may be the first of a snapshot's, whose threshold is higher.
        if matches!(shared.restorer.unseal_keys.progress(), Some((1.., _)))
            && !migrate
            && running.is_some()
        {
            return Ok(());
        }
        tracing::warn!("the unseal keys provided do not belong to this cluster");
        return refused(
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
    if shared.config.seal.is_opened_by_hand()
        && let Ok(key) = shares::combine(&shares, threshold)
    {
        shared.hsm.take_shared_key(&key);
    }
    if migrate {
        shared.hsm.allow_move();
    }
    drop(attempt);
    serves(shared).await;
    if let Some(running) = shared.running().filter(|_| migrate) {
        running.seal_key.wanted.notify_one();
        // Of several nodes, the others may not even have been restarted yet.
        if running.raft.status().members.len() < 2 {
            migrated(shared).await;
        }
    }
    Ok(())
}

/// Takes a step with the unseal keys of a snapshot. `None`: none are awaited, or it may be meant for the cluster's current ones.
async fn for_snapshot(shared: &Shared, step: &UnsealStep) -> Option<Result<(), UnsealError>> {
    shared.running()?;
    let awaited = &shared.restorer.unseal_keys;
    let progress = match step {
        UnsealStep::Share { migrate: true, .. } => return None,
        UnsealStep::Share { share, .. } => awaited.add(&shared.hsm, share)?,
        UnsealStep::Reset => awaited.reset()?,
    };
    match progress {
        Progress::Accepted => {
            tracing::info!("the unseal key of a snapshot was provided");
            *shared.unsealing.0.lock().await = Attempt::default();
            Some(Ok(()))
        }
        Progress::Incomplete | Progress::Invalid
            if lacks_keys(shared) || shared.is_migrating().is_some() =>
        {
            None
        }
        Progress::Incomplete => Some(Ok(())),
        Progress::Invalid => Some(Err(UnsealError::Refused(
            "invalid key: the keys provided do not decrypt the snapshot; all must be provided again".to_owned(),
        ))),
    }
}

/// See [`strongroom_core::ports::NodeLifecycle::lacks_unseal_keys`].
pub(crate) fn lacks_keys(shared: &Shared) -> bool {
    shared.config.seal.is_opened_by_hand()
        && shared.running().is_some_and(|running| {
            newest_config(&running).is_ok_and(|config| shared.hsm.lacks_shared_key(&config))
        })
}

/// A node that has died before it stored new keys starts by the old ones, and finds in its log those that it needs unseal keys for.
fn newest_config(running: &Running) -> Result<SealConfig, BundleError> {
    let known = running.key_store.bundle.load_full();
    let stored = SealBundle::from_state(&running.raft.state())?;
    Ok(match stored {
        Some(stored) if stored.index > known.index => stored.config,
        Some(_) | None => known.config.clone(),
    })
}

/// Tells the audit devices of an `event` from before this node served, as soon as they can be known: their table is encrypted.
pub(crate) async fn audit_start(serving: Arc<Serving>, event: &'static str) {
    let given_ms = clock::now_ms();
    loop {
        let Some(core) = serving.core() else {
            tokio::time::sleep(LOOK).await;
            continue;
        };
        let deadline = Instant::now() + GRACE;
        match core.audit_event(event, given_ms, deadline).await {
            Ok(()) => return,
            Err(error) => {
                tracing::warn!(event, error = %chain(&error), "writing an event to the audit log failed; retrying")
            }
        }
        tokio::time::sleep_until(deadline.into()).await;
    }
}

/// Waits until the cluster has changed its seal, or for [`GRACE`].
async fn migrated(shared: &Shared) {
    let until = Instant::now() + GRACE;
    while Instant::now() < until && shared.is_migrating().is_some() && !shared.stop.is_cancelled() {
        tokio::time::sleep(LOOK).await;
    }
}

/// Waits until the node serves, or for [`GRACE`].
async fn serves(shared: &Shared) {
    let until = Instant::now() + GRACE;
    let is_served = || match &**shared.phase.load() {
        Phase::Unsealed(running) => running.core().is_some(),
        // It is for the operators to go on.
        Phase::Joining { why, .. } => why == SNAPSHOT_WAITS,
        Phase::Starting
        | Phase::Uninitialized { .. }
        | Phase::Sealed { .. }
        | Phase::Removed { .. } => false,
    };
    while Instant::now() < until && !is_served() && !shared.stop.is_cancelled() {
        tokio::time::sleep(LOOK).await;
    }
}
