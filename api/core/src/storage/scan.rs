//! Reads many values in the order of their stored keys, without filling any cache.

use std::{
    future::{poll_fn, ready},
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream};

use super::{LayerRule, Storage, StorageEntry, StorageError, layer::open_layer};
use crate::ports::{Barrier, BarrierError, PageLimit, StoredEntry, VersionedValue};

/// The size of a page for a caller that only limits the number of values.
const MAX_PAGE_BYTES: usize = 1 << 20;

impl PageLimit {
    pub(crate) const fn of_values(values: usize) -> Self {
        Self {
            values,
            bytes: MAX_PAGE_BYTES,
        }
    }
}

impl Storage {
    /// The next stored keys under `folder` that sort after `after`, with their encrypted values.
    /// Only an empty page is the last one.
    pub(crate) async fn entries_after(
        &self,
        folder: &str,
        after: Option<&[u8]>,
        limit: PageLimit,
    ) -> Result<Vec<StoredEntry>, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        Ok(self.store.entries(&prefix, after, limit).await?)
    }

    /// Decrypts a value of [`Storage::entries_after`]. Returns it with its path, or `None` if it is
    /// one of those that are readable before unseal.
    #[expect(clippy::disallowed_methods, reason = "the read path of scanned values")]
    pub(crate) async fn decrypt_entry(
        &self,
        key: &[u8],
        VersionedValue { mod_index, value }: VersionedValue,
        rule: LayerRule,
    ) -> Result<Option<(String, StorageEntry)>, StorageError> {
        let Some(path) = self.barrier.path(key)? else {
            return Ok(None);
        };
        let (_, ciphertext) = open_layer(&*self.seal_wrap, &path, value, rule).await?;
        let value = self.decrypt(&path, &ciphertext).await?;
        Ok(Some((path, StorageEntry { value, mod_index })))
    }

    /// Runs `work`, which waits only for the seal, for as many entries at a time as background work
    /// may have the seal process. Starts no entry but the first after `until`. Returns the results
    /// of those that were started, in order.
    pub(crate) async fn map_through_seal<'w, T: Send>(
        &self,
        entries: Vec<StoredEntry>,
        until: Instant,
        work: impl Fn(Bytes, VersionedValue) -> BoxFuture<'w, T> + Sync,
    ) -> Vec<(Bytes, T)> {
        let concurrency = self.seal_wrap.background_concurrency();
        let mut running = pin!(map_concurrently(entries, concurrency, until, work));
        let started_at = Instant::now();
        let mut busy = Duration::ZERO;
        let results = poll_fn(|context| {
            let polled_at = Instant::now();
            let polled = running.as_mut().poll(context);
            busy += polled_at.elapsed();
            polled
        });
        let results = results.await;
        *self.seal_wait.lock() += started_at.elapsed().saturating_sub(busy);
        results
    }

    /// How long background work has waited for the seal since the last call. It leaves sessions
    /// free for requests meanwhile, so it need not pause for that time.
    pub fn take_seal_wait(&self) -> Duration {
        std::mem::take(&mut self.seal_wait.lock())
    }
}

/// Decrypts stored keys in their order. Within a folder, it decrypts only the last name of each.
#[derive(Default)]
pub(crate) struct PathDecoder {
    /// The folder of the last path.
    folder: String,
    /// Its stored prefix, once two paths in a row were in it.
    prefix: Option<Vec<u8>>,
}

impl PathDecoder {
    /// Like [`Barrier::path`].
    pub(crate) fn path(
        &mut self,
        barrier: &dyn Barrier,
        key: &[u8],
    ) -> Result<Option<String>, BarrierError> {
        if self.prefix.as_ref().is_some_and(|it| key.starts_with(it)) {
            let child = barrier.child(&self.folder, key)?;
            if !child.is_folder {
                return Ok(Some([self.folder.as_str(), "/", &child.name].concat()));
            }
        }
        let path = barrier.path(key)?;
        if let Some((folder, _)) = path.as_ref().and_then(|path| path.rsplit_once('/')) {
            self.prefix = (folder == self.folder)
                .then(|| barrier.prefix(folder))
                .transpose()?;
            folder.clone_into(&mut self.folder);
        }
        Ok(path)
    }
}

/// Unordered, so that the entries that need no seal do not hold up the next one that does.
async fn map_concurrently<'w, T: Send>(
    entries: Vec<StoredEntry>,
    concurrency: usize,
    until: Instant,
    work: impl Fn(Bytes, VersionedValue) -> BoxFuture<'w, T> + Sync,
) -> Vec<(Bytes, T)> {
    let started = stream::iter(entries.into_iter().enumerate())
        .take_while(|(position, _)| ready(*position == 0 || Instant::now() < until))
        .map(|(_, (key, stored))| {
            let working = work(key.clone(), stored);
            async move { (key, working.await) }
        });
    let mut results: Vec<_> = started.buffer_unordered(concurrency.max(1)).collect().await;
    results.sort_by(|left, right| left.0.cmp(&right.0));
    results
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn work_is_concurrent_but_bounded_and_its_results_are_an_ordered_prefix() {
        for (seconds, expected_count, expected_peak) in [(0, 1, 1), (3600, 20, 3)] {
            let entry = |number: u8| {
                let (mod_index, value) = (number.into(), Bytes::new());
                (vec![number].into(), VersionedValue { mod_index, value })
            };
            let (running, peak) = (&AtomicUsize::new(0), &AtomicUsize::new(0));
            let work = |_, stored: VersionedValue| {
                async move {
                    peak.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                    for _ in stored.mod_index % 7..7 {
                        tokio::task::yield_now().await;
                    }
                    running.fetch_sub(1, Ordering::SeqCst);
                    stored.mod_index
                }
                .boxed()
            };
            let until = Instant::now() + Duration::from_secs(seconds);
            let results = map_concurrently((0..20).map(entry).collect(), 3, until, work).await;
            assert!(results.iter().map(|(_, it)| *it).eq(0..expected_count));
            assert_eq!(peak.load(Ordering::SeqCst), expected_peak);
        }
    }
}
