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
use strongroom_base::{clock, errors::chain};
use strongroom_core::ports::{SealTrial, UnsealTrial};
use strongroom_seal::hsm::{Health, Hsm};

use crate::{
    handles::{Host, KeyStore, Serving},
    keys::{
        bundle::SealBundle,
        trial::{Obstacle, try_keys},
    },
    process::jittered,
};

/// Between two trials while all is well: three calls of the HSM.
const CALM: Duration = Duration::from_secs(60);
/// The same at first, and after one that has failed.
const SOON: Duration = Duration::from_secs(5);

/// The result of the last trial.
pub(crate) type LastTrial = ArcSwapOption<UnsealTrial>;

/// Opens the keys of seals that were away, as soon as they are back. Never returns.
pub(crate) async fn mend(hsm: Hsm) {
    loop {
        tokio::time::sleep(jittered(SOON)).await;
        hsm.mend().await;
    }
}

/// Tries again and again. Never returns.
pub(crate) async fn run(
    host: Arc<Host>,
    key_store: Arc<KeyStore>,
    serving: Arc<Serving>,
    last_trial: Arc<LastTrial>,
) {
    // Where operators unseal the nodes, none could do it by itself.
    if host.config.seal.is_opened_by_hand() || host.config.break_glass {
        return std::future::pending().await;
    }
    // When all was well last, and with the keys of which log index.
    let mut well: Option<(Instant, u64)> = None;
    let mut reinitialized: Option<Instant> = None;
    loop {
        tokio::time::sleep(jittered(SOON)).await;
        let bundle = key_store.bundle.load_full();
        let is_calm = well.is_some_and(|(at, index)| at.elapsed() < CALM && index == bundle.index);
        // A restore or a rotation has replaced the keys.
        let is_disturbed =
            || serving.served().is_none() || key_store.bundle.load().index != bundle.index;
        let is_suspect =
            !host.hsm.seals_away(&bundle.config).is_empty() || key_store.failed_proof().is_some();
        if is_disturbed() || (is_calm && !is_suspect) {
            continue;
        }
        let known = last_trial.load_full();
        let outcome = try_keys(&host.hsm, &bundle).await;
        let why = outcome.as_ref().err().map(ToString::to_string);
        let tried = try_all(&host.hsm, &bundle, why, known.as_deref()).await;
        if is_disturbed() {
            continue;
        }
        tell(&tried, known.is_none());
        let is_well = tried.why.is_none() && tried.seals.iter().all(|seal| seal.why.is_none());
        well = is_well.then(|| (Instant::now(), bundle.index));
        last_trial.store(Some(Arc::new(tried)));
        match outcome {
            Ok(()) => host.hsm.set_failed_trial(&bundle.config, None),
            Err(Obstacle::Inconclusive(_)) => {}
            Err(Obstacle::FailedProof(why)) => {
                host.hsm.set_failed_trial(&bundle.config, Some(why));
            }
        }
        // A connection that the HSM's supervisor has given up is being remade already. Each time costs a login.
        let is_connected = host.hsm.health_for(Some(&bundle.config)) == Health::Ok;
        let is_due = reinitialized.is_none_or(|at| at.elapsed() >= CALM);
        if is_connected && is_due && key_store.failed_proof().is_some() {
            reinitialized = Some(Instant::now());
            host.hsm.reinitialize().await;
        }
    }
}

async fn try_all(
    hsm: &Hsm,
    bundle: &SealBundle,
    why: Option<String>,
    known: Option<&UnsealTrial>,
) -> UnsealTrial {
    let each = if bundle.config.active_parts().count() > 1 {
        hsm.try_seals(&bundle.config).await
    } else {
        Vec::new()
    };
    let now_ms = clock::now_ms();
    let seals = each.into_iter().map(|(name, outcome)| {
        let mut before = known.into_iter().flat_map(|known| &known.seals);
        let same = before.find(|seal| seal.name == name && seal.why.is_none() == outcome.is_ok());
        SealTrial {
            name: name.to_owned(),
            why: outcome.err().map(|error| chain(&error)),
            since_ms: same.map_or(now_ms, |same| same.since_ms),
        }
    });
    let same = known.filter(|known| known.why.is_none() == why.is_none());
    UnsealTrial {
        why,
        since_ms: same.map_or(now_ms, |same| same.since_ms),
        tried_ms: now_ms,
        seals: seals.collect(),
    }
}

/// Logs what has changed.
fn tell(tried: &UnsealTrial, is_first: bool) {
    if tried.since_ms == tried.tried_ms {
        match &tried.why {
            Some(why) => tracing::error!(
                "the HSM cannot decrypt the keys: this node is serving requests, but would stay sealed after a restart: {why}"
            ),
            None if is_first => {}
            None => tracing::info!("this node can auto-unseal again"),
        }
    }
    for seal in tried
        .seals
        .iter()
        .filter(|seal| seal.since_ms == tried.tried_ms)
    {
        match &seal.why {
            Some(why) => tracing::warn!(seal = seal.name, "a seal is unavailable: {why}"),
            None => tracing::info!(seal = seal.name, "a seal is available"),
        }
    }
}
