//! Paginated listing of a folder. Stored names are encrypted and so have no useful order: the first
//! page scans the folder, and later pages come from an in-memory index.
//!
//! Some records are listed by a field instead of the name that they are stored under, such as an
//! entity by its name instead of its ID. That field is the record's *label*.
//!
//! Invariants
//! - A page shows every write that this node had applied when it was requested: the index first
//!   applies the changes that the store has reported for the folder.
//! - Only paginated requests build an index. Those for one folder are serialized, so that they
//!   share it.
//! - A folder that is too large for an index is scanned for each page.

mod index;
mod index_cache;

use std::collections::BTreeSet;

use futures_util::future::{BoxFuture, try_join_all};
use strongroom_kit::Page;
use tokio::{task::coop::consume_budget, time::Instant};

pub(super) use self::index_cache::FolderIndexCache;
use self::{
    index::{CatchUpOutcome, FolderIndex},
    index_cache::{FolderIndexKey, FolderIndexSlot, ListingProgress},
};
use super::{MAX_LISTED, Storage, StorageError};

/// Reads the label of the record with this stored name. `None`: the record is not listed. The
/// result may change only when that record is written or deleted.
pub(crate) type ReadLabel<'a, E> =
    dyn Fn(String) -> BoxFuture<'a, Result<Option<String>, E>> + Send + Sync + 'a;

/// The index of a folder with more names is cached from the first page on; that of a smaller folder
/// only from the second.
const SMALL_FOLDER_NAMES: usize = 64;
/// Concurrent reads share one wake-up of the thread that reads the disk.
const CONCURRENT_LABEL_READS: usize = 16;

impl Storage {
    /// A page of [`Storage::list`].
    ///
    /// # Errors
    /// `TooManyNames` if the page has more than [`MAX_LISTED`].
    pub async fn page(&self, folder: &str, page: &Page) -> Result<Vec<String>, StorageError> {
        if page.is_unbounded() {
            return self.list(folder).await;
        }
        let indexed = Box::pin(self.page_from_index::<StorageError>(folder, page, None));
        let names = match indexed.await? {
            Some(names) => names,
            None => self.page_by_scan(folder, page).await?,
        };
        if names.len() > MAX_LISTED {
            return Err(StorageError::TooManyNames);
        }
        Ok(names)
    }

    /// A page of the sorted labels (see [`ReadLabel`]) of the records in `folder`. Every call for
    /// one folder must pass the same `read_label`.
    ///
    /// # Errors
    /// `TooManyNames` if the folder has more than [`MAX_LISTED`].
    pub(crate) async fn labels_page<E: From<StorageError> + Send>(
        &self,
        folder: &str,
        page: &Page,
        read_label: &ReadLabel<'_, E>,
    ) -> Result<Vec<String>, E> {
        if !page.is_unbounded()
            && let Some(labels) =
                Box::pin(self.page_from_index(folder, page, Some(read_label))).await?
        {
            return Ok(labels);
        }
        let mut labels = Vec::new();
        for names in self.list(folder).await?.chunks(CONCURRENT_LABEL_READS) {
            let reads = try_join_all(names.iter().cloned().map(read_label));
            labels.extend(reads.await?.into_iter().flatten());
            consume_budget().await;
        }
        Ok(page.select_unsorted(labels))
    }

    /// Returns a page from the folder's index, which is built if necessary. Returns `None` if the
    /// folder is too large for an index.
    async fn page_from_index<E: From<StorageError> + Send>(
        &self,
        folder: &str,
        page: &Page,
        read_label: Option<&ReadLabel<'_, E>>,
    ) -> Result<Option<Vec<String>>, E> {
        let cache = &self.caches.pages;
        let key = FolderIndexKey {
            folder: folder.to_owned(),
            has_labels: read_label.is_some(),
        };
        let shared_slot = cache.get_or_create(&key);
        let mut slot = shared_slot.lock().await;

        if let FolderIndexSlot::Indexed(index) = &mut *slot
            && index.catch_up(self, folder).await? == CatchUpOutcome::WatchLost
        {
            *slot = FolderIndexSlot::Empty;
        }
        if slot.needs_index() {
            *slot = match FolderIndex::build(self, folder, read_label.is_some()).await {
                Ok(index) => FolderIndexSlot::Indexed(Box::new(index)),
                Err(StorageError::TooManyNames) => FolderIndexSlot::TooLarge(Instant::now()),
                Err(error) => return Err(error.into()),
            };
        }
        let FolderIndexSlot::Indexed(index) = &mut *slot else {
            cache.retain_slot(&key, &shared_slot, 0, ListingProgress::MayContinue);
            return Ok(None);
        };

        let should_retain = index.len() > SMALL_FOLDER_NAMES || !page.after.is_empty();
        if let Some(read_label) = read_label {
            // Retain the index before reading labels, so that the next request continues if this
            // one times out.
            if should_retain {
                cache.retain_slot(
                    &key,
                    &shared_slot,
                    index.bytes(),
                    ListingProgress::MayContinue,
                );
            }
            index.read_labels(read_label).await?;
        }

        let names = index.page(page);
        let bytes = index.bytes();
        if bytes > index_cache::MAX_BYTES {
            *slot = FolderIndexSlot::TooLarge(Instant::now());
            cache.retain_slot(&key, &shared_slot, 0, ListingProgress::MayContinue);
        } else if should_retain {
            let progress = if page.is_full(names.len()) {
                ListingProgress::MayContinue
            } else {
                ListingProgress::Finished
            };
            cache.retain_slot(&key, &shared_slot, bytes, progress);
        }
        Ok(Some(names))
    }

    /// Scans the folder, keeping only one page of names in memory.
    async fn page_by_scan(&self, folder: &str, page: &Page) -> Result<Vec<String>, StorageError> {
        let limit = page.limit.unwrap_or(usize::MAX).min(MAX_LISTED + 1);
        let after = page.after.clone();
        let keep_smallest = move |smallest_names: &mut BTreeSet<String>, name: String| {
            if name > after {
                smallest_names.insert(name);
            }
            if smallest_names.len() > limit {
                smallest_names.pop_last();
            }
            true
        };
        let smallest_names = self.fold_names(folder, keep_smallest).await?;
        Ok(smallest_names.into_iter().collect())
    }
}
