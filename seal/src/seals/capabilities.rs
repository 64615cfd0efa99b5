//! Measures what the keys in a seal's HSM can do.

use super::handle::Hsm;
use crate::{capabilities::KeyCapabilities, config::SealKey, error::HsmError};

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
}
