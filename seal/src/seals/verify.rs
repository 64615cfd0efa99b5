//! Verifies a wrapped value: each seal that has a slot in it decrypts that slot, without any cache.
//!
//! Invariant: a seal that cannot be asked causes an error, never a verdict about the value.

use super::{handle::Hsm, wrapping::keys_not_loaded_error};
use crate::{
    config::{SealKey, SealKeyState},
    datakey::DataKeyPurpose,
    envelope::{self, SealBlob},
    error::{HsmError, SealHealth, unavailable},
    report::VerificationFailure,
    secret::SecretBytes,
    slots,
};

impl Hsm {
    /// Decrypts `stored`, a value in any wrapped form that is bound to `path`, with every seal that
    /// has wrapped it. Returns its content, or why a seal does not decrypt it.
    ///
    /// Skips the break-glass slot, and an old key's slot for a seal that this node no longer has.
    ///
    /// # Errors
    /// As any HSM call, if one of the seals is unavailable, and in break-glass mode.
    pub async fn verify(
        &self,
        path: &str,
        stored: &[u8],
    ) -> Result<Result<SecretBytes, VerificationFailure>, HsmError> {
        let opened = self.opened().ok_or_else(keys_not_loaded_error)?;
        if self.has_break_glass_key(&opened.config) {
            return Err(unavailable("break_glass is set, so no seal is used"));
        }
        let Some(version) = slots::wrapped_by(stored) else {
            return Ok(Err(VerificationFailure::Malformed));
        };
        let key = opened.config.key(version);
        let parts: Vec<_> = key.into_iter().flat_map(SealKey::parts).collect();

        let mut content: Option<SecretBytes> = None;
        for (index, part) in parts.into_iter().enumerate() {
            let Some(single_slot) = slots::with_only_slot(stored, index) else {
                continue;
            };
            let is_seal_removed = part.state != SealKeyState::Active
                && !self.has_part(part)
                && self.backend_for(part).is_err();
            if is_seal_removed {
                continue;
            }

            let seal = part.seal_name().to_owned();
            match self.decrypt_slot(path, stored, &single_slot).await {
                Ok(slot_content) if content.as_deref().is_none_or(|it| *it == *slot_content) => {
                    content = Some(slot_content);
                }
                Ok(_) | Err(HsmError::Rejected) => {
                    return Ok(Err(VerificationFailure::Rejected { seal }));
                }
                Err(HsmError::KeyUnknown { .. }) if self.has_searched_in_vain(part) => {
                    return Ok(Err(VerificationFailure::KeyMissing { seal, version }));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(content.ok_or(VerificationFailure::NoSeal { version }))
    }

    /// Whether the HSM of `part` is connected, and has not found that key.
    fn has_searched_in_vain(&self, part: &SealKey) -> bool {
        let has_searched = self
            .backend_for(part)
            .is_ok_and(|backend| backend.health() == SealHealth::Ok && backend.has_pinned(part));
        has_searched && !self.has_part(part)
    }

    /// Decrypts `stored` by the one slot that its copy `single_slot` has.
    #[expect(clippy::disallowed_methods, reason = "implements `Hsm::verify`")]
    async fn decrypt_slot(
        &self,
        path: &str,
        stored: &[u8],
        single_slot: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let body = match (slots::parse(stored), envelope::parse(stored)) {
            (Some(slots), _) if slots.is_direct => {
                return Ok(self.unwrap_direct(path, single_slot).await?.into());
            }
            (Some(slots), _) => slots.body,
            (None, Some(SealBlob::Enveloped(enveloped))) => Some(enveloped.body),
            (None, Some(SealBlob::WithoutDataKey(_) | SealBlob::Chunked(_)) | None) => None,
        };

        // The header of an envelope does not say whether it holds a core parameter.
        if let Some(body) = body {
            let dek = self.unwrap_dek(single_slot).await?;
            if let Some(content) = dek.decrypt(&body, DataKeyPurpose::SealWrap, path) {
                return Ok(content.into());
            }
        }
        self.unwrap_core(path, single_slot).await
    }
}
