//! Periodically runs an *unseal trial*: a test of whether this node could auto-unseal after a
//! restart.
//!
//! A serving node rarely needs its HSM, so an outage can go unnoticed until the node restarts and
//! stays sealed. Every node with auto-unseal therefore has the HSM decrypt the cluster's wrapped
//! keys from time to time, as at startup, and reports the result. With multiple seals, each one is
//! tested.
//!
//! A seal that responds but does not decrypt the keys has *failed a proof*: the node stops
//! seal-wrapping values until a trial passes.
//!
//! The login is not covered: while a session stays open, the PIN is not tested again.
//! `sys/nodes/NODE/restart-check` tests more, on request.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use strongroom_base::{clock, errors::format_chain};
use strongroom_config::SealHealthCheck;
use strongroom_core::ports::{SealCheck, UnsealCheck};
use strongroom_raft::LogIndex;
use strongroom_seal::hsm::{Hsm, SealHealth};

use crate::{
    handles::{HostHandle, KeyStore, ServingHandle},
    keys::{
        bundle::SealBundle,
        trial::{UnsealTrialError, run_unseal_trial},
    },
    process::jittered,
};

/// The minimum time between two reinitializations of the HSM.
const REINITIALIZE_INTERVAL: Duration = Duration::from_secs(60);
/// The longest delay between two checks of whether a trial is due. A trial makes three HSM calls.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The result of the last trial. Its `why` fields hold the reason for a failure.
pub(crate) type LastUnsealTrial = ArcSwapOption<UnsealCheck>;

/// The last trial that produced a result.
#[derive(Clone, Copy)]
struct FinishedTrial {
    finished_at: Instant,
    /// Log index of the keys that were tested.
    index: LogIndex,
    /// Whether every seal was healthy.
    is_healthy: bool,
}

/// The time from a trial to the next one of the same keys. `is_suspect` is whether a seal shows a
/// fault now.
fn trial_interval(check: SealHealthCheck, was_healthy: bool, is_suspect: bool) -> Duration {
    match (was_healthy, is_suspect) {
        (true, false) => check.interval,
        (true, true) => Duration::ZERO,
        // The loop's own delay is part of the interval.
        (false, _) => check.unhealthy_interval.saturating_sub(RETRY_INTERVAL),
    }
}

/// Opens the keys of unavailable seals as soon as they are available again. Never returns.
pub(crate) async fn reopen_unavailable_seals(hsm: Hsm) {
    loop {
        tokio::time::sleep(jittered(RETRY_INTERVAL)).await;
        hsm.open_missing_parts().await;
    }
}

