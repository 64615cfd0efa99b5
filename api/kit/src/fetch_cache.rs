//! A cache of data fetched from other servers: keys of identity providers, certificate revocation
//! lists, access tokens.
//!
//! Invariants
//! - Concurrent requests for one key cause a single fetch, and a failed fetch is not retried
//!   immediately. An unauthenticated client therefore cannot flood another server by repeating a
//!   login. The caller must limit the number of keys that clients can choose.
//! - While a server is unavailable, its last response is used, up to an age that the caller sets.
//! - The cache exists only in memory. Values may be secrets, such as a cloud's access tokens; the
//!   cache itself does not wipe them.

use std::{
    collections::HashMap,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// How long a failed fetch is cached.
const FAILURE_CACHE_TTL: Duration = Duration::from_secs(5);

/// The age limits of a cached value.
#[derive(Clone, Copy, Debug)]
pub struct CacheMaxAges {
    /// A value younger than this is used without a fetch.
    pub fresh: Duration,
    /// The limit for stale values: a value younger than this is used if the fetch fails, or while
    /// another task is fetching.
    pub usable: Duration,
}

/// A bounded LRU cache of fetched values of type `T`, and of recent fetch errors of type `E`.
pub struct FetchCache<T, E> {
    /// The cache entry ("slot") of each key.
    slots: Mutex<HashMap<String, Arc<FetchCacheSlot<T, E>>>>,
    capacity: usize,
}

struct FetchCacheSlot<T, E> {
    state: Mutex<FetchCacheSlotState<T, E>>,
    /// Held by the task that is fetching.
    fetch_lock: tokio::sync::Mutex<()>,
}

struct FetchCacheSlotState<T, E> {
    value: Option<(Arc<T>, Instant)>,
    failure: Option<(E, Instant)>,
    last_used: Instant,
}

impl<T, E: Clone> FetchCacheSlot<T, E> {
    fn state(&self) -> MutexGuard<'_, FetchCacheSlotState<T, E>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn value_younger_than(&self, age: Duration) -> Option<Arc<T>> {
        let state = self.state();
        let value = state.value.as_ref();
        let (value, _) = value.filter(|(_, cached_at)| cached_at.elapsed() < age)?;
        Some(Arc::clone(value))
    }

    fn recent_failure(&self) -> Option<E> {
        let state = self.state();
        let failure = state.failure.as_ref();
        let (failure, _) =
            failure.filter(|(_, cached_at)| cached_at.elapsed() < FAILURE_CACHE_TTL)?;
        Some(failure.clone())
    }
}

