//! Re-encryption of stored values, for rewrap and seal wrap conversion.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, future::join_all, stream};

use super::{Entry, Layer, Storage, StorageError, local::is_local};
use crate::ports::{BarrierError, Expect, KeysInUse, StoreError, Versioned};

/// Values that are read together.
const READ_AHEAD: usize = 16;

/// The result of reading a stored key.
pub(crate) type Read = Result<Option<Versioned>, StoreError>;

/// A stored value that was encrypted anew, by the keys in use.
pub(crate) struct Renewed {
    pub(super) key: Vec<u8>,
    /// Log index of the write whose value it holds.
    pub(super) mod_index: u64,
    /// [`crate::ports::Barrier::condition`] from before it was encrypted. The one that a commit adds is younger than the ciphertext.
    pub(super) keyring: Option<(Vec<u8>, Expect)>,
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
    /// See [`crate::ports::SealWrap::lacks_key_for`].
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
        self.renew_read(key, self.store.get(key).await, keys).await
    }

    /// The stored keys in order, each with what is stored under it, read a few at a time: reads from disk then share a thread's wakeup.
    pub(crate) fn read_ahead(&self, keys: Vec<Bytes>) -> impl Stream<Item = (Bytes, Read)> + Send {
        let read = move |key: Bytes| async move {
            let read = self.store.get(&key).await;
            (key, read)
        };
        let groups: Vec<_> = keys.chunks(READ_AHEAD).map(<[Bytes]>::to_vec).collect();
        let groups = stream::iter(groups).then(move |group| join_all(group.into_iter().map(read)));
        groups.flat_map(stream::iter)
    }

    /// As [`Storage::renew`], for a value that was read already.
    pub(crate) async fn renew_read(
        &self,
        key: &[u8],
        read: Read,
        keys: &KeysInUse,
    ) -> Result<Option<Looked>, StorageError> {
        let Some(stored) = read? else {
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
            Some(_) if self.wrap.is_direct(&stored.value) => {
                let opened = self.wrap.unwrap_direct(&path, &stored.value).await?;
                (Layer::Direct { cached: false }, opened)
            }
            Some(_) => match self.wrap.unwrap(&path, &stored.value).await {
                Err(BarrierError::Damaged) => {
                    let opened = self.wrap.hsm_open(&path, &stored.value).await?;
                    (Layer::HsmSealed, opened)
                }
                opened => (Layer::SealWrapped, opened?),
            },
        };
        // Before the role is read: a change of it then fails the command.
        let keyring = self.barrier.condition();
        // The primary re-encrypts these, and counts the uses of the key that both share.
        let is_replicated = self.barrier.dr_role().is_secondary() && !is_local(&path);
        let has_old_term = !is_replicated && self.barrier.term(&ciphertext) != Some(keys.term);
        if !has_old_term && !is_partial && wrapped_by.is_none_or(|by| by == keys.seal_key) {
            return Ok(Some(current));
        }
        let ciphertext = if is_replicated {
            ciphertext
        } else {
            // Whatever its term: `keys` may not be the newest any more.
            let plaintext = self.decrypt(&path, &ciphertext).await?;
            Bytes::from(self.barrier.encrypt(&path, &plaintext)?)
        };
        let value = match layer {
            Layer::Barrier => ciphertext,
            Layer::SealWrapped => self.wrap.wrap(&path, &ciphertext).await?.into(),
            Layer::HsmSealed => self.wrap.hsm_seal(&path, &ciphertext).await?.into(),
            Layer::Direct { .. } => self.wrap.wrap_direct(&path, &ciphertext).await?.into(),
        };
        self.refuse_older(&value, keys.seal_key)?;
        if self.wrap.is_partial(&value) {
            let why = "one of the seals is unavailable; re-encryption resumes when it recovers or is removed";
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

    /// Path and value under a stored key, if it is not in the form of `layer`, and is seal-wrapped if `only_wrapped`.
    pub(crate) async fn in_other_layer(
        &self,
        key: &[u8],
        layer: Layer,
        only_wrapped: bool,
    ) -> Result<Option<(String, Entry)>, StorageError> {
        let stored = self.store.get(key).await?;
        let form = stored.map(|stored| self.layer_of(&stored.value));
        let other = form.filter(|form| !form.has_form_of(layer));
        let other = other.filter(|form| !only_wrapped || *form != Layer::Barrier);
        let Some(path) = other.and(self.barrier.path(key)?) else {
            return Ok(None);
        };
        let entry = self.read_with(&path, key, None, layer.is_cached()).await?;
        Ok(entry.map(|entry| (path, entry)))
    }
}
