//! Opens another seal configuration, a snapshot's, as a node would at a cold start, without touching the keys in use.
//!
//! In: a seal configuration, and how its values are wrapped. Out: a second handle that works by it, or the keys that do not open.
//!
//! Invariants
//! - Only the configured seals count, never a seal key that is open in memory. Operators are the seal of unseal keys and of the
//!   break-glass key, so what they have given to this node counts while the configuration asks for it. Unseal keys that a rekey has
//!   replaced count only if they were given again for the snapshot.
//! - An HSM is asked over its existing login. Only if it shows no such key does a helper process log in, under the PIN guard: some
//!   modules hide a key that was imported after their context was created.

use std::{
    sync::{Arc, PoisonError, RwLock},
    time::{Duration, Instant},
};

use super::{
    backend::{Backend, Place},
    handle::Hsm,
};
use crate::{
    config::{SealConfig, SealKey, kind_name},
    error::{HsmError, misconfigured},
    needs::{Needs, Wrapping, label_of},
    pkcs11::{config::HsmConfig, module::Module},
    secret::SecretBytes,
    slots::wrapped_by,
    software::keeper::{self, Keeper},
    sync::lock,
};

/// How long a snapshot's unseal keys count as evidence that operators still have them.
const SNAPSHOT_KEY_TTL: Duration = Duration::from_secs(3600);

/// A needed key that does not open.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyFailure {
    /// Version of the seal key.
    pub version: u32,
    /// The part of one seal; `None`: the failure is not that of a particular seal.
    pub part: Option<SealKey>,
    /// The cause.
    pub error: HsmError,
}

impl KeyFailure {
    /// Names the key for operators.
    #[must_use]
    pub fn key_name(&self) -> String {
        let version = self.version;
        let Some(part) = &self.part else {
            return format!("seal key version {version}");
        };
        let (label, kind, name) = (label_of(part), kind_name(part.kept_by()), part.seal_name());
        if name == kind {
            format!("key `{label}` (version {version}, {kind} seal)")
        } else {
            format!("key `{label}` (version {version}, {kind} seal `{name}`)")
        }
    }

    /// The seal whose HSM may show the key in a new context.
    fn possibly_hidden_by(&self) -> Option<&str> {
        let part = self.part.as_ref().filter(|_| self.error.is_key_absent());
        part.map(SealKey::seal_name)
    }
}

impl Hsm {
    /// Proves that this node could open `config`, and every value wrapped as in `needs`, after a restart. Returns a handle that works
    /// by `config`; it shares only connections with this one.
    ///
    /// `reconnect` returns the configuration of the HSM with the given seal name, with a helper process.
    ///
    /// # Errors
    /// Each key that is needed and does not open.
    pub async fn open_cold(
        &self,
        config: &SealConfig,
        needs: &[Wrapping],
        reconnect: &(dyn Fn(&str) -> Option<HsmConfig> + Sync),
    ) -> Result<Self, Vec<KeyFailure>> {
        let cold = self.detached(config, &[]);
        let Err(failures) = cold.prove_needs(config, needs).await else {
            return Ok(cold);
        };
        let mut fresh: Vec<(&str, Module)> = Vec::new();
        for name in failures.iter().filter_map(KeyFailure::possibly_hidden_by) {
            if fresh.iter().all(|(started, _)| *started != name) {
                let hsm = reconnect(name).filter(|hsm| hsm.helper.is_some());
                fresh.extend(hsm.and_then(|hsm| Some((name, Module::start(hsm).ok()?))));
            }
        }
        if fresh.is_empty() {
            return Err(failures);
        }
        let cold = self.detached(config, &fresh);
        match cold.prove_needs(config, needs).await {
            Ok(()) => {}
            Err(left) if left.iter().all(|one| failures.contains(one)) => return Err(left),
            // The first failures say more: a module may refuse a second process.
            Err(mut left) => {
                left.retain(|one| matches!(one.error, HsmError::PinRefused { .. }));
                return Err([failures, left].concat());
            }
        }
        *lock(&self.0.stale) = fresh.iter().map(|(name, _)| (*name).to_owned()).collect();
        Ok(cold)
    }

    /// A handle that works by `config`, which may be opened by seal keys in memory. Proves nothing about a restart.
    ///
    /// # Errors
    /// As [`Hsm::open`].
    pub async fn open_warm(&self, config: &SealConfig) -> Result<Self, HsmError> {
        let warm = self.detached(config, &[]);
        config.parts().for_each(|part| self.lend(part, &warm));
        warm.open(config).await?;
        Ok(warm)
    }

