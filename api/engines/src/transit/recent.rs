//! Versions of ECDSA keys that were read a moment ago. Parsing checks the key, which costs as much as a signature.
//!
//! Invariants
//! - A version is found by the very key that it was read for: by that value in memory, not by an equal one. Requests share such a value
//!   until the key is written again, and no version is written without its key.
//! - None stays longer than [`KEPT_FOR`] after it was read, whether it is deleted or the node is sealed; at most [`MOST`] at a time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::runtime::Handle;

const KEPT_FOR: Duration = Duration::from_millis(100);
const MOST: usize = 256;

/// The address of a key, and the number of a version.
type Name = (usize, u32);

/// Versions `V` of keys `K`. The key is held with each, so that no other gets its address and it is not changed in place.
pub(super) struct Recent<K, V>(Mutex<Kept<K, V>>);

type Kept<K, V> = BTreeMap<Name, (Arc<K>, Arc<V>)>;

fn name<K>(key: &Arc<K>, number: u32) -> Name {
    (Arc::as_ptr(key).addr(), number)
}

impl<K: Send + Sync, V: Send + Sync> Recent<K, V> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn kept(&self) -> MutexGuard<'_, Kept<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, key: &Arc<K>, number: u32) -> Option<Arc<V>> {
        let kept = self.kept();
        let (_, version) = kept.get(&name(key, number))?;
        Some(Arc::clone(version))
    }

    /// Keeps a version that was read after `key`, if there is room.
    pub(super) fn keep(&'static self, key: &Arc<K>, number: u32, version: &Arc<V>) {
        let (name, mut kept) = (name(key, number), self.kept());
        // Without a runtime nobody would remove it.
        if let Ok(runtime) = Handle::try_current()
            && kept.len() < MOST
            && !kept.contains_key(&name)
        {
            kept.insert(name, (Arc::clone(key), Arc::clone(version)));
            runtime.spawn(async move {
                tokio::time::sleep(KEPT_FOR).await;
                self.kept().remove(&name);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_version_is_found_by_its_very_key_and_not_for_long() {
        static RECENT: Recent<&str, u32> = Recent::new();
        let (key, equal) = (Arc::new("key"), Arc::new("key"));
        for number in (1..).take(MOST + 1) {
            RECENT.keep(&key, number, &Arc::new(number));
        }
        assert_eq!(RECENT.kept().len(), MOST);
        assert_eq!(RECENT.get(&key, 2).as_deref(), Some(&2));
        assert_eq!(RECENT.get(&equal, 2), None);
        tokio::time::sleep(KEPT_FOR).await;
        // A second time: the tasks set their timers only during the first.
        tokio::time::sleep(2 * KEPT_FOR).await;
        assert_eq!(Arc::strong_count(&key), 1);
    }
}