/// Runs the trials and stores each result in `last_trial`. Never returns.
pub(crate) async fn run(
    host: Arc<HostHandle>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
    last_trial: Arc<LastUnsealTrial>,
) {
    // A node that operators unseal manually can never auto-unseal.
    if host.config.seal.needs_unseal_keys() || host.config.break_glass {
        return std::future::pending().await;
    }

    let mut last_finished: Option<FinishedTrial> = None;
    let mut last_reinitialized: Option<Instant> = None;
    loop {
        let check = host.seals.borrow().health_check;
        let delay = RETRY_INTERVAL
            .min(check.interval)
            .min(check.unhealthy_interval);
        tokio::time::sleep(jittered(delay)).await;
        let bundle = key_store.bundle.load_full();
        // A restore or a rotation has replaced the keys.
        let keys_changed =
            || serving.active_core().is_none() || key_store.bundle.load().index != bundle.index;
        let is_suspect = !host.hsm.unavailable_seals(&bundle.config).is_empty()
            || !host.hsm.encryption_failures(&bundle.config).is_empty()
            || key_store.seal_health() != SealHealth::Ok;
        let is_recent = last_finished.is_some_and(|trial| {
            trial.index == bundle.index
                && trial.finished_at.elapsed() < trial_interval(check, trial.is_healthy, is_suspect)
        });
        // A failed proof blocks seal wrap until a trial passes, so no setting delays that trial.
        if keys_changed() || (is_recent && key_store.seal_proof_failure().is_none()) {
            continue;
        }

        let previous = last_trial.load_full();
        let outcome =
            tokio::time::timeout(check.timeout, run_unseal_trial(&host.hsm, &bundle)).await;
        let outcome = outcome.unwrap_or_else(|_| {
            let reason = "the seal did not respond within health_check_timeout";
            Err(UnsealTrialError::Inconclusive(reason.to_owned()))
        });
        let reason = outcome.as_ref().err().map(ToString::to_string);
        let trial = try_each_seal(&host.hsm, &bundle, reason, previous.as_deref()).await;
        if keys_changed() {
            continue;
        }

        log_changes(&trial, previous.is_none());
        let is_healthy = trial.why.is_none() && trial.seals.iter().all(|seal| seal.why.is_none());
        last_finished = Some(FinishedTrial {
            is_healthy,
            finished_at: Instant::now(),
            index: bundle.index,
        });
        last_trial.store(Some(Arc::new(trial)));
        match outcome {
            Ok(()) => host.hsm.set_failed_unseal_trial(&bundle.config, None),
            Err(UnsealTrialError::Inconclusive(_)) => {}
            Err(UnsealTrialError::FailedProof(reason)) => {
                host.hsm
                    .set_failed_unseal_trial(&bundle.config, Some(reason));
            }
        }

        // After a failed proof, reinitialize the HSM, but rarely, because each time costs a login.
        // Skip that while the HSM is disconnected: `seal` is then already reconnecting.
        let is_connected = host.hsm.health_for(Some(&bundle.config)) == SealHealth::Ok;
        let is_due =
            last_reinitialized.is_none_or(|instant| instant.elapsed() >= REINITIALIZE_INTERVAL);
        if is_connected && is_due && key_store.seal_proof_failure().is_some() {
            last_reinitialized = Some(Instant::now());
            host.hsm.reinitialize().await;
        }
    }
}

/// Builds the result of a trial that failed for `reason`, or passed. With several seals, also tests
/// each one. A seal that does not encrypt is listed even if it is the only one.
async fn try_each_seal(
    hsm: &Hsm,
    bundle: &SealBundle,
    reason: Option<String>,
    previous: Option<&UnsealCheck>,
) -> UnsealCheck {
    let mut results = if bundle.config.active_parts().count() > 1 {
        hsm.prove_each_seal(&bundle.config).await
    } else {
        Vec::new()
    };
    for (name, error) in hsm.encryption_failures(&bundle.config) {
        match results.iter_mut().find(|(other, _)| *other == name) {
            Some((_, outcome)) => *outcome = Err(error),
            None => results.push((name, Err(error))),
        }
    }

    let now_ms = clock::now_ms();
    let seals = results.into_iter().map(|(name, outcome)| {
        let mut previous_seals = previous.into_iter().flat_map(|previous| &previous.seals);
        let unchanged =
            previous_seals.find(|seal| seal.name == name && seal.why.is_none() == outcome.is_ok());
        SealCheck {
            name: name.to_owned(),
            why: outcome.err().map(|error| format_chain(&error)),
            since_ms: unchanged.map_or(now_ms, |unchanged| unchanged.since_ms),
        }
    });

    let unchanged = previous.filter(|previous| previous.why.is_none() == reason.is_none());
    UnsealCheck {
        why: reason,
        since_ms: unchanged.map_or(now_ms, |unchanged| unchanged.since_ms),
        tried_ms: now_ms,
        seals: seals.collect(),
    }
}

/// Logs each result that differs from the previous trial's: such a result has held (`since_ms`)
/// only since this trial (`tried_ms`).
fn log_changes(trial: &UnsealCheck, is_first: bool) {
    if trial.since_ms == trial.tried_ms {
        match &trial.why {
            Some(reason) => tracing::error!(
                "the HSM cannot decrypt the keys: this node is serving requests, but would stay \
                 sealed after a restart: {reason}"
            ),
            None if is_first => {}
            None => tracing::info!("this node can auto-unseal again"),
        }
    }
    for seal in trial
        .seals
        .iter()
        .filter(|seal| seal.since_ms == trial.tried_ms)
    {
        match &seal.why {
            Some(reason) => tracing::warn!(seal = seal.name, "a seal is unavailable: {reason}"),
            None => tracing::info!(seal = seal.name, "a seal is available"),
        }
    }
}
