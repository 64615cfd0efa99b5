//! Atomic batches of changes to logical paths, and their encryption.

use std::collections::HashMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use strongroom_kit::ZeroizingVec;
use strongroom_responses::events::SystemEvent;
use zeroize::Zeroizing;

use super::{
    Layer, LayerSource, ReencryptedValue,
    layer::{add_layer, encrypt_row},
    local::is_cluster_local,
};
use crate::ports::{Barrier, BarrierError, Precondition, RequestId, SealWrap, StoredBatch};

/// A marker that a command writes if it has a partly wrapped value: one that was wrapped while one
/// of several seals was unavailable. Only the marker's log index matters, which tells the leader
/// that a rewrap is needed.
pub const PARTLY_WRAPPED: &str = "sys/partly-wrapped";

/// The number of concurrent HSM calls for the directly wrapped values of one command.
const CONCURRENT_DIRECT_WRAPS: usize = 16;

/// Changes to logical paths that are applied atomically. Deletions are applied after writes,
/// whatever order they were added in.
#[derive(Clone, Default)]
pub struct Batch {
    checks: Vec<(String, Precondition)>,
    stored_checks: Vec<(Vec<u8>, Precondition)>,
    puts: Vec<(String, Zeroizing<Vec<u8>>, Layer)>,
    stored_puts: Vec<(Vec<u8>, Bytes)>,
    deletes: Vec<String>,
    stored_deletes: Vec<Vec<u8>>,
    stored_keys: StoredKeyMemo,
    pub(super) layer_sources: Vec<LayerSource>,
    /// Whether the batch has [undo records](super::synchronous).
    pub(crate) needs_release: bool,
    /// Whether those exempt it from `max_entry_size`.
    pub(super) may_exceed_entry_size: bool,
    pub(super) events: Vec<SystemEvent>,
}

/// The stored keys of the first few paths that a request has read. Its command needs them again for
/// preconditions and writes.
#[derive(Clone, Default)]
pub(crate) struct StoredKeyMemo(Vec<(String, Vec<u8>)>);

impl StoredKeyMemo {
    const MAX_ENTRIES: usize = 8;

    /// Remembers `key`, the result of [`Storage::stored_key`](super::Storage::stored_key) for
    /// `path`.
    pub(crate) fn add(&mut self, path: String, key: Vec<u8>) {
        if self.0.len() < Self::MAX_ENTRIES {
            self.0.push((path, key));
        }
    }

    fn stored_key(&self, barrier: &dyn Barrier, path: &str) -> Result<Vec<u8>, BarrierError> {
        match self
            .0
            .iter()
            .find(|(memoized_path, _)| memoized_path == path)
        {
            Some((_, key)) => Ok(key.clone()),
            None => barrier.key(path),
        }
    }
}

impl Batch {
    /// Creates an empty batch that reuses `stored_keys`. It must be committed to the storage that
    /// they came from.
    pub(crate) fn with_stored_keys(stored_keys: StoredKeyMemo) -> Self {
        Self {
            stored_keys,
            ..Self::default()
        }
    }

    /// Adds a precondition on the value at `path`.
    pub fn check(&mut self, path: impl Into<String>, precondition: Precondition) -> &mut Self {
        self.checks.push((path.into(), precondition));
        self
    }

    /// Adds a precondition on the value at a key from
    /// [`Storage::stored_key`](super::Storage::stored_key).
    pub fn check_stored(&mut self, key: Vec<u8>, precondition: Precondition) -> &mut Self {
        self.stored_checks.push((key, precondition));
        self
    }

    /// Requires that `source`, a mount's table entry, still prescribes the layer that values of
    /// this batch were given.
    pub(crate) fn require_same_layer(&mut self, source: LayerSource) {
        self.layer_sources.push(source);
    }

    /// Reports `events` when this batch has been committed.
    pub(crate) fn report(&mut self, events: impl IntoIterator<Item = SystemEvent>) {
        self.events.extend(events);
    }

    /// Adds all preconditions and changes of `other`.
    pub fn append(&mut self, mut other: Self) {
        self.needs_release |= other.needs_release;
        self.may_exceed_entry_size |= other.may_exceed_entry_size;
        self.events.append(&mut other.events);
        self.checks.append(&mut other.checks);
        self.layer_sources.append(&mut other.layer_sources);
        self.stored_checks.append(&mut other.stored_checks);
        self.puts.append(&mut other.puts);
        self.stored_puts.append(&mut other.stored_puts);
        self.deletes.append(&mut other.deletes);
        self.stored_deletes.append(&mut other.stored_deletes);
        for (path, key) in other.stored_keys.0 {
            self.stored_keys.add(path, key);
        }
    }

    /// Adds preconditions and changes that are already in their stored form, such as those of the
    /// root key and the keyring.
    pub fn append_stored(&mut self, other: StoredBatch) {
        self.stored_checks.extend(other.checks);
        self.stored_puts.extend(other.puts);
        self.stored_deletes.extend(other.deletes);
    }

    /// Returns the writes, then the deletions (`None`), by logical path. Preconditions and changes
    /// by stored key are dropped.
    pub(crate) fn into_changes(self) -> Vec<(String, Option<(ZeroizingVec, Layer)>)> {
        let puts = self.puts.into_iter();
        let puts = puts.map(|(path, value, layer)| (path, Some((value, layer))));
        let deletes = self.deletes.into_iter().map(|path| (path, None));
        puts.chain(deletes).collect()
    }

