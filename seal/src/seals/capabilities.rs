//! Measures what the keys in a seal's HSM can do.

use super::handle::Hsm;
use crate::{
    blob::{MAX_WHOLE_VALUE_BYTES, MIN_INPUT_BYTES},
    capabilities::KeyCapabilities,
    config::{CAPABILITIES_LEVEL, SealConfig, SealKey},
    direct::ChunkLayout,
    error::{HsmError, unavailable},
    mechanism::Mechanism,
};

impl Hsm {
    /// Measures `part` on this node's connection by trial encryptions, with inputs of up to 8 KiB.
    ///
    /// # Errors
    /// If this node has no such HSM, the HSM is unavailable, or the key is not in it or cannot
    /// encrypt.
    pub async fn capabilities(&self, part: &SealKey) -> Result<KeyCapabilities, HsmError> {
        let backend = self.backend_for(part)?;
        backend.module_for(part)?.capabilities(part.version).await
    }

    /// Describes each reason for which `part` or its HMAC key is not adequate as a seal key.
    ///
    /// # Errors
    /// If this node has no such HSM, the HSM is unavailable, or the key is not in it.
    pub async fn describe_weaknesses(&self, part: &SealKey) -> Result<Vec<String>, HsmError> {
        let backend = self.backend_for(part)?;
        backend.module_for(part)?.weaknesses(part.version).await
    }

    /// Returns the error for a chunk of `len` bytes that `part` did not decrypt. It may be intact if
    /// this node's HSM has a lower limit than the one that encrypted it, whatever the return code.
    pub(super) async fn explain_rejection(&self, part: &SealKey, len: usize) -> HsmError {
        let recorded = self.opened().and_then(|opened| {
            let capabilities = opened.config.capabilities(part)?;
            Some(capabilities.max_input_bytes)
        });
        let limit = recorded.unwrap_or(MAX_WHOLE_VALUE_BYTES).min(len);
        if limit <= MIN_INPUT_BYTES {
            return HsmError::Rejected;
        }

        let measure = async {
            let backend = self.backend_for(part)?;
            backend.module_for(part)?.remeasure_max_input(part).await
        };
        match measure.await {
            Ok(measured) if measured < limit => unavailable(format!(
                "the value may be intact, but this HSM accepts only {measured} bytes in one call, \
                 less than the one that encrypted it"
            )),
            Err(
                error @ (HsmError::Unavailable { .. } | HsmError::Timeout | HsmError::Overloaded),
            ) => error,
            // For example, the key may only decrypt.
            Err(error) => unavailable(format!(
                "the value may be intact, but this HSM's size limit cannot be measured: {error}"
            )),
            Ok(_) => HsmError::Rejected,
        }
    }

    /// Returns how `part` encrypts a value of `len` bytes. Chunks fit both this node's HSM and the
    /// one on which the key was recorded, so that other nodes can decrypt them.
    pub(super) async fn chunk_layout(
        &self,
        config: &SealConfig,
        part: &SealKey,
        len: usize,
    ) -> Result<ChunkLayout, HsmError> {
        if config.level() < CAPABILITIES_LEVEL
            || part.is_software_key()
            || part.mechanism == Mechanism::RsaOaep
        {
            return Ok(ChunkLayout::Fixed);
        }
        if len <= MIN_INPUT_BYTES {
            return Ok(ChunkLayout::Hashed(MIN_INPUT_BYTES));
        }

        let recorded = config.capabilities(part);
        let recorded = recorded.map_or(MAX_WHOLE_VALUE_BYTES, |key| key.max_input_bytes);
        let backend = self.backend_for(part)?;
        let measured = backend.module_for(part)?.max_input_bytes(part).await?;
        Ok(ChunkLayout::Hashed(
            recorded
                .clamp(MIN_INPUT_BYTES, MAX_WHOLE_VALUE_BYTES)
                .min(measured),
        ))
    }
}
