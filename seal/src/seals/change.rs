//! New seal keys: a cluster's first one, the next one, and those by which it gains, loses or changes a seal.
//!
//! In: the cluster's seal configuration. Out: records for the caller to commit.
//!
//! Invariants
//! - A new key has one part in each enabled seal. The seals of a version never change.
//! - A cluster leaves all its seals at once only if operators have agreed, by their shares.

use std::sync::atomic::Ordering;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};

use super::{
    backend::{SealBackend, SealKeyLocation},
    break_glass,
    handle::Hsm,
    wrapping::keys_not_loaded,
};
use crate::{
    config::{
        BreakGlass, KeyOrigin, KeyProtectorKind, ProtectedSealKey, SealConfig, SealKey,
        SealKeyState,
    },
    error::{HsmError, misconfigured},
    pkcs11::keys::provision,
    software::{protector::PROTECTED_KEY_PATH, soft},
};

impl Hsm {
    /// What init does first: looks under the configured label and says which key to use. Changes nothing in the HSM.
    ///
    /// No key and `generate_key`: an intent with a new random `CKA_ID`. Exactly one key: an intent that adopts it.
    ///
    /// # Errors
    /// `KeyMissing` without `generate_key`, `KeyDuplicate` for more than one, `Misconfigured` when the token cannot do
    /// what is configured, or as any call.
    pub async fn plan_key(&self) -> Result<SealKey, HsmError> {
        let enabled = self.enabled_backends();
        let mut parts = Vec::new();
        for backend in &enabled {
            parts.push(plan_first_part(backend).await?);
        }
        combine_parts(&enabled, parts)
    }

    /// Makes sure that the key of `intent` exists and works, and gives the record to keep, with its canary.
    ///
    /// May be repeated: a key that an earlier try has made is found by its label and id. The record need not be the intent: a
    /// mechanism that does not work gives way to the next, and a first key follows a configuration that was corrected meanwhile.
    ///
    /// # Errors
    /// `KeyDuplicate` when another key has the label, `KeyMissing` when the key to adopt is gone, `Misconfigured` when
    /// the HSM does not do what it must or the intent is for other seals, or as any call.
    pub async fn establish_key(&self, intent: &SealKey) -> Result<SealKey, HsmError> {
        intent.validate()?;
        let enabled = self.enabled_backends();
        let is_planned = |backend: &SealBackend| intent.part_for_seal(&backend.name).is_some();
        let has_same_seals =
            enabled.iter().all(is_planned) && enabled.len() == intent.parts().count();
        if !has_same_seals && intent.version != provision::FIRST_KEY_VERSION {
            return Err(misconfigured(
                "the new seal key was planned by a node whose seals differ from this node's",
            ));
        }
        let mut parts = Vec::new();
        for backend in &enabled {
            let part = match intent.part_for_seal(&backend.name) {
                Some(part) => part,
                // The configuration was changed after an initialization that was not finished.
                None => plan_first_part(backend).await?,
            };
            parts.push(match &backend.location {
                SealKeyLocation::Hsm(module) => module.establish_key(&part).await?,
                SealKeyLocation::Software(protector) => {
                    soft::establish(protector, part.version).await?
                }
            });
        }
        combine_parts(&enabled, parts)
    }

    /// The key that is to take over from the active one of `known`, as an intent for [`Hsm::establish_key`]; `None`: none is. One is
    /// if the configuration names other seals, or a key of a label that the cluster has never had, or if somebody has `asked` for one that
    /// is still to be made. Changes nothing in the HSM.
    ///
    /// # Errors
    /// As [`Hsm::plan_key`]; `Misconfigured` also where keys cannot be replaced, or not made.
    pub async fn plan_next(
        &self,
        config: &SealConfig,
        is_requested: bool,
    ) -> Result<Option<SealKey>, HsmError> {
        self.plan(config, is_requested, false).await
    }

    /// As [`Hsm::plan_next`], and also if the configuration names a key that the cluster has had, or another static or transit key.
    /// Only for a configuration that all members share: during a rollout, an old one must not ask for the old key back.
    ///
    /// # Errors
    /// As [`Hsm::plan_next`].
    pub async fn plan_configured(&self, config: &SealConfig) -> Result<Option<SealKey>, HsmError> {
        self.plan(config, false, true).await
    }

    async fn plan(
        &self,
        config: &SealConfig,
        is_requested: bool,
        is_cluster_wide: bool,
    ) -> Result<Option<SealKey>, HsmError> {
        // A reload must not come between the consent and the seals that it is for.
        let guard = self.0.pinning_lock.lock().await;
        let enabled = self.enabled_backends();
        let (version, is_migration) = (config.next_version(), self.is_migration(config));
        if is_migration && !self.is_migration_allowed() {
            return Ok(None);
        }
        let mut needs_new_key = is_requested || is_migration || self.has_other_seals(config);
        drop(guard);
        let mut parts = Vec::new();
        for backend in &enabled {
            let stanza = backend.configured_key();
            let reuses_former_key = is_cluster_wide
                && !config
                    .active_parts()
                    .any(|part| stanza.is_satisfied_by(part, config));
            needs_new_key |= reuses_former_key;
            match &backend.location {
                SealKeyLocation::Software(protector) => parts.push(soft::plan(protector, version)?),
                SealKeyLocation::Hsm(module) => {
                    let seal_keys = config.filter_parts(|part| backend.owns(part));
                    let current = seal_keys.active().filter(|_| !is_migration);
                    let next = module
                        .plan_next(
                            &seal_keys,
                            version,
                            is_requested,
                            current.is_none(),
                            reuses_former_key,
                        )
                        .await?;
                    needs_new_key |= next.is_some();
                    parts.extend(next.or_else(|| current.map(|key| readopt_intent(key, version))));
                }
            }
        }
        needs_new_key
            .then(|| combine_parts(&enabled, parts))
            .transpose()
    }

