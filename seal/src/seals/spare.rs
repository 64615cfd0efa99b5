//! A data key that is wrapped before a write needs it, so that the write waits for one HSM
//! operation instead of three. `seal/DESIGN.md` explains why that weakens no guarantee.

use std::sync::{Arc, Weak};

use super::handle::{Hsm, OpenedSealKeys};
use crate::{
    datakey::{DataKey, DataKeyPurpose},
    error::HsmError,
    slots,
};

/// No stored value has an empty path.
const TEST_VALUE_PATH: &str = "";

/// An unused data key. Only its wrapped form is in memory.
pub(crate) struct SpareDek {
    /// An empty value in an envelope under the key.
    test_envelope: Vec<u8>,
    /// The keys that were open when it was wrapped.
    opened: Weak<OpenedSealKeys>,
}

impl Hsm {
    /// Generates and wraps a data key, which proves the seal key. `None` unless every seal has
    /// wrapped it.
    pub(crate) async fn wrap_spare_dek(&self) -> Option<SpareDek> {
        let opened = Arc::downgrade(&self.opened()?);
        let dek = Arc::new(DataKey::generate().ok()?);
        let prefix = self.wrap_dek(Arc::clone(&dek)).await.ok()?;
        let test_envelope = dek.encrypt(&prefix, DataKeyPurpose::SealWrap, TEST_VALUE_PATH, &[])?;
        (!slots::is_partial(&test_envelope)).then_some(SpareDek {
            test_envelope,
            opened,
        })
    }

    /// Has the seal unwrap `spare`, which proves that it still has the same key. Returns the data
    /// key and the part of an envelope that precedes the nonce, or `None` if the write must wrap a
    /// new key instead.
    ///
    /// # Errors
    /// `Timeout`, so that the write does not wait twice.
    pub(crate) async fn unwrap_spare_dek(
        &self,
        spare: SpareDek,
    ) -> Result<Option<(DataKey, Vec<u8>)>, HsmError> {
        let is_current = self.opened().is_some_and(|opened| {
            spare.opened.ptr_eq(&Arc::downgrade(&opened))
                && self.require_passed_unseal_trial(&opened.config).is_ok()
        });
        let Some(body) = slots::parse_body(&spare.test_envelope).filter(|_| is_current) else {
            return Ok(None);
        };
        match self.unwrap_dek(&spare.test_envelope).await {
            Ok(dek) => {
                let value = dek.decrypt(&body, DataKeyPurpose::SealWrap, TEST_VALUE_PATH);
                Ok(value.map(|_| (dek, body.prefix.to_vec())))
            }
            Err(HsmError::Timeout) => Err(HsmError::Timeout),
            Err(_) => Ok(None),
        }
    }
}
