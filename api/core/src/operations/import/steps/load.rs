//! Stores a batch of items (one request of the importer), in commands that fit `max_entry_size`
//! unless a single item is larger.
//!
//! Invariant: each command that stores items also records their number, so a retry resumes after
//! them, under any leader.
//!
//! In the progress record, `batches` counts the completely stored batches, and `offset` the stored
//! items of the next one.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use strongroom_kit::{Failure, StoredRecord as _, ZeroizingVec, record};

use super::{
    SYSTEM_FOLDERS,
    item::{AuditDevice, ImportItem, ImportedRow},
    levels, mounts,
    plugins::{self, KeptPlugins},
    progress::{ImportProgress, ImportWriteGuard, PendingDevice},
};
use crate::{
    ports::RequestId,
    state::{
        core::Core, mount_storage::MountStorage, mounts::MountTable, quotas::Quotas,
        web::WebSettings,
    },
    storage::{Batch, Layer},
};

/// Upper estimates of the bytes that encryption adds to each path segment and to a value, and that
/// seal wrap adds on top.
const SEGMENT_OVERHEAD_BYTES: usize = 24;
const BARRIER_OVERHEAD_BYTES: usize = 48;
const SEAL_WRAP_OVERHEAD_BYTES: usize = 512;
/// The limit on audit devices and audited headers together. They are held in the progress record
/// until the import finishes.
const MAX_AUDIT_SETTINGS: usize = 256;
/// The folders of all mounts' data.
pub(super) const DATA_FOLDERS: [&str; 2] = ["logical", "namespaces"];

/// A path's new value, or `None` to delete it.
type ImportedChange = Option<(ZeroizingVec, Layer)>;

struct ImportLoader<'a> {
    core: &'a Core,
    table: Arc<MountTable>,
    kept_plugins: KeptPlugins,
    write_guard: ImportWriteGuard<'a>,
    /// The progress as it will be after the next command.
    progress: ImportProgress,
    /// The last change of each path in the next command.
    changes: BTreeMap<String, ImportedChange>,
    /// The estimated size of `changes`.
    pending_bytes: usize,
    /// Describes the command's last item in error messages.
    last_item_description: String,
}

