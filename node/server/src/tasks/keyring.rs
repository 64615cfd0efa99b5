//! Follows the keyring in the state, so that this node works by the newest keys.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use strongroom_base::errors::chain;
use strongroom_raft::{StateError, fail_point};
use tokio::sync::Notify;

use crate::{
    handles::{Host, KeyStore, Serving},
    keys::{
        Keys,
        bundle::{BundleError, SealBundle},
    },
};

/// How often the state is polled for new keys; `Keys::wanted` ends the wait early.
const POLL: Duration = Duration::from_millis(250);

/// Follows the keys in the state until a restore replaces all data. Never returns.
pub(crate) async fn follow(
    host: &Host,
    key_store: &KeyStore,
    serving: &Serving,
    seal_key_wanted: &Notify,
    keys: &Keys,
) {
    // Why the newest keys do not open.
    let mut trouble: Option<String> = None;
    loop {
        tokio::select! {
            () = keys.wanted.notified() => {}
            () = tokio::time::sleep(POLL) => {}
        }
        let Err(why) = learn(host, key_store, seal_key_wanted, keys).await else {
            if trouble.take().is_some() {
                serving.trouble.store(None);
                key_store.are_old.store(false, Ordering::Relaxed);
                tracing::info!("decrypted the newest keys");
            }
            continue;
        };
        key_store.are_old.store(true, Ordering::Relaxed);
        if trouble.as_ref() != Some(&why) {
            tracing::error!("{why}");
            serving.trouble.store(Some(Arc::new(why.clone())));
            trouble = Some(why);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Takes over what is newer in the state than the keys in use.
async fn learn(
    host: &Host,
    key_store: &KeyStore,
    seal_key_wanted: &Notify,
    keys: &Keys,
) -> Result<(), String> {
    let failed =
        |why: String| format!("the cluster's keys were rotated; decrypting the new keys: {why}");
    let _turn = key_store.turn.lock().await;
    let known = key_store.bundle.load_full();
    let stored = match SealBundle::from_state(&key_store.raft.state()) {
        // The node stops.
        Err(BundleError::State(StateError::Closed)) => return Ok(()),
        Err(error @ BundleError::State(_)) => return Err(chain(&error)),
        stored => stored.map_err(|error| failed(chain(&error)))?,
    };
    let is_newer = |stored: &SealBundle| {
        stored.restores == known.restores
            && (stored.index > known.index || stored.keyring_at > keys.in_use().since)
    };
    let Some(newer) = stored.filter(is_newer) else {
        return Ok(());
    };
    let keyring = newer.open(&host.hsm).await;
    let keyring = keyring.map_err(|error| failed(chain(&error)))?;
    if newer.config != known.config {
        // Whatever was wrapped before was wrapped by another key.
        keys.wrapper.clear().await;
    }
    key_store
        .identity
        .renew(&keyring)
        .map_err(|error| failed(chain(&error)))?;
    let term = keyring.active_term();
    keys.replace(keyring, &newer);
    fail_point("keys-opened");
    if let Err(error) = newer.save(&host.config.storage.path) {
        // The copy in the state is newer, so that the next start does without.
        tracing::error!(error = %chain(&error), "the new seal data could not be written to disk");
    }
    key_store.bundle.store(Arc::new(newer));
    seal_key_wanted.notify_one();
    tracing::info!(term, "this node switched to the new keys");
    Ok(())
}
