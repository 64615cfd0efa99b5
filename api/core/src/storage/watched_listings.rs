//! A cache of the listings that every login needs, such as the names of the MFA enforcements. A
//! scan runs on a reader thread, and costs more than all of a login's other reads.
//!
//! Invariant: a listing is used only while its watch, which was started before the scan, has
//! reported no change. The folder's version would not be enough: only an engine's own transactions
//! are certain to rewrite it.

use std::sync::Arc;

use parking_lot::Mutex;
use quick_cache::sync::Cache;

use super::{Storage, StorageError};
use crate::ports::{KeyWatch, StoreError};

/// Limited because the store compares every write with every watched prefix.
const MAX_FOLDERS: usize = 32;
/// A longer listing is not cached.
const MAX_NAMES: usize = 256;

/// Listings by folder.
pub(super) struct WatchedListingCache(Cache<String, Arc<WatchedListing>>);

impl Default for WatchedListingCache {
    fn default() -> Self {
        Self(Cache::new(MAX_FOLDERS))
    }
}

struct WatchedListing {
    names: Vec<String>,
    /// `None` once the names may be outdated, because a watch reports each change only once.
    watch: Mutex<Option<Box<dyn KeyWatch>>>,
}

impl WatchedListing {
    fn is_current(&self) -> Result<bool, StoreError> {
        let mut slot = self.watch.lock();
        if let Some(watch) = slot.take()
            && watch.changes()?.is_some_and(|changes| changes.is_empty())
        {
            *slot = Some(watch);
        }
        Ok(slot.is_some())
    }
}

impl Storage {
    /// Like [`Storage::list`], for a small folder that is listed far more often than changed. The
    /// result shows every write that this node has applied, and every write up to `min_index`: the
    /// `mod_index` of a value that the caller has read.
    pub(crate) async fn list_cached(
        &self,
        folder: &str,
        min_index: u64,
    ) -> Result<Vec<String>, StorageError> {
        let cache = &self.caches.listings.0;
        // A write can be read shortly before it counts as applied, and only then is it certain to
        // have reached the watch.
        if self.applied() >= min_index
            && let Some(listing) = cache.get(folder)
            && listing.is_current()?
        {
            return Ok(listing.names.clone());
        }

        let watch = self.store.watch(&self.barrier.prefix(folder)?)?;
        let names = self.list(folder).await?;
        if names.len() <= MAX_NAMES {
            let listing = WatchedListing {
                names: names.clone(),
                watch: Mutex::new(Some(watch)),
            };
            cache.insert(folder.to_owned(), Arc::new(listing));
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::KeyChange;

    type WatchReport = Result<Option<Vec<KeyChange>>, StoreError>;

    /// Gives one report, and then reports no changes.
    struct OneReport(Mutex<WatchReport>);

    impl KeyWatch for OneReport {
        fn changes(&self) -> WatchReport {
            std::mem::replace(&mut *self.0.lock(), Ok(Some(Vec::new())))
        }
    }

    #[test]
    fn a_listing_stays_outdated_after_a_change_a_lost_watch_or_an_error() {
        for (report, is_current) in [
            (Ok(Some(Vec::new())), true),
            (Ok(Some(vec![(vec![1], true)])), false),
            (Ok(Some(vec![(vec![1], false)])), false),
            (Ok(None), false),
            (Err(StoreError::Unknown), false),
        ] {
            let listing = WatchedListing {
                names: Vec::new(),
                watch: Mutex::new(Some(Box::new(OneReport(Mutex::new(report))))),
            };
            for _ in 0..2 {
                assert_eq!(listing.is_current().unwrap_or(false), is_current);
            }
        }
    }
}
