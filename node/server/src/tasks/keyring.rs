//! Watches the keyring in the state, so that this node uses the newest keys.
//!
//! `keyring_at` and `since` are the log indexes at which a keyring was written.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use strongroom_base::errors::format_chain;
use strongroom_raft::{StateError, fail_point, next_tick};
use tokio::sync::Notify;

use crate::{
    failure_log::FailureLog,
    handles::{HostHandle, KeyStore, ServingHandle},
    keys::{
        NodeKeys,
        bundle::{BundleError, OpenKeyringError, SealBundle},
    },
    net::cluster_tls::ClusterTlsError,
};

/// How often the state is polled for new keys; [`NodeKeys::refresh_requested`] ends the wait early.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Why this node cannot switch to the keys in the state. It reports that in `sys/seal-status`, and
/// retries.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadKeysError {
    #[error(transparent)]
    Read(#[from] BundleError),
    #[error("the restored data contains no keys")]
    Missing,
    #[error(transparent)]
    Decrypt(#[from] OpenKeyringError),
    #[error(transparent)]
    ClusterCas(#[from] ClusterTlsError),
}

/// Loads the seal bundle and the keyring from the state whenever they change. Never returns: the
/// caller drops it when a restore replaces the data.
pub(crate) async fn reload_on_change(
    host: &HostHandle,
    key_store: &KeyStore,
    serving: &ServingHandle,
    seal_key_wakeup: &Notify,
    keys: &NodeKeys,
) {
    let mut failure_log = FailureLog::default();
    loop {
        tokio::select! {
            () = keys.refresh_requested.notified() => {}
            () = next_tick(POLL_INTERVAL) => {}
        }

        let Err(error) = load_newer_keys(host, key_store, seal_key_wakeup, keys).await else {
            if failure_log.clear() {
                serving.unavailable_reason.store(None);
                key_store.keys_are_stale.store(false, Ordering::Relaxed);
                tracing::info!("decrypted the newest keys");
            }
            continue;
        };

        key_store.keys_are_stale.store(true, Ordering::Relaxed);
        let reason = describe_failure(&error);
        if failure_log.should_report(&reason) {
            tracing::error!("{reason}");
            serving.unavailable_reason.store(Some(Arc::new(reason)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe_failure(error: &LoadKeysError) -> String {
    let cause = format_chain(error);
    // If storage cannot be read, it is unknown whether there are new keys.
    if matches!(error, LoadKeysError::Read(BundleError::State(_))) {
        return cause;
    }
    format!("the cluster's keys were rotated; decrypting the new keys: {cause}")
}

/// Switches to the keys in the state if they are newer than those in use.
async fn load_newer_keys(
    host: &HostHandle,
    key_store: &KeyStore,
    seal_key_wakeup: &Notify,
    keys: &NodeKeys,
) -> Result<(), LoadKeysError> {
    let _guard = key_store.update_lock.lock().await;
    let current = key_store.bundle.load_full();
    let stored = match SealBundle::from_state(&key_store.raft.state()) {
        // The node is stopping.
        Err(BundleError::State(StateError::Closed)) => return Ok(()),
        stored => stored?,
    };
    let is_newer = |stored: &SealBundle| {
        stored.restores == current.restores
            && (stored.index > current.index || stored.keyring_at.0 > keys.in_use().since)
    };
    let Some(newer) = stored.filter(is_newer) else {
        return Ok(());
    };

    let keyring = newer.open(&host.hsm).await?;
    if newer.config != current.config {
        // The cached data keys were wrapped with another seal key.
        keys.seal_wrapper.clear().await;
    }
    key_store.tls_identity.reload_trusted_cas(&keyring)?;

    let term = keyring.active_term();
    keys.replace(keyring, &newer);
    fail_point("keys-opened");
    if let Err(error) = newer.save(&host.config.storage.path) {
        // Not fatal: the next startup finds the newer copy in the state.
        tracing::error!(
            error = %format_chain(&error),
            "the new seal data could not be written to disk"
        );
    }
    key_store.bundle.store(Arc::new(newer));
    seal_key_wakeup.notify_one();
    tracing::info!(term, "this node switched to the new keys");
    Ok(())
}