    /// As [`Hsm::open`] for a configuration that a restore has made the cluster's: finds all that [`Hsm::open_cold`] has found.
    ///
    /// # Errors
    /// As [`Hsm::open`].
    pub async fn open_restored(&self, config: &SealConfig) -> Result<(), HsmError> {
        if let Some((key, _)) = self.snapshot_key(config) {
            self.take_shared_key(&key);
        }
        let stale = lock(&self.0.stale).clone();
        for backend in self.backends().iter() {
            if let Some(module) = backend.module().filter(|_| stale.contains(&backend.name))
                && module.mark_stale().await.is_ok()
            {
                lock(&self.0.stale).retain(|name| *name != backend.name);
            }
        }
        self.look_again(config).await?;
        *lock(&self.0.snapshot_key) = None;
        Ok(())
    }

    /// Keeps `key`, which operators' shares add up to, for the restore of a snapshot with `config`. `false`: it does not open that.
    #[must_use]
    pub fn take_snapshot_key(&self, config: &SealConfig, key: SecretBytes) -> bool {
        let opens = config.active().is_some_and(|own| keeper::opens(&key, own));
        if opens {
            *lock(&self.0.snapshot_key) = Some((Arc::new(key), Instant::now()));
        }
        opens
    }

    /// How many of the values in `needs` this handle, which works by `config`, has no key for.
    #[must_use]
    pub fn count_unreadable(&self, config: &SealConfig, needs: &Needs) -> u64 {
        needs.count(|wrapping| !self.opens(config, wrapping))
    }

    /// Whether the keys by which `other` would open `blob` are on record in this handle's configuration.
    #[must_use]
    pub fn shares_keys_of(&self, other: &Self, blob: &[u8]) -> bool {
        let opened = other.opened();
        let key = opened.as_ref().zip(wrapped_by(blob));
        let key = key.and_then(|(opened, version)| opened.config.key(version));
        key.is_some_and(|key| {
            key.parts()
                .all(|part| !other.has(part) || self.has_on_record(part))
        })
    }

    /// Whether this handle's configuration lists the key of `part`, in any version.
    #[must_use]
    pub fn has_on_record(&self, part: &SealKey) -> bool {
        let is_same = |own: &SealKey| {
            if part.kept.is_some() {
                return own.fingerprint == part.fingerprint;
            }
            own.kept.is_none()
                && own.seal_name() == part.seal_name()
                && (&own.label, &own.cka_id) == (&part.label, &part.cka_id)
                && (own.mechanism, &own.hmac_label) == (part.mechanism, &part.hmac_label)
        };
        self.opened()
            .is_some_and(|opened| opened.config.parts().any(is_same))
    }

    fn snapshot_key(&self, config: &SealConfig) -> Option<(Arc<SecretBytes>, Instant)> {
        let key = lock(&self.0.snapshot_key).clone();
        key.filter(|(key, _)| config.active().is_some_and(|own| keeper::opens(key, own)))
    }

    fn lend(&self, part: &SealKey, to: &Self) {
        if let Some(key) = self.0.soft.known(part) {
            to.0.soft.add(part, key);
        }
    }

    /// A handle with the same seals and no open key. `fresh`: connections that replace those of the named seals.
    fn detached(&self, config: &SealConfig, fresh: &[(&str, Module)]) -> Self {
        let opened = self.opened();
        let in_use = opened.as_ref().and_then(|opened| opened.config.active());
        let backends = self.backends();
        let backends = backends.iter().map(|backend| {
            let place = match &backend.place {
                Place::Module(own) => {
                    let fresh = fresh.iter().find(|(name, _)| *name == backend.name);
                    Place::Module(fresh.map_or(own, |(_, module)| module).view())
                }
                Place::Kept(keeper) => {
                    // After a migration the former unseal key is only in memory.
                    let is_asked_for =
                        !backend.disabled || in_use.is_none_or(SealKey::is_opened_by_hand);
                    Place::Kept(self.detached_keeper(keeper, config, is_asked_for))
                }
            };
            Backend::new(Some(backend.name.clone()), backend.disabled, place)
        });
        let detached = Self::of(backends.collect(), self.0.breaks_glass);
        let break_glass = detached.0.break_glass.write();
        *break_glass.unwrap_or_else(PoisonError::into_inner) = self.break_glass_key(config);
        // After a rekey the node need not have the new unseal keys, which its next start requires with or without the restore.
        let is_current = |key: &&SealKey| in_use.is_some_and(|own| own.kept == key.kept);
        let by_hand = config.active().filter(|key| key.is_opened_by_hand());
        if let Some(key) = by_hand.filter(is_current) {
            self.lend(key, &detached);
        }
        detached
    }

