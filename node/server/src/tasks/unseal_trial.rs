//! Whether this node could unseal itself again now, if it had to.
//!
//! A node that serves needs its HSM for little, so an outage can go unnoticed until the node is started anew and stays sealed. So
//! every node has the HSM open the cluster's wrapped keys from time to time, as at a start, and says how that went. Of several seals each is tried.
//!
//! A seal that responds and does not decrypt the keys has failed a proof: the node stops wrapping values until a trial passes.
//!
//! Not covered: the login. While a session holds, the PIN is not tried again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::ports::{SealCheck, UnsealCheck};
use strongroom_seal::hsm::{Hsm, SealHealth};

use crate::{
    handles::{HostHandle, KeyStore, ServingHandle},
    keys::{
        bundle::SealBundle,
        trial::{UnsealTrialError, try_unseal},
    },
    process::jittered,
};

/// Between two trials while all is well: three calls of the HSM.
const HEALTHY_TRIAL_INTERVAL: Duration = Duration::from_secs(60);
/// The same at first, and after one that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The result of the last trial.
pub(crate) type LastUnsealTrial = ArcSwapOption<UnsealCheck>;

/// Opens the keys of seals that were away, as soon as they are back. Never returns.
pub(crate) async fn recover_seals(hsm: Hsm) {
    loop {
        tokio::time::sleep(jittered(RETRY_INTERVAL)).await;
        hsm.open_missing_parts().await;
    }
}

/// Tries again and again. Never returns.
pub(crate) async fn run(
    host: Arc<HostHandle>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
    last_trial: Arc<LastUnsealTrial>,
) {
    // Where operators unseal the nodes, none could do it by itself.
    if host.config.seal.needs_unseal_keys() || host.config.break_glass {
        return std::future::pending().await;
    }
    // When all was well last, and with the keys of which log index.
    let mut last_healthy: Option<(Instant, u64)> = None;
    let mut last_reinitialized: Option<Instant> = None;
    loop {
        tokio::time::sleep(jittered(RETRY_INTERVAL)).await;
        let bundle = key_store.bundle.load_full();
        let is_recently_healthy = last_healthy.is_some_and(|(instant, index)| {
            instant.elapsed() < HEALTHY_TRIAL_INTERVAL && index == bundle.index
        });
        // A restore or a rotation has replaced the keys.
        let keys_changed =
            || serving.active_core().is_none() || key_store.bundle.load().index != bundle.index;
        let is_suspect = !host.hsm.unavailable_seals(&bundle.config).is_empty()
            || key_store.proof_failure().is_some();
        if keys_changed() || (is_recently_healthy && !is_suspect) {
            continue;
        }
        let previous = last_trial.load_full();
        let outcome = try_unseal(&host.hsm, &bundle).await;
        let reason = outcome.as_ref().err().map(ToString::to_string);
        let trial = try_each_seal(&host.hsm, &bundle, reason, previous.as_deref()).await;
        if keys_changed() {
            continue;
        }
        log_changes(&trial, previous.is_none());
        let is_healthy = trial.why.is_none() && trial.seals.iter().all(|seal| seal.why.is_none());
        last_healthy = is_healthy.then(|| (Instant::now(), bundle.index));
        last_trial.store(Some(Arc::new(trial)));
        match outcome {
            Ok(()) => host.hsm.set_failed_trial(&bundle.config, None),
            Err(UnsealTrialError::Inconclusive(_)) => {}
            Err(UnsealTrialError::FailedProof(reason)) => {
                host.hsm.set_failed_trial(&bundle.config, Some(reason));
            }
        }
        // A connection that the HSM's supervisor has given up is being remade already. Each time costs a login.
        let is_connected = host.hsm.health_for(Some(&bundle.config)) == SealHealth::Ok;
        let is_due =
            last_reinitialized.is_none_or(|instant| instant.elapsed() >= HEALTHY_TRIAL_INTERVAL);
        if is_connected && is_due && key_store.proof_failure().is_some() {
            last_reinitialized = Some(Instant::now());
            host.hsm.reinitialize().await;
        }
    }
}

async fn try_each_seal(
    hsm: &Hsm,
    bundle: &SealBundle,
    reason: Option<String>,
    previous: Option<&UnsealCheck>,
) -> UnsealCheck {
    let results = if bundle.config.active_parts().count() > 1 {
        hsm.try_seals(&bundle.config).await
    } else {
        Vec::new()
    };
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

/// Logs what has changed.
fn log_changes(trial: &UnsealCheck, is_first: bool) {
    if trial.since_ms == trial.tried_ms {
        match &trial.why {
            Some(reason) => tracing::error!(
                "the HSM cannot decrypt the keys: this node is serving requests, but would stay sealed after a restart: {reason}"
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
