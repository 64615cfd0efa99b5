//! Commits a batch once for each request ID, together with its response.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use zeroize::Zeroizing;

use super::{
    Batch, EncryptedBatch, Layer, PARTLY_WRAPPED, ReencryptedValue, Storage, StorageError, encrypt,
};
use crate::ports::{
    Committed, IdempotencyRecord, Precondition, RequestId, StoreError, StoredBatch, Timer,
};

static PUT_TIMER: Timer = Timer::new(
    "vault.barrier.put",
    "Time to encrypt and commit a transaction, once for each value written, in milliseconds",
);
static DELETE_TIMER: Timer = Timer::new(
    "vault.barrier.delete",
    "Time to encrypt and commit a transaction, once for each value deleted, in milliseconds",
);

/// The total size of values at which a background job commits its batch and starts another, unless
/// half of `max_entry_size` is less.
const MAINTENANCE_BATCH_BYTES: usize = 256 << 10;
/// The time that a commit gets even if slow seals have used up its step's deadline.
const MIN_COMMIT_TIME: Duration = Duration::from_secs(10);

/// The reads that a request on a follower is based on, and the outcome of its write. They "guard"
/// its command as preconditions; this is not a lock guard.
#[derive(Debug, Default)]
pub struct ReadSetGuard {
    /// Stored keys, each with the log index of its last write when it was read.
    read_set: Vec<(Vec<u8>, u64)>,
    /// The reads that were made later, outside the request's transaction.
    later_reads: Mutex<Vec<(Vec<u8>, Precondition)>>,
    /// Whether a value that was read had changed, so that nothing was written.
    has_conflict: AtomicBool,
    /// The log index of the write.
    commit_index: AtomicU64,
}

impl ReadSetGuard {
    /// Creates a guard for `read_set`: stored keys, each with the log index of its last write.
    #[must_use]
    pub fn new(read_set: Vec<(Vec<u8>, u64)>) -> Self {
        Self {
            read_set,
            ..Self::default()
        }
    }

    fn later_reads(&self) -> MutexGuard<'_, Vec<(Vec<u8>, Precondition)>> {
        let later_reads = self.later_reads.lock();
        later_reads.unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the write was rejected because a value that was read had changed.
    #[must_use]
    pub fn had_conflict(&self) -> bool {
        self.has_conflict.load(Ordering::Relaxed)
    }

    /// The log index of the write, or 0 before it is committed.
    #[must_use]
    pub fn commit_index(&self) -> u64 {
        self.commit_index.load(Ordering::Relaxed)
    }
}

impl Storage {
    /// Whether this storage turns its reads into preconditions of the command, because it builds
    /// the command on a node that need not be the leader; see [`Storage::guarded`].
    pub(crate) fn tracks_read_set(&self) -> bool {
        self.read_set_guard.is_some()
    }

    /// If this storage [tracks its read set](Storage::tracks_read_set), makes the command
    /// conditional on `key` still having this `mod_index`.
    pub(crate) fn record_read(&self, key: &[u8], mod_index: Option<u64>) {
        if let Some(guard) = &self.read_set_guard {
            let precondition = mod_index.map_or(Precondition::Absent, Precondition::ModIndex);
            guard.later_reads().push((key.to_vec(), precondition));
        }
    }

    /// Encrypts and replicates `batch`, and returns its log index.
    ///
    /// A `request_id` is applied at most once, however often it is sent. A request that commits
    /// several times derives an ID for each commit with [`RequestId::derive_step`].
    ///
    /// A command with a random or unique ID is background work, or a step that no retry of its
    /// request repeats. If it conflicts with a key rotation, it is encrypted and sent again, as if
    /// this call had been made later. Its own preconditions still apply.
    ///
    /// # Errors
    /// After `CheckFailed`, recompute the batch and retry under [`RequestId::derive_retry`]. A
    /// handler that has not committed anything yet just returns the error, and its caller executes
    /// the request again.
    pub async fn commit(
        &self,
        mut batch: Batch,
        request_id: &RequestId,
        deadline: Instant,
    ) -> Result<u64, StorageError> {
        let can_retry =
            request_id.is_unique() && !self.tracks_read_set() && !batch.has_ciphertext();
        let mut id = request_id.clone();
        loop {
            let retry = can_retry.then(|| Box::new((batch.clone(), self.barrier.condition())));
            let committed = self.commit_response(batch, &id, &[], Layer::Barrier, deadline);
            match (committed.await, retry.map(|retry| *retry)) {
                (Err(StorageError::Store(StoreError::CheckFailed)), Some((copy, keyring)))
                    if self.barrier.condition() != keyring && Instant::now() < deadline =>
                {
                    (batch, id) = (copy, id.derive_unique());
                }
                (committed, _) => return Ok(committed?.index),
            }
        }
    }

