//! Which indexes stay in memory: few, of bounded size, and only while clients use them. All go with the [`Storage`](crate::storage::Storage),
//! when the node is sealed or restored.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tokio::time::Instant;

use super::index::Index;

/// Memory for all indexes, bytes.
pub(super) const MAX_BYTES: usize = 128 << 20;
/// Each index has a watch, which every write is compared with.
const MAX_KEPT: usize = 32;
/// An index that was not used for this long is dropped.
const IDLE: Duration = Duration::from_secs(60);
/// How long after a full page its client is expected to request the next one.
const ACTIVE: Duration = Duration::from_secs(10);

/// A folder, and whether it is listed by labels.
type Key = (String, bool);
type Shared = Arc<tokio::sync::Mutex<Slot>>;

/// What is known of a folder.
#[derive(Default)]
pub(super) enum Slot {
    #[default]
    Empty,
    Indexed(Box<Index>),
    /// With the time at which it was found too large.
    TooLarge(Instant),
}

impl Slot {
    /// Whether to build an index. A folder that was too large may have shrunk since.
    pub(super) fn needs_index(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Indexed(_) => false,
            Self::TooLarge(since) => since.elapsed() >= IDLE,
        }
    }
}

/// The folders that clients are paging through.
#[derive(Default)]
pub(in crate::storage) struct Slots(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// Those that a request is using or that are kept.
    open: HashMap<Key, Weak<tokio::sync::Mutex<Slot>>>,
    kept: HashMap<Key, Kept>,
    /// Whether the task runs that drops idle indexes.
    is_expiring: bool,
}

struct Kept {
    _slot: Shared,
    bytes: usize,
    used: Instant,
    /// Whether another page may follow the last one.
    has_more: bool,
}

impl Kept {
    /// Whether a client is in the middle of the folder.
    fn is_active(&self) -> bool {
        self.has_more && self.used.elapsed() < ACTIVE
    }
}

impl Slots {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The slot of a folder, which concurrent requests share. It goes with the last of them, unless it is kept.
    pub(super) fn enter(&self, key: &Key) -> Shared {
        let mut inner = self.inner();
        if let Some(slot) = inner.open.get(key).and_then(Weak::upgrade) {
            return slot;
        }
        inner.open.retain(|_, slot| slot.strong_count() > 0);
        let slot = Shared::default();
        inner.open.insert(key.clone(), Arc::downgrade(&slot));
        slot
    }

    /// Keeps a slot of so many `bytes` for later requests. Others make room. `has_more`: another page may follow.
    pub(super) fn keep(self: &Arc<Self>, key: &Key, slot: &Shared, bytes: usize, has_more: bool) {
        let kept = Kept {
            _slot: Arc::clone(slot),
            bytes,
            used: Instant::now(),
            has_more,
        };
        // Declared first, so that they are freed without the lock.
        let mut evicted = Vec::new();
        let mut inner = self.inner();
        inner.kept.insert(key.clone(), kept);
        while let Some(victim) = inner.victim(key) {
            evicted.push(inner.kept.remove(&victim));
        }
        if !std::mem::replace(&mut inner.is_expiring, true) {
            tokio::spawn(expire(Arc::downgrade(self)));
        }
    }
}

impl Inner {
    /// The next slot to evict in favor of `newest`, if a limit is exceeded.
    fn victim(&self, newest: &Key) -> Option<Key> {
        let others = self.kept.iter().filter(|(key, _)| *key != newest);
        let victim = if self.kept.values().map(|kept| kept.bytes).sum::<usize>() > MAX_BYTES {
            others.min_by_key(|(_, kept)| kept.used)
        } else if self.kept.len() > MAX_KEPT {
            // Inactive ones first, and the cheapest to build again: a client that walks a tree must not evict the large folder that it will return to.
            others.min_by_key(|(_, kept)| (kept.is_active(), kept.bytes))
        } else {
            None
        };
        victim.map(|(key, _)| key.clone())
    }
}

/// Drops idle indexes until none is left.
async fn expire(slots: Weak<Slots>) {
    loop {
        tokio::time::sleep(IDLE / 4).await;
        let Some(slots) = slots.upgrade() else { return };
        let mut inner = slots.inner();
        let idle = inner.kept.extract_if(|_, kept| kept.used.elapsed() >= IDLE);
        let idle: Vec<_> = idle.collect();
        let is_done = inner.kept.is_empty();
        inner.is_expiring = !is_done;
        drop(inner);
        drop(idle);
        if is_done {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps a slot, and returns a way to see whether it still is kept.
    fn keep(slots: &Arc<Slots>, folder: &str, bytes: usize) -> Weak<tokio::sync::Mutex<Slot>> {
        let key = (folder.to_owned(), false);
        let slot = slots.enter(&key);
        slots.keep(&key, &slot, bytes, true);
        Arc::downgrade(&slot)
    }

    #[tokio::test(start_paused = true)]
    async fn many_small_folders_do_not_evict_a_large_one_but_memory_is_bounded() {
        let slots = Arc::default();
        let large = keep(&slots, "large", MAX_BYTES / 2);
        tokio::time::advance(Duration::from_secs(1)).await;
        for small in 0..2 * MAX_KEPT {
            keep(&slots, &small.to_string(), 100);
        }
        assert_eq!(
            (large.strong_count(), slots.inner().kept.len()),
            (1, MAX_KEPT)
        );
        let other = keep(&slots, "other", MAX_BYTES / 2);
        assert_eq!((large.strong_count(), other.strong_count()), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_folders_are_evicted_before_smaller_active_ones() {
        let slots = Arc::default();
        for abandoned in 0..MAX_KEPT {
            keep(&slots, &abandoned.to_string(), 100);
        }
        tokio::time::advance(ACTIVE).await;
        let active = ["a", "b"].map(|folder| keep(&slots, folder, 1));
        assert_eq!(active.map(|slot| slot.strong_count()), [1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_folder_that_was_too_large_is_tried_again() {
        let slot = Slot::TooLarge(Instant::now());
        assert!(!slot.needs_index());
        tokio::time::advance(IDLE).await;
        assert!(slot.needs_index());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_index_is_dropped_without_a_request() {
        let slots = Arc::default();
        for _ in 0..2 {
            let slot = keep(&slots, "a", 1);
            tokio::time::sleep(IDLE / 2).await;
            assert_eq!(slot.strong_count(), 1);
            tokio::time::sleep(IDLE).await;
            assert_eq!(slot.strong_count(), 0);
        }
    }
}
