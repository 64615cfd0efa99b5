//! The encryption layers of stored values: how a value gets its layer and loses it, and the
//! precondition that its layer has not changed.
//!
//! Invariant: only [`open_layer`] removes a value's seal wrap for a reader, and only [`add_layer`]
//! adds it. If the reader requires a layer, the stored bytes have no say in which cipher is used.

use bytes::Bytes;
use zeroize::Zeroizing;

use super::{Storage, StorageEntry, StorageError};
use crate::ports::{Barrier, BarrierError, Precondition, SealWrap};

/// How a value is encrypted at rest. A read that specifies a layer accepts only that one. A read
/// that needs only the barrier's protection may specify none, and then accepts the layer in the
/// value's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    /// The barrier only.
    Barrier,
    /// The barrier, plus a data key that the HSM wraps. Many values share a data key, which stays
    /// in the node's memory for a while.
    SealWrapped,
    /// The barrier, plus encryption by the seal key itself, in a single HSM call. For short values
    /// that always get this layer, such as root tokens, independently of any mount's settings. A
    /// data key from a node's memory does not suffice to create such a value. Costs an HSM call for
    /// each write.
    ///
    /// With RSA-OAEP, or above 8 KiB, the seal key wraps a single-use data key instead.
    HsmSealed,
    /// Direct seal wrap, which a mount can choose instead of envelopes: the barrier, plus the seal
    /// key itself, in chunks and so for values of any size. Its stored format differs from that of
    /// [`Layer::HsmSealed`]. Costs an HSM call for every 8 KiB that are written or read.
    Direct {
        /// Whether the barrier ciphertext may be cached, so that a repeated read needs no HSM call.
        cached: bool,
    },
}

impl Layer {
    /// Whether this is direct seal wrap, cached or not.
    #[must_use]
    pub fn is_direct(self) -> bool {
        matches!(self, Self::Direct { .. })
    }

    /// Whether a value may be cached with this layer removed.
    pub(crate) fn may_be_cached(self) -> bool {
        self != Self::Direct { cached: false }
    }

    /// Whether values of both layers are stored in the same form.
    pub(crate) fn has_same_stored_form_as(self, other: Self) -> bool {
        self == other || (self.is_direct() && other.is_direct())
    }

    /// The layer in the header of `stored`. The header does not tell [`Layer::HsmSealed`] from
    /// [`Layer::SealWrapped`].
    fn in_header(seal_wrap: &dyn SealWrap, stored: &[u8]) -> Self {
        match seal_wrap.wrapped_by(stored) {
            None => Self::Barrier,
            Some(_) if seal_wrap.is_direct(stored) => Self::Direct { cached: true },
            Some(_) => Self::SealWrapped,
        }
    }
}

/// The layers in which a reader accepts a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerRule {
    /// Only this one.
    Required(Layer),
    /// Any that a mount can have, for a reader that needs only the barrier's protection.
    AnyOfMounts,
    /// Also [`Layer::HsmSealed`], for a copy that is stored in the same layer again.
    Any,
}

/// Chooses the layer of `stored`, the value at `path`, by `rule`. Returns that layer and the barrier
/// ciphertext, which the caller has yet to authenticate.
///
/// # Errors
/// `Damaged` if the value is not valid in that layer; `HsmUnavailable`.
#[expect(clippy::disallowed_methods, reason = "the one opener of layers")]
pub async fn open_layer(
    seal_wrap: &dyn SealWrap,
    path: &str,
    stored: Bytes,
    rule: LayerRule,
) -> Result<(Layer, Bytes), BarrierError> {
    let mut layer = match rule {
        LayerRule::Required(layer) => layer,
        LayerRule::AnyOfMounts | LayerRule::Any => Layer::in_header(seal_wrap, &stored),
    };
    loop {
        let opened = match layer {
            Layer::Barrier => return Ok((layer, stored)),
            Layer::SealWrapped => seal_wrap.unwrap(path, &stored),
            Layer::HsmSealed => seal_wrap.hsm_open(path, &stored),
            Layer::Direct { .. } => seal_wrap.unwrap_direct(path, &stored),
        };
        match (opened.await, rule, layer) {
            // It is not an envelope, so the HSM may have encrypted it itself.
            (Err(BarrierError::Damaged), LayerRule::Any, Layer::SealWrapped) => {
                layer = Layer::HsmSealed;
            }
            (opened, ..) => return Ok((layer, opened?)),
        }
    }
}

