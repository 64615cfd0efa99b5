//! An import from Vault or OpenBao: its state, and how its items are stored.
//!
//! Invariants
//! - [`Import`] is stored with the mount table, so every request sees the phase as of the same moment as the mounts.
//! - Every command that loads or discards is conditional on the [progress record](progress), so a late one writes nothing.
//! - [`Phase::Active`] is final.

pub(crate) mod begin;
pub(crate) mod credentials;
pub(crate) mod discard;
pub(crate) mod finish;
pub(crate) mod item;
pub(crate) mod load;
mod mounts;
pub(crate) mod progress;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Kept, Secret, answer};

use super::{mounts::MountTable, token::TokenEntry};
use crate::storage::{Batch, Layer};

/// The folders of `sys/` and `auth/token/` that an import may write rows in. A row's path is one of them, or lies below one.
pub(crate) const SYSTEM_FOLDERS: [&str; 5] =
    ["policy", "policy-password", "quotas", "web", "token/role"];

/// How far an import is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    #[default]
    None,
    /// The data is incomplete, and nothing is served.
    Loading,
    /// The data is being removed, and nothing is served.
    Discarding,
    /// A rehearsal: it serves, changes no other system and rotates no key.
    Loaded,
    Active,
}

/// The cluster's import. Without one, nothing is stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Import {
    pub(crate) phase: Phase,
    pub(crate) id: String,
    /// The source's product and version, and the SHA-256 of its snapshot.
    pub(crate) product: String,
    pub(crate) product_version: String,
    pub(crate) sha256: String,
    /// Milliseconds since the Unix epoch; 0: not yet.
    pub(crate) began_ms: u64,
    pub(crate) loaded_ms: u64,
    pub(crate) activated_ms: u64,
    /// Set by `finish`; until then they are in the progress record.
    pub(crate) batches: u64,
    pub(crate) items: u64,
    pub(crate) warnings: Vec<String>,
    /// IDs of the tokens that a discard keeps.
    pub(crate) root_tokens: BTreeSet<String>,
    /// The salts of the audit devices that the import has enabled, by path.
    pub(crate) enabled_devices: BTreeMap<String, Secret>,
    /// The salts of those that it could not enable, for the next device with that path.
    pub(crate) unused_salts: BTreeMap<String, Secret>,
    /// The audited headers that it has added.
    pub(crate) added_headers: BTreeSet<String>,
}

impl Kept for Import {
    const FOLDER: &str = "import";
}

impl Import {
    /// Whether the data is incomplete, so that no client and no background job may use it.
    pub(crate) fn is_incomplete(&self) -> bool {
        matches!(self.phase, Phase::Loading | Phase::Discarding)
    }

    /// Whether other systems must be left alone: the source may still be in charge of them.
    pub(crate) fn is_paused(&self) -> bool {
        !matches!(self.phase, Phase::None | Phase::Active)
    }

    /// Whether `entry` is a batch token from before this import, such as from a rehearsal. No discard can delete one, and its policy
    /// names must not select the imported policies.
    pub(crate) fn invalidates(&self, entry: &TokenEntry) -> bool {
        entry.is_batch && entry.issued_ms < self.began_ms
    }

    /// Fails while the data [is incomplete](Import::is_incomplete).
    pub(crate) fn require_complete(&self) -> Result<(), Failure> {
        if !self.is_incomplete() {
            return Ok(());
        }
        Err(Failure::Unavailable(
            "an import is in progress or was interrupted: until it is finished or discarded, the cluster serves only root tokens, and only \
             on its operator endpoints; see `strongroom operator import -status`"
                .to_owned(),
        ))
    }

    /// Fails while the cluster [is paused](Import::is_paused). Not with a 503: a retry would not help.
    pub(crate) fn require_unpaused(&self) -> Result<(), Failure> {
        if !self.is_paused() {
            return Ok(());
        }
        Err(Failure::bad(
            "the import is not activated, so credentials are not created, renewed or revoked, and nothing is rotated; run \
             `strongroom operator import -activate` after stopping the source",
        ))
    }

    /// Fails after activation.
    pub(crate) fn require_open(&self) -> Result<(), Failure> {
        if self.phase == Phase::Active {
            return Err(Failure::bad(
                "an import was activated on this cluster, which permanently disables importing and discarding",
            ));
        }
        Ok(())
    }

    /// Adds to `batch` that this is the state from now on, unless `table` has changed.
    pub(crate) fn store(&self, table: &MountTable, batch: &mut Batch) -> Result<(), Failure> {
        put_setting(self, batch)?;
        Ok(table.rewrite(&[], &[], batch)?)
    }
}

fn setting_path<T: Kept>() -> String {
    format!("sys/{}", T::FOLDER)
}

fn put_setting<T: Kept>(value: &T, batch: &mut Batch) -> Result<(), Failure> {
    let json = std::mem::take(&mut *answer::text(value)?);
    batch.put(setting_path::<T>(), json, Layer::Barrier);
    Ok(())
}
