//! Reads of this node's state for async callers: disk reads run on other threads.
//!
//! Invariants
//! - A cached value is read at once, on the caller's thread. A caller's thread never waits for the
//!   disk, or iterates over an unbounded number of keys.
//! - With a hung disk, these reads block at most the threads of the [`DiskReadPool`].
//! - Walks (iterations over all keys under a prefix), which may take seconds, leave most of these
//!   threads to other reads.
//!
//! A method whose name ends in `_at` fails unless the state's restore count is `restores`.

use std::{io, ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::{
    disk::state::{CachedRead, RaftState},
    reads::read_pool::DiskReadPool,
    types::{command::Applied, error::StateError},
};

/// A quarter of the pool's workers.
const MAX_CONCURRENT_WALKS: usize = 8;

/// Reads the state from its cache, or from the disk on a thread pool.
pub(crate) struct LocalStateReader {
    state: Arc<RaftState>,
    pool: DiskReadPool,
    walk_permits: Arc<Semaphore>,
}

impl LocalStateReader {
    pub(crate) fn new(state: Arc<RaftState>) -> Self {
        Self {
            state,
            pool: DiskReadPool::new(),
            walk_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_WALKS)),
        }
    }

    /// See [`RaftState::get_at`].
    pub(crate) async fn get_at(
        &self,
        restores: u64,
        key: &[u8],
    ) -> Result<Option<(u64, Bytes)>, StateError> {
        match self.state.get_cached(restores, key)? {
            CachedRead::Hit(cached) => Ok(cached),
            CachedRead::Miss => {
                let key = key.to_vec();
                Box::pin(self.read_on_pool(move |state| state.get_at(restores, &key))).await
            }
        }
    }

    /// See [`RaftState::mod_index`].
    pub(crate) async fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StateError> {
        match self.state.mod_index_cached(key)? {
            CachedRead::Hit(cached) => Ok(cached),
            CachedRead::Miss => {
                let key = key.to_vec();
                Box::pin(self.read_on_pool(move |state| state.mod_index(&key))).await
            }
        }
    }

    /// See [`RaftState::outcome`].
    pub(crate) async fn outcome(
        &self,
        request_id: [u8; 16],
    ) -> Result<Option<Applied>, StateError> {
        self.read_on_pool(move |state| state.outcome(&request_id))
            .await
    }

    /// See [`RaftState::responses_after`].
    pub(crate) async fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StateError> {
        self.scan_on_pool(move |state| state.responses_after(index, limit))
            .await
    }

    /// See [`RaftState::keys_at`].
    pub(crate) async fn keys_at(
        &self,
        restores: u64,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StateError> {
        let prefix = prefix.to_vec();
        let after = after.map(<[u8]>::to_vec);
        let read =
            move |state: &RaftState| state.keys_at(restores, &prefix, after.as_deref(), limit);
        if limit == 1 {
            // As quick as a point read, so concurrent ones share a thread.
            self.read_on_pool(read).await
        } else {
            self.scan_on_pool(read).await
        }
    }

    /// See [`RaftState::entries_at`].
    pub(crate) async fn entries_at(
        &self,
        restores: u64,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, u64, Bytes)>, StateError> {
        let prefix = prefix.to_vec();
        let after = after.map(<[u8]>::to_vec);
        self.scan_on_pool(move |state| {
            state.entries_at(restores, &prefix, after.as_deref(), limit, max_bytes)
        })
        .await
    }

    /// See [`RaftState::walk_at`].
    pub(crate) async fn walk_at(
        &self,
        restores: u64,
        prefix: &[u8],
        visit: impl FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>> + Send + 'static,
    ) -> Result<(), StateError> {
        let permit = Arc::clone(&self.walk_permits).acquire_owned().await;
        let permit = permit.map_err(io::Error::other)?;
        let prefix = prefix.to_vec();
        self.scan_on_pool(move |state| {
            // Held until the walk ends, even if the caller has stopped waiting.
            let _permit = permit;
            state.walk_at(restores, &prefix, visit)
        })
        .await
    }

    /// Runs a read that iterates over keys on the pool.
    async fn scan_on_pool<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&RaftState) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        let state = Arc::clone(&self.state);
        let scanned = self.pool.scan(move || scan(&state)).await;
        scanned.unwrap_or_else(|error| Err(io::Error::other(error).into()))
    }

    /// Runs a point read on the pool.
    async fn read_on_pool<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RaftState) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        let state = Arc::clone(&self.state);
        let read = self.pool.run(move || read(&state)).await;
        read.unwrap_or_else(|error| Err(io::Error::other(error).into()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use openraft::EntryPayload;
    use rocksdb::perf::{self, PerfContext, PerfMetric, PerfStatsLevel};

    use super::*;
    use crate::{
        disk::{
            Stores,
            state::tests::{append, apply, identity, put},
        },
        reads::read_pool::tests::block_all_workers,
        types::command::{Command, Op},
    };

    /// A walk does not see writes that are applied while it runs.
    #[tokio::test]
    async fn a_walk_reads_a_point_in_time_view() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        apply(&stores, vec![put(0, "b"), put(1, "c"), put(2, "d")]).await;
        let reads = LocalStateReader::new(stores.state());
        let (seen, mut at) = tokio::sync::mpsc::unbounded_channel();
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        let visit = move |key: &[u8]| {
            seen.send(key.to_vec()).unwrap();
            // Blocks at the first key.
            let _ = resumed.recv();
            ControlFlow::Continue(None)
        };
        let meanwhile = async {
            assert_eq!(at.recv().await.unwrap(), b"b");
            apply(&stores, vec![put(3, "a"), put(4, "cc"), put(5, "e")]).await;
            drop(resume);
        };
        let (walked, ()) = tokio::join!(reads.walk_at(0, b"", visit), meanwhile);
        walked.unwrap();
        assert_eq!(at.recv().await.unwrap(), b"c");
        assert_eq!(at.recv().await.unwrap(), b"d");
        assert_eq!(at.recv().await, None);
        stores.close().await;
    }

    #[tokio::test]
    async fn a_walk_skips_past_the_key_that_the_visitor_returns() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        let names = |from, to| (from..to).map(|n| format!("{n:03}").leak() as &'static str);
        let entries = (0..).zip(names(0, 100)).map(|(index, key)| put(index, key));
        apply(&stores, entries.collect()).await;
        let state = stores.state();
        for (from, past, to) in [(0, "000", 1), (3, "009", 10), (3, "070", 71), (3, "1", 100)] {
            let mut cached = Vec::new();
            let visit = |key: &[u8]| {
                cached.push(String::from_utf8(key.to_vec()).unwrap());
                let at = cached.len() - 1;
                ControlFlow::Continue((at == from).then(|| past.into()))
            };
            state.walk_at(0, b"0", visit).unwrap();
            let want: Vec<_> = names(0, from + 1).chain(names(to, 100)).collect();
            assert_eq!(cached, want, "{past}");
        }
        stores.close().await;
    }

    #[tokio::test]
    async fn entries_come_in_bounded_pages_and_are_not_cached() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        let entries = (0..).zip(["a", "b1", "b2", "b3", "c"]);
        apply(
            &stores,
            entries.map(|(index, key)| put(index, key)).collect(),
        )
        .await;
        let reads = LocalStateReader::new(stores.state());
        for (after, limit, max_bytes, expected) in [
            (None, 9, 999, &[1, 2, 3][..]),
            (Some("a"), 2, 999, &[1, 2]),
            (Some("b1"), 9, 0, &[2]),
            (Some("b3"), 9, 999, &[]),
        ] {
            let page = reads.entries_at(0, b"b", after.map(str::as_bytes), limit, max_bytes);
            let indexes: Vec<_> = page.await.unwrap().iter().map(|entry| entry.1).collect();
            assert_eq!(indexes, expected);
        }
        let (key, index, value) = reads
            .entries_at(0, b"b", None, 1, 0)
            .await
            .unwrap()
            .remove(0);
        assert_eq!(
            stores.state().get_cached(0, &key).unwrap(),
            CachedRead::Miss
        );
        assert_eq!(reads.get_at(0, &key).await.unwrap(), Some((index, value)));
        let other = reads.entries_at(1, b"b", None, 1, 0).await;
        assert!(matches!(other, Err(StateError::Superseded)), "{other:?}");
        stores.close().await;
    }

    #[tokio::test]
    async fn a_scan_steps_over_no_tombstone_outside_its_prefix() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        let delete = |n| Op::Delete {
            key: format!("b{n}").into(),
        };
        let deletes = Command {
            ops: (0..100).map(delete).collect(),
            ..Command::default()
        };
        let mut entry = put(2, "");
        entry.payload = EntryPayload::Normal(deletes.encode());
        apply(&stores, vec![put(0, "a"), put(1, "c"), entry]).await;
        let state = stores.state();
        perf::set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counts = PerfContext::default();
        for (prefix, tombstones) in [("a", 0), ("aa", 0), ("b", 200)] {
            counts.reset();
            state.keys_at(0, prefix.as_bytes(), None, 9).unwrap();
            let visit = |_: &[u8]| ControlFlow::Continue(None);
            state.walk_at(0, prefix.as_bytes(), visit).unwrap();
            let skipped = counts.metric(PerfMetric::InternalDeleteSkippedCount);
            assert_eq!(skipped, tombstones, "{prefix}");
        }
        stores.close().await;
    }

    #[tokio::test]
    async fn only_uncached_reads_wait_for_a_pool_worker() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        append(&stores.log, vec![put(0, "a"), put(1, "b")]).await;
        apply(&stores, vec![put(0, "a"), put(1, "b")]).await;
        let reads = LocalStateReader::new(stores.state());
        // Every worker of the pool is blocked, as by a hung disk.
        let held = block_all_workers(&reads.pool).await;
        assert!(reads.get_at(0, b"a").now_or_never().is_none());
        assert!(reads.mod_index(b"b").now_or_never().is_none());
        assert!(reads.keys_at(0, b"", None, 9).now_or_never().is_none());
        drop(held);
        let cached = reads.get_at(0, b"a").await.unwrap();
        assert_eq!(cached.map(|(index, _)| index), Some(0));
        assert_eq!(reads.mod_index(b"b").await.unwrap(), Some(1));
        assert_eq!(reads.get_at(0, b"c").await.unwrap(), None);
        assert_eq!(reads.keys_at(0, b"", None, 9).await.unwrap(), ["a", "b"]);
        // Cached from now on.
        assert!(reads.get_at(0, b"a").now_or_never().is_some());
        assert!(reads.mod_index(b"b").now_or_never().is_some());
        let other = reads.get_at(1, b"a").await;
        assert!(matches!(other, Err(StateError::Superseded)), "{other:?}");
        stores.close().await;
        let closed = reads.get_at(0, b"a").await;
        assert!(matches!(closed, Err(StateError::Closed)), "{closed:?}");
    }
}
