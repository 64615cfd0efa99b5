//! Recording a cluster's break-glass key, and unsealing with it.
//!
//! Invariant: a node accepts the key only if its configuration enables break-glass mode.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};

use super::handle::Hsm;
use crate::{
    config::{BreakGlass, SealConfig, ShareConfig},
    error::HsmError,
    software::break_glass::BreakGlassKey,
    sync::{read_lock, write_lock},
};

/// The path to which the wrapped *recipient* is bound: the keys with which nodes encrypt for the
/// break-glass key.
pub(super) const RECIPIENT_PATH: &str = "core/break-glass";

impl Hsm {
    /// Returns `config` with `key` as its break-glass key. `config` must have been passed to
    /// [`Hsm::open`], and so must the result before anything is wrapped.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core`].
    #[expect(clippy::disallowed_methods, reason = "authenticates the public key")]
    pub async fn with_break_glass(
        &self,
        config: &SealConfig,
        key: &[u8],
        sharing: ShareConfig,
    ) -> Result<SealConfig, HsmError> {
        let key = BreakGlassKey::derive(key)?;
        let wrapped = self
            .wrap_core(RECIPIENT_PATH, &key.recipient.to_bytes())
            .await?;
        Ok(config.with_break_glass(BreakGlass {
            sharing,
            fingerprint: key.fingerprint,
            recipient: BASE64.encode(wrapped),
            used_ms: None,
        }))
    }

    /// Returns the share configuration of the break-glass key of `config`, if this node is in
    /// break-glass mode and has not received the key yet.
    #[must_use]
    pub fn awaits_break_glass(&self, config: &SealConfig) -> Option<ShareConfig> {
        if !self.0.is_break_glass_mode || self.has_break_glass_key(config) {
            return None;
        }
        config.break_glass().map(|record| record.sharing)
    }

    /// Whether operators have given this node the break-glass key of `config`.
    #[must_use]
    pub fn has_break_glass_key(&self, config: &SealConfig) -> bool {
        self.break_glass_key(config).is_some()
    }

    pub(super) fn break_glass_key(&self, config: &SealConfig) -> Option<Arc<BreakGlassKey>> {
        let provided = read_lock(&self.0.break_glass_key);
        provided.clone().filter(|key| key.belongs_to(config))
    }

    pub(super) fn set_break_glass_key(&self, key: Option<BreakGlassKey>) {
        *write_lock(&self.0.break_glass_key) = key.map(Arc::new);
        self.0.keys_or_seals_changed.send_replace(());
    }
}
