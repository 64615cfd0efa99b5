//! The storage layer, which combines the store (the replicated Raft state), the barrier and seal
//! wrap. It translates between logical paths with plaintext, and stored keys with ciphertext.
//!
//! Callers pass logical paths (`core/mounts/…`), plaintext and a [`Layer`] per value. Reads return
//! plaintext with the log index of its write, and writes are atomic batches.
//!
//! Invariants
//! - Whatever is written by logical path reaches the store only as ciphertext under an encrypted
//!   name.
//! - A reader that requires seal wrap specifies the layer, and the stored bytes then do not decide
//!   it. Otherwise an attacker who knows the barrier keys could strip the HSM's layer from a value
//!   by storing one without it. A reader that needs only the barrier's protection may accept any
//!   layer (`Storage::read`).
//! - A cached value carries the log index of its write. Key and index identify one immutable value
//!   and are compared with storage on use, so an entry is never wrong and never needs to be
//!   invalidated. A cache entry for a missing value is checked against storage too. A cached value
//!   also carries its layer, so that it does not satisfy a reader that requires another.
//! - Of a seal-wrapped value, only the barrier ciphertext is cached, and not even that for uncached
//!   direct seal wrap. Parsed values are cached in plaintext, so callers use `Storage::get_parsed`
//!   only for values that need no seal wrap.

mod batch;
mod cache;
mod commit;
mod cursor;
mod error;
pub(crate) mod layer;
mod list;
mod local;
mod pages;
mod reencrypt;
mod responses;
mod scan;
mod snapshot_store;
pub mod synchronous;
mod verify;
mod watched_listings;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use serde::de::DeserializeOwned;
use strongroom_responses::events::SystemEvent;
use zeroize::Zeroizing;

