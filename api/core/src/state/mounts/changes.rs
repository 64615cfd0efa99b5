//! The record of recent changes of the mount table, with which a node reloads only the mounts that have changed.
//!
//! Invariants
//! - [`VERSION`] holds the last change. One that has a number is also written to that number's slot, in the same command.
//! - A change is conditional on the one before it, so consecutive numbers leave no gap. One without a number starts the count again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use strongroom_kit::record;

use super::VERSION;
use crate::storage::{Batch, Layer, Storage, StorageError};

const SLOTS: &str = "core/mounts-changes";
/// A node that has missed more changes than this reloads the whole table.
const KEPT: u64 = 1024;

/// What a change was about.
#[derive(Serialize, Deserialize)]
pub(super) struct LastChange {
    /// Log index of the change before it.
    pub(super) after: u64,
    /// The mounts'; none: settings have changed.
    pub(super) uuids: Vec<String>,
    /// Counts from 1. `None` below feature level 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) number: Option<u64>,
}

/// What has happened since a version of the table.
#[derive(Default)]
pub(super) struct Missed {
    /// The mounts that were written or removed; `None`: the record does not go back that far.
    pub(super) uuids: Option<BTreeSet<String>>,
    /// Number of the last change, if it has one.
    pub(super) last_number: Option<u64>,
}

fn slot(number: u64) -> String {
    format!("{SLOTS}/{}", number % KEPT)
}

/// Adds the record of `change` to the batch that makes it.
pub(super) fn note(change: &LastChange, batch: &mut Batch) -> Result<(), StorageError> {
    let json = serde_json::to_vec(change).map_err(|_| StorageError::Malformed("mount table"))?;
    if let Some(number) = change.number {
        batch.put(slot(number), json.clone(), Layer::Barrier);
    }
    batch.put(VERSION, json, Layer::Barrier);
    Ok(())
}

async fn read(storage: &Storage, path: &str) -> Result<Option<LastChange>, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    Ok(stored.and_then(|stored| record::decode(&stored.value).ok()))
}

/// The changes after the version `known`, which is 0 if no table is known.
pub(super) async fn since(storage: &Storage, known: u64) -> Result<Missed, StorageError> {
    let Some(mut change) = read(storage, VERSION).await? else {
        return Ok(Missed::default());
    };
    let (last_number, mut uuids) = (change.number, BTreeSet::new());
    while known != 0 && change.after >= known {
        uuids.extend(change.uuids);
        if change.after == known {
            return Ok(Missed {
                uuids: Some(uuids),
                last_number,
            });
        }
        let Some(before @ 1..) = change.number.and_then(|number| number.checked_sub(1)) else {
            break;
        };
        match read(storage, &slot(before)).await? {
            Some(earlier) if earlier.number == Some(before) => change = earlier,
            Some(_) | None => break,
        }
    }
    Ok(Missed {
        uuids: None,
        last_number,
    })
}
