//! The in-memory index of one folder: its sorted names, or its sorted labels (the field by which a
//! record is listed, see [`ReadLabel`]). A [`KeyWatch`] reports the writes and deletes in the
//! folder.
//!
//! Invariant: pending work is recorded in the index before anything is awaited, so a request may be
//! cancelled at any point.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    ops::Bound,
    sync::Arc,
};

use futures_util::future::try_join_all;
use strongroom_kit::Page;
use tokio::task::coop::consume_budget;

use super::{CONCURRENT_LABEL_READS, ReadLabel};
use crate::{
    ports::{KeyChange, KeyWatch},
    storage::{Storage, StorageError},
};

/// Approximate memory overhead of a name or label, in addition to its text.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The outcome of [`FolderIndex::catch_up`].
#[derive(PartialEq, Eq)]
pub(super) enum CatchUpOutcome {
    UpToDate,
    /// Changes may have been missed, so the index must be rebuilt.
    WatchLost,
}

pub(super) struct FolderIndex {
    watch: Box<dyn KeyWatch>,
    /// Changes that the watch has reported and that are not applied yet, oldest first.
    pending_changes: VecDeque<KeyChange>,
    /// Subfolders in which a key was deleted, and which may therefore no longer exist.
    maybe_empty_subfolders: BTreeSet<String>,
    /// The listed names or labels, each with the number of records that have it. Two records have
    /// the same label, for example, if one took the other's former label and the index has not
    /// applied the other's rename yet.
    sorted: BTreeMap<Arc<str>, u32>,
    /// `None` if pages list names instead of labels.
    labels: Option<FolderLabels>,
    /// Estimated size of `sorted` and [`FolderLabels::by_name`].
    bytes: usize,
}

/// The labels of a folder's records, by the name that each is stored under.
#[derive(Default)]
struct FolderLabels {
    by_name: HashMap<String, Arc<str>>,
    /// Records whose label has to be read.
    unread: BTreeSet<String>,
}

fn estimated_bytes(text: &str) -> usize {
    text.len() + ENTRY_OVERHEAD_BYTES
}

impl FolderIndex {
    /// Builds the index by scanning the folder.
    pub(super) async fn build(
        storage: &Storage,
        folder: &str,
        has_labels: bool,
    ) -> Result<Self, StorageError> {
        // Start the watch before the scan. A change that both see is applied twice, which is
        // harmless.
        let watch = storage.store.watch(&storage.barrier.prefix(folder)?)?;
        let names = storage.list(folder).await?;

        let mut index = Self {
            watch,
            pending_changes: VecDeque::new(),
            maybe_empty_subfolders: BTreeSet::new(),
            sorted: BTreeMap::new(),
            labels: None,
            bytes: 0,
        };

        if has_labels {
            index.labels = Some(FolderLabels {
                unread: names.into_iter().collect(),
                ..FolderLabels::default()
            });
        } else {
            index.bytes = names.iter().map(|name| estimated_bytes(name)).sum();
            index.sorted = names.into_iter().map(|name| (name.into(), 1)).collect();
        }
        Ok(index)
    }

    /// Applies the changes to the folder since the last call.
    pub(super) async fn catch_up(
        &mut self,
        storage: &Storage,
        folder: &str,
    ) -> Result<CatchUpOutcome, StorageError> {
        // First apply the changes that a cancelled request has left pending, so that they do not
        // accumulate.
        self.apply_changes(storage, folder).await?;
        let Some(changes) = self.watch.changes()? else {
            return Ok(CatchUpOutcome::WatchLost);
        };
        self.pending_changes = changes.into();
        self.apply_changes(storage, folder).await?;

        while let Some(name) = self.maybe_empty_subfolders.first().cloned() {
            let path = [folder, &name].join("/");
            let keys = storage.stored_keys(path.trim_matches('/'), 1).await?;
            self.maybe_empty_subfolders.remove(&name);
            self.record_change(name + "/", !keys.is_empty());
        }
        Ok(CatchUpOutcome::UpToDate)
    }

    async fn apply_changes(&mut self, storage: &Storage, folder: &str) -> Result<(), StorageError> {
        while let Some((key, exists)) = self.pending_changes.front() {
            let child = storage.barrier.child(folder, key)?;
            let exists = *exists;
            self.pending_changes.pop_front();
            if !child.is_folder {
                self.record_change(child.name, exists);
            } else if exists {
                self.record_change(child.name + "/", exists);
            } else {
                self.maybe_empty_subfolders.insert(child.name);
            }
            consume_budget().await;
        }
        Ok(())
    }

    /// Records that `name` was written or deleted.
    fn record_change(&mut self, name: String, exists: bool) {
        let Some(labels) = &mut self.labels else {
            if !exists {
                self.remove_sorted(&name);
            } else if !self.sorted.contains_key(name.as_str()) {
                self.insert_sorted(name.into());
            }
            return;
        };

        let old_label = labels.by_name.remove(&name);
        if old_label.is_some() {
            self.bytes -= estimated_bytes(&name);
        }
        if exists {
            labels.unread.insert(name);
        } else {
            labels.unread.remove(&name);
        }
        if let Some(old_label) = old_label {
            self.remove_sorted(&old_label);
        }
    }

    /// Reads the labels of the records that are new or have changed.
    pub(super) async fn read_labels<E>(&mut self, read_label: &ReadLabel<'_, E>) -> Result<(), E> {
        while let Some(labels) = self.labels.as_ref().filter(|it| !it.unread.is_empty()) {
            let names = labels.unread.iter().take(CONCURRENT_LABEL_READS);
            let names: Vec<_> = names.cloned().collect();
            let read = try_join_all(names.iter().cloned().map(read_label)).await?;
            for (name, label) in names.into_iter().zip(read) {
                let labels = self.labels.get_or_insert_default();
                labels.unread.remove(&name);
                if let Some(label) = label.map(Arc::<str>::from) {
                    self.bytes += estimated_bytes(&name);
                    labels.by_name.insert(name, Arc::clone(&label));
                    self.insert_sorted(label);
                }
            }
            consume_budget().await;
        }
        Ok(())
    }

    fn insert_sorted(&mut self, text: Arc<str>) {
        self.bytes += estimated_bytes(&text);
        *self.sorted.entry(text).or_default() += 1;
    }

    fn remove_sorted(&mut self, text: &str) {
        let Some(count) = self.sorted.get_mut(text) else {
            return;
        };
        self.bytes -= estimated_bytes(text);
        *count -= 1;
        if *count == 0 {
            self.sorted.remove(text);
        }
    }

    pub(super) fn page(&self, page: &Page) -> Vec<String> {
        let range = (Bound::Excluded(page.after.as_str()), Bound::Unbounded);
        let following = self.sorted.range::<str, _>(range);
        page.select(following.map(|(text, _)| String::from(&**text)))
    }

    /// The number of entries that the index lists, plus the records whose labels are not read yet.
    pub(super) fn len(&self) -> usize {
        self.sorted.len() + self.unread_count()
    }

    /// The approximate memory use of the index.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + 2 * ENTRY_OVERHEAD_BYTES * self.unread_count()
    }

    fn unread_count(&self) -> usize {
        self.labels.as_ref().map_or(0, |labels| labels.unread.len())
    }
}
