//! Plans seal keys: a cluster's first key, its successors, and the keys with which it adds,
//! removes or replaces a seal.
//!
//! In: the cluster's seal configuration. Out: an *intent* for the caller to commit, which names a key
//! that may not exist yet. `establish` finishes it.
//!
//! Invariants
//! - A new key has one part in each enabled seal. The seals of a version never change.
//! - A *migration*, in which a cluster leaves all its seals at once, is planned only after
//!   [`Hsm::allow_migration`], which the server calls when operators have submitted their shares.
//!
//! The break-glass *recipient* is the keys with which nodes encrypt for the break-glass key. In
//! *break-glass mode* the node is unsealed with that key.

use std::sync::atomic::Ordering;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};

use super::{
    backend::{SealBackend, SealKeyLocation},
    break_glass,
    handle::Hsm,
    wrapping::keys_not_loaded_error,
};
use crate::{
    config::{
        BreakGlass, KeyOrigin, KeyProtectorKind, ProtectedSealKey, SealConfig, SealKey,
        SealKeyState,
    },
    error::{HsmError, misconfigured},
    pkcs11::{keys::provision, module::SuccessorOptions},
    software::{protector::PROTECTED_KEY_PATH, soft},
};

/// The reason for which a new seal key is planned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RotationTrigger {
    /// An operator has requested one.
    Request,
    /// This node's `seal` stanzas, which other members may not have yet.
    NodeConfig,
    /// The `seal` stanzas that all members share.
    SharedConfig,
}

impl Hsm {
    /// The first step of initialization: searches for the configured label and returns the key to
    /// use. Changes nothing in the HSM.
    ///
    /// If there is no key and `generate_key` is set, returns an intent with a new random `CKA_ID`.
    /// If there is exactly one key, returns an intent that adopts it.
    ///
    /// # Errors
    /// `KeyMissing` without `generate_key`, `KeyDuplicate` for more than one key, `Misconfigured`
    /// when the token does not support the configuration, or as any HSM call.
    pub async fn plan_key(&self) -> Result<SealKey, HsmError> {
        let enabled = self.enabled_backends();
        let mut parts = Vec::new();
        for backend in &enabled {
            parts.push(plan_first_part(backend).await?);
        }
        combine_parts(&enabled, parts)
    }

