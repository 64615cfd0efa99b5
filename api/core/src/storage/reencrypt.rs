//! Re-encryption of stored values: for a rewrap, which encrypts them with the current barrier key
//! and seal key, and for the conversion of a mount whose seal wrap setting has changed.

use bytes::Bytes;

use super::{
    Layer, LayerRule, Storage, StorageError,
    layer::{add_layer, open_layer},
    local::is_cluster_local,
};
use crate::ports::{BarrierError, KeysInUse, Precondition, StoreError, VersionedValue};

/// The path to which the test value of [`Storage::can_wrap`] is bound. Nothing is stored there.
const TEST_VALUE_PATH: &str = "rewrap-test";

/// A stored value, re-encrypted with the current keys.
pub(crate) struct ReencryptedValue {
    pub(super) key: Vec<u8>,
    /// The log index of the write that stored the original value.
    pub(super) mod_index: u64,
    /// The precondition that the keyring is still the one from before the encryption
    /// ([`crate::ports::Barrier::condition`]). The keyring precondition that every commit adds is
    /// taken later, and would miss a key change in between.
    pub(super) keyring_precondition: Option<(Vec<u8>, Precondition)>,
    pub(crate) value: Bytes,
}

/// The result of [`Storage::reencrypt`] for one stored value.
pub(crate) struct ReencryptOutcome {
    /// The version of the seal key that wraps the value after re-encryption. `None` if only the
    /// barrier protects it.
    pub(crate) seal_key_version: Option<u32>,
    /// `None` if the value is already encrypted with the current keys.
    pub(crate) reencrypted: Option<ReencryptedValue>,
    /// Whether the value was already committed in a command of its own. `false` at first; the
    /// rewrap job sets it when it takes and commits `reencrypted`.
    pub(crate) is_committed: bool,
}

impl ReencryptOutcome {
    /// The number of bytes that the value adds to a command: the value itself, and its key in both
    /// a check and a put.
    pub(crate) fn command_bytes(&self) -> usize {
        const FRAMING_BYTES: usize = 32;
        let reencrypted = self.reencrypted.as_ref();
        reencrypted.map_or(0, |reencrypted| {
            reencrypted.value.len() + 2 * reencrypted.key.len() + FRAMING_BYTES
        })
    }
}

/// The metadata of a stored value that is available without decrypting it.
pub(crate) struct StoredValueInfo {
    pub(crate) mod_index: u64,
    /// Version of the seal key that wraps it.
    pub(crate) seal_key_version: Option<u32>,
    /// Whether this node has no seal key that decrypts the value, as opposed to an unavailable HSM.
    pub(crate) lacks_seal_key: bool,
}

/// The values that [`Storage::convert`] considers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConversionScope {
    All,
    /// Skips the values that only the barrier protects.
    SealWrapped,
}

/// Which of several seals must wrap a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequiredSeals {
    All,
    Any,
}

impl Storage {
    /// Returns a copy for background work; see [`crate::ports::SealWrap::waiting_for_all_seals`].
    pub(crate) fn waiting_for_all_seals(&self) -> Self {
        let mut storage = self.clone();
        if let Some(seal_wrap) = self.seal_wrap.waiting_for_all_seals() {
            storage.seal_wrap = seal_wrap;
        }
        storage
    }

    /// Whether the seals wrap a test value now. If so, a value that has just failed with
    /// `HsmUnavailable` may have a problem of its own.
    pub(crate) async fn can_wrap(&self, required: RequiredSeals) -> bool {
        let seal_key = self.barrier.keys_in_use().seal_key;
        // The first always calls the seals. The second also needs a passed unseal trial.
        for layer in [Layer::HsmSealed, Layer::SealWrapped] {
            let wrapped = add_layer(&*self.seal_wrap, TEST_VALUE_PATH, b"test", layer);
            let Ok(wrapped) = wrapped.await else {
                return false;
            };
            if self.reject_older_seal_key(&wrapped, seal_key).is_err()
                || (required == RequiredSeals::All && self.seal_wrap.is_partial(&wrapped))
            {
                return false;
            }
        }
        true
    }

