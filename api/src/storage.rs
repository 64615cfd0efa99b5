//! The one place where store, barrier and seal wrap meet: logical path and plaintext ⇄ stored key and bytes.
//!
//! In: logical paths (`core/mounts/…`), plaintext, a [`Layer`] per value. Out: plaintext with the log index it was
//! written at; batches that are applied as a whole.
//!
//! Invariants
//! - What leaves here for the store is ciphertext under an encrypted name.
//! - The reader names the layer, never the stored bytes: else an attacker who knows the barrier's keys could take the HSM's layer
//!   off a value by storing one without it.
//! - A cached value has the log index it was written at. With its key that names one immutable value, and is compared with
//!   what is stored, so an entry is never wrong and never needs to be invalidated. That nothing is stored is compared too.
//! - Of seal-wrapped values only barrier ciphertext is cached. What is cached parsed holds no secret.

use std::{
    collections::HashMap,
    hash::Hash,
    ops::ControlFlow,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};
use strongroom_kit::store::{Parse, Parsed};
use zeroize::Zeroizing;

use crate::{
    ports::{
        Barrier, BarrierError, Committed, Expect, KeysInUse, Remembered, SealWrap, Store,
        StoreError, StoredBatch,
    },
    request_id::RequestId,
};

/// Memory for unwrapped (still barrier-encrypted) values, bytes.
const CACHE_BYTES: u64 = 32 << 20;
/// From this length on, bytes, the store need not cache a value as well that is cached unwrapped.
const WORTH_RELEASING: usize = 4 << 10;
/// Memory for parsed values, bytes.
const PARSED_BYTES: u64 = 32 << 20;
/// Stored keys that are remembered.
const FREQUENT_KEYS: usize = 1024;
/// What a cache itself takes for one of them, bytes, roughly.
const CACHE_OVERHEAD: usize = 256;
/// Names one listing may return; more is refused rather than cut off.
pub const MAX_LISTED: usize = 1_000_000;

/// Bytes of values after which a background job ends its command, unless `max_entry_size` is low.
const BATCH_BYTES: usize = 256 << 10;

/// Written by every command that holds a value which one of several seals has not wrapped. Only its log index counts.
pub(crate) const PARTLY_WRAPPED: &str = "sys/partly-wrapped";

/// How a value is protected at rest. Whoever writes a path and whoever reads it name the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    /// By the barrier.
    Barrier,
    /// By the barrier, and on top of it by data keys that the HSM wraps. Many values share a data key, which is in the
    /// node's memory for a while.
    SealWrapped,
    /// By the barrier, and on top of it by the HSM itself: nothing in a node's memory is enough to make such a value. Costs
    /// a call of the HSM for each write.
    HsmSealed,
}

/// A decrypted value and the log index it was written at.
pub struct Entry {
    /// Plaintext; wiped on drop.
    pub value: Zeroizing<Vec<u8>>,
    /// Log index of the write.
    pub mod_index: u64,
}