/// Stores batch number `sequence` of the import `id`, unless it is already stored.
pub(crate) async fn load(
    core: &Core,
    (id, sequence): (&str, u64),
    items: Vec<ImportItem>,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<(), Failure> {
    let storage = core.storage();
    let (progress, progress_index) = ImportProgress::read_for_import(storage, id).await?;
    if sequence < progress.batches {
        return Ok(());
    }
    if sequence > progress.batches {
        return Err(Failure::BadRequest(format!(
            "expected batch {}, and got batch {sequence}",
            progress.batches
        )));
    }

    let write_guard = ImportWriteGuard {
        storage,
        request_id,
        deadline,
        progress_index,
    };
    // Before the first item, clear data left by the built-in mounts that will be replaced, or by
    // requests that raced with the discarding of an earlier import. An imported mount keeps its
    // UUID, so it could otherwise find such data in its folder.
    for folder in DATA_FOLDERS {
        if progress.items == 0 && !write_guard.clear_folder(folder, &[], deadline).await? {
            return Err(Failure::Overtaken);
        }
    }

    let stored_item_count = usize::try_from(progress.offset).unwrap_or(usize::MAX);
    let mut loader = ImportLoader {
        core,
        table: core.mounts().current(storage).await?,
        kept_plugins: KeptPlugins::read(storage).await?,
        write_guard,
        progress,
        changes: BTreeMap::new(),
        pending_bytes: 0,
        last_item_description: String::new(),
    };

    for item in items.into_iter().skip(stored_item_count) {
        loader.add(item).await?;
    }
    loader.progress.batches += 1;
    loader.progress.offset = 0;
    loader.commit().await
}

impl ImportLoader<'_> {
    async fn add(&mut self, item: ImportItem) -> Result<(), Failure> {
        let storage = self.core.storage();
        match item {
            ImportItem::Mount(mount) => {
                self.flush().await?;
                let batch = mounts::add(storage, &self.table, *mount).await?;
                self.count_item();
                self.write_guard
                    .commit_with_progress(batch, &self.progress)
                    .await?;
                self.table = self.core.mounts().current(storage).await?;
                return Ok(());
            }
            ImportItem::Row(entry) => {
                let (description, change) = self.entry_to_change(entry)?;
                self.queue(description, Vec::from_iter(change)).await?;
            }
            ImportItem::Credential(credential) => {
                let mut batch = Batch::default();
                credential.write(storage, &self.table, &mut batch)?;
                let description = "a token, cubbyhole secret or lease".to_owned();
                self.queue(description, batch.into_changes()).await?;
            }
            ImportItem::AuditDevice(device) => {
                let AuditDevice {
                    path,
                    request,
                    salt,
                } = *device;
                let path = path.trim_matches('/').to_owned();
                let devices = &mut self.progress.devices;
                devices.insert(path, PendingDevice { request, salt });
            }
            ImportItem::AuditedHeader { name, hmac } => {
                let headers = &mut self.progress.headers;
                headers.insert(name.to_ascii_lowercase(), hmac);
            }
        }

        if self.progress.devices.len() + self.progress.headers.len() > MAX_AUDIT_SETTINGS {
            return Err(Failure::BadRequest(format!(
                "cannot import more than {MAX_AUDIT_SETTINGS} audit devices and audited headers"
            )));
        }
        self.count_item();
        Ok(())
    }

    fn count_item(&mut self) {
        self.progress.offset += 1;
        self.progress.items += 1;
    }

    /// Returns a description of the entry for error messages, and its storage path and change
    /// unless it would replace a kept plugin.
    fn entry_to_change(
        &self,
        entry: ImportedRow,
    ) -> Result<(String, Option<(String, ImportedChange)>), Failure> {
        let mount = self.table.find_by_uuid(&entry.mount);
        let mount =
            mount.ok_or_else(|| Failure::bad_request("a row names a mount that does not exist"))?;
        let description = format!("a record of the mount {:?}", mount.path);
        let is_system = matches!(mount.kind.as_str(), "system" | "token");
        let level = self.core.storage().feature_level();
        let plugin_name = plugins::validate_entry(mount, &entry, level)?;
        if plugin_name.is_some_and(|name| self.kept_plugins.names.contains(name)) {
            return Ok((description, None));
        }
        let is_plugin = plugin_name.is_some();
        if is_system && !is_plugin && !is_allowed_system_entry(&entry) {
            return Err(Failure::BadRequest(format!(
                "{description} is malformed, or is of a kind that cannot be imported"
            )));
        }
        levels::require_level(mount, &entry, level)?;
        let mount_storage = MountStorage::new(self.core.storage(), mount);
        let layer = mount_storage.layer(is_plugin || (entry.wrapped && !is_system));
        let change = entry.value.map(|value| (value, layer));
        Ok((
            description,
            Some((mount_storage.full_path(&entry.path), change)),
        ))
    }

    /// Adds an item's changes to the next command. A large item gets a command of its own.
    async fn queue(
        &mut self,
        description: String,
        changes: Vec<(String, ImportedChange)>,
    ) -> Result<(), Failure> {
        let sizes = changes
            .iter()
            .map(|(path, change)| estimated_size(path, change));
        let bytes: usize = sizes.sum();
        if self.pending_bytes + bytes > self.core.storage().max_batch_bytes() {
            self.flush().await?;
        }
        self.pending_bytes += bytes;
        self.last_item_description = description;
        self.changes.extend(changes);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        if self.changes.is_empty() {
            return Ok(());
        }
        self.commit().await
    }

    async fn commit(&mut self) -> Result<(), Failure> {
        let mut batch = Batch::default();
        for (path, change) in std::mem::take(&mut self.changes) {
            match change {
                Some((mut value, layer)) => batch.put(path, std::mem::take(&mut *value), layer),
                None => batch.delete(path),
            };
        }
        self.pending_bytes = 0;
        // The encryption layers were chosen from this mount table.
        self.table.require_unchanged(&mut batch);
        match self
            .write_guard
            .commit_with_progress(batch, &self.progress)
            .await
        {
            Err(Failure::EntryTooLarge(_)) => Err(Failure::EntryTooLarge(format!(
                "{} is too large: it exceeds 4 MiB with encryption; -dry-run lists such records",
                self.last_item_description
            ))),
            outcome => outcome,
        }
    }
}

fn estimated_size(path: &str, change: &ImportedChange) -> usize {
    let value_bytes = match change {
        None => 0,
        Some((value, Layer::Barrier)) => value.len() + BARRIER_OVERHEAD_BYTES,
        Some((value, _)) => value.len() + BARRIER_OVERHEAD_BYTES + SEAL_WRAP_OVERHEAD_BYTES,
    };
    path.len() + path.split('/').count() * SEGMENT_OVERHEAD_BYTES + value_bytes
}

/// Whether the entry may be written in `sys/` or `auth/token/`.
fn is_allowed_system_entry(entry: &ImportedRow) -> bool {
    let is_allowed = SYSTEM_FOLDERS.iter().any(|folder| {
        let rest = entry.path.strip_prefix(*folder);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    // Quotas and web settings are read with the mount table: a malformed one would fail every
    // request, even the one that discards the import.
    let is_readable = entry.value.as_ref().is_none_or(|value| {
        (entry.path != Quotas::FOLDER || record::decode::<Quotas>(value).is_ok())
            && (entry.path != WebSettings::FOLDER || record::decode::<WebSettings>(value).is_ok())
    });
    is_allowed && is_readable
}
