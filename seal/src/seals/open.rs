//! Opens the cluster's seal keys, and reports the health of the seals.
//!
//! In: a seal configuration, the key that operators' shares add up to. Out: keys that can be used, health.
//!
//! Invariants
//! - One part of the active key is enough to open; [`Hsm::mend`] fetches what was away.
//! - A cluster that has a break-glass key is not open without its recipient: nothing is ever wrapped without that slot.

use std::sync::{Arc, PoisonError};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::{
    FutureExt as _,
    future::{join_all, select_all},
};

use super::{
    backend::{Backend, Search},
    break_glass,
    handle::{Hsm, Opened},
    race,
};
use crate::{
    config::{KeptBy, KeptKey, SealConfig, SealKey, kind_name},
    error::{Health, HsmError, misconfigured},
    pkcs11::module::Module,
    software::{
        break_glass::{BreakGlassKey, Recipient},
        keeper::{self, KEPT_PATH},
        key::SoftKey,
        soft,
    },
    sync::lock,
};

impl Hsm {
    /// Pins the cluster's keys: finds each, proves it by its canary, and does so again at every reconnect. Of several seals one is enough.
    ///
    /// A key that is not seen is looked for again in a new context (C_Finalize and C_Initialize).
    ///
    /// # Errors
    /// `KeyMissing`, `KeyDuplicate` or `KeyForeign` for what is under the label, `Misconfigured` when `config` breaks
    /// its rules or needs another seal than there is, `PinRefused`, `Locked` when operators must give their key first, or
    /// `Unavailable` or `KeyServer` when what has the key is away. What was pinned before stays pinned then.
    pub async fn open(&self, config: &SealConfig) -> Result<(), HsmError> {
        self.open_all(config, false).boxed().await
    }

    /// Looks once more for the keys of `config`, which is open: one that is not the active one may have turned up.
    ///
    /// # Errors
    /// As [`Hsm::open`].
    pub async fn look_again(&self, config: &SealConfig) -> Result<(), HsmError> {
        self.open_all(config, true).boxed().await
    }

    /// Opens the keys of seals that were away. Costs nothing while none is missing.
    pub async fn mend(&self) {
        for backend in self.backends().iter() {
            // An HSM works by one configuration at a time. Another server may take long, and needs no turn.
            let _turn = match backend.module() {
                Some(_) => Some(self.0.turn.lock().await),
                None => None,
            };
            let Some(opened) = self.opened() else { return };
            let config = &opened.config;
            let lacks =
                |part| backend.may_open(part) && !backend.has_pinned(part) && !self.has(part);
            if backend.health() != Health::Ok || !config.parts().any(lacks) {
                continue;
            }
            if let Err(error) = backend
                .open(config, &self.0.soft, self.search(config, false))
                .await
            {
                tracing::debug!(seal = backend.name, %error, "a seal is still unavailable");
            }
        }
        if let Some(opened) = self.opened() {
            self.open_older(&opened.config).await;
        }
    }

    /// Whether the key of `version` was found, in all its seals. Never touches the HSM.
    #[must_use]
    pub fn has_key(&self, version: u32) -> bool {
        let opened = self.opened();
        let key = opened
            .as_ref()
            .and_then(|opened| opened.config.key(version));
        key.is_some_and(|key| key.parts().all(|part| self.has(part)))
    }

