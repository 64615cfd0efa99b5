//! Queries a seal's HSM for the attributes of its keys.

use super::Hsm;
use crate::{
    config::SealKey,
    error::{HsmError, unavailable},
    report::KeyObjectAttributes,
};

impl Hsm {
    /// Returns the attributes that the HSM reports for `part`, and for its HMAC key if it has one.
    ///
    /// # Errors
    /// If this node has no such HSM, the HSM is unavailable, or the key is not in it.
    pub async fn attributes(
        &self,
        part: &SealKey,
    ) -> Result<(KeyObjectAttributes, Option<KeyObjectAttributes>), HsmError> {
        let backends = self.backends();
        let backend = backends.iter().find(|backend| backend.owns(part));
        let backend = backend.ok_or_else(|| unavailable("this node is not configured for it"))?;
        backend.module_for(part)?.attributes(part.version).await
    }
}
