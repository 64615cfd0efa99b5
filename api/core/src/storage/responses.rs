//! The response that is stored with a command, for a retry of its request.
//!
//! It is kept with the outcome of its request ID, not under a stored key: no rewrap, backup
//! snapshot or DR replication covers it, and it is never cached. A response that cannot be
//! decrypted makes the outcome of a retry unknown, and never lets the request be applied again. An
//! older version, which expects only the barrier, treats a seal-wrapped response in the same way,
//! so seal-wrapping responses needs no feature level.

use bytes::Bytes;
use zeroize::Zeroizing;

use super::{Layer, Storage, StorageError};
use crate::ports::{BarrierError, RequestId, StoreError};

/// The longest seal-wrapped response that a command carries, in bytes. A longer one is omitted.
const MAX_STORED_RESPONSE_BYTES: usize = 32 << 10;
/// Replaces a response that could not be seal-wrapped, or is too long once it is. It is too short
/// to be decoded as a response.
const OMITTED_MARKER: [u8; 1] = [0xff];

impl Storage {
    /// Encrypts `response` in `layer`, with an envelope for `HsmSealed`. If the seal wrap fails,
    /// the response is omitted: a request must not fail only because a retry could not get its
    /// response. The exception is uncached direct seal wrap, whose secrets are not returned without
    /// the HSM.
    pub(super) async fn encrypt_response(
        &self,
        request_id: &RequestId,
        response: &[u8],
        layer: Layer,
    ) -> Result<Vec<u8>, BarrierError> {
        let path = response_path(request_id);
        let ciphertext = self.barrier.encrypt(&path, response)?;
        let wrapped = match layer {
            Layer::Barrier => return Ok(ciphertext),
            Layer::SealWrapped | Layer::HsmSealed => self.seal_wrap.wrap(&path, &ciphertext).await,
            Layer::Direct { .. } => self.seal_wrap.wrap_direct(&path, &ciphertext).await,
        };
        match wrapped {
            Ok(wrapped) if wrapped.len() <= MAX_STORED_RESPONSE_BYTES => Ok(wrapped),
            Err(error) if !layer.may_be_cached() => Err(error),
            Ok(_) | Err(_) => self.barrier.encrypt(&path, &OMITTED_MARKER),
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
        let ciphertext = match Box::pin(self.unwrap(&path, stored, self.layer_of(stored))).await {
            Ok(ciphertext) => ciphertext,
            Err(error @ BarrierError::HsmUnavailable(_))
                if !self.seal_wrap.lacks_key_for(stored) =>
            {
                return Err(error.into());
            }
            Err(_) => return Err(StoreError::Unknown.into()),
        };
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
