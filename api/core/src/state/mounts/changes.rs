//! The log of recent changes to the mount table, which lets a node reload only the mounts that have
//! changed.
//!
//! The log is a ring buffer of [`SLOT_COUNT`] entries, which are called slots here.
//!
//! Invariants
//! - [`VERSION_PATH`] holds the last change. A numbered change is also written to that number's
//!   slot, in the same command.
//! - Each change is conditional on the previous one, so consecutive numbers leave no gap. An
//!   unnumbered change (below feature level 2) makes the next number 1 again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use strongroom_kit::record;

use super::VERSION_PATH;
use crate::storage::{Batch, Layer, Storage, StorageError};

const SLOTS_FOLDER: &str = "core/mounts-changes";
/// A node that has missed more changes than this reloads the whole table.
const SLOT_COUNT: u64 = 1024;

/// Records which mounts one change affected.
#[derive(Serialize, Deserialize)]
pub(super) struct MountChangeRecord {
    /// The log index of the previous change: the version of the table that this change applies to.
    pub(super) after: u64,
    /// The UUIDs of the affected mounts. Empty if only settings changed.
    pub(super) uuids: Vec<String>,
    /// Counts from 1. `None` below feature level 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) number: Option<u64>,
}

/// The changes since a given version of the table.
#[derive(Default)]
pub(super) struct MissedMountChanges {
    /// The mounts that were written or removed, or `None` if the log does not go back far enough.
    pub(super) uuids: Option<BTreeSet<String>>,
    /// The number of the last change, if it has one.
    pub(super) last_number: Option<u64>,
}

fn slot_path(number: u64) -> String {
    format!("{SLOTS_FOLDER}/{}", number % SLOT_COUNT)
}

/// Adds the record of `change` to the batch that applies it.
pub(super) fn record_change(
    change: &MountChangeRecord,
    batch: &mut Batch,
) -> Result<(), StorageError> {
    let json = serde_json::to_vec(change).map_err(|_| StorageError::Malformed("mount table"))?;
    if let Some(number) = change.number {
        batch.put(slot_path(number), json.clone(), Layer::Barrier);
    }
    batch.put(VERSION_PATH, json, Layer::Barrier);
    Ok(())
}

async fn read(storage: &Storage, path: &str) -> Result<Option<MountChangeRecord>, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    Ok(stored.and_then(|stored| record::decode(&stored.value).ok()))
}

/// The changes after `known_version`, which is 0 if no table is cached.
pub(super) async fn changes_since(
    storage: &Storage,
    known_version: u64,
) -> Result<MissedMountChanges, StorageError> {
    let Some(mut change) = read(storage, VERSION_PATH).await? else {
        return Ok(MissedMountChanges::default());
    };
    let last_number = change.number;

    // Walk back through the slots to the change that follows `known_version`.
    let mut uuids = BTreeSet::new();
    while known_version != 0 && change.after >= known_version {
        uuids.extend(change.uuids);
        if change.after == known_version {
            return Ok(MissedMountChanges {
                uuids: Some(uuids),
                last_number,
            });
        }
        let Some(previous_number @ 1..) = change.number.and_then(|number| number.checked_sub(1))
        else {
            break;
        };
        match read(storage, &slot_path(previous_number)).await? {
            Some(previous) if previous.number == Some(previous_number) => change = previous,
            Some(_) | None => break,
        }
    }

    Ok(MissedMountChanges {
        uuids: None,
        last_number,
    })
}
