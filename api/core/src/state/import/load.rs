//! Stores a batch of items, in commands that fit `max_entry_size` unless a single item is larger.
//!
//! Invariant: each command records how many items are stored, so a retry continues behind them, under any leader.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use strongroom_kit::{Failure, Kept as _, Text, record};

use super::{
    SYSTEM_FOLDERS,
    item::{AuditDevice, Item, Row},
    mounts,
    progress::{Fence, PendingDevice, Progress},
};
use crate::{
    ports::RequestId,
    state::{core::Core, mount_rows::MountRows, mounts::MountTable, quotas::Quotas, web::Web},
    storage::{Batch, Layer},
};

/// What encryption adds to each segment of a path, to a value, and seal wrap on top of that. Upper estimates, in bytes.
const SEGMENT_OVERHEAD: usize = 24;
const BARRIER_OVERHEAD: usize = 48;
const SEAL_WRAP_OVERHEAD: usize = 512;
/// Audit devices and audited headers together. They wait in the progress record.
const MAX_AUDIT_SETTINGS: usize = 256;
/// The folders of all mounts' data.
pub(super) const DATA_FOLDERS: [&str; 2] = ["logical", "namespaces"];

/// A path's new value; `None` deletes.
type Change = Option<(Text, Layer)>;

struct Loader<'a> {
    core: &'a Core,
    table: Arc<MountTable>,
    fence: Fence<'a>,
    /// As it will be after the next command.
    progress: Progress,
    /// The next command: the last change of each path, and their estimated size.
    changes: BTreeMap<String, Change>,
    bytes: usize,
    /// What an error calls the command's last item.
    subject: String,
}

/// Stores the batch with the number `sequence` of the import `id`, unless that was done before.
pub(crate) async fn load(
    core: &Core,
    (id, sequence): (&str, u64),
    items: Vec<Item>,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<(), Failure> {
    let storage = core.storage();
    let (progress, written_at) = Progress::of(storage, id).await?;
    if sequence < progress.batches {
        return Ok(());
    }
    if sequence > progress.batches {
        return Err(Failure::BadRequest(format!(
            "expected batch {}, and got batch {sequence}",
            progress.batches
        )));
    }
    let fence = Fence {
        storage,
        request_id,
        deadline,
        written_at,
    };
    // Left by the built-in mounts that will be replaced, or by requests that raced with a discard: UUIDs repeat.
    for folder in DATA_FOLDERS {
        if progress.items == 0 && !fence.clear(folder, &[], deadline).await? {
            return Err(Failure::Overtaken);
        }
    }
    let stored = usize::try_from(progress.offset).unwrap_or(usize::MAX);
    let mut loader = Loader {
        core,
        table: core.mounts().current(storage).await?,
        fence,
        progress,
        changes: BTreeMap::new(),
        bytes: 0,
        subject: String::new(),
    };
    for item in items.into_iter().skip(stored) {
        loader.add(item).await?;
    }
    loader.progress.batches += 1;
    loader.progress.offset = 0;
    loader.commit().await
}

impl Loader<'_> {
    async fn add(&mut self, item: Item) -> Result<(), Failure> {
        let storage = self.core.storage();
        match item {
            Item::Mount(mount) => {
                self.flush().await?;
                let batch = mounts::add(storage, &self.table, *mount).await?;
                self.count();
                self.fence.advance(batch, &self.progress).await?;
                self.table = self.core.mounts().current(storage).await?;
                return Ok(());
            }
            Item::Row(row) => {
                let (subject, change) = self.row(row)?;
                self.queue(subject, vec![change]).await?;
            }
            Item::Credential(credential) => {
                let mut batch = Batch::default();
                credential.write(storage, &self.table, &mut batch)?;
                let subject = "a token, cubbyhole secret or lease".to_owned();
                self.queue(subject, batch.into_changes()).await?;
            }
            Item::AuditDevice(device) => {
                let AuditDevice {
                    path,
                    request,
                    salt,
                } = *device;
                let path = path.trim_matches('/').to_owned();
                let devices = &mut self.progress.devices;
                devices.insert(path, PendingDevice { request, salt });
            }
            Item::AuditedHeader { name, hmac } => {
                let headers = &mut self.progress.headers;
                headers.insert(name.to_ascii_lowercase(), hmac);
            }
        }
        if self.progress.devices.len() + self.progress.headers.len() > MAX_AUDIT_SETTINGS {
            return Err(Failure::BadRequest(format!(
                "cannot import more than {MAX_AUDIT_SETTINGS} audit devices and audited headers"
            )));
        }
        self.count();
        Ok(())
    }

    fn count(&mut self) {
        self.progress.offset += 1;
        self.progress.items += 1;
    }

    /// What an error calls `row`, and its change.
    fn row(&self, row: Row) -> Result<(String, (String, Change)), Failure> {
        let mount = self.table.with_uuid(&row.mount);
        let mount = mount.ok_or_else(|| Failure::bad("a row names a mount that does not exist"))?;
        let subject = format!("a record of the mount {:?}", mount.path);
        let is_system = matches!(mount.kind.as_str(), "system" | "token");
        if is_system && !is_system_row(&row) {
            return Err(Failure::BadRequest(format!(
                "{subject} is malformed, or is of a kind that cannot be imported"
            )));
        }
        let rows = MountRows::new(self.core.storage(), mount);
        let layer = rows.layer(row.wrapped && !is_system);
        let change = row.value.map(|value| (value, layer));
        Ok((subject, (rows.at(&row.path), change)))
    }

    /// Adds an item's changes to the next command. A large item gets a command of its own.
    async fn queue(
        &mut self,
        subject: String,
        changes: Vec<(String, Change)>,
    ) -> Result<(), Failure> {
        let sizes = changes.iter().map(|(path, change)| size(path, change));
        let bytes: usize = sizes.sum();
        if self.bytes + bytes > self.core.storage().batch_bytes() {
            self.flush().await?;
        }
        self.bytes += bytes;
        self.subject = subject;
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
        self.bytes = 0;
        // The layers follow from it.
        self.table.stays(&mut batch);
        match self.fence.advance(batch, &self.progress).await {
            Err(Failure::EntryTooLarge(_)) => Err(Failure::EntryTooLarge(format!(
                "{} is too large: it exceeds 4 MiB with encryption; -dry-run lists such records",
                self.subject
            ))),
            outcome => outcome,
        }
    }
}

fn size(path: &str, change: &Change) -> usize {
    let value = match change {
        None => 0,
        Some((value, Layer::Barrier)) => value.len() + BARRIER_OVERHEAD,
        Some((value, _)) => value.len() + BARRIER_OVERHEAD + SEAL_WRAP_OVERHEAD,
    };
    path.len() + path.split('/').count() * SEGMENT_OVERHEAD + value
}

/// Whether `row` may be written in `sys/` or `auth/token/`.
fn is_system_row(row: &Row) -> bool {
    let is_allowed = SYSTEM_FOLDERS.iter().any(|folder| {
        let rest = row.path.strip_prefix(*folder);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    // These are read with the mount table: a malformed one would fail every request, a discard included.
    let is_readable = row.value.as_ref().is_none_or(|value| {
        (row.path != Quotas::FOLDER || record::decode::<Quotas>(value).is_ok())
            && (row.path != Web::FOLDER || record::decode::<Web>(value).is_ok())
    });
    is_allowed && is_readable
}
