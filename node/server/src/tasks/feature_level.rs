//! Follows the cluster's feature level: records it in the data directory, then lets the API use it.
//!
//! Needs no HSM, so a node whose HSM is unavailable records the level too, which keeps an older
//! binary from starting on its data.
//!
//! Invariants
//! - This node writes nothing in the formats of a level that is not recorded in its data directory.
//! - A node that encounters a level that it does not support exits.

use std::{path::Path, time::Duration};

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::errors::format_chain;
use strongroom_kit::feature::{MAX_LEVEL, MIN_LEVEL};
use strongroom_raft::next_tick;
use strongroom_seal::{
    barrier::core_key,
    config::{SealConfig, SealConfigError},
};

use super::startup_files::{self, StartupFileError};
use crate::{
    failure_log::FailureLog,
    handles::{KeyStore, ServingHandle},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

// These crates do not depend on each other, so each declares the levels that it supports. They must
// agree.
const _: () = {
    let raft = strongroom_raft::FEATURE_LEVELS;
    let seal = strongroom_seal::config::FEATURE_LEVELS;
    assert!(*raft.start() == MIN_LEVEL && *raft.end() == MAX_LEVEL);
    assert!(*seal.start() == MIN_LEVEL && *seal.end() == MAX_LEVEL);
};

/// Identifies one version of the stored seal configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ConfigVersion {
    restores: u64,
    index: u64,
}

/// Records `level` in the data directory `dir`. Returns the recorded level, which may be higher.
pub(crate) async fn record(dir: &Path, level: u32) -> Result<u32, StartupFileError> {
    let dir = dir.to_owned();
    let write = move || strongroom_raft::record_feature_level(&dir, level);
    Ok(tokio::task::spawn_blocking(write).await??)
}

/// Polls the feature level in the state. Returns only when the node must exit, with the reason.
pub(crate) async fn record_changes(
    dir: &Path,
    identity: &strongroom_raft::RaftIdentity,
    key_store: &KeyStore,
    serving: &ServingHandle,
) -> SealConfigError {
    let key = core_key(SEAL_CONFIG);
    // The version of the seal configuration that `level` was read from.
    let mut last_seen: Option<ConfigVersion> = None;
    let mut level = MIN_LEVEL;
    let mut failure_log = FailureLog::default();
    let mut scrubs = 0;
    loop {
        // After each scrub (Raft's periodic verification of the stored data), rewrite `node.json`
        // and `seal.json`, which have no checksums.
        let previous_scrubs =
            std::mem::replace(&mut scrubs, key_store.raft.integrity_stats().scrubs);
        if previous_scrubs != scrubs
            && let Err(error) = startup_files::rewrite(dir, identity, key_store, serving).await
        {
            tracing::warn!(
                error = %format_chain(&error),
                "node.json and seal.json were not rewritten after the scrub"
            );
        }

        let restores = key_store.raft.state().restores();
        // A failed read means a restore or a shutdown; storage failures are reported by Raft.
        if let Ok(Some((index, json))) = key_store.raft.get_at(restores, &key).await
            && last_seen != Some(ConfigVersion { restores, index })
        {
            match SealConfig::from_json(&json) {
                Ok(config) => {
                    last_seen = Some(ConfigVersion { restores, index });
                    level = config.level();
                }
                Err(error @ (SealConfigError::Level { .. } | SealConfigError::Format { .. })) => {
                    return error;
                }
                // `tasks::keyring` reports these errors.
                Err(SealConfigError::Parse(_) | SealConfigError::Content(_)) => {}
            }
        }

        let recorded_level = key_store.raft.recorded_level();
        let recorded = if level > recorded_level {
            record(dir, level).await
        } else {
            Ok(recorded_level)
        };
        match recorded {
            Ok(recorded) => {
                if let Some(active_core) = serving.current.load_full()
                    && last_seen.is_some_and(|seen| seen.restores == active_core.restores)
                {
                    active_core.core.storage().raise_feature_level(level);
                }
                key_store.raft.set_recorded_level(recorded);
                failure_log.clear();
            }
            Err(error) => {
                let error = format_chain(&error);
                if failure_log.should_report(&error) {
                    tracing::error!(%error, level, "recording the feature level failed; retrying");
                }
            }
        }
        next_tick(POLL_INTERVAL).await;
    }
}