    /// Whether no enabled seal's token has a secret or private key, whatever its label.
    ///
    /// # Errors
    /// As [`Hsm::plan_key`].
    pub async fn are_tokens_empty(&self) -> Result<bool, HsmError> {
        let enabled = self.enabled_backends();
        for backend in &enabled {
            if let SealKeyLocation::Hsm(module) = &backend.location
                && !module.is_token_empty().await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Plans the successor of the active key of `config`, as an intent for [`Hsm::establish_key`].
    /// Changes nothing in the HSM.
    ///
    /// A successor is needed if the node's configuration names other seals or a label that the
    /// cluster has never used, or if `is_requested` asks for a newly generated key. Returns `None`
    /// otherwise, and for a migration that operators have not consented to.
    ///
    /// # Errors
    /// As [`Hsm::plan_key`]; also `Misconfigured` if keys cannot be replaced or generated.
    pub async fn plan_next(
        &self,
        config: &SealConfig,
        is_requested: bool,
    ) -> Result<Option<SealKey>, HsmError> {
        let trigger = if is_requested {
            RotationTrigger::Request
        } else {
            RotationTrigger::NodeConfig
        };

        // A seal skips the versions whose labels are in use, and all parts need the same one.
        let mut version = config.next_version();
        loop {
            let Some((enabled, parts)) = self.plan(config, trigger, version).await? else {
                return Ok(None);
            };
            version = parts
                .iter()
                .map(|part| part.version)
                .fold(version, u32::max);
            if parts.iter().all(|part| part.version == version) {
                return combine_parts(&enabled, parts).map(Some);
            }
        }
    }

    /// Like [`Hsm::plan_next`], but also plans a successor if the configuration names a key that
    /// the cluster has used before, or another static or transit key.
    ///
    /// Use it only for a configuration that all members share: during a rollout, an old
    /// configuration must not rotate back to the old key.
    ///
    /// # Errors
    /// As [`Hsm::plan_next`].
    pub async fn plan_configured(&self, config: &SealConfig) -> Result<Option<SealKey>, HsmError> {
        let planned = self.plan(config, RotationTrigger::SharedConfig, config.next_version());
        let combine = |(enabled, parts): (Vec<_>, _)| combine_parts(&enabled, parts);
        planned.await?.map(combine).transpose()
    }

    /// Returns the enabled seals and their parts of the next key, each of at least `version`.
    async fn plan(
        &self,
        config: &SealConfig,
        trigger: RotationTrigger,
        version: u32,
    ) -> Result<Option<(Vec<SealBackend>, Vec<SealKey>)>, HsmError> {
        let is_requested = trigger == RotationTrigger::Request;
        // The lock keeps a reload from replacing the seals between the reads of the seals and of
        // the operators' consent to a migration.
        let guard = self.0.pinning_lock.lock().await;
        let enabled = self.enabled_backends();
        let is_migration = self.is_migration(config);
        if is_migration && !self.is_migration_allowed() {
            return Ok(None);
        }
        let mut needs_new_key = is_requested || is_migration || self.has_other_seals(config);
        drop(guard);

        let mut parts = Vec::new();
        for backend in &enabled {
            let stanza = backend.configured_key();
            let reuses_former_key = trigger == RotationTrigger::SharedConfig
                && !config
                    .active_parts()
                    .any(|part| stanza.is_satisfied_by(part, config));
            needs_new_key |= reuses_former_key;
            match &backend.location {
                SealKeyLocation::Software(protector) => parts.push(soft::plan(protector, version)?),
                SealKeyLocation::Hsm(module) => {
                    let seal_keys = config.filter_parts(|part| backend.owns(part));
                    let current = if is_migration {
                        None
                    } else {
                        seal_keys.active()
                    };
                    let options = SuccessorOptions {
                        is_requested,
                        is_migration: current.is_none(),
                        reuses_former_key,
                    };
                    let next = module.plan_next(&seal_keys, version, options).await?;
                    needs_new_key |= next.is_some();
                    parts.extend(
                        next.or_else(|| current.map(|key| intent_to_keep_key(key, version))),
                    );
                }
            }
        }

        Ok(needs_new_key.then_some((enabled, parts)))
    }

    /// Returns this node's enabled seals, in the format of [`SealKey::seals`].
    #[must_use]
    pub fn seals(&self) -> Vec<String> {
        let mut seals: Vec<_> = self
            .enabled_backends()
            .iter()
            .map(SealBackend::type_and_name)
            .collect();
        seals.sort_unstable();
        seals
    }

    /// Whether this node's enabled seals differ from those of the active key of `config`.
    #[must_use]
    pub fn has_other_seals(&self, config: &SealConfig) -> bool {
        config
            .active()
            .is_some_and(|key| key.seals() != self.seals())
    }

    /// Whether this node's configuration replaces all seals of the cluster that has `config`.
    #[must_use]
    pub fn is_migration(&self, config: &SealConfig) -> bool {
        // In break-glass mode, a seal with the old name may be a new one that lacks the key.
        let is_lost = |part| self.has_break_glass_key(config) && !self.has_part(part);
        let keeps_seal = |part| {
            self.enabled_backends()
                .iter()
                .any(|backend| backend.owns(part))
                && !is_lost(part)
        };
        self.awaits_break_glass(config).is_some() || !config.active_parts().any(keeps_seal)
    }

    /// Records the operators' consent to migrating the cluster to the configured seals.
    pub fn allow_migration(&self) {
        self.0.is_migration_allowed.store(true, Ordering::Relaxed);
    }

    /// Whether operators have consented to a migration.
    #[must_use]
    pub fn is_migration_allowed(&self) -> bool {
        self.0.is_migration_allowed.load(Ordering::Relaxed)
    }

    /// Returns `config` as it must be after operators receive shares of the new `key`: a seal key
    /// protected by unseal keys is rewrapped with it.
    ///
    /// # Errors
    /// `KeyUnknown` when the keys of `config` are not open.
    pub fn with_unseal_key(&self, config: &SealConfig, key: &[u8]) -> Result<SealConfig, HsmError> {
        config.try_map_keys(|record| self.0.software_keys.rewrap_with_unseal_key(record, key))
    }

    /// Returns `config` with its active key rewrapped by the currently configured keys of the same
    /// seals, or `None` if no open part needs that.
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
                changed.extend(self.0.software_keys.rewrap(protector, part).await?);
            }
        }
        if changed.is_empty() {
            return Ok(None);
        }
        Ok(Some(config.with_updated_parts(&changed)))
    }

    /// Returns `config` with its older software keys and its break-glass recipient rewrapped by the
    /// active key. If this node was unsealed with the break-glass key, `now_ms` is recorded as the
    /// time of that use.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core_with_key_version`].
    #[expect(clippy::disallowed_methods, reason = "wraps older software keys")]
    pub async fn rewrap_older_keys(
        &self,
        config: &SealConfig,
        now_ms: u64,
    ) -> Result<SealConfig, HsmError> {
        let version = config.active().ok_or_else(keys_not_loaded_error)?.version;
        let mut rewrapped = Vec::new();
        for part in config.parts() {
            if part.version == version {
                continue;
            }
            let Some(key) = self.0.software_keys.get(part) else {
                continue;
            };
            let blob = self
                .wrap_core_with_key_version(version, PROTECTED_KEY_PATH, key.bytes())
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
        let recipient = recipient.ok_or_else(keys_not_loaded_error)?.to_bytes();
        let wrapped = self
            .wrap_core_with_key_version(version, break_glass::RECIPIENT_PATH, &recipient)
            .await?;
        let used_ms = if self.has_break_glass_key(&config) {
            Some(now_ms)
        } else {
            record.used_ms
        };
        Ok(config.with_break_glass(BreakGlass {
            recipient: BASE64.encode(wrapped),
            used_ms,
            ..record.clone()
        }))
    }
}

/// Combines `parts`, one for each of the `enabled` seals and in the same order, into one key.
pub(super) fn combine_parts(
    enabled: &[SealBackend],
    parts: Vec<SealKey>,
) -> Result<SealKey, HsmError> {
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

pub(super) async fn plan_first_part(backend: &SealBackend) -> Result<SealKey, HsmError> {
    match &backend.location {
        SealKeyLocation::Hsm(module) => module.plan_key().await,
        SealKeyLocation::Software(protector) => soft::plan(protector, provision::FIRST_KEY_VERSION),
    }
}

/// Returns an intent to keep using an existing HSM key as a part of `version`.
fn intent_to_keep_key(key: &SealKey, version: u32) -> SealKey {
    SealKey {
        version,
        state: SealKeyState::Intent,
        origin: KeyOrigin::Adopted,
        canary: None,
        fingerprint: None,
        ..key.clone()
    }
}
