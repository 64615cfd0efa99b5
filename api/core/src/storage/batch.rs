//! Changes on logical paths that are applied as a whole, and their encryption.

use std::collections::HashMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use strongroom_kit::Text;
use zeroize::Zeroizing;

use super::{Layer, LayerSource, Renewed, local::is_local};
use crate::ports::{Barrier, BarrierError, Expect, RequestId, SealWrap, StoredBatch};

/// Written by every command that holds a value which one of several seals has not wrapped. Only its log index counts.
pub const PARTLY_WRAPPED: &str = "sys/partly-wrapped";

/// Values of one command that the HSM is given at a time for direct seal wrap.
const DIRECT_AT_ONCE: usize = 16;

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
    pub(super) layer_sources: Vec<LayerSource>,
}

/// The stored keys of the first few paths that a request has read. Its command names these again, to check and to write them.
#[derive(Default)]
pub(crate) struct KnownKeys(Vec<(String, Vec<u8>)>);

impl KnownKeys {
    const MOST: usize = 4;

    /// `key`: what [`Storage::stored_key`](super::Storage::stored_key) gave for `path`.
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

    /// Requires `expect` of the value at a key from [`Storage::stored_key`](super::Storage::stored_key).
    pub fn check_stored(&mut self, key: Vec<u8>, expect: Expect) -> &mut Self {
        self.stored_checks.push((key, expect));
        self
    }

    /// Requires that `source` still prescribes the layer that values of this batch were given.
    pub(crate) fn check_layer(&mut self, source: LayerSource) {
        self.layer_sources.push(source);
    }

    /// Adds all of `more`.
    pub fn append(&mut self, mut more: Self) {
        self.checks.append(&mut more.checks);
        self.layer_sources.append(&mut more.layer_sources);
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

    /// Its writes and then its deletions (`None`), by logical path. Conditions and changes by stored key are dropped.
    pub(crate) fn into_changes(self) -> Vec<(String, Option<(Text, Layer)>)> {
        let puts = self.puts.into_iter();
        let puts = puts.map(|(path, value, layer)| (path, Some((value, layer))));
        let deletes = self.deletes.into_iter().map(|path| (path, None));
        puts.chain(deletes).collect()
    }

    /// Whether it would change something.
    #[must_use]
    pub fn changes(&self) -> bool {
        !(self.puts.is_empty()
            && self.deletes.is_empty()
            && self.stored_puts.is_empty()
            && self.stored_deletes.is_empty())
    }

    /// Whether it would change what a DR secondary gets from its primary. A renewed value keeps its content.
    pub(super) fn changes_replicated(&self, barrier: &dyn Barrier) -> Result<bool, BarrierError> {
        for key in &self.stored_deletes {
            if barrier.path(key)?.is_some_and(|path| !is_local(&path)) {
                return Ok(true);
            }
        }
        let written = self.puts.iter().map(|(path, _, _)| path);
        Ok(written.chain(&self.deletes).any(|path| !is_local(path)))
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

    /// Writes what [`Storage::renew`](super::Storage::renew) gave, unless something else was written meanwhile, or the keys were replaced again.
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

    /// Removes a value by its stored key, as [`Storage::stored_keys`](super::Storage::stored_keys) gives it.
    pub fn delete_stored(&mut self, key: Vec<u8>) -> &mut Self {
        self.stored_deletes.push(key);
        self
    }
}

/// A batch ready for the store, and the barrier ciphertext of its wrapped values by stored key; `None` if that is not to be cached.
pub(crate) struct Encrypted {
    pub(crate) batch: StoredBatch,
    pub(super) unwrapped: HashMap<Vec<u8>, Option<Bytes>>,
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
    let mut direct = Vec::new();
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
                unwrapped.insert(key.clone(), Some(ciphertext.into()));
                envelope
            }
            Layer::Direct { cached } => {
                let ciphertext = Bytes::from(ciphertext);
                unwrapped.insert(key.clone(), cached.then(|| ciphertext.clone()));
                let at = stored.puts.len();
                direct.push(async move {
                    let wrapped = wrap.wrap_direct(&path, &ciphertext).await;
                    wrapped.map(|wrapped| (at, wrapped))
                });
                Vec::new()
            }
        };
        stored.puts.push((key, value.into()));
    }
    if !direct.is_empty() {
        let wrapped = stream::iter(direct).buffer_unordered(DIRECT_AT_ONCE);
        for (at, wrapped) in Box::pin(wrapped.try_collect::<Vec<_>>()).await? {
            let (_, value) = stored
                .puts
                .get_mut(at)
                .ok_or(BarrierError::EncryptionFailed)?;
            *value = wrapped.into();
        }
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