impl<T, E: Clone> FetchCache<T, E> {
    /// Creates a cache for `capacity` keys. When it is full, the least recently used key is
    /// evicted.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self {
            slots: Mutex::default(),
            capacity,
        }
    }

    fn slot(&self, key: &str) -> Arc<FetchCacheSlot<T, E>> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if let Some(slot) = slots.get(key) {
            slot.state().last_used = now;
            return Arc::clone(slot);
        }

        if slots.len() >= self.capacity {
            let oldest = slots.iter().min_by_key(|(_, slot)| slot.state().last_used);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                slots.remove(&oldest);
            }
        }

        let state = FetchCacheSlotState {
            value: None,
            failure: None,
            last_used: now,
        };
        let slot = Arc::new(FetchCacheSlot {
            state: Mutex::new(state),
            fetch_lock: tokio::sync::Mutex::default(),
        });
        slots.insert(key.to_owned(), Arc::clone(&slot));
        slot
    }

    /// Returns the cached value for `key` if it is fresh, and otherwise awaits `fetch` and caches
    /// the result.
    ///
    /// # Errors
    /// The error of `fetch`, or of a recent fetch, if no usable value is cached.
    pub async fn get_or_fetch(
        &self,
        key: &str,
        max_ages: CacheMaxAges,
        fetch: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        let slot = self.slot(key);
        if let Some(value) = slot.value_younger_than(max_ages.fresh) {
            return Ok(value);
        }

        let _guard = match slot.fetch_lock.try_lock() {
            Ok(guard) => guard,
            // Another task is fetching. Wait for it only if no usable value is cached.
            Err(_) => match slot.value_younger_than(max_ages.usable) {
                Some(value) => return Ok(value),
                None => slot.fetch_lock.lock().await,
            },
        };

        // The previous holder of the lock may have refreshed the value.
        if let Some(value) = slot.value_younger_than(max_ages.fresh) {
            return Ok(value);
        }

        let failure = match slot.recent_failure() {
            Some(failure) => failure,
            None => match fetch.await {
                Ok(value) => {
                    let value = Arc::new(value);
                    let mut state = slot.state();
                    state.value = Some((Arc::clone(&value), Instant::now()));
                    state.failure = None;
                    return Ok(value);
                }
                Err(failure) => {
                    slot.state().failure = Some((failure.clone(), Instant::now()));
                    failure
                }
            },
        };
        slot.value_younger_than(max_ages.usable).ok_or(failure)
    }

    /// Returns the cached value for `key` if it is fresh.
    pub fn get_fresh(&self, key: &str, max_ages: CacheMaxAges) -> Option<Arc<T>> {
        self.slot(key).value_younger_than(max_ages.fresh)
    }

    /// Caches a value that was obtained without [`FetchCache::get_or_fetch`].
    pub fn insert(&self, key: &str, value: &Arc<T>) {
        self.slot(key).state().value = Some((Arc::clone(value), Instant::now()));
    }

    /// Clears a cached failure, so that the next lookup fetches again immediately.
    pub fn clear_failure(&self, key: &str) {
        self.slot(key).state().failure = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    const ALWAYS_EXPIRED: CacheMaxAges = CacheMaxAges {
        fresh: Duration::ZERO,
        usable: Duration::ZERO,
    };
    const NEVER_EXPIRED: CacheMaxAges = CacheMaxAges {
        fresh: Duration::MAX,
        usable: Duration::MAX,
    };

    #[tokio::test]
    async fn concurrent_lookups_share_one_fetch_and_the_lru_key_is_evicted() {
        let (cache, fetched) = (FetchCache::<u32, ()>::new(2), AtomicU32::new(0));
        let fetch = || async {
            tokio::task::yield_now().await;
            Ok(fetched.fetch_add(1, Relaxed))
        };
        let (one, other) = tokio::join!(
            cache.get_or_fetch("a", NEVER_EXPIRED, fetch()),
            cache.get_or_fetch("a", NEVER_EXPIRED, fetch())
        );
        assert_eq!((*one.unwrap(), *other.unwrap()), (0, 0));
        assert_eq!(
            *cache
                .get_or_fetch("b", NEVER_EXPIRED, fetch())
                .await
                .unwrap(),
            1
        );
        assert_eq!(
            *cache
                .get_or_fetch("a", ALWAYS_EXPIRED, fetch())
                .await
                .unwrap(),
            2
        );
        assert_eq!(
            *cache
                .get_or_fetch("a", NEVER_EXPIRED, fetch())
                .await
                .unwrap(),
            2
        );
        // Caching `c` evicts `b`, the least recently used key.
        assert_eq!(
            *cache
                .get_or_fetch("c", NEVER_EXPIRED, fetch())
                .await
                .unwrap(),
            3
        );
        assert_eq!(
            *cache
                .get_or_fetch("a", NEVER_EXPIRED, fetch())
                .await
                .unwrap(),
            2
        );
        assert_eq!(
            *cache
                .get_or_fetch("b", NEVER_EXPIRED, fetch())
                .await
                .unwrap(),
            4
        );
    }

    #[tokio::test]
    async fn a_failed_fetch_is_cached_and_a_stale_value_is_used_instead() {
        let (cache, tried) = (FetchCache::<u32, u32>::new(2), AtomicU32::new(0));
        let fail = || async { Err(tried.fetch_add(1, Relaxed)) };
        for _ in 0..3 {
            assert_eq!(cache.get_or_fetch("a", NEVER_EXPIRED, fail()).await, Err(0));
        }
        cache.clear_failure("a");
        assert_eq!(cache.get_or_fetch("a", NEVER_EXPIRED, fail()).await, Err(1));
        cache.clear_failure("a");
        assert_eq!(
            *cache
                .get_or_fetch("a", ALWAYS_EXPIRED, async { Ok(7) })
                .await
                .unwrap(),
            7
        );
        let stale_but_usable = CacheMaxAges {
            usable: Duration::MAX,
            ..ALWAYS_EXPIRED
        };
        assert_eq!(
            *cache
                .get_or_fetch("a", stale_but_usable, fail())
                .await
                .unwrap(),
            7
        );
        assert_eq!(
            cache.get_or_fetch("a", ALWAYS_EXPIRED, fail()).await,
            Err(2)
        );
        assert_eq!(tried.load(Relaxed), 3);
    }
}