    /// Like [`Storage::commit`], for batches that the server sizes itself: rewrap, expiry, and bulk
    /// removal. They may exceed `max_entry_size`, because no client could make them smaller and
    /// they would fail forever.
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

    /// Commits re-encrypted values, even if wrapping them has taken until after `deadline`. A value
    /// that always takes that long could otherwise never be written.
    pub(crate) async fn commit_reencrypted(
        &self,
        batch: Batch,
        deadline: Instant,
    ) -> Result<u64, StorageError> {
        let deadline = deadline.max(Instant::now() + MIN_COMMIT_TIME);
        self.commit_maintenance(batch, &RequestId::random(), deadline)
            .await
    }

    /// Returns the batch that stores the results of [`Storage::convert`]. If a seal has failed to
    /// wrap one, the batch also starts a rewrap.
    pub(crate) fn batch_of_converted(&self, values: Vec<ReencryptedValue>) -> Batch {
        let mut batch = Batch::default();
        if values
            .iter()
            .any(|converted| self.seal_wrap.is_partial(&converted.value))
        {
            batch.put(PARTLY_WRAPPED, Vec::<u8>::new(), Layer::Barrier);
        }
        for value in values {
            batch.put_reencrypted(value);
        }
        batch
    }

    /// The size at which a background job commits its batch and starts another. One and a half
    /// times as much still fits `max_entry_size`.
    pub(crate) fn max_batch_bytes(&self) -> usize {
        MAINTENANCE_BATCH_BYTES.min(self.store.max_entry_size() / 2)
    }

    /// Like [`Storage::commit`], for a request whose response has generated values, such as a new
    /// token. `response` is stored with the outcome, unless it is too long (`responses.rs`).
    /// Returns the log index and, if the request was executed before, the original response. In
    /// that case nothing of `batch` was written, and the client must get the original response
    /// instead of this one.
    ///
    /// # Errors
    /// As [`Storage::commit`]. Also `Unknown` if the original response can no longer be decrypted,
    /// because a restore has replaced the keys.
    pub async fn commit_with(
        &self,
        batch: Batch,
        request_id: &RequestId,
        response: &[u8],
        deadline: Instant,
    ) -> Result<(u64, Option<Zeroizing<Vec<u8>>>), StorageError> {
        let committed = self.commit_response(batch, request_id, response, Layer::Barrier, deadline);
        let committed = committed.await?;
        let original_response = self
            .decrypt_original_response(request_id, committed.first)
            .await?;
        Ok((committed.index, original_response))
    }

    /// The outcome of the command with this `request_id` in this node's applied state; see
    /// [`crate::ports::Store::outcome`].
    ///
    /// # Errors
    /// `Unknown` if it was applied and its response can no longer be decrypted; see
    /// [`Storage::commit_with`]. `HsmUnavailable` if it was applied and its response is
    /// seal-wrapped while the HSM is unavailable.
    pub async fn idempotency_record(
        &self,
        request_id: &RequestId,
    ) -> Result<Option<IdempotencyRecord<Zeroizing<Vec<u8>>>>, StorageError> {
        Ok(match self.store.outcome(request_id.bytes()).await? {
            Some(IdempotencyRecord::Applied {
                index,
                answer: response,
            }) => Some(IdempotencyRecord::Applied {
                index,
                answer: self.decrypt_response(request_id, &response).await?,
            }),
            Some(IdempotencyRecord::CheckFailed) => Some(IdempotencyRecord::CheckFailed),
            None => None,
        })
    }

