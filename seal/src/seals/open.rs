//! Opens the cluster's seal keys (finds each in its HSM or decrypts it, and checks it against its
//! canary), and reports the health of the seals.
//!
//! In: a seal configuration, and the key combined from operators' shares. Out: usable keys, health.
//!
//! Invariants
//! - Opening needs only one part of the active key. [`Hsm::open_missing_parts`] later opens the
//!   parts of seals that were unavailable.
//! - A cluster with a break-glass key is not open until its *recipient*, the keys that encrypt for
//!   it, is decrypted. So nothing is ever wrapped without the break-glass slot.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::{
    FutureExt as _,
    future::{join_all, select_all},
};

use super::{
    backend::{KeySearchOptions, SealBackend},
    break_glass,
    handle::{Hsm, OpenedSealKeys},
    race::{self, GraceStart},
};
use crate::{
    config::{KeyProtectorKind, ProtectedSealKey, SealConfig, SealKey},
    error::{HsmError, SealHealth, misconfigured},
    pkcs11::{keys::find::KeySearch, module::Pkcs11Module},
    software::{
        break_glass::{BreakGlassKey, BreakGlassRecipient},
        key::SoftwareKey,
        protector::{self, PROTECTED_KEY_PATH},
        soft,
    },
    sync::{lock, read_lock, write_lock},
};

impl Hsm {
    /// Finds each of the cluster's keys and proves it by its canary. An HSM *pins* its keys: it
    /// repeats that at every reconnect. With several seals, one is enough.
    ///
    /// A missing key is searched for again in a new context (C_Finalize and C_Initialize).
    ///
    /// # Errors
    /// `KeyMissing`, `KeyDuplicate` or `KeyForeign` depending on what has the label;
    /// `Misconfigured` when `config` is invalid or needs a seal that is not configured;
    /// `PinRefused`; `Locked` when operators must first submit their shares; `Unavailable` or
    /// `KeyServer` when the HSM or key service is unavailable. After an error, the previous
    /// configuration stays open, but an HSM that timed out uses only the keys that both have.
    pub async fn open(&self, config: &SealConfig) -> Result<(), HsmError> {
        self.open_config(config, KeySearch::UnlessPinned)
            .boxed()
            .await
    }

    /// Searches again for the keys of `config`, which is already open, because an inactive key may
    /// have appeared.
    ///
    /// # Errors
    /// As [`Hsm::open`].
    pub async fn reopen(&self, config: &SealConfig) -> Result<(), HsmError> {
        self.open_config(config, KeySearch::Always).boxed().await
    }

    /// Opens the keys of seals that were unavailable. Makes no calls if no key is missing.
    pub async fn open_missing_parts(&self) {
        for backend in self.backends().iter() {
            // An HSM pins one configuration at a time. A remote key service may be slow, and does
            // not need the lock.
            let _guard = match backend.module() {
                Some(_) => Some(self.0.pinning_lock.lock().await),
                None => None,
            };
            let Some(opened) = self.opened() else { return };
            let config = &opened.config;
            let is_missing =
                |part| backend.may_open(part) && !backend.has_pinned(part) && !self.has_part(part);
            if backend.health() != SealHealth::Ok || !config.parts().any(is_missing) {
                continue;
            }

            if let Err(error) = backend
                .open(
                    config,
                    &self.0.software_keys,
                    self.search_options(config, KeySearch::UnlessPinned),
                )
                .await
            {
                tracing::debug!(seal = backend.name, %error, "a seal is still unavailable");
            }
        }

        if let Some(opened) = self.opened() {
            self.open_older_keys(&opened.config).await;
        }
    }

    /// Whether the key of `version` was found in all its seals. Never calls the HSM.
    #[must_use]
    pub fn has_key(&self, version: u32) -> bool {
        let opened = self.opened();
        let key = opened
            .as_ref()
            .and_then(|opened| opened.config.key(version));
        key.is_some_and(|key| key.parts().all(|part| self.has_part(part)))
    }