    /// Names of the seals of `config` that cannot wrap now, if it has several. Never touches the HSM.
    #[must_use]
    pub fn seals_away<'a>(&self, config: &'a SealConfig) -> Vec<&'a str> {
        let several = config.active().filter(|key| !key.others.is_empty());
        let parts = several.into_iter().flat_map(SealKey::parts);
        let away = parts.filter(|part| !self.has(part) || self.health_of(part) != Some(Health::Ok));
        away.map(SealKey::seal_name).collect()
    }

    /// For each seal of `config`, which is open, by name: whether it gives its part of the active key now, as it must at a start.
    pub async fn try_seals<'a>(
        &'a self,
        config: &'a SealConfig,
    ) -> Vec<(&'a str, Result<(), HsmError>)> {
        let (names, attempts): (Vec<_>, Vec<_>) = self.proofs(config).into_iter().unzip();
        let outcomes = join_all(attempts).await;
        names.into_iter().zip(outcomes).collect()
    }

    /// Whether any of them does.
    ///
    /// # Errors
    /// Why each does not.
    pub async fn try_any_seal(&self, config: &SealConfig) -> Result<(), HsmError> {
        race::first(self.proofs(config)).await
    }

    /// How the seal is: the best one of those that open `config`, or the worst of a new cluster's. Never touches the HSM.
    #[must_use]
    pub fn health_for(&self, config: Option<&SealConfig>) -> Health {
        let Some(config) = config else {
            return self.health();
        };
        if self.awaits_break_glass(config).is_some() {
            return Health::Locked;
        }
        if self.has_break_glass_key(config) {
            return Health::Ok;
        }
        let each = config
            .active_parts()
            .filter_map(|part| self.health_of(part));
        // Without any, it is for `open` to say what is missing.
        each.min_by_key(|health| (*health != Health::Ok, *health != Health::Connecting))
            .unwrap_or(Health::Ok)
    }

    /// How the seals of a new cluster are, which needs all of them. Never touches the HSM.
    #[must_use]
    pub fn health(&self) -> Health {
        let enabled = self.enabled();
        if enabled
            .iter()
            .any(|backend| backend.place.kept_by() == Some(KeptBy::Shares))
        {
            return Health::Locked;
        }
        let mut each = enabled.iter().map(Backend::health);
        each.find(|health| *health != Health::Ok)
            .unwrap_or(Health::Ok)
    }

    /// Resolves when there is what `config` needs: a logged-in context, with the cluster's keys proven if they are
    /// known, or the operators' key. May be dropped.
    pub async fn ready_for(&self, config: &SealConfig) {
        loop {
            let mut given = self.0.given.subscribe();
            // They fail only when the sender is gone, and this handle keeps it.
            let mut changes = vec![async move { given.changed().await.is_ok() }.boxed()];
            for mut health in self.modules().iter().map(Module::subscribe) {
                changes.push(async move { health.changed().await.is_ok() }.boxed());
            }
            if self.health_for(Some(config)) == Health::Ok {
                return;
            }
            select_all(changes).await;
        }
    }

    /// Takes the key that operators' shares add up to, if it opens the seal key of `config`, or is the break-glass key that this node
    /// waits for; the node can be unsealed then.
    ///
    /// # Errors
    /// `Rejected` when it is neither.
    pub fn unlock(&self, config: &SealConfig, key: &[u8]) -> Result<(), HsmError> {
        if self.awaits_break_glass(config).is_some() {
            let key = Some(BreakGlassKey::derive(key)?).filter(|key| key.is_of(config));
            self.set_break_glass_key(Some(key.ok_or(HsmError::Rejected)?));
        } else if config
            .active()
            .is_some_and(|active| keeper::opens(key, active))
        {
            self.take_shared_key(key);
        } else {
            return Err(HsmError::Rejected);
        }
        Ok(())
    }

    /// The key that the operators have, or will have, in shares: for a seal that is opened by it, from now on.
    pub fn take_shared_key(&self, key: &[u8]) {
        for keeper in self.backends().iter().filter_map(Backend::keeper) {
            keeper.take(key);
        }
        self.0.given.send_replace(());
    }

    /// Forgets the keys that operators have given; seal keys that they have opened stay open.
    pub fn forget_shared_key(&self) {
        for keeper in self.backends().iter().filter_map(Backend::keeper) {
            keeper.forget();
        }
        *lock(&self.0.snapshot_key) = None;
        self.set_break_glass_key(None);
    }

    /// Forgets the operators' key and all that it has opened, if the seal of `config` is opened by it. `false`: it is not, and this node
    /// could open it again by itself.
    pub fn lock(&self, config: &SealConfig) -> bool {
        let by_hand = config.active().is_some_and(SealKey::is_opened_by_hand)
            || self.has_break_glass_key(config);
        self.forget_shared_key();
        if by_hand {
            self.set_opened(None);
            self.0.soft.close();
        }
        by_hand
    }

    pub(super) fn opened(&self) -> Option<Arc<Opened>> {
        self.0
            .opened
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .filter(|opened| self.may_use(&opened.config))
    }

    fn set_opened(&self, opened: Option<Opened>) {
        *self
            .0
            .opened
            .write()
            .unwrap_or_else(PoisonError::into_inner) = opened.map(Arc::new);
    }

    /// The seal of this node's configuration that opens `part`.
    pub(super) fn backend_of(&self, part: &SealKey) -> Result<Backend, HsmError> {
        let backends = self.backends();
        let found = backends.iter().find(|backend| backend.may_open(part));
        found.cloned().ok_or_else(|| not_configured(part))
    }

    /// Whether `part` is in memory, or was found in its HSM.
    pub(super) fn has(&self, part: &SealKey) -> bool {
        if part.kept.is_some() {
            return self.0.soft.known(part).is_some();
        }
        let versions = self
            .backend_of(part)
            .and_then(|backend| backend.module_for(part).map(Module::versions));
        versions.is_ok_and(|versions| versions.contains(&part.version))
    }

    /// `None`: this node has no such seal.
    fn health_of(&self, part: &SealKey) -> Option<Health> {
        if self.0.soft.known(part).is_some() {
            return Some(Health::Ok);
        }
        let backend = self.backend_of(part).ok()?;
        let kept = backend.keeper().zip(part.kept.as_ref());
        let is_locked = kept.is_some_and(|(keeper, kept)| keeper.is_locked(part.version, kept));
        Some(if is_locked {
            Health::Locked
        } else {
            backend.health()
        })
    }

    fn proofs<'a>(&'a self, config: &'a SealConfig) -> Vec<(&'a str, race::Attempt<'a, ()>)> {
        let proof = |part: &'a SealKey| {
            let attempt = async move { self.backend_of(part)?.prove(part).await };
            (part.seal_name(), attempt.boxed())
        };
        config.active_parts().map(proof).collect()
    }

    pub(super) fn search(&self, config: &SealConfig, again: bool) -> Search {
        // A new HSM stands in the place of the one that had the active key.
        let lenient = self.has_break_glass_key(config);
        Search { again, lenient }
    }

    async fn open_all(&self, config: &SealConfig, again: bool) -> Result<(), HsmError> {
        config.check()?;
        if self.awaits_break_glass(config).is_some() {
            return Err(HsmError::Locked);
        }
        let _turn = self.0.turn.lock().await;
        self.open_backends(config, self.search(config, again))
            .await?;
        let break_glass = self.open_recipient(config).await?;
        self.open_older(config).await;
        self.set_opened(Some(Opened {
            config: config.clone(),
            break_glass,
        }));
        self.0.soft.keep_only(config);
        Ok(())
    }

    async fn open_backends(&self, config: &SealConfig, search: Search) -> Result<(), HsmError> {
        let (backends, soft) = (self.backends(), &self.0.soft);
        let is_open =
            search.lenient || config.active_parts().any(|part| soft.known(part).is_some());
        let attempts = backends
            .iter()
            .map(|backend| backend.open(config, soft, search).boxed())
            .collect();
        let outcomes = race::all(attempts, !is_open, |has_active| *has_active).await;
        if is_open || outcomes.contains(&Ok(true)) {
            return Ok(());
        }
        let failures = config.active_parts().map(|part| {
            let mut all = backends.iter().zip(&outcomes);
            let own = all.find(|(backend, _)| backend.may_open(part));
            let error = own.and_then(|(_, outcome)| outcome.clone().err());
            (
                part.seal_name(),
                error.unwrap_or_else(|| not_configured(part)),
            )
        });
        Err(race::together(&failures.collect::<Vec<_>>()))
    }

    async fn open_recipient(&self, config: &SealConfig) -> Result<Option<Recipient>, HsmError> {
        let Some(on_record) = config.break_glass() else {
            return Ok(None);
        };
        if let Some(key) = self.break_glass_key(config) {
            return Ok(Some(key.recipient.clone()));
        }
        let blob = BASE64
            .decode(&on_record.recipient)
            .or(Err(HsmError::Rejected))?;
        // An older key may have been replaced because others have it.
        if crate::slots::wrapped_by(&blob) != config.active().map(|key| key.version) {
            return Err(HsmError::Rejected);
        }
        let bytes = self
            .unwrap_core_of(config, break_glass::PATH, &blob)
            .await?;
        Recipient::parse(&bytes).map(Some)
    }

    /// Older keys that a newer one keeps, the newest first. They may be missing: only old values need them.
    async fn open_older(&self, config: &SealConfig) {
        let mut missing: Vec<_> = config.parts().filter(|part| !self.has(part)).collect();
        missing.sort_by_key(|part| std::cmp::Reverse(part.version));
        for part in missing {
            let Some(blob) = part.kept.as_ref().and_then(KeptKey::by_seal_key) else {
                continue;
            };
            let bytes = self.unwrap_core_of(config, KEPT_PATH, &blob).await;
            match soft::proved(
                part,
                bytes.and_then(|bytes| SoftKey::from_bytes(part.version, &bytes)),
            ) {
                Ok(key) => self.0.soft.add(part, key),
                Err(error) => {
                    tracing::debug!(version = part.version, %error, "an older seal key cannot be decrypted")
                }
            }
        }
    }
}

pub(super) fn not_configured(part: &SealKey) -> HsmError {
    let (kind, name) = (kind_name(part.kept_by()), part.seal_name());
    misconfigured(match &part.kept {
        None => format!(
            "the cluster's seal key `{}` is in an HSM, and the configuration has no seal \"{kind}\" with the name `{name}`",
            part.label
        ),
        Some(kept) => format!(
            "the cluster's seal key is wrapped by the key `{}`, and the configuration has no key of that name in a seal \"{kind}\" with the name `{name}`",
            kept.id
        ),
    })
}