    /// Like [`Storage::commit_with`], but encrypts `response` with `layer`. The original response
    /// is returned encrypted, for [`Storage::decrypt_original_response`].
    pub(crate) async fn commit_response(
        &self,
        mut batch: Batch,
        request_id: &RequestId,
        response: &[u8],
        layer: Layer,
        deadline: Instant,
    ) -> Result<Committed, StorageError> {
        let started_at = Instant::now();
        let is_maintenance = self.is_maintenance || batch.may_exceed_entry_size;
        let needs_release = batch.needs_release;
        let events = std::mem::take(&mut batch.events);
        for source in std::mem::take(&mut batch.layer_sources) {
            let (key, precondition) = self.same_layer_precondition(&source).await?;
            batch.check_stored(key, precondition);
        }

        // Read these before anything is encrypted, because the keys may be replaced meanwhile. The
        // precondition makes the command fail if the stored keyring has changed.
        let seal_key_version = self.barrier.keys_in_use().seal_key;
        let keyring_precondition = self.barrier.condition();
        // Check the DR role after taking the precondition: the role is in the keyring, so a node
        // that has not seen a demotion yet has an outdated precondition.
        if self.barrier.dr_role().is_secondary() && batch.changes_replicated_data(&*self.barrier)? {
            return Err(StoreError::Secondary.into());
        }

        let encrypted = encrypt(&*self.barrier, &*self.seal_wrap, batch, request_id).await?;
        let EncryptedBatch {
            mut batch,
            unwrapped,
        } = encrypted;
        if !(batch.puts.is_empty() && batch.deletes.is_empty() && response.is_empty()) {
            batch.checks.extend(keyring_precondition);
        }
        if !response.is_empty() {
            let max_bytes = self.max_response_bytes(&batch, response);
            let encrypted_response = self.encrypt_response(request_id, response, layer, max_bytes);
            batch.answer = encrypted_response.await?.into();
        }

        let mut wrapped_count = 0;
        for (key, value) in &batch.puts {
            if unwrapped.contains_key(key) {
                self.reject_older_seal_key(value, seal_key_version)?;
                wrapped_count += 1;
            }
        }

        let puts = batch.puts.len();
        let deletes = batch.deletes.len();
        let result = self.send_to_store(batch, is_maintenance, deadline).await;
        let elapsed = started_at.elapsed();
        PUT_TIMER.record(elapsed, puts);
        DELETE_TIMER.record(elapsed, deletes);

        let committed = match result {
            // The keyring precondition may have failed, and the retry needs the new keys.
            Err(StoreError::CheckFailed) if self.read_set_guard.is_none() => {
                self.barrier.catch_up().await?;
                return Err(StoreError::CheckFailed.into());
            }
            result => result?,
        };
        request_id.mark_changed();
        if needs_release {
            self.release_gate.round_requested.notify_one();
        }

        let is_duplicate = committed.first.is_some();
        if let Some(receiver) = self.event_receiver.get()
            && !is_duplicate
            && !events.is_empty()
        {
            receiver(events);
        }

        // A value is often read right after its write, so caching it saves an HSM decryption. Cache
        // only what is certainly stored: for a duplicate request, the values of the original were
        // applied instead, and if a batch writes one key twice, only one of the values is stored. A
        // follower caches nothing, because the next read seldom reaches the same follower.
        if !is_duplicate && wrapped_count == unwrapped.len() && self.read_set_guard.is_none() {
            for (key, (layer, ciphertext)) in unwrapped {
                if layer.may_be_cached() {
                    self.cache_unwrapped(key, (committed.index, layer, ciphertext));
                }
            }
        }
        Ok(committed)
    }

    async fn send_to_store(
        &self,
        mut batch: StoredBatch,
        is_maintenance: bool,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        let Some(guard) = &self.read_set_guard else {
            if is_maintenance {
                return self.store.commit_maintenance(batch, deadline).await;
            }
            return self.store.commit(batch, deadline).await;
        };
        let read_set = guard.read_set.iter();
        let checks = read_set.map(|(key, index)| (key.clone(), Precondition::ModIndex(*index)));
        batch.checks.extend(checks);
        batch.checks.append(&mut guard.later_reads());
        let committed = self.store.commit_anywhere(batch, deadline).await;
        match &committed {
            Ok(committed) => guard.commit_index.store(committed.index, Ordering::Relaxed),
            Err(StoreError::CheckFailed) => guard.has_conflict.store(true, Ordering::Relaxed),
            Err(_) => {}
        }
        committed
    }
}
