//! Writes `node.json` and `seal.json` anew from memory. They have no checksums, and only the next start would read them.

use std::path::Path;

use strongroom_base::errors::format_chain;
use strongroom_raft::RaftIdentity;

use crate::{
    handles::{KeyStore, ServingHandle},
    keys::bundle::SealBundle,
};

/// Only for the task that records the feature level, which is the other writer of `node.json`.
pub(super) async fn rewrite(
    dir: &Path,
    identity: &RaftIdentity,
    key_store: &KeyStore,
    serving: &ServingHandle,
) -> Result<(), String> {
    // Whoever else writes `seal.json` holds the turn, or runs while the node does not serve.
    let guard = key_store.update_lock.try_lock();
    let bundle =
        (guard.is_ok() && serving.active_core().is_some()).then(|| key_store.bundle.load_full());
    let (dir, identity, level) = (
        dir.to_owned(),
        identity.clone(),
        key_store.raft.recorded_level(),
    );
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
