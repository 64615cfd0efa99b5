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
    backend::{Backend, Place},
    break_glass,
    handle::Hsm,
    wrapping::not_open,
};
use crate::{
    config::{BreakGlass, KeptBy, KeptKey, KeyOrigin, KeyState, SealConfig, SealKey},
    error::{HsmError, misconfigured},
    pkcs11::keys::make,
    software::{keeper::KEPT_PATH, soft},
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
        let enabled = self.enabled();
        let mut parts = Vec::new();
        for backend in &enabled {
            parts.push(plan_first(backend).await?);
        }
        key_of(&enabled, parts)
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
        intent.check()?;
        let enabled = self.enabled();
        let is_planned = |backend: &Backend| intent.of_seal(&backend.name).is_some();
        let fits = enabled.iter().all(is_planned) && enabled.len() == intent.parts().count();
        if !fits && intent.version != make::FIRST {
            return Err(misconfigured(
                "the new seal key was planned by a node whose seals differ from this node's",
            ));
        }
        let mut parts = Vec::new();
        for backend in &enabled {
            let part = match intent.of_seal(&backend.name) {
                Some(part) => part,
                // The configuration was changed after an initialization that was not finished.
                None => plan_first(backend).await?,
            };
            parts.push(match &backend.place {
                Place::Module(module) => module.establish_key(&part).await?,
                Place::Kept(keeper) => soft::establish(keeper, part.version).await?,
            });
        }
        key_of(&enabled, parts)
    }

    /// The key that is to take over from the active one of `known`, as an intent for [`Hsm::establish_key`]; `None`: none is. One is
    /// if the configuration names other seals, or a key of a label that the cluster has never had, or if somebody has `asked` for one that
    /// is still to be made. Changes nothing in the HSM.
    ///
    /// # Errors
    /// As [`Hsm::plan_key`]; `Misconfigured` also where keys cannot be replaced, or not made.
    pub async fn plan_next(
        &self,
        known: &SealConfig,
        asked: bool,
    ) -> Result<Option<SealKey>, HsmError> {
        self.plan(known, asked, false).await
    }

    /// As [`Hsm::plan_next`], and also if the configuration names a key that the cluster has had, or another static or transit key.
    /// Only for a configuration that all members share: during a rollout, an old one must not ask for the old key back.
    ///
    /// # Errors
    /// As [`Hsm::plan_next`].
    pub async fn plan_configured(&self, known: &SealConfig) -> Result<Option<SealKey>, HsmError> {
        self.plan(known, false, true).await
    }

    async fn plan(
        &self,
        known: &SealConfig,
        asked: bool,
        is_agreed: bool,
    ) -> Result<Option<SealKey>, HsmError> {
        // A reload must not come between the consent and the seals that it is for.
        let turn = self.0.turn.lock().await;
        let enabled = self.enabled();
        let (version, moves) = (known.next_version(), self.moves(known));
        if moves && !self.may_move() {
            return Ok(None);
        }
        let mut is_new = asked || moves || self.has_other_seals(known);
        drop(turn);
        let mut parts = Vec::new();
        for backend in &enabled {
            let stanza = backend.configured_key();
            let returns = is_agreed
                && !known
                    .active_parts()
                    .any(|part| stanza.is_met_by(part, known));
            is_new |= returns;
            match &backend.place {
                Place::Kept(keeper) => parts.push(soft::plan(keeper, version)?),
                Place::Module(module) => {
                    let own = known.only(|part| backend.owns(part));
                    let current = own.active().filter(|_| !moves);
                    let next = module
                        .plan_next(&own, version, asked, current.is_none(), returns)
                        .await?;
                    is_new |= next.is_some();
                    parts.extend(next.or_else(|| current.map(|key| once_more(key, version))));
                }
            }
        }
        is_new.then(|| key_of(&enabled, parts)).transpose()
    }

    /// The enabled seals of the configuration, as [`SealKey::seals`] names them.
    #[must_use]
    pub fn seals(&self) -> Vec<String> {
        let mut seals: Vec<_> = self.enabled().iter().map(Backend::id).collect();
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
    pub fn moves(&self, config: &SealConfig) -> bool {
        // Then a seal of the old name may be a new one.
        let is_lost = |part| self.has_break_glass_key(config) && !self.has(part);
        let stays =
            |part| self.enabled().iter().any(|backend| backend.owns(part)) && !is_lost(part);
        self.awaits_break_glass(config).is_some() || !config.active_parts().any(stays)
    }

    /// Operators agree that the cluster changes to the seal that the configuration names.
    pub fn allow_move(&self) {
        self.0.may_move.store(true, Ordering::Relaxed);
    }

    /// Whether operators have agreed.
    #[must_use]
    pub fn may_move(&self) -> bool {
        self.0.may_move.load(Ordering::Relaxed)
    }

    /// `config` as it has to be when operators get shares of another `key`: if it is they who open the seal, by that one.
    ///
    /// # Errors
    /// `KeyUnknown` when the keys of `config` are not open.
    pub fn with_shared_key(&self, config: &SealConfig, key: &[u8]) -> Result<SealConfig, HsmError> {
        config.try_map(|record| self.0.soft.keep_by_shares(record, key))
    }

    /// `config` with its active key kept as the configuration wants it now, by the same seals as before; `None`: it is, as far as it is open.
    ///
    /// # Errors
    /// As [`Hsm::establish_key`].
    pub async fn kept_anew(&self, config: &SealConfig) -> Result<Option<SealConfig>, HsmError> {
        let enabled = self.enabled();
        let mut changed = Vec::new();
        for part in config.active_parts() {
            let backend = enabled.iter().find(|backend| backend.owns(part));
            if let Some(keeper) = backend.and_then(Backend::keeper) {
                changed.extend(self.0.soft.keep_anew(keeper, part).await?);
            }
        }
        Ok((!changed.is_empty()).then(|| config.with(&changed)))
    }

    /// `after` with its older keys, but for those in an HSM, and the break-glass recipient wrapped by the active one, which takes over at
    /// `now_ms`.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core_by`].
    pub async fn keep_older(
        &self,
        after: &SealConfig,
        now_ms: u64,
    ) -> Result<SealConfig, HsmError> {
        let version = after.active().ok_or_else(not_open)?.version;
        let mut kept = Vec::new();
        for part in after.parts() {
            let Some(key) = self.0.soft.known(part).filter(|_| part.version != version) else {
                continue;
            };
            let blob = self.wrap_core_by(version, KEPT_PATH, key.bytes()).await?;
            kept.push(SealKey {
                kept: Some(KeptKey {
                    by: KeptBy::SealKey,
                    id: String::new(),
                    configured_as: String::new(),
                    blob: BASE64.encode(blob),
                }),
                ..part.clone()
            });
        }
        let after = after.with(&kept);
        let Some(on_record) = after.break_glass() else {
            return Ok(after);
        };
        let recipient = self.opened().and_then(|opened| opened.break_glass.clone());
        let recipient = recipient.ok_or_else(not_open)?.to_bytes();
        let wrapped = self
            .wrap_core_by(version, break_glass::PATH, &recipient)
            .await?;
        let used_ms = self.has_break_glass_key(&after).then_some(now_ms);
        Ok(after.with_break_glass(BreakGlass {
            recipient: BASE64.encode(wrapped),
            used_ms: used_ms.or(on_record.used_ms),
            ..on_record.clone()
        }))
    }
}

/// One key of `parts`, which are those of the enabled seals in their order.
fn key_of(enabled: &[Backend], parts: Vec<SealKey>) -> Result<SealKey, HsmError> {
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
    key.check()?;
    Ok(key)
}

async fn plan_first(backend: &Backend) -> Result<SealKey, HsmError> {
    match &backend.place {
        Place::Module(module) => module.plan_key().await,
        Place::Kept(keeper) => soft::plan(keeper, make::FIRST),
    }
}

/// The intent to go on with a key in an HSM, as a part of `version`.
fn once_more(key: &SealKey, version: u32) -> SealKey {
    SealKey {
        version,
        state: KeyState::Intent,
        origin: KeyOrigin::Adopted,
        canary: None,
        fingerprint: None,
        ..key.clone()
    }
}