    /// If `config` has several seals, returns the names of those that currently cannot wrap. Never
    /// calls the HSM.
    #[must_use]
    pub fn unavailable_seals<'a>(&self, config: &'a SealConfig) -> Vec<&'a str> {
        let multi_seal_key = config.active().filter(|key| !key.others.is_empty());
        let parts = multi_seal_key.into_iter().flat_map(SealKey::parts);
        let unavailable = parts
            .filter(|part| !self.has_part(part) || self.part_health(part) != Some(SealHealth::Ok));
        unavailable.map(SealKey::seal_name).collect()
    }

    /// Tests whether each seal of `config`, which must be open, can use its part of the active key,
    /// as it must at startup. Returns the outcomes by seal name.
    pub async fn prove_each_seal<'a>(
        &'a self,
        config: &'a SealConfig,
    ) -> Vec<(&'a str, Result<(), HsmError>)> {
        let (names, attempts): (Vec<_>, Vec<_>) =
            self.active_part_proofs(config).into_iter().unzip();
        let outcomes = join_all(attempts).await;
        names.into_iter().zip(outcomes).collect()
    }

    /// Tests whether at least one seal of `config` can use its part of the active key.
    ///
    /// # Errors
    /// The combined errors of all seals.
    pub async fn prove_any_seal(&self, config: &SealConfig) -> Result<(), HsmError> {
        race::first_success(self.active_part_proofs(config)).await
    }

    /// Returns the best health among the seals that can open `config`. Without a configuration,
    /// returns [`Hsm::health`]. Never calls the HSM.
    #[must_use]
    pub fn health_for(&self, config: Option<&SealConfig>) -> SealHealth {
        let Some(config) = config else {
            return self.health();
        };
        if self.awaits_break_glass(config).is_some() {
            return SealHealth::Locked;
        }
        if self.has_break_glass_key(config) {
            return SealHealth::Ok;
        }
        let healths = config
            .active_parts()
            .filter_map(|part| self.part_health(part));
        // If no configured seal matches, report `Ok` and let `open` explain what is missing.
        healths
            .min_by_key(|health| (*health != SealHealth::Ok, *health != SealHealth::Connecting))
            .unwrap_or(SealHealth::Ok)
    }

    /// Whether this node can never open `config`, because none of its seals, enabled or not, is for
    /// the active key. Never calls the HSM.
    #[must_use]
    pub fn lacks_seal_for(&self, config: &SealConfig) -> bool {
        let is_missing = |part| self.part_health(part).is_none();
        self.awaits_break_glass(config).is_none()
            && !self.has_break_glass_key(config)
            && config.active_parts().all(is_missing)
    }

    /// Returns the health for a new cluster, which needs all enabled seals. Never calls the HSM.
    #[must_use]
    pub fn health(&self) -> SealHealth {
        let enabled = self.enabled_backends();
        if enabled
            .iter()
            .any(|backend| backend.location.protector_kind() == Some(KeyProtectorKind::Shares))
        {
            return SealHealth::Locked;
        }
        let mut healths = enabled.iter().map(SealBackend::health);
        healths
            .find(|health| *health != SealHealth::Ok)
            .unwrap_or(SealHealth::Ok)
    }

    /// Resolves when `config` can be opened: an HSM is logged in and has proved any pinned keys, or
    /// operators have submitted their key. Cancel safe.
    pub async fn wait_until_openable(&self, config: &SealConfig) {
        loop {
            let mut state_changes = self.0.keys_or_seals_changed.subscribe();
            // `changed` fails only when the sender is dropped, and this handle keeps the senders
            // alive.
            let mut changes = vec![async move { state_changes.changed().await.is_ok() }.boxed()];
            for mut health in self.modules().iter().map(Pkcs11Module::subscribe) {
                changes.push(async move { health.changed().await.is_ok() }.boxed());
            }
            if self.health_for(Some(config)) == SealHealth::Ok {
                return;
            }
            select_all(changes).await;
        }
    }

    /// Accepts the key combined from operators' shares, if it decrypts the seal key of `config` or
    /// is the break-glass key that this node waits for. The node can then be unsealed.
    ///
    /// # Errors
    /// `Rejected` when it is neither.
    pub fn unlock(&self, config: &SealConfig, key: &[u8]) -> Result<(), HsmError> {
        if self.awaits_break_glass(config).is_some() {
            let key = BreakGlassKey::derive(key)?;
            if !key.belongs_to(config) {
                return Err(HsmError::Rejected);
            }
            self.set_break_glass_key(Some(key));
        } else if config
            .active()
            .is_some_and(|active| protector::is_unseal_key_for(key, active))
        {
            self.set_unseal_key(key);
        } else {
            return Err(HsmError::Rejected);
        }
        Ok(())
    }

    /// Sets the key that a Shamir seal uses from now on. Operators hold, or will receive, shares of
    /// it.
    pub fn set_unseal_key(&self, key: &[u8]) {
        for protector in self.backends().iter().filter_map(SealBackend::protector) {
            protector.set_unseal_key(key);
        }
        self.0.keys_or_seals_changed.send_replace(());
    }

    /// Wipes the keys that operators have submitted. Seal keys that those keys decrypted stay open.
    pub fn clear_operator_keys(&self) {
        for protector in self.backends().iter().filter_map(SealBackend::protector) {
            protector.clear_unseal_key();
        }
        *lock(&self.0.snapshot_unseal_key) = None;
        self.set_break_glass_key(None);
    }

    /// Wipes the operators' keys and, if `config` is opened with one of them, the seal keys too.
    /// Returns `false` if it is not, in which case this node could unseal itself again.
    pub fn lock(&self, config: &SealConfig) -> bool {
        let needs_operator_key = config.active().is_some_and(SealKey::needs_unseal_keys)
            || self.has_break_glass_key(config);
        self.clear_operator_keys();
        if needs_operator_key {
            self.set_opened(None);
            self.0.software_keys.clear();
        }
        needs_operator_key
    }

    pub(super) fn opened(&self) -> Option<Arc<OpenedSealKeys>> {
        read_lock(&self.0.opened)
            .clone()
            .filter(|opened| self.may_use(&opened.config))
    }

    pub(super) fn set_opened(&self, opened: Option<OpenedSealKeys>) {
        *write_lock(&self.0.opened) = opened.map(Arc::new);
    }

    /// Returns the configured seal that can use `part`.
    pub(super) fn backend_for(&self, part: &SealKey) -> Result<SealBackend, HsmError> {
        let backends = self.backends();
        let matching = backends.iter().find(|backend| backend.may_open(part));
        matching
            .cloned()
            .ok_or_else(|| seal_not_configured_error(part))
    }

    /// Whether `part` is in memory, or was found in its HSM.
    pub(super) fn has_part(&self, part: &SealKey) -> bool {
        if part.is_software_key() {
            return self.0.software_keys.get(part).is_some();
        }
        let versions = self
            .backend_for(part)
            .and_then(|backend| backend.module_for(part).map(Pkcs11Module::found_versions));
        versions.is_ok_and(|versions| versions.contains(&part.version))
    }

    /// Returns the health of the seal that holds `part`, or `None` if this node has no such seal.
    fn part_health(&self, part: &SealKey) -> Option<SealHealth> {
        if self.0.software_keys.get(part).is_some() {
            return Some(SealHealth::Ok);
        }
        let backend = self.backend_for(part).ok()?;
        let protected = backend.protector().zip(part.protected_key());
        let is_locked = protected
            .is_some_and(|(protector, protected)| protector.is_locked(part.version, protected));
        Some(if is_locked {
            SealHealth::Locked
        } else {
            backend.health()
        })
    }

    /// Returns, for each part of the active key, its seal's name and a future that proves it.
    fn active_part_proofs<'a>(
        &'a self,
        config: &'a SealConfig,
    ) -> Vec<(&'a str, race::SealAttempt<'a, ()>)> {
        let proof = |part: &'a SealKey| {
            let attempt = async move { self.backend_for(part)?.prove(part).await };
            (part.seal_name(), attempt.boxed())
        };
        config.active_parts().map(proof).collect()
    }

    pub(super) fn search_options(&self, config: &SealConfig, mode: KeySearch) -> KeySearchOptions {
        // If the node is unsealed with the break-glass key, a new HSM may have replaced the one
        // that held the active key.
        let allow_missing_active = self.has_break_glass_key(config);
        KeySearchOptions {
            mode,
            allow_missing_active,
        }
    }

    async fn open_config(&self, config: &SealConfig, mode: KeySearch) -> Result<(), HsmError> {
        config.validate()?;
        if self.awaits_break_glass(config).is_some() {
            return Err(HsmError::Locked);
        }
        let _guard = self.0.pinning_lock.lock().await;
        self.open_backends(config, self.search_options(config, mode))
            .await?;
        let recipient = self.open_break_glass_recipient(config).await?;
        self.open_older_keys(config).await;
        self.set_opened(Some(OpenedSealKeys {
            config: config.clone(),
            break_glass_recipient: recipient,
        }));
        self.0.software_keys.retain_configured(config);
        Ok(())
    }

    async fn open_backends(
        &self,
        config: &SealConfig,
        search: KeySearchOptions,
    ) -> Result<(), HsmError> {
        let backends = self.backends();
        let soft_keys = &self.0.software_keys;
        let needs_no_seal = search.allow_missing_active
            || config
                .active_parts()
                .any(|part| soft_keys.get(part).is_some());

        let attempts = backends
            .iter()
            .map(|backend| backend.open(config, soft_keys, search).boxed())
            .collect();
        let grace_start = if needs_no_seal {
            GraceStart::Immediately
        } else {
            GraceStart::AfterSuccess
        };
        let outcomes =
            race::collect_outcomes(attempts, grace_start, |has_active| *has_active).await;
        if needs_no_seal || outcomes.contains(&Ok(true)) {
            return Ok(());
        }

        let failures = config.active_parts().map(|part| {
            let mut results = backends.iter().zip(&outcomes);
            let result = results.find(|(backend, _)| backend.may_open(part));
            let error = result.and_then(|(_, outcome)| outcome.clone().err());
            (
                part.seal_name(),
                error.unwrap_or_else(|| seal_not_configured_error(part)),
            )
        });
        Err(race::combine_errors(&failures.collect::<Vec<_>>()))
    }

    async fn open_break_glass_recipient(
        &self,
        config: &SealConfig,
    ) -> Result<Option<BreakGlassRecipient>, HsmError> {
        let Some(record) = config.break_glass() else {
            return Ok(None);
        };
        if let Some(key) = self.break_glass_key(config) {
            return Ok(Some(key.recipient.clone()));
        }
        let blob = BASE64
            .decode(&record.recipient)
            .or(Err(HsmError::Rejected))?;
        // Accept only the active key, because an older one may have been replaced after a
        // compromise.
        if crate::slots::wrapped_by(&blob) != config.active().map(|key| key.version) {
            return Err(HsmError::Rejected);
        }
        let bytes = self
            .unwrap_core_with_config(config, break_glass::RECIPIENT_PATH, &blob)
            .await?;
        BreakGlassRecipient::parse(&bytes).map(Some)
    }

    /// Opens the older keys that are wrapped by a newer seal key, newest first. Failures are
    /// tolerated, because only old values need these keys.
    async fn open_older_keys(&self, config: &SealConfig) {
        let mut missing: Vec<_> = config.parts().filter(|part| !self.has_part(part)).collect();
        missing.sort_by_key(|part| std::cmp::Reverse(part.version));
        for part in missing {
            let Some(blob) = part
                .protected_key()
                .and_then(ProtectedSealKey::blob_if_wrapped_by_seal_key)
            else {
                continue;
            };
            let bytes = self
                .unwrap_core_with_config(config, PROTECTED_KEY_PATH, &blob)
                .await;
            match soft::prove_by_canary(
                part,
                bytes.and_then(|bytes| SoftwareKey::from_bytes(part.version, &bytes)),
            ) {
                Ok(key) => self.0.software_keys.add(part, key),
                Err(error) => {
                    tracing::debug!(
                        version = part.version,
                        %error,
                        "an older seal key cannot be decrypted"
                    );
                }
            }
        }
    }
}

pub(super) fn seal_not_configured_error(part: &SealKey) -> HsmError {
    let kind = part.seal_type();
    let name = part.seal_name();
    misconfigured(match part.protected_key() {
        None => format!(
            "the cluster's seal key `{}` is in an HSM, and the configuration has no seal \
             \"{kind}\" with the name `{name}`",
            part.label
        ),
        Some(protected) => format!(
            "the cluster's seal key is wrapped by the key `{}`, and the configuration has no key \
             of that name in a seal \"{kind}\" with the name `{name}`",
            protected.id
        ),
    })
}
