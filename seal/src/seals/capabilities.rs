//! Measures what the keys in a seal's HSM can do.

use super::handle::Hsm;
use crate::{
    blob::{MAX_WHOLE_VALUE_BYTES, MIN_INPUT_BYTES},
    capabilities::KeyCapabilities,
    config::{CAPABILITIES_LEVEL, SealConfig, SealKey},
    direct::ChunkLayout,
    error::HsmError,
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
