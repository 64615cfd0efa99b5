//! Queries a seal's HSM for its token and its keys.

use super::Hsm;
use crate::{
    config::{SealConfig, SealKey},
    error::{HsmError, unavailable},
    report::{KeyInspection, KeyObjectAttributes, KeyPresence},
};

impl Hsm {
    /// Searches this node's HSM for `part`, a key of `config`, proves it by its canary, and reads
    /// its attributes. A key that is not there is a result, not an error.
    ///
    /// # Errors
    /// If this node has no such HSM, or the HSM is unavailable.
    pub async fn inspect_key(
        &self,
        config: &SealConfig,
        part: &SealKey,
    ) -> Result<KeyInspection, HsmError> {
        let backends = self.backends();
        let owner = backends.iter().find(|backend| backend.owns(part));
        let (backend, module) = owner
            .and_then(|backend| Some((backend, backend.module()?)))
            .ok_or_else(|| unavailable("this node is not configured for it"))?;

        let seal_keys = config.filter_parts(|other| backend.owns(other));
        match module.inspect_key(seal_keys, part.version).await {
            // Without the active key there is no connection.
            Err(error @ HsmError::Misconfigured { .. }) if module.has_failed_proof() => module
                .connection_error()
                .and_then(|cause| absence_shown_by(&cause, part))
                .ok_or(error),
            outcome => outcome,
        }
    }

    /// Returns the attributes that the HSM reports for `part`, and for its HMAC key if it has one.
    ///
    /// # Errors
    /// If this node has no such HSM, the HSM is unavailable, or the key is not in it.
    pub async fn attributes(
        &self,
        part: &SealKey,
    ) -> Result<(KeyObjectAttributes, Option<KeyObjectAttributes>), HsmError> {
        let unknown = HsmError::KeyUnknown {
            version: part.version,
        };
        let opened = self.opened().ok_or_else(|| unknown.clone())?;
        let KeyInspection { key, hmac, .. } = self.inspect_key(&opened.config, part).await?;
        let attributes = |presence: KeyPresence| Some(presence.proved()?.attributes);
        Ok((attributes(key).ok_or(unknown)?, hmac.and_then(attributes)))
    }
}

/// What the `cause` of a failed connection shows about `part`, if it names one of its keys.
fn absence_shown_by(cause: &HsmError, part: &SealKey) -> Option<KeyInspection> {
    let presence = |own: &String| {
        if matches!(cause, HsmError::KeyMissing { label, .. } if label == own) {
            KeyPresence::Missing
        } else if matches!(cause, HsmError::KeyForeign { label } if label == own) {
            KeyPresence::Replaced
        } else {
            KeyPresence::Unproved
        }
    };
    let key = presence(&part.label);
    let hmac = part.hmac_label.as_ref().map(presence);
    let mut presences = std::iter::once(key).chain(hmac);
    presences
        .any(|presence| presence != KeyPresence::Unproved)
        .then_some(KeyInspection {
            token: None,
            key,
            hmac,
        })
}
