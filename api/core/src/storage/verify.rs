//! Verification of a stored value: decrypts all its layers, without any cache.

use bytes::Bytes;

use super::{Storage, StorageError};
use crate::ports::BarrierError;

impl Storage {
    /// Returns why `stored`, the value at `path`, does not decrypt, or `None` if it does.
    ///
    /// # Errors
    /// `HsmUnavailable` if a seal that has wrapped the value does not respond.
    #[expect(clippy::disallowed_methods, reason = "tries each seal, uncached")]
    pub(crate) async fn verification_failure(
        &self,
        path: &str,
        stored: &Bytes,
    ) -> Result<Option<String>, StorageError> {
        let mut ciphertext = Ok(stored.clone());
        if self.seal_wrap.wrapped_by(stored).is_some() {
            ciphertext = self.seal_wrap.verify(path, stored).await?;
            if ciphertext.is_err() {
                // The seal key may have just been rotated.
                self.barrier.catch_up().await?;
                ciphertext = self.seal_wrap.verify(path, stored).await?;
            }
        }
        let ciphertext = match ciphertext {
            Ok(ciphertext) => ciphertext,
            Err(reason) => return Ok(Some(reason)),
        };

        let reason = match self.decrypt(path, &ciphertext).await {
            Ok(_) => return Ok(None),
            Err(BarrierError::Damaged) => {
                "the barrier does not decrypt them: they are damaged or were moved"
            }
            Err(BarrierError::UnknownTerm(_)) => "the keyring lacks their barrier key",
            Err(error) => return Err(error.into()),
        };
        Ok(Some(reason.to_owned()))
    }
}
