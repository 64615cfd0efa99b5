//! Whether this node could unseal itself again now, if it had to.
//!
//! A node that serves needs its HSM for little, so an outage can go unnoticed until the node is started anew and stays sealed. So
//! every node has the HSM open the cluster's wrapped keys from time to time, as at a start, and says how that went. Of several seals each is tried.
//!
//! Not covered: the login. While a session holds, the PIN is not tried again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_api::ports::{SealTrial, UnsealTrial};

use crate::{
    clock,
    server::{
        keys::bundle::SealBundle,
        process::{chain, jittered},
        shared::{Running, Shared},
    },
};

/// Between two trials while all is well: three calls of the HSM.
const CALM: Duration = Duration::from_secs(60);
/// The same at first, and after one that has failed.
const SOON: Duration = Duration::from_secs(5);

/// Opens the keys of seals that were away, as soon as they are back. Never returns.
pub(crate) async fn mend(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(jittered(SOON)).await;
        shared.hsm.mend().await;
    }
}

/// Tries again and again. Never returns.
pub(crate) async fn run(shared: Arc<Shared>, running: Arc<Running>) {
    // Where operators unseal the nodes, none could do it by itself.
    if shared.config.seal.is_opened_by_hand() || shared.config.break_glass {
        return std::future::pending().await;
    }
    // When all was well last, and with the keys of which log index.
    let mut well: Option<(Instant, u64)> = None;
    loop {
        tokio::time::sleep(jittered(SOON)).await;
        let bundle = running.bundle.load_full();
        let is_calm = well.is_some_and(|(at, index)| at.elapsed() < CALM && index == bundle.index);
        // A restore or a rotation has replaced the keys.
        let is_disturbed =
            || running.served().is_none() || running.bundle.load().index != bundle.index;
        if is_disturbed() || (is_calm && shared.hsm.seals_away(&bundle.config).is_empty()) {
            continue;
        }
        let known = running.unseal_trial.load_full();
        let tried = try_all(&shared, &bundle, known.as_deref()).await;
        if is_disturbed() {
            continue;
        }
        tell(&tried, known.is_none());
        let is_well = tried.why.is_none() && tried.seals.iter().all(|seal| seal.why.is_none());
        well = is_well.then(|| (Instant::now(), bundle.index));
        running.unseal_trial.store(Some(Arc::new(tried)));
    }
}

/// Why this node could not unseal itself now; `None`: it could.
pub(crate) async fn obstacle(shared: &Shared, bundle: &SealBundle) -> Option<String> {
    if shared.hsm.has_break_glass_key(&bundle.config) {
        return Some("break_glass is set".to_owned());
    }
    if let Err(error) = shared.hsm.try_any_seal(&bundle.config).await {
        return Some(chain(&error));
    }
    bundle
        .try_open(&shared.hsm)
        .await
        .err()
        .map(|error| chain(&error))
}

async fn try_all(shared: &Shared, bundle: &SealBundle, known: Option<&UnsealTrial>) -> UnsealTrial {
    let why = obstacle(shared, bundle).await;
    let each = if bundle.config.active_parts().count() > 1 {
        shared.hsm.try_seals(&bundle.config).await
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
