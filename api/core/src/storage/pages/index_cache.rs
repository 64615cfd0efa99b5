//! The cache of folder indexes, the sorted names from which paginated lists are served. It limits
//! their number and total size, and evicts idle ones. All are dropped with the
//! [`Storage`](crate::storage::Storage) when the node is sealed or restored.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::index::FolderIndex;

/// The memory limit for all indexes together.
pub(super) const MAX_BYTES: usize = 128 << 20;
/// Limited because each index watches its folder's key prefix in the store, which compares every
/// write with every watched prefix.
const MAX_RETAINED_INDEXES: usize = 32;
/// An index that was not used for this long is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after a full page its client is expected to request the next one.
const ACTIVE_WINDOW: Duration = Duration::from_secs(10);

/// Identifies an index. A folder has separate indexes for its names and its labels, the record
/// fields that are listed in place of stored names.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct FolderIndexKey {
    pub(super) folder: String,
    pub(super) has_labels: bool,
}

type SharedFolderIndexSlot = Arc<tokio::sync::Mutex<FolderIndexSlot>>;

/// A folder's place in the cache, which holds its index if it has one.
#[derive(Default)]
pub(super) enum FolderIndexSlot {
    #[default]
    Empty,
    Indexed(Box<FolderIndex>),
    /// The folder was too large for an index at this time.
    TooLarge(Instant),
}

impl FolderIndexSlot {
    /// Whether to build an index. A folder that was too large may have shrunk since.
    pub(super) fn needs_index(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Indexed(_) => false,
            Self::TooLarge(since) => since.elapsed() >= IDLE_TIMEOUT,
        }
    }
}

/// The folders that clients are paging through.
#[derive(Default)]
pub(in crate::storage) struct FolderIndexCache(Mutex<FolderIndexCacheState>);

#[derive(Default)]
struct FolderIndexCacheState {
    /// Slots that a request is using or that are retained.
    live_slots: HashMap<FolderIndexKey, Weak<tokio::sync::Mutex<FolderIndexSlot>>>,
    retained: HashMap<FolderIndexKey, RetainedFolderIndex>,
    /// Whether the [`evict_idle`] task is running.
    is_evictor_running: bool,
}

struct RetainedFolderIndex {
    _slot: SharedFolderIndexSlot,
    bytes: usize,
    last_used_at: Instant,
    progress: ListingProgress,
}

/// Whether another page may follow the one last returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingProgress {
    MayContinue,
    Finished,
}

impl RetainedFolderIndex {
    /// Whether a client is probably still paging through the folder.
    fn is_active(&self) -> bool {
        self.progress == ListingProgress::MayContinue && self.last_used_at.elapsed() < ACTIVE_WINDOW
    }
}

impl FolderIndexCache {
    /// Returns the slot of a folder, which concurrent requests share. It is dropped when the last
    /// of them finishes, unless it is retained.
    pub(super) fn get_or_create(&self, key: &FolderIndexKey) -> SharedFolderIndexSlot {
        let mut state = self.0.lock();
        if let Some(slot) = state.live_slots.get(key).and_then(Weak::upgrade) {
            return slot;
        }
        state.live_slots.retain(|_, slot| slot.strong_count() > 0);
        let slot = SharedFolderIndexSlot::default();
        state.live_slots.insert(key.clone(), Arc::downgrade(&slot));
        slot
    }

    /// Retains a slot of size `bytes` for later requests, and evicts others if a limit is exceeded.
    pub(super) fn retain_slot(
        self: &Arc<Self>,
        key: &FolderIndexKey,
        slot: &SharedFolderIndexSlot,
        bytes: usize,
        progress: ListingProgress,
    ) {
        let retained = RetainedFolderIndex {
            _slot: Arc::clone(slot),
            bytes,
            last_used_at: Instant::now(),
            progress,
        };
        // Declared before the guard, so that evicted indexes are freed after the lock is released.
        let mut evicted = Vec::new();
        let mut state = self.0.lock();
        state.retained.insert(key.clone(), retained);
        while let Some(victim) = state.next_to_evict(key) {
            evicted.push(state.retained.remove(&victim));
        }
        if !std::mem::replace(&mut state.is_evictor_running, true) {
            tokio::spawn(evict_idle(Arc::downgrade(self)));
        }
    }
}

