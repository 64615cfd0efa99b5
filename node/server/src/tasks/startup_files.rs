//! Rewrites `node.json` and `seal.json` from memory. They have no checksums, so corruption would go unnoticed until the next startup.

use std::path::Path;

use strongroom_base::errors::format_chain;
use strongroom_raft::RaftIdentity;

use crate::{
    handles::{KeyStore, ServingHandle},
    keys::bundle::SealBundle,
};

/// Rewrites both files. Only the task that records the feature level may call this, because it is the other writer of `node.json`.
pub(super) async fn rewrite(
    dir: &Path,
    identity: &RaftIdentity,
    key_store: &KeyStore,
    serving: &ServingHandle,
) -> Result<(), String> {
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
        identity
            .rewrite(&dir, level)
            .map_err(|error| format_chain(&error))?;
        let stored = SealBundle::load(&dir).ok().flatten();
        match bundle.filter(|bundle| stored.is_none_or(|stored| stored.index <= bundle.index)) {
            Some(bundle) => bundle.save(&dir).map_err(|error| format_chain(&error)),
            None => Ok(()),
        }
    };
    let written = tokio::task::spawn_blocking(write).await;
    written.map_err(|error| format_chain(&error))?
}
