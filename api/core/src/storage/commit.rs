//! Commits a batch once for each request ID, together with its response.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use zeroize::Zeroizing;

use super::{Batch, EncryptedBatch, Layer, Storage, StorageError, encrypt};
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

/// Bytes of values after which a background job ends its command, unless `max_entry_size` is low.
const MAINTENANCE_BATCH_BYTES: usize = 256 << 10;

/// What a request that is carried out without leading was decided on, and how its write went.
#[derive(Debug, Default)]
pub struct ReadSetGuard {
    /// Stored keys and the log index of their last write when they were looked at.
    read_set: Vec<(Vec<u8>, u64)>,
    /// What was read later, outside the request's transaction.
    side_reads: Mutex<Vec<(Vec<u8>, Precondition)>>,
    /// One of them had changed, so that nothing was written.
    has_conflict: AtomicBool,
    /// Log index of the write.
    commit_index: AtomicU64,
}

impl ReadSetGuard {
    /// A guard of what was looked at: stored keys and the log index of their last write.
    #[must_use]
    pub fn new(read_set: Vec<(Vec<u8>, u64)>) -> Self {
        Self {
            read_set,
            ..Self::default()
        }
    }

    fn side_reads(&self) -> MutexGuard<'_, Vec<(Vec<u8>, Precondition)>> {
        let side_reads = self.side_reads.lock();
        side_reads.unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a write was refused because something that was looked at had changed.
    #[must_use]
    pub fn had_conflict(&self) -> bool {
        self.has_conflict.load(Ordering::Relaxed)
    }

    /// Log index of the write; 0 before it.
    #[must_use]
    pub fn commit_index(&self) -> u64 {
        self.commit_index.load(Ordering::Relaxed)
    }
}

impl Storage {
    /// Whether this node prepares a command without leading: see [`Storage::guarded`].
    pub(crate) fn is_guarded(&self) -> bool {
        self.guard.is_some()
    }

    /// If it does, makes the command conditional on what was just found under `key`.
    pub(crate) fn record_read(&self, key: &[u8], mod_index: Option<u64>) {
        if let Some(guard) = &self.guard {
            let precondition = mod_index.map_or(Precondition::Absent, Precondition::ModIndex);
            guard.side_reads().push((key.to_vec(), precondition));
        }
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
        let committed = self.commit_response(batch, request_id, &[], Layer::Barrier, deadline);
        Ok(committed.await?.index)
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
    pub(crate) fn max_batch_bytes(&self) -> usize {
        MAINTENANCE_BATCH_BYTES.min(self.store.max_entry_size() / 2)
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

    /// What came of the command that is named `request_id`, as far as this node has applied; see [`crate::ports::Store::outcome`].
    ///
    /// # Errors
    /// `Unknown`: it was applied, and its answer cannot be read any more; see [`Storage::commit_with`]. `HsmUnavailable`: it was
    /// applied, and its answer is seal-wrapped.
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

    /// As [`Storage::commit_with`], for an `answer` that gets `layer`. The first answer is returned for [`Storage::decrypt_original_response`].
    pub(crate) async fn commit_response(
        &self,
        mut batch: Batch,
        request_id: &RequestId,
        response: &[u8],
        layer: Layer,
        deadline: Instant,
    ) -> Result<Committed, StorageError> {
        let started_at = Instant::now();
        for source in std::mem::take(&mut batch.layer_sources) {
            let (key, precondition) = self.same_layer_precondition(&source).await?;
            batch.check_stored(key, precondition);
        }
        // Before anything is encrypted: the keys may be replaced meanwhile.
        let seal_key_version = self.barrier.keys_in_use().seal_key;
        let keyring_precondition = self.barrier.condition();
        // After the condition: a node that has not heard of a demotion yet has an old one.
        if self.barrier.dr_role().is_secondary() && batch.changes_replicated(&*self.barrier)? {
            return Err(StoreError::Secondary.into());
        }
        let encrypted = encrypt(&*self.barrier, &*self.seal_wrap, batch, request_id).await?;
        let EncryptedBatch {
            mut batch,
            unwrapped,
        } = encrypted;
        if !response.is_empty() {
            let encrypted_response = self.encrypt_response(request_id, response, layer).await?;
            batch.answer = encrypted_response.into();
        }
        if !(batch.puts.is_empty() && batch.deletes.is_empty() && batch.answer.is_empty()) {
            batch.checks.extend(keyring_precondition);
        }
        let mut wrapped_count = 0;
        for (key, value) in &batch.puts {
            if unwrapped.contains_key(key) {
                self.reject_older_seal_key(value, seal_key_version)?;
                wrapped_count += 1;
            }
        }
        let (puts, deletes) = (batch.puts.len(), batch.deletes.len());
        let result = self.send_to_store(batch, deadline).await;
        let elapsed = started_at.elapsed();
        PUT_TIMER.record(elapsed, puts);
        DELETE_TIMER.record(elapsed, deletes);
        let committed = match result {
            // It may have been the keys, and whoever decides again needs the new ones.
            Err(StoreError::CheckFailed) if self.guard.is_none() => {
                self.barrier.catch_up().await?;
                return Err(StoreError::CheckFailed.into());
            }
            result => result?,
        };
        request_id.mark_changed();
        // Just written is often read next: saves the HSM a decryption. Only what is surely there: a repeated request was applied with
        // the first copy's envelopes, and of two values for one key only one counts. Who reads next seldom comes to the same follower.
        if committed.first.is_none() && wrapped_count == unwrapped.len() && self.guard.is_none() {
            for (key, ciphertext) in unwrapped {
                if let Some(ciphertext) = ciphertext {
                    self.cache_unwrapped(key, committed.index, &ciphertext);
                }
            }
        }
        Ok(committed)
    }

    async fn send_to_store(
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
        let read_set = guard.read_set.iter();
        let checks = read_set.map(|(key, index)| (key.clone(), Precondition::ModIndex(*index)));
        batch.checks.extend(checks);
        batch.checks.append(&mut guard.side_reads());
        let committed = self.store.commit_anywhere(batch, deadline).await;
        match &committed {
            Ok(committed) => guard.commit_index.store(committed.index, Ordering::Relaxed),
            Err(StoreError::CheckFailed) => guard.has_conflict.store(true, Ordering::Relaxed),
            Err(_) => {}
        }
        committed
    }
}
