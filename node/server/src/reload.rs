//! On SIGHUP, reads the configuration again and takes over its `seal` stanzas.
//!
//! What that means for the cluster is decided in [`seal_key`](super::rotation::seal_key), as after a restart.
//!
//! Invariants
//! - All stanzas are taken, or none; the log says which. If they are as before, no seal is touched.
//! - Whether operators unseal this node, by unseal keys or break-glass shares, stays as it was at the start.

use std::sync::Arc;

use strongroom_base::{environment::Environment, errors::chain};
use strongroom_config::{self as config, Loaded, Seals};
use strongroom_seal::hsm;
use tokio::signal::unix::{SignalKind, signal};

use crate::{keys::seals::seals, process::hsm_helper, shared::Shared};

/// Runs as long as the node.
pub(super) async fn run(shared: Arc<Shared>) {
    if shared.config.paths.is_empty() {
        return;
    }
    let mut hangups = match signal(SignalKind::hangup()) {
        Ok(hangups) => hangups,
        Err(error) => return tracing::error!(%error, "SIGHUP will not reload the seals"),
    };
    while hangups.recv().await.is_some() {
        if let Err(why) = reload(&shared).await {
            tracing::error!("reloading the seals failed, so they are unchanged: {why}");
        }
    }
}

async fn reload(shared: &Shared) -> Result<(), String> {
    let paths = shared.config.paths.clone();
    let loaded = tokio::task::spawn_blocking(move || config::load(&paths, &Environment::process()));
    let loaded = loaded.await.map_err(|error| chain(&error))?;
    let Loaded { config, warnings } = loaded.map_err(|error| chain(&error))?;
    let (before, after) = (shared.seals.borrow().clone(), config.seals());
    if before == after {
        tracing::info!("reloading the seals: nothing has changed");
        return Ok(());
    }
    let needs_operators = |seals: &Seals| seals.break_glass || seals.first.seal.is_opened_by_hand();
    if needs_operators(&before) || needs_operators(&after) {
        return Err(
            "a change to or from a Shamir seal, or with break_glass, requires a restart".to_owned(),
        );
    }
    // PIN guards are in the data directory: another one would know of no refused PIN.
    if config.storage.path != shared.config.storage.path {
        return Err(
            "the configuration specifies a different data directory, which requires a restart"
                .to_owned(),
        );
    }
    let unchanged: Vec<_> = after
        .named()
        .filter(|new| {
            before
                .named()
                .any(|old| old.name == new.name && old.seal == new.seal)
        })
        .map(|new| new.name.as_str())
        .collect();
    let mut seals = seals(&after, &shared.config);
    for named in &mut seals {
        if let hsm::Seal::Hsm(hsm) = &mut named.seal {
            hsm.helper.get_or_insert_with(|| {
                hsm_helper::command(&shared.config, hsm_helper::DEFAULT_MEMORY)
            });
        }
    }
    shared
        .hsm
        .reload(seals, &unchanged)
        .await
        .map_err(|error| chain(&error))?;
    shared.seals.send_replace(after);
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    tracing::info!(enabled = ?shared.hsm.seals(), "reloading the seals: done");
    Ok(())
}