    /// Whether the batch has any writes or deletions.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !(self.puts.is_empty()
            && self.deletes.is_empty()
            && self.stored_puts.is_empty()
            && self.stored_deletes.is_empty())
    }

    /// The size of the paths and values that are written or deleted by logical path.
    pub(super) fn plaintext_bytes(&self) -> usize {
        let puts = self.puts.iter();
        let puts = puts.map(|(path, value, _)| path.len() + value.len());
        puts.chain(self.deletes.iter().map(String::len)).sum()
    }

    /// Whether a value is already encrypted, so that it depends on the keys of that time.
    pub(super) fn has_ciphertext(&self) -> bool {
        !self.stored_puts.is_empty()
    }

    /// Whether the batch changes data that a DR secondary receives from its primary. Re-encrypted
    /// values do not count, because their content is unchanged.
    pub(super) fn changes_replicated_data(
        &self,
        barrier: &dyn Barrier,
    ) -> Result<bool, BarrierError> {
        for key in &self.stored_deletes {
            if barrier
                .path(key)?
                .is_some_and(|path| !is_cluster_local(&path))
            {
                return Ok(true);
            }
        }
        let written = self.puts.iter().map(|(path, _, _)| path);
        Ok(written
            .chain(&self.deletes)
            .any(|path| !is_cluster_local(path)))
    }

    /// Whether the batch writes `path`.
    #[must_use]
    pub fn writes(&self, path: &str) -> bool {
        self.puts.iter().any(|(written, _, _)| written == path)
    }

    /// Writes `value` at `path`.
    pub fn put(&mut self, path: impl Into<String>, value: Vec<u8>, layer: Layer) -> &mut Self {
        self.puts.push((path.into(), Zeroizing::new(value), layer));
        self
    }

    /// Writes a result of [`Storage::reencrypt`](super::Storage::reencrypt), on the precondition
    /// that neither the value nor the keyring has changed since.
    pub(crate) fn put_reencrypted(&mut self, reencrypted: ReencryptedValue) -> &mut Self {
        self.check_stored(
            reencrypted.key.clone(),
            Precondition::ModIndex(reencrypted.mod_index),
        );
        let keyring_precondition = reencrypted
            .keyring_precondition
            .filter(|check| !self.stored_checks.contains(check));
        self.stored_checks.extend(keyring_precondition);
        self.stored_puts.push((reencrypted.key, reencrypted.value));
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

    /// Removes a value by its stored key, as [`Storage::stored_keys`](super::Storage::stored_keys)
    /// returns it.
    pub fn delete_stored(&mut self, key: Vec<u8>) -> &mut Self {
        self.stored_deletes.push(key);
        self
    }
}

/// A batch that is ready for the store.
pub(crate) struct EncryptedBatch {
    pub(crate) batch: StoredBatch,
    /// The layer and barrier ciphertext of each seal-wrapped value, by stored key.
    pub(super) unwrapped: HashMap<Vec<u8>, (Layer, Bytes)>,
}

/// Encrypts names and values of `batch`.
pub(crate) async fn encrypt(
    barrier: &dyn Barrier,
    seal_wrap: &dyn SealWrap,
    batch: Batch,
    request_id: &RequestId,
) -> Result<EncryptedBatch, BarrierError> {
    let mut unwrapped = HashMap::new();
    let stored_keys = batch.stored_keys;
    let mut stored = StoredBatch {
        request_id: request_id.bytes(),
        seen_at: request_id.first_seen_index(),
        ..StoredBatch::default()
    };

    for (path, precondition) in batch.checks {
        stored
            .checks
            .push((stored_keys.stored_key(barrier, &path)?, precondition));
    }
    stored.checks.extend(batch.stored_checks);

    let mut direct_wraps = Vec::new();
    for (path, mut value, layer) in batch.puts {
        let key = stored_keys.stored_key(barrier, &path)?;
        #[expect(clippy::disallowed_methods, reason = "the write path of all values")]
        let ciphertext = barrier.encrypt(&path, &value)?;
        // Clear the vector so that the wipe on drop is faster: `zeroize` wipes a vector's contents
        // byte by byte, but its spare capacity as a block.
        value.clear();
        let value = match layer {
            Layer::Barrier => ciphertext,
            Layer::SealWrapped | Layer::HsmSealed => {
                let envelope = add_layer(seal_wrap, &path, &ciphertext, layer).await?;
                unwrapped.insert(key.clone(), (layer, ciphertext.into()));
                envelope
            }
            Layer::Direct { .. } => {
                let ciphertext = Bytes::from(ciphertext);
                unwrapped.insert(key.clone(), (layer, ciphertext.clone()));
                let index = stored.puts.len();
                direct_wraps.push(async move {
                    let wrapped = add_layer(seal_wrap, &path, &ciphertext, layer).await;
                    wrapped.map(|wrapped| (index, wrapped))
                });
                // A placeholder, replaced below with the HSM's result.
                Vec::new()
            }
        };
        stored.puts.push((key, value.into()));
    }

    if !direct_wraps.is_empty() {
        let wrapped = stream::iter(direct_wraps).buffer_unordered(CONCURRENT_DIRECT_WRAPS);
        for (index, wrapped) in Box::pin(wrapped.try_collect::<Vec<_>>()).await? {
            let (_, value) = stored
                .puts
                .get_mut(index)
                .ok_or(BarrierError::EncryptionFailed)?;
            *value = wrapped.into();
        }
    }

    if stored
        .puts
        .iter()
        .any(|(_, value)| seal_wrap.is_partial(value))
    {
        let (key, marker) = encrypt_row(barrier, PARTLY_WRAPPED, &[])?;
        stored.puts.push((key.into(), marker));
    }

    for path in batch.deletes {
        stored.deletes.push(stored_keys.stored_key(barrier, &path)?);
    }
    stored.puts.extend(batch.stored_puts);
    stored.deletes.extend(batch.stored_deletes);
    Ok(EncryptedBatch {
        batch: stored,
        unwrapped,
    })
}