    /// The enabled seals of the configuration, as [`SealKey::seals`] names them.
    #[must_use]
    pub fn seals(&self) -> Vec<String> {
        let mut seals: Vec<_> = self
            .enabled_backends()
            .iter()
            .map(SealBackend::id)
            .collect();
        seals.sort_unstable();
        seals
    }

    /// Whether they are not those of the cluster that has `config`.
    #[must_use]
    pub fn has_other_seals(&self, config: &SealConfig) -> bool {
        config
            .active()
            .is_some_and(|key| key.seals() != self.seals())
    }

    /// Whether the cluster that has `config` is to leave all its seals for others.
    #[must_use]
    pub fn is_migration(&self, config: &SealConfig) -> bool {
        // Then a seal of the old name may be a new one.
        let is_lost = |part| self.has_break_glass_key(config) && !self.has_part(part);
        let keeps_seal = |part| {
            self.enabled_backends()
                .iter()
                .any(|backend| backend.owns(part))
                && !is_lost(part)
        };
        self.awaits_break_glass(config).is_some() || !config.active_parts().any(keeps_seal)
    }

    /// Operators agree that the cluster changes to the seal that the configuration names.
    pub fn allow_migration(&self) {
        self.0.is_migration_allowed.store(true, Ordering::Relaxed);
    }

    /// Whether operators have agreed.
    #[must_use]
    pub fn is_migration_allowed(&self) -> bool {
        self.0.is_migration_allowed.load(Ordering::Relaxed)
    }

    /// `config` as it has to be when operators get shares of another `key`: if it is they who open the seal, by that one.
    ///
    /// # Errors
    /// `KeyUnknown` when the keys of `config` are not open.
    pub fn with_unseal_key(&self, config: &SealConfig, key: &[u8]) -> Result<SealConfig, HsmError> {
        config.try_map_keys(|record| self.0.soft_keys.rewrap_with_unseal_key(record, key))
    }

    /// `config` with its active key kept as the configuration wants it now, by the same seals as before; `None`: it is, as far as it is open.
    ///
    /// # Errors
    /// As [`Hsm::establish_key`].
    pub async fn rewrap_active_key(
        &self,
        config: &SealConfig,
    ) -> Result<Option<SealConfig>, HsmError> {
        let enabled = self.enabled_backends();
        let mut changed = Vec::new();
        for part in config.active_parts() {
            let backend = enabled.iter().find(|backend| backend.owns(part));
            if let Some(protector) = backend.and_then(SealBackend::protector) {
                changed.extend(self.0.soft_keys.rewrap(protector, part).await?);
            }
        }
        Ok((!changed.is_empty()).then(|| config.with_updated_parts(&changed)))
    }

    /// `after` with its older keys, but for those in an HSM, and the break-glass recipient wrapped by the active one, which takes over at
    /// `now_ms`.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core_by`].
    pub async fn rewrap_older_keys(
        &self,
        config: &SealConfig,
        now_ms: u64,
    ) -> Result<SealConfig, HsmError> {
        let version = config.active().ok_or_else(keys_not_loaded)?.version;
        let mut rewrapped = Vec::new();
        for part in config.parts() {
            let Some(key) = self
                .0
                .soft_keys
                .get(part)
                .filter(|_| part.version != version)
            else {
                continue;
            };
            let blob = self
                .wrap_core_by(version, PROTECTED_KEY_PATH, key.bytes())
                .await?;
            rewrapped.push(SealKey {
                kept: Some(ProtectedSealKey {
                    by: KeyProtectorKind::SealKey,
                    id: String::new(),
                    configured_as: String::new(),
                    blob: BASE64.encode(blob),
                }),
                ..part.clone()
            });
        }
        let config = config.with_updated_parts(&rewrapped);
        let Some(record) = config.break_glass() else {
            return Ok(config);
        };
        let recipient = self
            .opened()
            .and_then(|opened| opened.break_glass_recipient.clone());
        let recipient = recipient.ok_or_else(keys_not_loaded)?.to_bytes();
        let wrapped = self
            .wrap_core_by(version, break_glass::RECIPIENT_PATH, &recipient)
            .await?;
        let used_ms = self.has_break_glass_key(&config).then_some(now_ms);
        Ok(config.with_break_glass(BreakGlass {
            recipient: BASE64.encode(wrapped),
            used_ms: used_ms.or(record.used_ms),
            ..record.clone()
        }))
    }
}

/// One key of `parts`, which are those of the enabled seals in their order.
fn combine_parts(enabled: &[SealBackend], parts: Vec<SealKey>) -> Result<SealKey, HsmError> {
    let mut named = enabled.iter().zip(parts).map(|(backend, part)| SealKey {
        seal: backend.name.clone(),
        ..part
    });
    let first = named
        .next()
        .ok_or_else(|| misconfigured("no seal is enabled"))?;
    let key = SealKey {
        others: named.collect(),
        ..first
    };
    key.validate()?;
    Ok(key)
}

async fn plan_first_part(backend: &SealBackend) -> Result<SealKey, HsmError> {
    match &backend.location {
        SealKeyLocation::Hsm(module) => module.plan_key().await,
        SealKeyLocation::Software(protector) => soft::plan(protector, provision::FIRST_KEY_VERSION),
    }
}

/// The intent to go on with a key in an HSM, as a part of `version`.
fn readopt_intent(key: &SealKey, version: u32) -> SealKey {
    SealKey {
        version,
        state: SealKeyState::Intent,
        origin: KeyOrigin::Adopted,
        canary: None,
        fingerprint: None,
        ..key.clone()
    }
}
