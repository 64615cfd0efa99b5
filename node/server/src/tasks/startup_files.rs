//! Writes `node.json` and `seal.json` anew from memory. They have no checksums, and only the next start would read them.

use std::path::Path;

use strongroom_base::errors::chain;
use strongroom_raft::Identity;

use crate::{
    handles::{KeyStore, Serving},
    keys::bundle::SealBundle,
};

/// Only for the task that records the feature level, which is the other writer of `node.json`.
pub(super) async fn rewrite(
    dir: &Path,
    identity: &Identity,
    key_store: &KeyStore,
    serving: &Serving,
) -> Result<(), String> {
    // Whoever else writes `seal.json` holds the turn, or runs while the node does not serve.
    let turn = key_store.turn.try_lock();
    let bundle = (turn.is_ok() && serving.served().is_some()).then(|| key_store.bundle.load_full());
    let (dir, identity, level) = (
        dir.to_owned(),
        identity.clone(),
        key_store.raft.recorded_level(),
    );
    let write = move || {
        identity
            .rewrite(&dir, level)
            .map_err(|error| chain(&error))?;
        let stored = SealBundle::load(&dir).ok().flatten();
        match bundle.filter(|bundle| stored.is_none_or(|stored| stored.index <= bundle.index)) {
            Some(bundle) => bundle.save(&dir).map_err(|error| chain(&error)),
            None => Ok(()),
        }
    };
    let written = tokio::task::spawn_blocking(write).await;
    written.map_err(|error| chain(&error))?
}