use self::cache::{
    PARSED_CACHE_BYTES, RELEASED_CACHE_ENTRIES, STORED_KEY_CACHE_ENTRIES, StorageCaches,
    UNWRAPPED_CACHE_BYTES, new_cache,
};
pub use self::{
    batch::{Batch, PARTLY_WRAPPED},
    commit::ReadSetGuard,
    error::{MAX_LISTED, StorageError},
    layer::Layer,
    local::LOCAL_PATHS,
};
pub(crate) use self::{
    batch::{EncryptedBatch, StoredKeyMemo, encrypt},
    cursor::FolderCursor,
    layer::{LayerRule, LayerSource, WriteRules},
    reencrypt::{ConversionScope, ReencryptOutcome, ReencryptedValue, RequiredSeals},
    scan::PathDecoder,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::storage::*;
use crate::{
    opaque::{Opaque, opaque},
    ports::{Barrier, BarrierError, SealWrap, Store, Timer},
};

static GET_TIMER: Timer = Timer::new(
    "vault.barrier.get",
    "Time to read and decrypt a value, in milliseconds",
);

/// A decrypted value and the log index it was written at.
pub struct StorageEntry {
    /// The plaintext. Zeroized on drop.
    pub value: Zeroizing<Vec<u8>>,
    /// The log index of the write.
    pub mod_index: u64,
}

impl StorageEntry {
    /// Strictly decodes the value as a JSON record. `kind` names the record in an error.
    pub(crate) fn to_record<T: DeserializeOwned>(
        &self,
        kind: &'static str,
    ) -> Result<T, StorageError> {
        strongroom_kit::record::decode(&self.value).map_err(|_| StorageError::Malformed(kind))
    }
}

/// Takes the [events](Batch::report) of a committed batch. It must not block.
type EventReceiver = Box<dyn Fn(Vec<SystemEvent>) + Send + Sync>;

/// Reads and writes decrypted values.
#[derive(Clone)]
pub struct Storage {
    store: Arc<dyn Store>,
    barrier: Arc<dyn Barrier>,
    seal_wrap: Arc<dyn SealWrap>,
    caches: Opaque<StorageCaches>,
    /// Set on a copy for a request that this node executes without being the leader; see
    /// [`Storage::guarded`].
    read_set_guard: Option<Arc<ReadSetGuard>>,
    feature_level: Arc<AtomicU32>,
    release_gate: Arc<synchronous::ReleaseGate>,
    /// Set on a copy for [`Storage::commit_maintenance`].
    is_maintenance: bool,
    event_receiver: Arc<OnceLock<EventReceiver>>,
    /// See [`Storage::take_seal_wait`].
    seal_wait: Arc<Mutex<Duration>>,
}

impl Storage {
    /// Creates the storage layer on top of the node's replicated state.
    pub fn new(
        store: Arc<dyn Store>,
        barrier: Arc<dyn Barrier>,
        seal_wrap: Arc<dyn SealWrap>,
    ) -> Self {
        let caches = opaque(StorageCaches {
            unwrapped: new_cache(UNWRAPPED_CACHE_BYTES),
            parsed: new_cache(PARSED_CACHE_BYTES),
            stored_keys: Cache::new(STORED_KEY_CACHE_ENTRIES),
            released: Cache::new(RELEASED_CACHE_ENTRIES),
            pages: Arc::default(),
            listings: watched_listings::WatchedListingCache::default(),
        });
        Self {
            store,
            barrier,
            seal_wrap,
            caches,
            read_set_guard: None,
            is_maintenance: false,
            release_gate: Arc::default(),
            event_receiver: Arc::default(),
            seal_wait: Arc::default(),
            feature_level: Arc::new(AtomicU32::new(strongroom_kit::feature::MIN_LEVEL)),
        }
    }

    /// The [feature level](strongroom_kit::feature) that writes may use. A node that lags may still
    /// have a lower one, whose formats every node can read.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.feature_level.load(Ordering::Relaxed)
    }

    /// Only the first call counts.
    pub(crate) fn set_event_receiver(&self, receiver: EventReceiver) {
        self.event_receiver.get_or_init(|| receiver);
    }

    pub(crate) fn timeline(&self) -> String {
        self.store.timeline()
    }

    /// Lets writes use `level`. The level never decreases: a restore creates a new `Storage`.
    pub fn raise_feature_level(&self, level: u32) {
        self.feature_level.fetch_max(level, Ordering::Relaxed);
    }

    /// A copy of this storage for one request on a node that need not be the leader. Its commits
    /// are applied only if every read in `guard` is still current. That is checked when the command
    /// is applied, so the reads are as valid as reads on the leader at that moment.
    #[must_use]
    pub fn guarded(&self, guard: Arc<ReadSetGuard>) -> Self {
        Self {
            read_set_guard: Some(guard),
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

    /// The log index that this node has applied.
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

    /// The highest log index that this node knows to be committed, whether or not it has applied
    /// it.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.store.committed()
    }

    /// The barrier, for HMACs, name encryption and key status.
    #[must_use]
    pub fn barrier(&self) -> &dyn Barrier {
        &*self.barrier
    }

    /// The value at `path`, which was written with `layer`.
    ///
    /// # Errors
    /// `HsmUnavailable` for an uncached seal-wrapped value while the HSM is unavailable. `Damaged`
    /// if the value fails authentication or has another layer.
    pub async fn get(
        &self,
        path: &str,
        layer: Layer,
    ) -> Result<Option<StorageEntry>, StorageError> {
        let key = self.stored_key(path)?;
        let stored = self.read(path, &key, Some(layer)).await?;
        self.record_read(&key, stored.as_ref().map(|entry| entry.mod_index));
        Ok(stored)
    }

    /// Like [`Storage::get`], given the stored `key` of `path`, but does not [record the
    /// read](Storage::record_read). Without a `layer`, the value's header decides it, for a reader
    /// that needs only the barrier's protection.
    pub(crate) async fn read(
        &self,
        path: &str,
        key: &[u8],
        layer: Option<Layer>,
    ) -> Result<Option<StorageEntry>, StorageError> {
        let may_cache = layer.is_none_or(Layer::may_be_cached);
        self.read_with(path, key, layer, may_cache).await
    }

    /// Like [`Storage::read`], but the seal unwraps the value on every read, and it is not cached.
    pub(crate) async fn read_uncached(
        &self,
        path: &str,
        key: &[u8],
        layer: Option<Layer>,
    ) -> Result<Option<StorageEntry>, StorageError> {
        let may_cache = false;
        self.read_with(path, key, layer, may_cache).await
    }

    /// Like [`Storage::read`]. Unless `may_cache`, the seal unwraps the value on every read, and it
    /// is not cached.
    #[expect(clippy::disallowed_methods, reason = "the read path of all values")]
    pub(crate) async fn read_with(
        &self,
        path: &str,
        key: &[u8],
        layer: Option<Layer>,
        may_cache: bool,
    ) -> Result<Option<StorageEntry>, StorageError> {
        let _timing = GET_TIMER.start();
        let expects_cacheable_seal_wrap =
            may_cache && layer.is_some_and(|layer| layer != Layer::Barrier);
        // A cache hit needs only the log index, not the stored value, which the store may no longer
        // have in memory.
        if expects_cacheable_seal_wrap
            && let Some((mod_index, ciphertext)) = self.cached_unwrapped(key, layer)
            && self.store.mod_index(key).await? == Some(mod_index)
        {
            let value = self.decrypt(path, &ciphertext).await?;
            return Ok(Some(StorageEntry { value, mod_index }));
        }

        let Some(stored) = self.store.get(key).await? else {
            return Ok(None);
        };
        let mod_index = stored.mod_index;
        let may_cache =
            may_cache && layer.unwrap_or_else(|| self.layer_of(&stored.value)) != Layer::Barrier;
        let cached = may_cache.then(|| self.cached_unwrapped(key, layer));
        let ciphertext = match cached.flatten().filter(|(index, _)| *index == mod_index) {
            Some((_, ciphertext)) => ciphertext,
            None => {
                let rule = layer.map_or(LayerRule::AnyOfMounts, LayerRule::Required);
                let (layer, ciphertext) =
                    layer::open_layer(&*self.seal_wrap, path, stored.value, rule).await?;
                if may_cache {
                    self.cache_unwrapped(key.to_vec(), (mod_index, layer, ciphertext.clone()));
                }
                if expects_cacheable_seal_wrap {
                    self.evict_store_copy(key, ciphertext.len());
                }
                ciphertext
            }
        };

        let value = self.decrypt(path, &ciphertext).await?;
        Ok(Some(StorageEntry { value, mod_index }))
    }

    /// Decrypts what the barrier of any node has encrypted for `path`, refreshing the keyring if
    /// necessary.
    ///
    /// # Errors
    /// As [`Barrier::decrypt`] and [`Barrier::catch_up`].
    #[expect(clippy::disallowed_methods, reason = "its callers are checked too")]
    pub async fn decrypt(
        &self,
        path: &str,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, BarrierError> {
        match self.barrier.decrypt(path, ciphertext) {
            // The key may have just been rotated.
            Err(BarrierError::UnknownTerm(_)) => {
                self.barrier.catch_up().await?;
                self.barrier.decrypt(path, ciphertext)
            }
            result => result,
        }
    }

    /// The stored key of `path`, for [`Storage::mod_index`].
    pub fn stored_key(&self, path: &str) -> Result<Vec<u8>, StorageError> {
        Ok(self.barrier.key(path)?)
    }

    /// Like [`Storage::stored_key`], but takes the key from the cache of parsed values if `path` is
    /// there.
    pub(crate) fn reuse_stored_key(&self, path: &str) -> Result<Vec<u8>, StorageError> {
        match self.caches.parsed.peek(path) {
            Some(cached) => Ok(cached.stored_key.to_vec()),
            None => self.stored_key(path),
        }
    }

    /// The log index of the last write of a stored key, without decrypting anything. While it is
    /// unchanged, anything derived from the value is still valid.
    pub async fn mod_index(&self, stored_key: &[u8]) -> Result<Option<u64>, StorageError> {
        Ok(self.store.mod_index(stored_key).await?)
    }
}

impl Storage {
    /// Rejects a newly wrapped value if a seal key older than `seal_key_version` wrapped it, as
    /// happens while a restore temporarily uses the snapshot's seal key to verify it. A rewrap
    /// assumes that new writes use the current keys, so none would re-encrypt such a value.
    fn reject_older_seal_key(
        &self,
        wrapped: &[u8],
        seal_key_version: u32,
    ) -> Result<(), BarrierError> {
        if self
            .seal_wrap
            .wrapped_by(wrapped)
            .is_some_and(|version| version < seal_key_version)
        {
            let reason =
                "the HSM is temporarily using an older seal key to check a snapshot; try again";
            return Err(BarrierError::HsmUnavailable(reason.to_owned()));
        }
        Ok(())
    }

    /// Why the seals do not support direct seal wrap, if so; see [`SealWrap::direct_refusal`].
    pub(crate) fn direct_unsupported_reason(&self) -> Option<String> {
        self.seal_wrap.direct_refusal()
    }
}
