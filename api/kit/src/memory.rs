//! A cache of data fetched from other servers: keys of identity providers, certificate revocation lists.
//!
//! Invariants
//! - However many requests need something, one of them fetches it; and what could not be fetched is not asked for again at once. So no
//!   unauthenticated client can make us flood another server by logging in.
//! - While a server is away, what it said last counts, up to a limit that the caller sets.
//! - Nothing here is a secret of ours or says what a token may do. It is lost with the process.

use std::{
    collections::HashMap,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Time for which a failure is remembered.
const PAUSE: Duration = Duration::from_secs(5);

/// How old something may be.
#[derive(Clone, Copy, Debug)]
pub struct Ages {
    /// What is younger is taken as it is.
    pub fresh: Duration,
    /// What is younger is taken while a newer one cannot be had.
    pub usable: Duration,
}

/// Things by name, at most as many as it was made for.
pub struct Memory<T, E> {
    slots: Mutex<HashMap<String, Arc<Slot<T, E>>>>,
    most: usize,
}

struct Slot<T, E> {
    known: Mutex<Known<T, E>>,
    /// Held by who fetches.
    turn: tokio::sync::Mutex<()>,
}

struct Known<T, E> {
    value: Option<(Arc<T>, Instant)>,
    failure: Option<(E, Instant)>,
    used: Instant,
}

impl<T, E: Clone> Slot<T, E> {
    fn known(&self) -> MutexGuard<'_, Known<T, E>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn younger_than(&self, age: Duration) -> Option<Arc<T>> {
        let known = self.known();
        let value = known.value.as_ref();
        let (value, _) = value.filter(|(_, since)| since.elapsed() < age)?;
        Some(Arc::clone(value))
    }

    fn recent_failure(&self) -> Option<E> {
        let known = self.known();
        let failure = known.failure.as_ref();
        let (failure, _) = failure.filter(|(_, since)| since.elapsed() < PAUSE)?;
        Some(failure.clone())
    }
}

impl<T, E: Clone> Memory<T, E> {
    /// For `most` things; the one that was not asked for the longest makes room.
    #[must_use]
    pub fn new(most: usize) -> Self {
        Self {
            slots: Mutex::default(),
            most,
        }
    }

    fn slot(&self, name: &str) -> Arc<Slot<T, E>> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if let Some(slot) = slots.get(name) {
            slot.known().used = now;
            return Arc::clone(slot);
        }
        if slots.len() >= self.most {
            let oldest = slots.iter().min_by_key(|(_, slot)| slot.known().used);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                slots.remove(&oldest);
            }
        }
        let known = Known {
            value: None,
            failure: None,
            used: now,
        };
        let slot = Arc::new(Slot {
            known: Mutex::new(known),
            turn: tokio::sync::Mutex::default(),
        });
        slots.insert(name.to_owned(), Arc::clone(&slot));
        slot
    }

    /// What is known by `name`, or what `fetch` gives.
    ///
    /// # Errors
    /// What `fetch` failed with, now or a moment ago, if there is nothing usable.
    pub async fn get(
        &self,
        name: &str,
        ages: Ages,
        fetch: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        let slot = self.slot(name);
        if let Some(value) = slot.younger_than(ages.fresh) {
            return Ok(value);
        }
        let _turn = match slot.turn.try_lock() {
            Ok(turn) => turn,
            // Somebody is at it.
            Err(_) => match slot.younger_than(ages.usable) {
                Some(value) => return Ok(value),
                None => slot.turn.lock().await,
            },
        };
        if let Some(value) = slot.younger_than(ages.fresh) {
            return Ok(value);
        }
        let failure = match slot.recent_failure() {
            Some(failure) => failure,
            None => match fetch.await {
                Ok(value) => {
                    let value = Arc::new(value);
                    let mut known = slot.known();
                    known.value = Some((Arc::clone(&value), Instant::now()));
                    known.failure = None;
                    return Ok(value);
                }
                Err(failure) => {
                    slot.known().failure = Some((failure.clone(), Instant::now()));
                    failure
                }
            },
        };
        slot.younger_than(ages.usable).ok_or(failure)
    }

    /// What is known by `name`, if it is fresh.
    pub fn known(&self, name: &str, ages: Ages) -> Option<Arc<T>> {
        self.slot(name).younger_than(ages.fresh)
    }

    /// Keeps something that came in another way.
    pub fn keep(&self, name: &str, value: &Arc<T>) {
        self.slot(name).known().value = Some((Arc::clone(value), Instant::now()));
    }

    /// Forgets a failure, so that the next one who asks tries again at once.
    pub fn try_again(&self, name: &str) {
        self.slot(name).known().failure = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    const NOW: Ages = Ages {
        fresh: Duration::ZERO,
        usable: Duration::ZERO,
    };
    const EVER: Ages = Ages {
        fresh: Duration::MAX,
        usable: Duration::MAX,
    };

    #[tokio::test]
    async fn one_fetches_for_all() {
        let (memory, fetched) = (Memory::<u32, ()>::new(2), AtomicU32::new(0));
        let fetch = || async {
            tokio::task::yield_now().await;
            Ok(fetched.fetch_add(1, Relaxed))
        };
        let (one, other) = tokio::join!(
            memory.get("a", EVER, fetch()),
            memory.get("a", EVER, fetch())
        );
        assert_eq!((*one.unwrap(), *other.unwrap()), (0, 0));
        assert_eq!(*memory.get("b", EVER, fetch()).await.unwrap(), 1);
        assert_eq!(*memory.get("a", NOW, fetch()).await.unwrap(), 2);
        assert_eq!(*memory.get("a", EVER, fetch()).await.unwrap(), 2);
        // `b` makes room for `c`.
        assert_eq!(*memory.get("c", EVER, fetch()).await.unwrap(), 3);
        assert_eq!(*memory.get("a", EVER, fetch()).await.unwrap(), 2);
        assert_eq!(*memory.get("b", EVER, fetch()).await.unwrap(), 4);
    }

    #[tokio::test]
    async fn what_fails_is_not_tried_again_at_once_and_the_last_answer_counts() {
        let (memory, tried) = (Memory::<u32, u32>::new(2), AtomicU32::new(0));
        let fail = || async { Err(tried.fetch_add(1, Relaxed)) };
        for _ in 0..3 {
            assert_eq!(memory.get("a", EVER, fail()).await, Err(0));
        }
        memory.try_again("a");
        assert_eq!(memory.get("a", EVER, fail()).await, Err(1));
        memory.try_again("a");
        assert_eq!(*memory.get("a", NOW, async { Ok(7) }).await.unwrap(), 7);
        let old = Ages {
            usable: Duration::MAX,
            ..NOW
        };
        assert_eq!(*memory.get("a", old, fail()).await.unwrap(), 7);
        assert_eq!(memory.get("a", NOW, fail()).await, Err(2));
        assert_eq!(tried.load(Relaxed), 3);
    }
}
