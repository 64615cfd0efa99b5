//! The response that is stored with a command, for a retry of its request.
//!
//! It is kept with the outcome of its request ID, not under a stored key: no rewrap, backup
//! snapshot or DR replication covers it, and it is never cached. A response that cannot be
//! decrypted makes the outcome of a retry unknown, and never lets the request be applied again. An
//! older version, which expects only the barrier, treats a seal-wrapped response in the same way,
//! so seal-wrapping responses needs no feature level.

use bytes::Bytes;
use strongroom_kit::Feature;
use zeroize::Zeroizing;

use super::{
    Layer, LayerRule, Storage, StorageError,
    layer::{add_layer, open_layer},
};
use crate::ports::{BarrierError, RequestId, StoreError, StoredBatch};

/// The longest encrypted response that a command carries, in bytes. A longer one is omitted.
const MAX_STORED_RESPONSE_BYTES: usize = 32 << 10;
/// The same with [`Feature::LongStoredResponses`]: enough for an ML-DSA-87 certificate in a
/// `pem_bundle`, which repeats its chain, below ten CAs.
const MAX_LONG_STORED_RESPONSE_BYTES: usize = 256 << 10;
/// A response of up to this size counts toward `max_entry_size`. A longer one is omitted if its
/// command would exceed that limit with it.
const SHORT_RESPONSE_BYTES: usize = 24_000;
/// Upper bounds of what the encoding of a command adds to each operation, and to the whole.
const OPERATION_OVERHEAD_BYTES: usize = 24;
const COMMAND_OVERHEAD_BYTES: usize = 128;
/// Replaces a response that could not be seal-wrapped, or is too long. It is too short to be
/// decoded as a response.
const OMITTED_MARKER: [u8; 1] = [0xff];

impl Storage {
    /// The size to which `response` may grow by encryption, and still be stored with `batch`.
    pub(super) fn max_response_bytes(&self, batch: &StoredBatch, response: &[u8]) -> usize {
        let limit = if self.feature_level() >= Feature::LongStoredResponses.level() {
            MAX_LONG_STORED_RESPONSE_BYTES
        } else {
            MAX_STORED_RESPONSE_BYTES
        };
        if response.len() <= SHORT_RESPONSE_BYTES {
            return limit;
        }

        let checks = batch.checks.iter().map(|(key, _)| key.len());
        let puts = batch.puts.iter();
        let puts = puts.map(|(key, value)| key.len() + value.len());
        let operations = checks.chain(puts).chain(batch.deletes.iter().map(Vec::len));
        let used_bytes: usize = operations.map(|len| len + OPERATION_OVERHEAD_BYTES).sum();
        let max_entry_size = self.store.max_entry_size();
        limit.min(max_entry_size.saturating_sub(used_bytes + COMMAND_OVERHEAD_BYTES))
    }

    /// Encrypts `response` in `layer`, with an envelope for `HsmSealed`. If the result exceeds
    /// `max_bytes` or the seal wrap fails, the response is omitted: a request must not fail only
    /// because a retry could not get its response. The exception is a failure of uncached direct
    /// seal wrap, whose secrets are not returned without the HSM.
    pub(super) async fn encrypt_response(
        &self,
        request_id: &RequestId,
        response: &[u8],
        layer: Layer,
        max_bytes: usize,
    ) -> Result<Vec<u8>, BarrierError> {
        let path = response_path(request_id);
        let response = if response.len() > max_bytes {
            &OMITTED_MARKER
        } else {
            response
        };
        #[expect(clippy::disallowed_methods, reason = "a response has no stored key")]
        let encrypt = |plaintext| self.barrier.encrypt(&path, plaintext);
        let ciphertext = encrypt(response)?;
        let wrapped = match layer {
            Layer::Barrier => Ok(ciphertext),
            Layer::SealWrapped | Layer::HsmSealed => {
                add_layer(&*self.seal_wrap, &path, &ciphertext, Layer::SealWrapped).await
            }
            Layer::Direct { .. } => add_layer(&*self.seal_wrap, &path, &ciphertext, layer).await,
        };
        match wrapped {
            Ok(wrapped) if wrapped.len() <= max_bytes => Ok(wrapped),
            Err(error) if !layer.may_be_cached() => Err(error),
            Ok(_) | Err(_) => encrypt(&OMITTED_MARKER),
        }
    }

    /// Decrypts the response of the command `request_id`, in whichever layer it has.
    ///
    /// # Errors
    /// `HsmUnavailable`, or `Unknown` if the keys that encrypted it no longer exist: responses
    /// survive a restore, and outlive a retired key.
    pub(super) async fn decrypt_response(
        &self,
        request_id: &RequestId,
        stored: &Bytes,
    ) -> Result<Zeroizing<Vec<u8>>, StorageError> {
        if stored.is_empty() {
            return Ok(Zeroizing::default());
        }
        let path = response_path(request_id);
        let rule = LayerRule::AnyOfMounts;
        let opened = open_layer(&*self.seal_wrap, &path, stored.clone(), rule);
        let ciphertext = match Box::pin(opened).await {
            Ok((_, ciphertext)) => ciphertext,
            Err(error @ BarrierError::HsmUnavailable(_))
                if !self.seal_wrap.lacks_key_for(stored) =>
            {
                return Err(error.into());
            }
            Err(_) => return Err(StoreError::Unknown.into()),
        };
        #[expect(clippy::disallowed_methods, reason = "a response has no stored key")]
        let plaintext = self.decrypt(&path, &ciphertext).await;
        plaintext.map_err(|_unreadable| StoreError::Unknown.into())
    }

    /// Decrypts [`Committed::first`](crate::ports::Committed::first), the response of the earlier
    /// command with the same request ID. Every error is `Unknown`: any other would tell the client
    /// that the command was not applied.
    pub(crate) async fn decrypt_original_response(
        &self,
        request_id: &RequestId,
        stored: Option<Bytes>,
    ) -> Result<Option<Zeroizing<Vec<u8>>>, StorageError> {
        let Some(stored) = stored else {
            return Ok(None);
        };
        let plaintext = self.decrypt_response(request_id, &stored).await;
        Ok(Some(plaintext.map_err(|_| StoreError::Unknown)?))
    }

    /// See [`Store::responses_after`](crate::ports::Store::responses_after).
    pub(crate) async fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StorageError> {
        Ok(self.store.responses_after(index, limit).await?)
    }
}

/// The path that a command's response is bound to when it is encrypted. Nothing is stored there.
fn response_path(request_id: &RequestId) -> String {
    format!("answers/{request_id}")
}