impl FolderIndexCacheState {
    /// The next slot to evict in favor of `newest`, if a limit is exceeded.
    fn next_to_evict(&self, newest: &FolderIndexKey) -> Option<FolderIndexKey> {
        let others = self.retained.iter().filter(|(key, _)| *key != newest);
        let total_bytes: usize = self.retained.values().map(|retained| retained.bytes).sum();
        let victim = if total_bytes > MAX_BYTES {
            others.min_by_key(|(_, retained)| retained.last_used_at)
        } else if self.retained.len() > MAX_RETAINED_INDEXES {
            // Evict inactive indexes first, and among them the cheapest to rebuild: a client that
            // walks a tree must not evict the large folder that it will return to.
            others.min_by_key(|(_, retained)| (retained.is_active(), retained.bytes))
        } else {
            None
        };
        victim.map(|(key, _)| key.clone())
    }
}

/// Drops idle indexes until none is left.
async fn evict_idle(cache: Weak<FolderIndexCache>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT / 4).await;
        let Some(cache) = cache.upgrade() else { return };
        let mut state = cache.0.lock();
        let idle = state
            .retained
            .extract_if(|_, retained| retained.last_used_at.elapsed() >= IDLE_TIMEOUT);
        let idle: Vec<_> = idle.collect();
        let is_done = state.retained.is_empty();
        state.is_evictor_running = !is_done;
        drop(state);
        drop(idle);
        if is_done {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Retains a slot, and returns a weak reference that shows whether it was evicted.
    fn retain_slot(
        slots: &Arc<FolderIndexCache>,
        folder: &str,
        bytes: usize,
    ) -> Weak<tokio::sync::Mutex<FolderIndexSlot>> {
        let key = FolderIndexKey {
            folder: folder.to_owned(),
            has_labels: false,
        };
        let slot = slots.get_or_create(&key);
        slots.retain_slot(&key, &slot, bytes, ListingProgress::MayContinue);
        Arc::downgrade(&slot)
    }

    #[tokio::test(start_paused = true)]
    async fn many_small_folders_do_not_evict_a_large_one_but_memory_is_bounded() {
        let slots = Arc::default();
        let large = retain_slot(&slots, "large", MAX_BYTES / 2);
        tokio::time::advance(Duration::from_secs(1)).await;
        for small in 0..2 * MAX_RETAINED_INDEXES {
            retain_slot(&slots, &small.to_string(), 100);
        }
        assert_eq!(
            (large.strong_count(), slots.0.lock().retained.len()),
            (1, MAX_RETAINED_INDEXES)
        );
        let other = retain_slot(&slots, "other", MAX_BYTES / 2);
        assert_eq!((large.strong_count(), other.strong_count()), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_folders_are_evicted_before_smaller_active_ones() {
        let slots = Arc::default();
        for abandoned in 0..MAX_RETAINED_INDEXES {
            retain_slot(&slots, &abandoned.to_string(), 100);
        }
        tokio::time::advance(ACTIVE_WINDOW).await;
        let active = ["a", "b"].map(|folder| retain_slot(&slots, folder, 1));
        assert_eq!(active.map(|slot| slot.strong_count()), [1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_folder_that_was_too_large_is_indexed_again_after_the_idle_timeout() {
        let slot = FolderIndexSlot::TooLarge(Instant::now());
        assert!(!slot.needs_index());
        tokio::time::advance(IDLE_TIMEOUT).await;
        assert!(slot.needs_index());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_index_is_dropped_without_a_request() {
        let slots = Arc::default();
        for _ in 0..2 {
            let slot = retain_slot(&slots, "a", 1);
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            assert_eq!(slot.strong_count(), 1);
            tokio::time::sleep(IDLE_TIMEOUT).await;
            assert_eq!(slot.strong_count(), 0);
        }
    }
}