/// Why a value was not read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// See [`StoreError`].
    #[error(transparent)]
    Store(#[from] StoreError),
    /// See [`BarrierError`].
    #[error(transparent)]
    Barrier(#[from] BarrierError),
    /// A stored entry does not parse.
    #[error("a stored entry of kind `{0}` is malformed, or was written by a newer version")]
    Malformed(&'static str),
    /// A folder holds more names than one listing may return.
    #[error("more than {MAX_LISTED} names")]
    TooManyNames,
}

/// Changes on logical paths, applied as a whole.
#[derive(Default)]
pub struct Batch {
    checks: Vec<(String, Expect)>,
    stored_checks: Vec<(Vec<u8>, Expect)>,
    puts: Vec<(String, Zeroizing<Vec<u8>>, Layer)>,
    stored_puts: Vec<(Vec<u8>, Bytes)>,
    deletes: Vec<String>,
    stored_deletes: Vec<Vec<u8>>,
    known: KnownKeys,
}

/// The stored keys of the first few paths that a request has read. Its command names these again, to check and to write them.
#[derive(Default)]
pub(crate) struct KnownKeys(Vec<(String, Vec<u8>)>);

impl KnownKeys {
    const MOST: usize = 4;

    /// `key`: what [`Storage::stored_key`] gave for `path`.
    pub(crate) fn add(&mut self, path: String, key: Vec<u8>) {
        if self.0.len() < Self::MOST {
            self.0.push((path, key));
        }
    }

    fn key(&self, barrier: &dyn Barrier, path: &str) -> Result<Vec<u8>, BarrierError> {
        match self.0.iter().find(|(known, _)| known == path) {
            Some((_, key)) => Ok(key.clone()),
            None => barrier.key(path),
        }
    }
}

impl Batch {
    /// An empty one, for the storage that `known` are of.
    pub(crate) fn knowing(known: KnownKeys) -> Self {
        Self {
            known,
            ..Self::default()
        }
    }

    /// Requires `expect` of the value at `path`.
    pub fn check(&mut self, path: impl Into<String>, expect: Expect) -> &mut Self {
        self.checks.push((path.into(), expect));
        self
    }

    /// The same by stored key, as [`Storage::stored_key`] gives it.
    pub fn check_stored(&mut self, key: Vec<u8>, expect: Expect) -> &mut Self {
        self.stored_checks.push((key, expect));
        self
    }

    /// Adds all of `more`.
    pub fn append(&mut self, mut more: Self) {
        self.checks.append(&mut more.checks);
        self.stored_checks.append(&mut more.stored_checks);
        self.puts.append(&mut more.puts);
        self.stored_puts.append(&mut more.stored_puts);
        self.deletes.append(&mut more.deletes);
        self.stored_deletes.append(&mut more.stored_deletes);
    }

    /// Adds conditions and changes that need no encryption any more, such as those of wrapped keys.
    pub fn append_stored(&mut self, more: StoredBatch) {
        self.stored_checks.extend(more.checks);
        self.stored_puts.extend(more.puts);
        self.stored_deletes.extend(more.deletes);
    }

    /// Whether it would change something.
    #[must_use]
    pub fn changes(&self) -> bool {
        !(self.puts.is_empty()
            && self.deletes.is_empty()
            && self.stored_puts.is_empty()
            && self.stored_deletes.is_empty())
    }

    /// Whether it would write at `path`.
    #[must_use]
    pub fn writes(&self, path: &str) -> bool {
        self.puts.iter().any(|(written, _, _)| written == path)
    }

    /// Writes `value` at `path`.
    pub fn put(&mut self, path: impl Into<String>, value: Vec<u8>, layer: Layer) -> &mut Self {
        self.puts.push((path.into(), Zeroizing::new(value), layer));
        self
    }

    /// Writes what [`Storage::renew`] gave, unless something else was written meanwhile, or the keys were replaced again.
    pub(crate) fn put_renewed(&mut self, renewed: Renewed) -> &mut Self {
        self.check_stored(renewed.key.clone(), Expect::ModIndex(renewed.mod_index));
        let keyring = renewed
            .keyring
            .filter(|check| !self.stored_checks.contains(check));
        self.stored_checks.extend(keyring);
        self.stored_puts.push((renewed.key, renewed.value));
        self
    }

    /// Removes the value at `path`, if any.
    pub fn delete(&mut self, path: impl Into<String>) -> &mut Self {
        self.deletes.push(path.into());
        self
    }

    /// Removes the values at `paths`, if any.
    pub fn deletes(&mut self, paths: impl IntoIterator<Item = String>) -> &mut Self {
        self.deletes.extend(paths);
        self
    }

    /// Removes a value by its stored key, as [`Storage::stored_keys`] gives it.
    pub fn delete_stored(&mut self, key: Vec<u8>) -> &mut Self {
        self.stored_deletes.push(key);
        self
    }
}

/// Reads and writes decrypted values.
#[derive(Clone)]
pub struct Storage {
    store: Arc<dyn Store>,
    barrier: Arc<dyn Barrier>,
    wrap: Arc<dyn SealWrap>,
    caches: Arc<Caches>,
    /// Set on a copy for a request that this node carries out without leading; see [`Storage::guarded`].
    guard: Option<Arc<Guard>>,
    feature_level: Arc<AtomicU32>,
    /// Set on a copy for [`Storage::commit_maintenance`].
    is_maintenance: bool,
}

/// One entry for each key, or what is written over and over would fill them.
struct Caches {
    /// By stored key: a value inside its seal wrap, and the log index of its write.
    unwrapped: Cache<Vec<u8>, (u64, Bytes), Weight>,
    /// By logical path.
    parsed: Cache<String, Known, Weight>,
    /// By logical path: see [`Storage::frequent_key`].
    keys: Cache<String, Vec<u8>>,
}

/// A cache of so many `bytes`.
#[expect(clippy::expect_used, reason = "all options that it needs are set")]
fn cache<K: Eq + Hash, V: Clone>(bytes: u64) -> Cache<K, V, Weight>
where
    Weight: Weighter<K, V>,
{
    let options = OptionsBuilder::new()
        // No entry can be larger than a shard.
        .shards(4)
        .weight_capacity(bytes)
        // By this it remembers what it has dropped, and so finds out what is read again. Nothing is allocated in advance.
        .estimated_items_capacity(bytes as usize / (2 * CACHE_OVERHEAD))
        .build();
    let options = options.expect("valid options");
    Cache::with_options(options, Weight, Default::default(), Default::default())
}

/// A parsed value, and where it is from.
#[derive(Clone)]
struct Known {
    stored_key: Arc<[u8]>,
    /// With the log index of its write. `None`: nothing is there, as with settings that nobody has changed.
    found: Option<(Parsed, u64)>,
    /// What the value takes, bytes.
    memory: usize,
}

/// In bytes.
#[derive(Clone)]
struct Weight;

impl Weighter<Vec<u8>, (u64, Bytes)> for Weight {
    fn weight(&self, key: &Vec<u8>, (_, value): &(u64, Bytes)) -> u64 {
        (key.len() + value.len() + CACHE_OVERHEAD) as u64
    }
}

impl Weighter<String, Known> for Weight {
    fn weight(&self, path: &String, known: &Known) -> u64 {
        (path.len() + known.stored_key.len() + known.memory + CACHE_OVERHEAD) as u64
    }
}

/// What a request that is carried out without leading was decided on, and how its write went.
#[derive(Debug, Default)]
pub struct Guard {
    /// Stored keys and the log index of their last write when they were looked at.
    looked_at: Vec<(Vec<u8>, u64)>,
    /// One of them had changed, so that nothing was written.
    overtaken: AtomicBool,
    /// Log index of the write.
    committed: AtomicU64,
}

impl Guard {
    /// A guard of what was looked at: stored keys and the log index of their last write.
    #[must_use]
    pub fn new(looked_at: Vec<(Vec<u8>, u64)>) -> Self {
        Self {
            looked_at,
            ..Self::default()
        }
    }

    /// Whether a write was refused because something that was looked at had changed.
    #[must_use]
    pub fn was_overtaken(&self) -> bool {
        self.overtaken.load(Ordering::Relaxed)
    }

    /// Log index of the write; 0 before it.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }
}

impl Storage {
    /// Storage on the node's replicated state.
    pub fn new(store: Arc<dyn Store>, barrier: Arc<dyn Barrier>, wrap: Arc<dyn SealWrap>) -> Self {
        let caches = Arc::new(Caches {
            unwrapped: cache(CACHE_BYTES),
            parsed: cache(PARSED_BYTES),
            keys: Cache::new(FREQUENT_KEYS),
        });
        Self {
            store,
            barrier,
            wrap,
            caches,
            guard: None,
            is_maintenance: false,
            feature_level: Arc::new(AtomicU32::new(strongroom_kit::feature::MIN_LEVEL)),
        }
    }

    /// The [feature level](strongroom_kit::feature) that writes may use. A node that lags has a lower one, which every node can read.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.feature_level.load(Ordering::Relaxed)
    }

    /// Lets writes use `level`. It never falls: a restore brings a new `Storage`.
    pub fn raise_feature_level(&self, level: u32) {
        self.feature_level.fetch_max(level, Ordering::Relaxed);
    }

    /// The same storage for one request on a node that need not lead: what it commits is applied only if everything in
    /// `guard` is still as it was looked at, which is checked where the command is applied, so that it is as good as a
    /// look on the leader at that moment.
    #[must_use]
    pub fn guarded(&self, guard: Arc<Guard>) -> Self {
        Self {
            guard: Some(guard),
            ..self.clone()
        }
    }

    /// Returns once reads here see every write acknowledged before the call.
    pub async fn linearize(&self, deadline: Instant) -> Result<(), StorageError> {
        Ok(self.store.linearize(deadline).await?)
    }

    /// Whether this node has applied `index`, waiting for it until `deadline`.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        self.store.wait_applied(index, deadline).await
    }

    /// Log index this node has applied.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.store.applied()
    }

    /// See [`Store::leading_term`].
    #[must_use]
    pub fn leading_term(&self) -> Option<u64> {
        self.store.leading_term()
    }

    /// See [`Store::confirm_leader`].
    pub async fn confirm_leader(&self, term: u64, deadline: Instant) -> Result<(), StorageError> {
        Ok(self.store.confirm_leader(term, deadline).await?)
    }

    /// Log index that this node knows to be committed, applied here or not.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.store.committed()
    }

    /// The barrier, for salts and facts.
    #[must_use]
    pub fn barrier(&self) -> &dyn Barrier {
        &*self.barrier
    }

    /// The value at `path`, which was written with `layer`.
    ///
    /// # Errors
    /// `HsmUnavailable` for a wrapped value that is not cached while the HSM is away; `Damaged` when it does not
    /// authenticate, or has another layer.
    pub async fn get(&self, path: &str, layer: Layer) -> Result<Option<Entry>, StorageError> {
        self.read(path, &self.stored_key(path)?, Some(layer)).await
    }

    /// The same for a reader to whom the barrier is enough, and seal wrap as good.
    pub(crate) async fn get_either(&self, path: &str) -> Result<Option<Entry>, StorageError> {
        self.read(path, &self.stored_key(path)?, None).await
    }

    /// What `parse` makes of the value that [`Storage::get_either`] gives, and the log index of its write; and the stored key of `path`.
    /// `is_fixed`: no client has chosen the path, so it is cached too that nothing is there.
    pub(crate) async fn parsed(
        &self,
        path: &str,
        parse: Parse,
        is_fixed: bool,
    ) -> Result<(Option<(Parsed, u64)>, Arc<[u8]>), StorageError> {
        let cache = &self.caches.parsed;
        let stored_key = match cache.get(path) {
            Some(known) => {
                let written_at = known.found.as_ref().map(|(_, index)| *index);
                if self.mod_index(&known.stored_key).await? == written_at {
                    return Ok((known.found, known.stored_key));
                }
                cache.remove(path);
                known.stored_key
            }
            None => self.stored_key(path)?.into(),
        };
        let (found, memory) = match Box::pin(self.read(path, &stored_key, None)).await? {
            Some(Entry { value, mod_index }) => {
                let (parsed, memory) = parse(&value).map_err(StorageError::Malformed)?;
                (Some((parsed, mod_index)), memory)
            }
            None if is_fixed => (None, 0),
            None => return Ok((None, stored_key)),
        };
        let known = Known {
            stored_key,
            found,
            memory,
        };
        cache.insert(path.to_owned(), known.clone());
        Ok((known.found, known.stored_key))
    }

    /// [`Storage::get`], or without a `layer` [`Storage::get_either`]. `key`: the stored key of `path`.
    pub(crate) async fn read(
        &self,
        path: &str,
        key: &[u8],
        layer: Option<Layer>,
    ) -> Result<Option<Entry>, StorageError> {
        let is_wrapped = layer.is_some_and(|layer| layer != Layer::Barrier);
        // Without the stored value, which the store may not have in memory any more.
        if is_wrapped
            && let Some((mod_index, ciphertext)) = self.caches.unwrapped.get(key)
            && self.store.mod_index(key).await? == Some(mod_index)
        {
            let value = self.decrypt(path, &ciphertext).await?;
            return Ok(Some(Entry { value, mod_index }));
        }
        let Some(stored) = self.store.get(key).await? else {
            return Ok(None);
        };
        let mod_index = stored.mod_index;
        let layer = layer.unwrap_or_else(|| self.layer_of(&stored.value));
        let ciphertext = match layer {
            Layer::Barrier => stored.value,
            Layer::SealWrapped | Layer::HsmSealed => {
                let cached = self.caches.unwrapped.get(key);
                match cached.filter(|(index, _)| *index == mod_index) {
                    Some((_, ciphertext)) => ciphertext,
                    None => {
                        let ciphertext = if layer == Layer::HsmSealed {
                            self.wrap.hsm_open(path, &stored.value).await?
                        } else {
                            self.wrap.unwrap(path, &stored.value).await?
                        };
                        self.keep_unwrapped(key.to_vec(), mod_index, &ciphertext);
                        if is_wrapped {
                            self.release(key, ciphertext.len());
                        }
                        ciphertext
                    }
                }
            }
        };
        let value = self.decrypt(path, &ciphertext).await?;
        Ok(Some(Entry { value, mod_index }))
    }

    /// Decrypts what the barrier of any node has encrypted for `path`.
    ///
    /// # Errors
    /// As [`Barrier::decrypt`] and [`Barrier::catch_up`].
    pub async fn decrypt(
        &self,
        path: &str,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, BarrierError> {
        match self.barrier.decrypt(path, ciphertext) {
            // The key was replaced a moment ago.
            Err(BarrierError::UnknownTerm(_)) => {
                self.barrier.catch_up().await?;
                self.barrier.decrypt(path, ciphertext)
            }
            opened => opened,
        }
    }

    /// The stored key of `path`, for [`Storage::mod_index`].
    pub fn stored_key(&self, path: &str) -> Result<Vec<u8>, StorageError> {
        Ok(self.barrier.key(path)?)
    }

    /// The same for one of the few paths that most writes ask about; it is encrypted once.
    pub(crate) fn frequent_key(&self, path: &str) -> Result<Vec<u8>, StorageError> {
        let keys = &self.caches.keys;
        keys.get_or_insert_with(path, || self.stored_key(path))
    }

    /// Log index of the last write at a stored key, without decrypting anything: whatever was derived from the value of
    /// that index is still true.
    pub async fn mod_index(&self, stored_key: &[u8]) -> Result<Option<u64>, StorageError> {
        Ok(self.store.mod_index(stored_key).await?)
    }

    /// Names directly under `folder` as of one moment, sorted; a name with a trailing slash is a folder.
    ///
    /// # Errors
    /// `TooManyNames` past [`MAX_LISTED`].
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let names = self.some_of(folder, MAX_LISTED + 1).await?;
        if names.len() > MAX_LISTED {
            return Err(StorageError::TooManyNames);
        }
        Ok(names)
    }

    /// Up to `most` of them, whichever: for who comes again until there are none.
    pub async fn some_of(&self, folder: &str, most: usize) -> Result<Vec<String>, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        let found = Arc::new(Mutex::new(Found::default()));
        let (wanted, barrier) = (Arc::clone(&found), Arc::clone(&self.barrier));
        let folder = folder.to_owned();
        let visit = move |key: &[u8]| {
            // Whoever asked has gone.
            if Arc::strong_count(&wanted) == 1 {
                return ControlFlow::Break(());
            }
            let mut found = lock(&wanted);
            match barrier.child(&folder, key) {
                Ok(_) if found.names.len() >= most => {}
                Ok(child) if child.is_folder => {
                    found.names.push(child.name + "/");
                    return ControlFlow::Continue(Some(child.skip_to));
                }
                Ok(child) => {
                    found.names.push(child.name);
                    return ControlFlow::Continue(None);
                }
                Err(error) => found.error = Some(error.into()),
            }
            ControlFlow::Break(())
        };
        self.store.walk(&prefix, Box::new(visit)).await?;
        let Found { mut names, error } = std::mem::take(&mut *lock(&found));
        if let Some(error) = error {
            return Err(error);
        }
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// How many values there are under `folder`, counted up to `most`.
    pub async fn count(&self, folder: &str, most: usize) -> Result<usize, StorageError> {
        let prefix = self.barrier.prefix(folder)?;
        let counted = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&counted);
        let visit = move |_: &[u8]| {
            // Whoever asked has gone, or knows enough.
            if Arc::strong_count(&count) == 1 || count.fetch_add(1, Ordering::Relaxed) + 1 >= most {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(None)
        };
        self.store.walk(&prefix, Box::new(visit)).await?;
        Ok(counted.load(Ordering::Relaxed))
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

    /// Encrypts and replicates `batch`; returns its log index.
    ///
    /// The same `request_id` is applied once, however often it comes: a request that commits more than once derives an id for
    /// each time, see [`RequestId::step`].
    ///
    /// # Errors
    /// `CheckFailed`: decide again, under [`RequestId::again`]. A handler that has committed nothing before leaves that to whoever
    /// called it.
    pub async fn commit(
        &self,
        batch: Batch,
        request_id: &RequestId,
        deadline: Instant,
    ) -> Result<u64, StorageError> {
        let committed = self.commit_once(batch, request_id, &[], deadline).await?;
        Ok(committed.index)
    }

    /// As [`Storage::commit`], for batches that the server sizes itself: rewrap, expiry, and removal of many entries. They may exceed
    /// `max_entry_size`, because no client could make them smaller and they would fail forever.
    pub(crate) async fn commit_maintenance(
        &self,
        batch: Batch,
        request_id: &RequestId,
        deadline: Instant,
    ) -> Result<u64, StorageError> {
        let storage = Self {
            is_maintenance: true,
            ..self.clone()
        };
        storage.commit(batch, request_id, deadline).await
    }

    /// Bytes after which a background job ends its command. Half as much again still fits `max_entry_size`.
    pub(crate) fn batch_bytes(&self) -> usize {
        BATCH_BYTES.min(self.store.max_entry_size() / 2)
    }

    /// As [`Storage::commit`], for a request that makes something up: `answer`, at most 32 KiB less what encryption adds, is remembered
    /// with the outcome. With the log index comes `Some` if the request was carried out before: nothing of `batch` was written, and the
    /// client is to get that first answer instead of this one.
    ///
    /// # Errors
    /// As [`Storage::commit`]; `Unknown` also when the first answer cannot be read any more, because a restore has replaced the keys.
    pub async fn commit_with(
        &self,
        batch: Batch,
        request_id: &RequestId,
        answer: &[u8],
        deadline: Instant,
    ) -> Result<(u64, Option<Zeroizing<Vec<u8>>>), StorageError> {
        let committed = self
            .commit_once(batch, request_id, answer, deadline)
            .await?;
        let first = match committed.first {
            Some(stored) => Some(self.open_answer(request_id, &stored).await?),
            None => None,
        };
        Ok((committed.index, first))
    }

    /// What came of the command that is named `request_id`, as far as this node has applied; see [`Store::outcome`].
    ///
    /// # Errors
    /// `Unknown`: it was applied, and its answer cannot be read any more; see [`Storage::commit_with`].
    pub async fn outcome(
        &self,
        request_id: &RequestId,
    ) -> Result<Option<Remembered<Zeroizing<Vec<u8>>>>, StorageError> {
        Ok(match self.store.outcome(request_id.bytes()).await? {
            Some(Remembered::Applied { index, answer }) => Some(Remembered::Applied {
                index,
                answer: self.open_answer(request_id, &answer).await?,
            }),
            Some(Remembered::CheckFailed) => Some(Remembered::CheckFailed),
            None => None,
        })
    }

    async fn open_answer(
        &self,
        request_id: &RequestId,
        stored: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, StorageError> {
        if stored.is_empty() {
            return Ok(Zeroizing::default());
        }
        let opened = self.decrypt(&answer_path(request_id), stored).await;
        // Requests are remembered through a restore, which may have brought other keys, and longer than a key that was retired.
        opened.map_err(|_unreadable| StoreError::Unknown.into())
    }

    async fn commit_once(
        &self,
        batch: Batch,
        request_id: &RequestId,
        answer: &[u8],
        deadline: Instant,
    ) -> Result<Committed, StorageError> {
        // Before anything is encrypted: the keys may be replaced meanwhile.
        let seal_key = self.barrier.keys_in_use().seal_key;
        let condition = self.barrier.condition();
        let encrypted = encrypt(&*self.barrier, &*self.wrap, batch, request_id).await?;
        let Encrypted {
            mut batch,
            unwrapped,
        } = encrypted;
        if !answer.is_empty() {
            let sealed = self.barrier.encrypt(&answer_path(request_id), answer)?;
            batch.answer = sealed.into();
        }
        if !(batch.puts.is_empty() && batch.answer.is_empty()) {
            batch.checks.extend(condition);
        }
        let mut envelopes = 0;
        for (key, value) in &batch.puts {
            if unwrapped.contains_key(key) {
                self.refuse_older(value, seal_key)?;
                envelopes += 1;
            }
        }
        let committed = match self.send(batch, deadline).await {
            // It may have been the keys, and whoever decides again needs the new ones.
            Err(StoreError::CheckFailed) if self.guard.is_none() => {
                self.barrier.catch_up().await?;
                return Err(StoreError::CheckFailed.into());
            }
            sent => sent?,
        };
        request_id.mark_changed();
        // Just written is often read next: saves the HSM a decryption. Only what is surely there: a repeated request was applied with
        // the first copy's envelopes, and of two values for one key only one counts. Who reads next seldom comes to the same follower.
        if committed.first.is_none() && envelopes == unwrapped.len() && self.guard.is_none() {
            for (key, ciphertext) in unwrapped {
                self.keep_unwrapped(key, committed.index, &ciphertext);
            }
        }
        Ok(committed)
    }
}

/// What the answer of a command is bound to; nothing is stored there.
fn answer_path(request_id: &RequestId) -> String {
    format!("answers/{request_id}")
}

/// A stored value that was encrypted anew, by the keys in use.
pub(crate) struct Renewed {
    key: Vec<u8>,
    /// Log index of the write whose value it holds.
    mod_index: u64,
    /// [`Barrier::condition`] from before it was encrypted. The one that a commit adds is younger than the ciphertext.
    keyring: Option<(Vec<u8>, Expect)>,
    pub(crate) value: Bytes,
}

/// What there is under a stored key.
pub(crate) struct Looked {
    /// Version of the HSM key that wraps it, once it is renewed; `None`: the barrier's key alone protects it.
    pub(crate) wrapped_by: Option<u32>,
    /// `None`: it is encrypted by the keys in use.
    pub(crate) renewed: Option<Renewed>,
    /// By this walk, a moment ago.
    pub(crate) is_written: bool,
}

impl Looked {
    /// Bytes that it adds to a command: the value, and its key in a check and in a put.
    pub(crate) fn size(&self) -> usize {
        const FRAMING: usize = 32;
        let renewed = self.renewed.as_ref();
        renewed.map_or(0, |renewed| {
            renewed.value.len() + 2 * renewed.key.len() + FRAMING
        })
    }
}

/// What is known of a stored value without decrypting it.
pub(crate) struct Header {
    pub(crate) mod_index: u64,
    /// Version of the seal key that wraps it.
    pub(crate) wrapped_by: Option<u32>,
    /// See [`SealWrap::lacks_key_for`].
    pub(crate) lacks_key: bool,
}

impl Storage {
    /// Looks at the value under a stored key and, if other keys than `keys` protect it, or not all seals, encrypts it by those in use, in the same layers. `None`:
    /// there is none.
    ///
    /// # Errors
    /// `Damaged`, `UnknownTerm`: nobody will ever read it.
    pub(crate) async fn renew(
        &self,
        key: &[u8],
        keys: &KeysInUse,
    ) -> Result<Option<Looked>, StorageError> {
        let Some(stored) = self.store.get(key).await? else {
            return Ok(None);
        };
        let wrapped_by = self.wrap.wrapped_by(&stored.value);
        let current = Looked {
            wrapped_by,
            renewed: None,
            is_written: false,
        };
        let is_partial = self.wrap.is_partial(&stored.value);
        let Some(path) = self.barrier.path(key)? else {
            return Ok(None);
        };
        let (layer, ciphertext) = match wrapped_by {
            None => (Layer::Barrier, stored.value),
            Some(_) => match self.wrap.unwrap(&path, &stored.value).await {
                Err(BarrierError::Damaged) => {
                    let opened = self.wrap.hsm_open(&path, &stored.value).await?;
                    (Layer::HsmSealed, opened)
                }
                opened => (Layer::SealWrapped, opened?),
            },
        };
        let has_old_term = self.barrier.term(&ciphertext) != Some(keys.term);
        if !has_old_term && !is_partial && wrapped_by.is_none_or(|by| by == keys.seal_key) {
            return Ok(Some(current));
        }
        // Whatever its term: `keys` may not be the newest any more.
        let plaintext = self.decrypt(&path, &ciphertext).await?;
        let keyring = self.barrier.condition();
        let ciphertext = Bytes::from(self.barrier.encrypt(&path, &plaintext)?);
        let value = match layer {
            Layer::Barrier => ciphertext,
            Layer::SealWrapped => self.wrap.wrap(&path, &ciphertext).await?.into(),
            Layer::HsmSealed => self.wrap.hsm_seal(&path, &ciphertext).await?.into(),
        };
        self.refuse_older(&value, keys.seal_key)?;
        if self.wrap.is_partial(&value) {
            let why = "one of the seals is away; this goes on when it is back, or was removed";
            return Err(BarrierError::HsmUnavailable(why.to_owned()).into());
        }
        Ok(Some(Looked {
            wrapped_by: self.wrap.wrapped_by(&value),
            renewed: Some(Renewed {
                key: key.to_vec(),
                mod_index: stored.mod_index,
                keyring,
                value,
            }),
            is_written: false,
        }))
    }

    /// The header of the value under a stored key.
    pub(crate) async fn header(&self, key: &[u8]) -> Result<Option<Header>, StorageError> {
        Ok(self.store.get(key).await?.map(|stored| Header {
            mod_index: stored.mod_index,
            wrapped_by: self.wrap.wrapped_by(&stored.value),
            lacks_key: self.wrap.lacks_key_for(&stored.value),
        }))
    }

    /// Path and value under a stored key, if it is seal-wrapped and `layer` is not that, or the other way round.
    pub(crate) async fn in_other_layer(
        &self,
        key: &[u8],
        layer: Layer,
    ) -> Result<Option<(String, Entry)>, StorageError> {
        let stored = self.store.get(key).await?;
        let other = stored.filter(|stored| self.layer_of(&stored.value) != layer);
        let Some(path) = other.and(self.barrier.path(key)?) else {
            return Ok(None);
        };
        Ok(self.get_either(&path).await?.map(|entry| (path, entry)))
    }

    /// While a restore checks a snapshot, the HSM wraps by that snapshot's key. No walk would come back for such a value.
    fn refuse_older(&self, fresh: &[u8], seal_key: u32) -> Result<(), BarrierError> {
        if self.wrap.wrapped_by(fresh).is_some_and(|by| by < seal_key) {
            let why = "the HSM has an older seal key open for a moment; try again";
            return Err(BarrierError::HsmUnavailable(why.to_owned()));
        }
        Ok(())
    }

    fn layer_of(&self, stored: &[u8]) -> Layer {
        self.wrap
            .wrapped_by(stored)
            .map_or(Layer::Barrier, |_| Layer::SealWrapped)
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

/// What a listing has found so far.
#[derive(Default)]
struct Found {
    names: Vec<String>,
    error: Option<StorageError>,
}

fn lock(found: &Mutex<Found>) -> MutexGuard<'_, Found> {
    found.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Storage {
    /// Caches a value, unless a newer one is there: unwrapping takes a while.
    fn keep_unwrapped(&self, key: Vec<u8>, mod_index: u64, ciphertext: &Bytes) {
        let cache = &self.caches.unwrapped;
        if cache.peek(&key).is_none_or(|(known, _)| known < mod_index) {
            cache.insert(key, (mod_index, ciphertext.clone()));
        }
    }

    /// Spares the store its copy of a value of `len` bytes that is cached unwrapped.
    fn release(&self, key: &[u8], len: usize) {
        // What does not all fit here is better found in the store's cache, which is larger, than on the disk.
        if len >= WORTH_RELEASING && self.caches.unwrapped.weight() < CACHE_BYTES / 4 * 3 {
            self.store.release(key);
        }
    }

    async fn send(
        &self,
        mut batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        let Some(guard) = &self.guard else {
            if self.is_maintenance {
                return self.store.commit_maintenance(batch, deadline).await;
            }
            return self.store.commit(batch, deadline).await;
        };
        let looked_at = guard.looked_at.iter();
        let checks = looked_at.map(|(key, index)| (key.clone(), Expect::ModIndex(*index)));
        batch.checks.extend(checks);
        let committed = self.store.commit_anywhere(batch, deadline).await;
        match &committed {
            Ok(committed) => guard.committed.store(committed.index, Ordering::Relaxed),
            Err(StoreError::CheckFailed) => guard.overtaken.store(true, Ordering::Relaxed),
            Err(_) => {}
        }
        committed
    }
}

/// A batch ready for the store, and the barrier ciphertext inside its envelopes by stored key.
pub(crate) struct Encrypted {
    pub(crate) batch: StoredBatch,
    unwrapped: HashMap<Vec<u8>, Bytes>,
}

/// Encrypts names and values of `batch`.
pub(crate) async fn encrypt(
    barrier: &dyn Barrier,
    wrap: &dyn SealWrap,
    batch: Batch,
    request_id: &RequestId,
) -> Result<Encrypted, BarrierError> {
    let (mut unwrapped, known) = (HashMap::new(), batch.known);
    let mut stored = StoredBatch {
        request_id: request_id.bytes(),
        seen_at: request_id.seen_at(),
        ..StoredBatch::default()
    };
    for (path, expect) in batch.checks {
        stored.checks.push((known.key(barrier, &path)?, expect));
    }
    stored.checks.extend(batch.stored_checks);
    for (path, mut value, layer) in batch.puts {
        let key = known.key(barrier, &path)?;
        let ciphertext = barrier.encrypt(&path, &value)?;
        // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
        value.clear();
        let value = match layer {
            Layer::Barrier => ciphertext,
            Layer::SealWrapped | Layer::HsmSealed => {
                let envelope = if layer == Layer::HsmSealed {
                    wrap.hsm_seal(&path, &ciphertext).await?
                } else {
                    wrap.wrap(&path, &ciphertext).await?
                };
                unwrapped.insert(key.clone(), ciphertext.into());
                envelope
            }
        };
        stored.puts.push((key, value.into()));
    }
    if stored.puts.iter().any(|(_, value)| wrap.is_partial(value)) {
        let note = barrier.encrypt(PARTLY_WRAPPED, &[])?;
        stored
            .puts
            .push((barrier.key(PARTLY_WRAPPED)?, note.into()));
    }
    for path in batch.deletes {
        stored.deletes.push(known.key(barrier, &path)?);
    }
    stored.puts.extend(batch.stored_puts);
    stored.deletes.extend(batch.stored_deletes);
    Ok(Encrypted {
        batch: stored,
        unwrapped,
    })
}
