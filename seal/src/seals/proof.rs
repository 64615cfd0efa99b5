//! Handles a failed *proof*: a seal responds, but does not decrypt what the cluster's key
//! encrypted. The node reports that, and stops seal-wrapping values.
//!
//! When an HSM fails to decrypt the canary, its supervisor rejects all calls (`pkcs11/supervisor`).
//! Other failures show only in the *unseal trial*, the server's periodic decryption of the stored
//! keys as at startup. They are recorded here.

use super::handle::{FailedUnsealTrial, Hsm};
use crate::{
    config::{SealConfig, SealKey},
    error::{HsmError, SealHealth, unavailable},
    pkcs11::{keys::find::KeySearch, module::Pkcs11Module},
    sync::lock,
};

impl Hsm {
    /// Returns why no seal of `config` has the active key, although one responds. Returns `None`
    /// during a mere outage. Never calls the HSM.
    #[must_use]
    pub fn failed_proof(&self, config: &SealConfig) -> Option<String> {
        if let Some(reason) = self.failed_unseal_trial(config) {
            return Some(reason);
        }
        let health = self.health_for(Some(config));
        let has_failed = config.active_parts().any(|part| {
            let backend = self.backend_for(part);
            backend.is_ok_and(|backend| {
                backend
                    .module()
                    .is_some_and(|module| module.has_failed_proof())
            })
        });
        if has_failed && health != SealHealth::Ok {
            Some(health.to_string())
        } else {
            None
        }
    }

    /// Returns the seals that are connected, but whose part of the active key did not encrypt in its
    /// last probe, by name and with the error. Never calls the HSM.
    #[must_use]
    pub fn encryption_failures<'a>(&self, config: &'a SealConfig) -> Vec<(&'a str, HsmError)> {
        let failure = |part: &'a SealKey| {
            let error = self
                .backend_for(part)
                .ok()?
                .require_encryption(part)
                .err()?;
            Some((part.seal_name(), error))
        };
        config.active_parts().filter_map(failure).collect()
    }

    /// Whether no seal encrypts with its part of the active key, although one is connected. Never
    /// calls the HSM.
    #[must_use]
    pub fn cannot_encrypt(&self, config: &SealConfig) -> bool {
        let failing = self.encryption_failures(config).len();
        let unavailable = self.unavailable_seals(config).len();
        failing > 0 && failing + unavailable >= config.active_parts().count()
    }

    /// Records the `reason` why the seals of `config` respond but do not decrypt the cluster's
    /// keys. `None` clears the failure.
    ///
    /// Until it is cleared, no new data key and no value under direct seal wrap is wrapped.
    /// [`Hsm::wrap_core`] and its variants still work, so that the seal key can be rotated.
    pub fn set_failed_unseal_trial(&self, config: &SealConfig, reason: Option<String>) {
        *lock(&self.0.failed_unseal_trial) =
            config
                .active()
                .zip(reason)
                .map(|(key, reason)| FailedUnsealTrial {
                    fingerprint: key.fingerprint.clone(),
                    reason,
                });
    }

    /// Reinitializes the module of every connected HSM and proves its keys again. Calls wait
    /// meanwhile.
    pub async fn reinitialize(&self) {
        let _guard = self.0.pinning_lock.lock().await;
        let Some(opened) = self.opened() else { return };
        let search = self.search_options(&opened.config, KeySearch::Always);
        for backend in self.backends().iter() {
            let Some(module) = backend.module() else {
                continue;
            };
            let restart = async {
                module.reinitialize_on_next_open().await?;
                backend
                    .open(&opened.config, &self.0.software_keys, search)
                    .await
            };
            if let Err(error) = restart.await {
                tracing::debug!(seal = backend.name, %error, "reinitializing the module failed");
            }
        }
    }

    /// Fails if the last conclusive unseal trial failed, so that no value is wrapped.
    pub(super) fn require_passed_unseal_trial(&self, config: &SealConfig) -> Result<(), HsmError> {
        self.failed_unseal_trial(config)
            .map_or(Ok(()), |reason| Err(unavailable(reason)))
    }

    /// Maps a decryption `error` of `module` to the error for the reader. After a failed proof it
    /// becomes `Unavailable`, because the value may be intact and readable later.
    pub(super) fn map_decrypt_error(&self, module: &Pkcs11Module, error: HsmError) -> HsmError {
        if let HsmError::Misconfigured { why: reason } = &error
            && module.has_failed_proof()
        {
            return unavailable(reason.clone());
        }
        if error == HsmError::Rejected
            && let Some(opened) = self.opened()
            && let Some(reason) = self.failed_unseal_trial(&opened.config)
        {
            return unavailable(reason);
        }
        error
    }

    fn failed_unseal_trial(&self, config: &SealConfig) -> Option<String> {
        let active = config.active()?;
        let failed = lock(&self.0.failed_unseal_trial);
        let failed = failed.as_ref()?;
        (failed.fingerprint == active.fingerprint).then(|| failed.reason.clone())
    }
}
