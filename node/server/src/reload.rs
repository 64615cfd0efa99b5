//! On SIGHUP, rereads the configuration and applies its audit settings and `seal` stanzas.
//!
//! Whether the cluster then changes its seal key is decided in
//! [`seal_key`](super::rotation::seal_key), as after a restart.
//!
//! Invariants
//! - Either all stanzas are applied or none, and the log says which. If they are unchanged, no seal
//!   is touched.
//! - A reload cannot change whether the node is unsealed manually, with unseal keys or break-glass
//!   shares.
//! - A reload does not remove the only seals that can decrypt a stored value.

use std::sync::Arc;

use strongroom_base::{environment::Environment, errors::format_chain};
use strongroom_config::{self as config, LoadedConfig, SealStanzas, ServerConfigError};
use strongroom_seal::hsm::{self, HsmError};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    keys::seals::build_seals,
    process::hsm_helper,
    rotation::seal_removal::{self, SealRemovalError},
    shared::SharedNodeState,
    tasks::declared_audit,
};

/// Why the seals are unchanged.
#[derive(Debug, thiserror::Error)]
enum ReloadError {
    #[error("a change to or from a Shamir seal, or with break_glass, requires a restart")]
    ManualUnseal,
    #[error("the configuration specifies a different data directory, which requires a restart")]
    OtherDataDirectory,
    #[error("the configuration is invalid, so the audit settings are unchanged too")]
    Config(#[from] ServerConfigError),
    #[error(transparent)]
    Removal(#[from] SealRemovalError),
    #[error(transparent)]
    Seals(#[from] HsmError),
    #[error(transparent)]
    Thread(#[from] tokio::task::JoinError),
}

/// Reloads the seals on every SIGHUP. Runs for the lifetime of the node.
pub(super) async fn run(shared: Arc<SharedNodeState>) {
    if shared.config.paths.is_empty() {
        return;
    }
    let mut hangups = match signal(SignalKind::hangup()) {
        Ok(hangups) => hangups,
        Err(error) => return tracing::error!(%error, "SIGHUP will not reload the seals"),
    };
    while hangups.recv().await.is_some() {
        if let Err(error) = reload_seals(&shared).await {
            let reason = format_chain(&error);
            tracing::error!("reloading the seals failed, so they are unchanged: {reason}");
        }
    }
}

async fn reload_seals(shared: &SharedNodeState) -> Result<(), ReloadError> {
    let paths = shared.config.paths.clone();
    let loaded =
        tokio::task::spawn_blocking(move || config::load(&paths, &Environment::from_process()));
    let LoadedConfig { config, warnings } = loaded.await??;
    declared_audit::reload(&shared.audit, &config.audit).await;
    if config.plugins != shared.config.plugins {
        tracing::warn!(
            "the settings for plugins, or the files that are withheld from them, have changed; \
             that takes effect at the next restart"
        );
    }

    let before = shared.seals.borrow().clone();
    let after = config.seals();
    if before == after {
        tracing::info!("reloading the seals: nothing has changed");
        return Ok(());
    }

    let is_manual_unseal =
        |seals: &SealStanzas| seals.break_glass || seals.preferred.seal.needs_unseal_keys();
    if is_manual_unseal(&before) || is_manual_unseal(&after) {
        return Err(ReloadError::ManualUnseal);
    }
    // PIN guards are stored in the data directory, so another directory would have no record of
    // rejected PINs.
    if config.storage.path != shared.config.storage.path {
        return Err(ReloadError::OtherDataDirectory);
    }

    if let Some(unsealed) = shared.unsealed() {
        seal_removal::check(&unsealed.raft, &before, &after).await?;
    }

    let unchanged: Vec<_> = after
        .iter_named()
        .filter(|new| {
            before
                .iter_named()
                .any(|old| old.name == new.name && old.seal == new.seal)
        })
        .map(|new| new.name.as_str())
        .collect();
    let mut seals = build_seals(&after, &shared.config);
    // A new or changed HSM always gets a helper process. In this process its library may already be
    // logged in, and would accept any PIN.
    for named in &mut seals {
        if let hsm::Seal::Hsm(hsm) = &mut named.seal {
            hsm.helper.get_or_insert_with(|| {
                hsm_helper::command(&shared.config, hsm_helper::DEFAULT_MAX_MEMORY_BYTES)
            });
        }
    }

    shared.hsm.reload(seals, &unchanged).await?;
    shared.seals.send_replace(after);

    for warning in warnings {
        tracing::warn!("{warning}");
    }
    tracing::info!(enabled = ?shared.hsm.seals(), "reloading the seals: done");
    Ok(())
}
