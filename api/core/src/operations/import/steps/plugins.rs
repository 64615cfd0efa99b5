//! The plugin catalog during an import. The entries that the operator has registered beforehand are
//! *kept*: the import does not replace them, and discarding it does not remove them.

use std::{collections::BTreeSet, time::Instant};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Feature, StoredRecord, record};
use strongroom_plugins::CatalogEntry;

use super::{item::ImportedRow, progress::ImportWriteGuard, put_setting, setting_path};
use crate::{
    state::{core::Core, mounts::Mount, plugins::catalog},
    storage::{Batch, Layer, Storage},
};

/// The kept entries. The record exists only if there are any, and until the import is activated or
/// discarded.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct KeptPlugins {
    /// The names of their records.
    pub(crate) names: BTreeSet<String>,
}

impl StoredRecord for KeptPlugins {
    const FOLDER: &str = "import-plugins";
}

impl KeptPlugins {
    /// The entries that an import would keep if it began now.
    pub(crate) async fn from_catalog(storage: &Storage) -> Result<Self, Failure> {
        let entries = catalog::list(storage).await?;
        let names = entries.iter().map(CatalogEntry::record_name).collect();
        Ok(Self { names })
    }

    pub(super) fn put(&self, batch: &mut Batch) -> Result<(), Failure> {
        if self.names.is_empty() {
            return Ok(());
        }
        put_setting(self, batch)
    }

    pub(crate) async fn read(storage: &Storage) -> Result<Self, Failure> {
        match storage.get(&setting_path::<Self>(), Layer::Barrier).await? {
            Some(stored) => Ok(stored.to_record(Self::FOLDER)?),
            None => Ok(Self::default()),
        }
    }

    pub(crate) fn delete(batch: &mut Batch) {
        batch.delete(setting_path::<Self>());
    }
}

/// If `row` writes to the catalog, checks it and returns the name of its record.
pub(super) fn validate_entry<'r>(
    mount: &Mount,
    row: &'r ImportedRow,
    level: u32,
) -> Result<Option<&'r str>, Failure> {
    let name = row.path.strip_prefix(CatalogEntry::FOLDER);
    let name = name.and_then(|rest| rest.strip_prefix('/'));
    let Some(name) = name.filter(|_| mount.path == "sys/") else {
        return Ok(None);
    };
    Feature::Plugins.require(level)?;
    let value = row.value.as_ref();
    let entry = value.and_then(|value| record::decode::<CatalogEntry>(value).ok());
    let entry = entry.filter(|entry| entry.record_name() == name);
    let malformed = || Failure::bad_request("an entry of the plugin catalog is malformed");
    entry.ok_or_else(malformed)?.validate()?;
    Ok(Some(name))
}

/// Deletes the entries that are not kept. Returns `false` if `round_deadline` passes first.
pub(super) async fn discard(
    write_guard: &ImportWriteGuard<'_>,
    round_deadline: Instant,
) -> Result<bool, Failure> {
    let folder = setting_path::<CatalogEntry>();
    let mut kept_keys = Vec::new();
    for name in KeptPlugins::read(write_guard.storage).await?.names {
        kept_keys.push(
            write_guard
                .storage
                .stored_key(&format!("{folder}/{name}"))?,
        );
    }
    write_guard
        .clear_folder(&folder, &kept_keys, round_deadline)
        .await
}

/// A warning for each registered plugin that this node cannot run. It does not fail, so that an
/// import can be discarded even while the seal cannot unwrap the catalog.
pub(crate) async fn warnings(core: &Core) -> Vec<String> {
    let Ok(unavailable) = core.unavailable_plugins().await else {
        return vec!["the plugin catalog cannot be read, so no plugin was checked".to_owned()];
    };
    let warnings = unavailable.into_iter().map(|(entry, error)| {
        let warning = format!("this node cannot run the plugin {}: {error}", entry.label());
        if entry.command.is_empty() {
            return warning;
        }
        format!(
            "{warning}; its mounts fail unless the leader has {:?} with SHA-256 {} in its \
             plugin_directory",
            entry.command, entry.sha256
        )
    });
    warnings.collect()
}