    /// Encrypts the value under a stored key in `layer`, unless it has that form already or is
    /// outside `scope`. Writes nothing.
    pub(crate) async fn convert(
        &self,
        key: &[u8],
        stored: VersionedValue,
        layer: Layer,
        scope: ConversionScope,
    ) -> Result<Option<ReencryptedValue>, StorageError> {
        let stored_layer = self.layer_of(&stored.value);
        if stored_layer.has_same_stored_form_as(layer)
            || (scope == ConversionScope::SealWrapped && stored_layer == Layer::Barrier)
        {
            return Ok(None);
        }
        let decrypted = self.decrypt_entry(key, stored, LayerRule::AnyOfMounts);
        let Some((path, entry)) = &decrypted.await? else {
            return Ok(None);
        };

        // The order is that of `commit_response`: a change of keys or role fails the command.
        let seal_key = self.barrier.keys_in_use().seal_key;
        let keyring_precondition = self.barrier.condition();
        if self.barrier.dr_role().is_secondary() {
            return Err(StoreError::Secondary.into());
        }
        #[expect(clippy::disallowed_methods, reason = "converts a mount's value")]
        let ciphertext = self.barrier.encrypt(path, &entry.value)?;
        let value = Bytes::from(add_layer(&*self.seal_wrap, path, &ciphertext, layer).await?);
        self.reject_older_seal_key(&value, seal_key)?;
        Ok(Some(ReencryptedValue {
            key: key.to_vec(),
            mod_index: entry.mod_index,
            keyring_precondition,
            value,
        }))
    }

    /// Re-encrypts the value under a stored key with the current keys, in the same layers, if it is
    /// protected by keys other than `keys_in_use` or was wrapped while one of several seals was
    /// unavailable. Writes nothing. Returns `None` if there is no such value, or if it is one of
    /// those that are readable before unseal, which the barrier does not encrypt.
    ///
    /// # Errors
    /// `Damaged` or `UnknownTerm` if the value is permanently unreadable.
    pub(crate) async fn reencrypt(
        &self,
        key: &[u8],
        keys_in_use: &KeysInUse,
    ) -> Result<Option<ReencryptOutcome>, StorageError> {
        match self.store.get(key).await? {
            Some(stored) => self.reencrypt_entry(key, stored, keys_in_use).await,
            None => Ok(None),
        }
    }

    /// Like [`Storage::reencrypt`], for a value that was already read.
    pub(crate) async fn reencrypt_entry(
        &self,
        key: &[u8],
        stored: VersionedValue,
        keys_in_use: &KeysInUse,
    ) -> Result<Option<ReencryptOutcome>, StorageError> {
        let seal_key_version = self.seal_wrap.wrapped_by(&stored.value);
        let up_to_date = ReencryptOutcome {
            seal_key_version,
            reencrypted: None,
            is_committed: false,
        };
        let lacks_some_seal = self.seal_wrap.is_partial(&stored.value);
        let Some(path) = self.barrier.path(key)? else {
            return Ok(None);
        };

        let (layer, ciphertext) =
            open_layer(&*self.seal_wrap, &path, stored.value, LayerRule::Any).await?;

        // Take the precondition before reading the DR role, so that a role change fails the
        // command.
        let keyring_precondition = self.barrier.condition();
        // On a DR secondary, a replicated value keeps its barrier ciphertext. Only the primary
        // encrypts such values, because it counts the uses of the barrier key that both clusters
        // share.
        let is_replicated = self.barrier.dr_role().is_secondary() && !is_cluster_local(&path);
        let has_old_term =
            !is_replicated && self.barrier.term(&ciphertext) != Some(keys_in_use.term);
        if !has_old_term
            && !lacks_some_seal
            && seal_key_version.is_none_or(|version| version == keys_in_use.seal_key)
        {
            return Ok(Some(up_to_date));
        }

        #[expect(clippy::disallowed_methods, reason = "changes the barrier key")]
        let ciphertext = if is_replicated {
            ciphertext
        } else {
            // Re-encrypt regardless of the key term, because `keys_in_use` may be outdated by now.
            let plaintext = self.decrypt(&path, &ciphertext).await?;
            Bytes::from(self.barrier.encrypt(&path, &plaintext)?)
        };
        let value = Bytes::from(add_layer(&*self.seal_wrap, &path, &ciphertext, layer).await?);

        self.reject_older_seal_key(&value, keys_in_use.seal_key)?;
        if self.seal_wrap.is_partial(&value) {
            let reason = "one of the seals is unavailable or did not wrap the value; \
                          re-encryption resumes when it recovers or is removed";
            return Err(BarrierError::HsmUnavailable(reason.to_owned()).into());
        }

        Ok(Some(ReencryptOutcome {
            seal_key_version: self.seal_wrap.wrapped_by(&value),
            reencrypted: Some(ReencryptedValue {
                key: key.to_vec(),
                mod_index: stored.mod_index,
                keyring_precondition,
                value,
            }),
            is_committed: false,
        }))
    }

    /// Reads the metadata of the value under a stored key.
    pub(crate) async fn value_info(
        &self,
        key: &[u8],
    ) -> Result<Option<StoredValueInfo>, StorageError> {
        Ok(self.store.get(key).await?.map(|stored| StoredValueInfo {
            mod_index: stored.mod_index,
            seal_key_version: self.seal_wrap.wrapped_by(&stored.value),
            lacks_seal_key: self.seal_wrap.lacks_key_for(&stored.value),
        }))
    }
}
