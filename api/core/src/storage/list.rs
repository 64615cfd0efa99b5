//! Listings of names and of stored keys.

use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{MAX_LISTED, Storage, StorageError};
use crate::ports::Timer;

static LIST_TIMER: Timer = Timer::new(
    "vault.barrier.list",
    "Time to list and decrypt the names in a folder, in milliseconds",
);

/// The result of a listing so far.
#[derive(Default)]
struct ListingState<T> {
    names: T,
    error: Option<StorageError>,
}

impl Storage {
    /// The sorted names directly under `folder`, from one consistent view. A name with a trailing
    /// slash is a folder.
    ///
    /// # Errors
    /// `TooManyNames` if there are more than [`MAX_LISTED`].
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let _timing = LIST_TIMER.start();
        let names = self.list_up_to(folder, MAX_LISTED + 1).await?;
        if names.len() > MAX_LISTED {
            return Err(StorageError::TooManyNames);
        }
        Ok(names)
    }

    /// Like [`Storage::list`], but returns an arbitrary subset of up to `limit` names. For callers
    /// that repeat until none are left.
    pub async fn list_up_to(
        &self,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<String>, StorageError> {
        let add = move |names: &mut Vec<String>, name| {
            let has_room = names.len() < limit;
            if has_room {
                names.push(name);
            }
            has_room
        };
        let mut names = self.fold_names(folder, add).await?;
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Calls `add` with the names directly under `folder`, from one consistent view and in no
    /// particular order, until it returns `false`.
    pub(super) async fn fold_names<T: Default + Send + 'static>(
        &self,
        folder: &str,
        add: impl Fn(&mut T, String) -> bool + Send + 'static,
    ) -> Result<T, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        let state = Arc::new(Mutex::new(ListingState::<T>::default()));

        let shared_state = Arc::clone(&state);
        let barrier = Arc::clone(&self.barrier);
        let folder = folder.to_owned();
        let visitor = move |key: &[u8]| {
            // Stop if the caller's future was dropped.
            if Arc::strong_count(&shared_state) == 1 {
                return ControlFlow::Break(());
            }
            let mut state = shared_state.lock();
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
        let ListingState { names, error } = std::mem::take(&mut *state.lock());
        error.map_or(Ok(names), Err)
    }

    /// The number of values under `folder`, counted up to `limit`.
    pub async fn count(&self, folder: &str, limit: usize) -> Result<usize, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        let total = Arc::new(AtomicUsize::new(0));
        let shared_total = Arc::clone(&total);
        let visitor = move |_: &[u8]| {
            // Stop if the caller's future was dropped, or the limit is reached.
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

    /// Up to `limit` stored keys of the values under `folder`, for deleting them.
    pub async fn stored_keys(
        &self,
        folder: &str,
        limit: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        Ok(self.store.keys(&prefix, None, limit).await?)
    }

    /// The raw, encrypted bytes under a stored key.
    pub(crate) async fn stored_value(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.store.get(key).await?.map(|stored| stored.value))
    }

    /// Up to `limit` stored keys that sort after `after`, of the encrypted values under `folder`.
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