    fn detached_keeper(
        &self,
        keeper: &Arc<Keeper>,
        config: &SealConfig,
        counts_shares: bool,
    ) -> Arc<Keeper> {
        let Keeper::Shares(given) = &**keeper else {
            return Arc::clone(keeper);
        };
        let given = given.read().unwrap_or_else(PoisonError::into_inner).clone();
        let opened = self.opened();
        let in_use = opened.as_ref().and_then(|opened| opened.config.active());
        let opens = |own: &SealKey| {
            let kept = own.kept.as_ref();
            kept.is_some_and(|kept| !keeper.is_locked(own.version, kept))
        };
        let current = given.filter(|_| in_use.is_none_or(opens));
        let copy = Keeper::Shares(RwLock::new(current.filter(|_| counts_shares)));
        if let Some((key, given_at)) = self.snapshot_key(config).filter(|_| counts_shares)
            && given_at.elapsed() < SNAPSHOT_KEY_TTL
        {
            copy.take(&key);
        }
        Arc::new(copy)
    }

    async fn prove_needs(
        &self,
        config: &SealConfig,
        needs: &[Wrapping],
    ) -> Result<(), Vec<KeyFailure>> {
        let mut failures = Vec::new();
        if let Err(error) = self.open(config).await {
            if self.awaits_break_glass(config).is_none() {
                self.explain(config, config.active_parts().collect(), &mut failures)
                    .await;
            }
            if failures.is_empty() {
                failures.push(KeyFailure {
                    version: config.active().map_or(0, |key| key.version),
                    part: None,
                    error,
                });
            }
            return Err(failures);
        }
        // A slow seal is not waited for once another has opened the active key.
        if !needs.iter().all(|wrapping| self.opens(config, *wrapping)) {
            self.mend().await;
        }
        for wrapping in needs.iter().filter(|one| !self.opens(config, **one)) {
            let keys = wrapping.keys(config);
            if !self.explain(config, keys, &mut failures).await {
                failures.push(unexplained(config, *wrapping));
            }
        }
        failures.dedup();
        failures.is_empty().then_some(()).ok_or(failures)
    }

    /// Whether a key that opens such values was found, and has opened its canary.
    fn opens(&self, config: &SealConfig, wrapping: Wrapping) -> bool {
        if self.has_break_glass_key(config) {
            return wrapping.break_glass;
        }
        wrapping.parts(config).any(|part| self.has(part))
    }

    /// Adds to `failures` why each of `parts` does not open. `false`: all do.
    async fn explain(
        &self,
        config: &SealConfig,
        parts: Vec<&SealKey>,
        failures: &mut Vec<KeyFailure>,
    ) -> bool {
        let mut is_explained = false;
        for part in parts.into_iter().filter(|part| !self.has(part)) {
            if failures.iter().any(|one| one.part.as_ref() == Some(part)) {
                is_explained = true;
            } else if let Err(error) = self.try_part(config, part).await {
                is_explained = true;
                failures.push(KeyFailure {
                    version: part.version,
                    part: Some(part.clone()),
                    error,
                });
            }
        }
        is_explained
    }

    async fn try_part(&self, config: &SealConfig, part: &SealKey) -> Result<(), HsmError> {
        let backend = self.backend_of(part)?;
        if backend.module().is_some() && !backend.has_pinned(part) {
            let search = self.search(config, false);
            backend.open(config, &self.0.soft, search).await?;
        }
        backend.prove(part).await
    }
}

/// For values that do not open although no seal reports a failure.
fn unexplained(config: &SealConfig, wrapping: Wrapping) -> KeyFailure {
    let version = wrapping.version;
    let error = if config.key(version).is_none() {
        HsmError::KeyUnknown { version }
    } else if wrapping.break_glass && wrapping.keys(config).is_empty() {
        misconfigured("some values can be decrypted only with the break-glass key; set break_glass")
    } else {
        HsmError::Unavailable {
            why: "the seal key could not be loaded; try again".to_owned(),
        }
    };
    KeyFailure {
        version,
        part: None,
        error,
    }
}
