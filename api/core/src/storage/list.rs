//! Listings of names and of stored keys.

use std::{
    ops::ControlFlow,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;

use super::{MAX_LISTED, Storage, StorageError};
use crate::ports::Timer;

static LIST_TIMER: Timer = Timer::new(
    "vault.barrier.list",
    "Time to list and decrypt the names in a folder, in milliseconds",
);

/// What a listing has found so far.
#[derive(Default)]
struct ListingState<T> {
    names: T,
    error: Option<StorageError>,
}

impl Storage {
    /// Names directly under `folder` as of one moment, sorted; a name with a trailing slash is a folder.
    ///
    /// # Errors
    /// `TooManyNames` past [`MAX_LISTED`].
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let _timing = LIST_TIMER.start();
        let names = self.list_up_to(folder, MAX_LISTED + 1).await?;
        if names.len() > MAX_LISTED {
            return Err(StorageError::TooManyNames);
        }
        Ok(names)
    }

    /// Up to `most` of them, whichever: for who comes again until there are none.
    pub async fn list_up_to(
        &self,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<String>, StorageError> {
        let add = move |names: &mut Vec<String>, name| {
            let has_room = names.len() < limit;
            names.extend(has_room.then_some(name));
            has_room
        };
        let mut names = self.fold_names(folder, add).await?;
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Calls `add` with the names directly under `folder` as of one moment, in no order, until it returns `false`.
    pub(super) async fn fold_names<T: Default + Send + 'static>(
        &self,
        folder: &str,
        add: impl Fn(&mut T, String) -> bool + Send + 'static,
    ) -> Result<T, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        let state = Arc::new(Mutex::new(ListingState::<T>::default()));
        let (shared_state, barrier) = (Arc::clone(&state), Arc::clone(&self.barrier));
        let folder = folder.to_owned();
        let visitor = move |key: &[u8]| {
            // Whoever asked has gone.
            if Arc::strong_count(&shared_state) == 1 {
                return ControlFlow::Break(());
            }
            let mut state = lock(&shared_state);
            let (name, skip_to) = match barrier.child(&folder, key) {
                Ok(child) if child.is_folder => (child.name + "/", Some(child.skip_to)),
                Ok(child) => (child.name, None),
                Err(error) => {
                    state.error = Some(error.into());
                    return ControlFlow::Break(());
                }
            };
            if add(&mut state.names, name) {
                ControlFlow::Continue(skip_to)
            } else {
                ControlFlow::Break(())
            }
        };
        self.store.walk(&prefix, Box::new(visitor)).await?;
        let ListingState { names, error } = std::mem::take(&mut *lock(&state));
        error.map_or(Ok(names), Err)
    }

    /// How many values there are under `folder`, counted up to `most`.
    pub async fn count(&self, folder: &str, limit: usize) -> Result<usize, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        let total = Arc::new(AtomicUsize::new(0));
        let shared_total = Arc::clone(&total);
        let visitor = move |_: &[u8]| {
            // Whoever asked has gone, or knows enough.
            if Arc::strong_count(&shared_total) == 1
                || shared_total.fetch_add(1, Ordering::Relaxed) + 1 >= limit
            {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(None)
        };
        self.store.walk(&prefix, Box::new(visitor)).await?;
        Ok(total.load(Ordering::Relaxed))
    }

    /// Up to `limit` stored keys of everything under `folder`, for removing it.
    pub async fn stored_keys(
        &self,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        Ok(self.store.keys(&prefix, None, limit).await?)
    }

    /// The bytes under a stored key, as they are stored.
    pub(crate) async fn stored_value(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.store.get(key).await?.map(|stored| stored.value))
    }

    /// Up to `limit` stored keys that sort after `after`, of everything under `folder` that is encrypted.
    pub(crate) async fn keys_after(
        &self,
        folder: &str,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        Ok(self.store.keys(&prefix, after, limit).await?)
    }
}

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