/// The stored form of barrier `ciphertext` in `layer`.
///
/// # Errors
/// `HsmUnavailable`.
#[expect(clippy::disallowed_methods, reason = "the one writer of layers")]
pub async fn add_layer(
    seal_wrap: &dyn SealWrap,
    path: &str,
    ciphertext: &[u8],
    layer: Layer,
) -> Result<Vec<u8>, BarrierError> {
    match layer {
        Layer::Barrier => Ok(ciphertext.to_vec()),
        Layer::SealWrapped => seal_wrap.wrap(path, ciphertext).await,
        Layer::HsmSealed => seal_wrap.hsm_seal(path, ciphertext).await,
        Layer::Direct { .. } => seal_wrap.wrap_direct(path, ciphertext).await,
    }
}

/// Decrypts a value that is not in this node's store, such as a snapshot's.
///
/// # Errors
/// As [`open_layer`] and [`Barrier::decrypt`].
#[expect(clippy::disallowed_methods, reason = "`rule` chose the layer")]
pub async fn decrypt_row(
    barrier: &dyn Barrier,
    seal_wrap: &dyn SealWrap,
    (path, stored): (&str, Bytes),
    rule: LayerRule,
) -> Result<(Layer, Zeroizing<Vec<u8>>), BarrierError> {
    let (layer, ciphertext) = open_layer(seal_wrap, path, stored, rule).await?;
    Ok((layer, barrier.decrypt(path, &ciphertext)?))
}

/// The stored key and value of a record in [`Layer::Barrier`], for a write without a batch.
///
/// # Errors
/// As [`Barrier::encrypt`].
pub fn encrypt_row(
    barrier: &dyn Barrier,
    path: &str,
    plaintext: &[u8],
) -> Result<(Bytes, Bytes), BarrierError> {
    #[expect(clippy::disallowed_methods, reason = "it needs no seal wrap")]
    let stored = barrier.encrypt(path, plaintext)?;
    Ok((barrier.key(path)?.into(), stored.into()))
}

/// A record that determines the layer of other values, such as a mount's table entry, as it was
/// when that layer was chosen.
#[derive(Clone)]
pub(crate) struct LayerSource {
    pub(crate) path: String,
    /// The log index of the record's write that was read.
    pub(crate) mod_index: u64,
    pub(crate) rules: WriteRules,
    /// Extracts `rules` from a stored record.
    pub(crate) rules_of: fn(&[u8]) -> Option<WriteRules>,
}

/// What a [`LayerSource`] prescribes for writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteRules {
    pub(crate) layer: Layer,
    /// Whether writes need [undo records](super::synchronous).
    pub(crate) is_synchronous: bool,
    /// Whether the values are being deleted.
    pub(crate) is_disabled: bool,
}

impl Storage {
    /// The layer that a mount's stored value has, according to its header.
    pub(crate) fn layer_of(&self, stored: &[u8]) -> Layer {
        Layer::in_header(&*self.seal_wrap, stored)
    }

    /// Whether the record now prescribes a different layer.
    pub(crate) async fn has_layer_changed(
        &self,
        source: &LayerSource,
    ) -> Result<bool, StorageError> {
        let entry = self.get(&source.path, Layer::Barrier).await?;
        let rules = entry.and_then(|entry| (source.rules_of)(&entry.value));
        Ok(rules.is_some_and(|rules| rules.layer != source.rules.layer))
    }

    /// The precondition that the record still prescribes the same [`WriteRules`].
    pub(super) async fn same_layer_precondition(
        &self,
        source: &LayerSource,
    ) -> Result<(Vec<u8>, Precondition), StorageError> {
        let is_same =
            |entry: &StorageEntry| Ok((source.rules_of)(&entry.value) == Some(source.rules));
        self.unchanged_precondition(&source.path, source.mod_index, is_same)
            .await
    }

    /// The precondition that the record at `path` is the one written at `mod_index`, or a later one
    /// that passes `is_same`. A rewrap, or tuning a mount, rewrites the record without a relevant
    /// change.
    pub(crate) async fn unchanged_precondition(
        &self,
        path: &str,
        mut mod_index: u64,
        is_same: impl FnOnce(&StorageEntry) -> Result<bool, StorageError> + Send,
    ) -> Result<(Vec<u8>, Precondition), StorageError> {
        let key = self.cached_stored_key(path)?;
        if self.mod_index(&key).await? != Some(mod_index)
            && let Some(entry) = Box::pin(self.get(path, Layer::Barrier)).await?
            && is_same(&entry)?
        {
            mod_index = entry.mod_index;
        }
        Ok((key, Precondition::ModIndex(mod_index)))
    }
}
