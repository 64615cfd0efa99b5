//! Snapshots that clients save, and the record of the seal keys that they need.
//!
//! Invariants
//! - The record is replicated, and a restore carries it over, because the files outlive both the
//!   nodes and the data.
//! - A snapshot is recorded after it was taken, so its own record lacks it. A restore adds it.
//! - A snapshot is served even if it cannot be recorded, as without a quorum.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    layers::{LayerRule, decrypt_row, encrypt_row},
    ports::{BodyStream, SnapshotError},
    restore_plan::SnapshotSource,
    rewrap,
    storage::{Layer, Storage, StorageError},
};
use strongroom_kit::{Feature, time};
use strongroom_seal::{config::SealConfig, physical::PhysicalKeyName};

use super::{record, save::Snapshot, state::Snapshots};
use crate::cluster::candidate::RestoreCandidate;

const RECORD_PATH: &str = "sys/seal-keys/manual-snapshots";
/// Beyond this number, the oldest keys are dropped from the record.
const MAX_KEYS: usize = 256;
/// How long the record may delay a snapshot.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// The snapshots that clients have saved while one key was in use.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ManualSnapshotCount {
    pub(crate) key: PhysicalKeyName,
    pub(crate) count: u64,
    pub(crate) last_ms: u64,
}

pub(crate) async fn counts(storage: &Storage) -> Result<Vec<ManualSnapshotCount>, StorageError> {
    Ok(record::load(storage, RECORD_PATH)
        .await?
        .unwrap_or_default())
}

/// Takes a snapshot for a client, and records it.
pub(crate) async fn save(snapshots: &Snapshots) -> Result<BodyStream, SnapshotError> {
    let bundle = snapshots.key_store.bundle.load_full();
    let is_recorded = bundle.config.level() >= Feature::SealKeyUsage.level();
    let (Some(core), true) = (snapshots.serving.core(), is_recorded) else {
        return Ok(Snapshot::take(snapshots).await?.stream());
    };
    // Read first, because a rewrap may end while the snapshot is taken.
    let keys = keys_in_use(core.storage(), &bundle.config).await;
    let snapshot = Snapshot::take(snapshots).await?;

    let add = |stored: Option<Vec<ManualSnapshotCount>>| {
        with_snapshot(stored.unwrap_or_default(), &keys, clock::now_ms())
    };
    let recorded = record::update(
        core.storage(),
        RECORD_PATH,
        Instant::now() + RECORD_TIMEOUT,
        add,
    );
    if let Err(error) = Box::pin(recorded).await {
        tracing::warn!(error = %format_chain(&error), "`operator seal may-destroy` may not mention this snapshot");
    }
    Ok(snapshot.stream())
}

/// The active keys, and the earlier ones that values may still need.
async fn keys_in_use(storage: &Storage, config: &SealConfig) -> Vec<PhysicalKeyName> {
    let values = Box::pin(rewrap::value_counts(storage)).await.ok();
    let mut keys = config.active_keys();
    for key in config.keys() {
        if values
            .as_ref()
            .and_then(|values| values.of_version(key.version))
            != Some(0)
        {
            keys.extend(config.keys_of_version(key.version));
        }
    }
    keys
}

fn with_snapshot(
    mut counts: Vec<ManualSnapshotCount>,
    keys: &[PhysicalKeyName],
    saved_ms: u64,
) -> Vec<ManualSnapshotCount> {
    for key in keys {
        if !counts.iter().any(|saved| saved.key.is_same_key(key)) {
            counts.push(ManualSnapshotCount {
                key: key.clone(),
                count: 0,
                last_ms: 0,
            });
        }
    }
    for saved in &mut counts {
        if keys.iter().any(|key| saved.key.is_same_key(key)) {
            saved.count = saved.count.saturating_add(1);
            saved.last_ms = saved.last_ms.max(saved_ms);
        }
    }
    counts.split_off(counts.len().saturating_sub(MAX_KEYS))
}

/// Returns the stored key and value of the record for the restored data. It covers what the
/// `replaced` data and the snapshot have recorded, and the restored file itself.
pub(crate) async fn restore_amendment(
    replaced: Option<&Storage>,
    candidate: &RestoreCandidate,
    source: SnapshotSource<'_>,
) -> Option<(Bytes, Bytes)> {
    let key = source.barrier.key(RECORD_PATH).ok()?;
    // Errors are ignored, because the restore may be the cure for unreadable data.
    let row = (source.rows)(vec![key]).try_next().await;
    let mut restored: Vec<ManualSnapshotCount> = Vec::new();
    let rule = LayerRule::Required(Layer::Barrier);
    if let Ok(Some((_, stored))) = row
        && let Ok((_, json)) = decrypt_row(
            source.barrier,
            source.seal_wrap,
            (RECORD_PATH, stored),
            rule,
        )
        .await
    {
        restored = serde_json::from_slice(&json).unwrap_or_default();
    }

    // A running cluster examines its scheduled snapshots and backups where they are.
    let meta = &candidate.verified_archive.meta.strongroom;
    let is_automatic = candidate.point_in_time.is_some() || !meta.schedule.is_empty();
    if replaced.is_none() || !is_automatic {
        let config = &candidate.bundle.config;
        let mut keys = config.active_keys();
        for wrapping in candidate.required_keys.needs.wrappings() {
            keys.extend(config.keys_of_version(wrapping.version));
        }
        let saved_ms = time::parse_ms(&meta.created).and_then(|ms| u64::try_from(ms).ok());
        restored = with_snapshot(restored, &keys, saved_ms.unwrap_or_else(clock::now_ms));
    }

    if let Some(storage) = replaced {
        for current in counts(storage).await.unwrap_or_default() {
            let mut entries = restored.iter_mut();
            match entries.find(|saved| saved.key.is_same_key(&current.key)) {
                Some(saved) => {
                    saved.count = saved.count.max(current.count);
                    saved.last_ms = saved.last_ms.max(current.last_ms);
                }
                None => restored.push(current),
            }
        }
    }
    let json = serde_json::to_vec(&restored).ok()?;
    encrypt_row(source.barrier, RECORD_PATH, &json).ok()
}
