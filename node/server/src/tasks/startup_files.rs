//! Rewrites `node.json` (identity and feature level) and `seal.json` (the *bundle* of wrapped keys
//! and seal configuration) from memory. They have no checksums, so corruption would go unnoticed
//! until the next startup.

use std::path::Path;

use strongroom_raft::{IdentityError, RaftIdentity};

use crate::{
    handles::{KeyStore, ServingHandle},
    keys::bundle::{BundleError, SealBundle},
};

/// Why `node.json` or `seal.json` could not be written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartupFileError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Bundle(#[from] BundleError),
    #[error(transparent)]
    Thread(#[from] tokio::task::JoinError),
}

/// Rewrites both files. Only the task that records the feature level may call this, because it is
/// the other writer of `node.json`.
pub(super) async fn rewrite(
    dir: &Path,
    identity: &RaftIdentity,
    key_store: &KeyStore,
    serving: &ServingHandle,
) -> Result<(), StartupFileError> {
    // Every other writer of `seal.json` holds `update_lock`, or runs while the node does not serve.
    let guard = key_store.update_lock.try_lock();
    let bundle = if guard.is_ok() && serving.active_core().is_some() {
        Some(key_store.bundle.load_full())
    } else {
        None
    };

    let dir = dir.to_owned();
    let identity = identity.clone();
    let level = key_store.raft.recorded_level();
    let write = move || {
        identity.rewrite(&dir, level)?;
        let stored = SealBundle::load_file(&dir).ok().flatten();
        match bundle.filter(|bundle| stored.is_none_or(|stored| stored.index <= bundle.index)) {
            Some(bundle) => Ok(bundle.save(&dir)?),
            None => Ok(()),
        }
    };
    tokio::task::spawn_blocking(write).await?
}
