//! Opens a snapshot's seal configuration as a node would at a cold start, that is, after a restart
//! with no keys in memory, without affecting the keys in use.
//!
//! In: a seal configuration, and how its values are wrapped. Out: a second handle that uses it, or
//! the keys that cannot be opened.
//!
//! Invariants
//! - Only the configured seals count, never a seal key that is open in memory. For unseal keys and
//!   the break-glass key, operators act as the seal, so a key that they submitted to this node
//!   counts as long as the node's configuration uses unseal keys, or enables break-glass mode.
//!   Unseal keys that a rekey has replaced count only if they were submitted again for the
//!   snapshot.
//! - An HSM is queried over its existing login. Only if it does not show the key does a helper
//!   process log in, under the PIN guard, because some modules hide a key that was imported after
//!   C_Initialize.
//!
//! To *open* a key is to find it in its HSM or decrypt it, and check its canary. A `Wrapping` is
//! the set of keys that can decrypt a value, according to its header.

use std::{
    mem::discriminant,
    sync::{Arc, RwLock},
    time::{Duration, Instant},
};

use super::{
    backend::{SealBackend, SealKeyLocation},
    handle::Hsm,
};
use crate::{
    config::{SealConfig, SealKey},
    error::{HsmError, misconfigured, unavailable},
    needs::{SealKeyRequirements, Wrapping, physical_key_label},
    pkcs11::{config::HsmConfig, keys::find::KeySearch, module::Pkcs11Module},
    secret::SecretBytes,
    slots::wrapped_by,
    software::protector::{self, KeyProtector},
    sync::{lock, read_lock, write_lock},
};

/// How long a snapshot's unseal keys count as evidence that operators still have them.
const SNAPSHOT_UNSEAL_KEY_TTL: Duration = Duration::from_secs(3600);

/// A required key that cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SealKeyFailure {
    /// Version of the seal key.
    pub version: u32,
    /// The part that failed, or `None` if the failure is not specific to one seal.
    pub part: Option<SealKey>,
    /// The cause.
    pub error: HsmError,
}

impl SealKeyFailure {
    /// Names the key for operators.
    #[must_use]
    pub fn key_name(&self) -> String {
        let version = self.version;
        let Some(part) = &self.part else {
            return format!("seal key version {version}");
        };
        let label = physical_key_label(part);
        let kind = part.seal_type();
        let name = part.seal_name();
        if name == kind {
            format!("key `{label}` (version {version}, {kind} seal)")
        } else {
            format!("key `{label}` (version {version}, {kind} seal `{name}`)")
        }
    }

    /// Whether `other` is the same kind of error for the same key. The messages may differ, as they
    /// do between two attempts during an outage.
    fn is_same_kind(&self, other: &Self) -> bool {
        self.version == other.version
            && self.part == other.part
            && discriminant(&self.error) == discriminant(&other.error)
    }

    /// If the key was not found, returns the name of its seal, whose HSM may show it after a fresh
    /// C_Initialize.
    fn seal_to_reinitialize(&self) -> Option<&str> {
        if !self.error.is_key_absent() {
            return None;
        }
        self.part.as_ref().map(SealKey::seal_name)
    }
}

impl Hsm {
    /// Proves that after a restart this node could open `config`, and decrypt every value wrapped
    /// as in `wrappings`. Returns a handle that uses `config`, and shares only connections with
    /// this one.
    ///
    /// `reconnect` maps a seal's name to the configuration for a second connection to its HSM,
    /// which must use a helper process.
    ///
    /// # Errors
    /// Each required key that cannot be opened.
    pub async fn open_cold(
        &self,
        config: &SealConfig,
        wrappings: &[Wrapping],
        reconnect: &(dyn Fn(&str) -> Option<HsmConfig> + Sync),
    ) -> Result<Self, Vec<SealKeyFailure>> {
        let cold = self.detached_handle(config, &[]);
        let Err(failures) = cold.prove_required_keys(config, wrappings).await else {
            return Ok(cold);
        };

        // Retry in a new helper process for each HSM that may be hiding a key.
        let mut new_modules: Vec<(&str, Pkcs11Module)> = Vec::new();
        for name in failures
            .iter()
            .filter_map(SealKeyFailure::seal_to_reinitialize)
        {
            if new_modules.iter().all(|(started, _)| *started != name)
                && let Some(hsm_config) = reconnect(name)
                && hsm_config.helper.is_some()
                && let Ok(module) = Pkcs11Module::start(hsm_config)
            {
                new_modules.push((name, module));
            }
        }
        if new_modules.is_empty() {
            return Err(failures);
        }

        let cold = self.detached_handle(config, &new_modules);
        if let Err(remaining) = cold.prove_required_keys(config, wrappings).await {
            return Err(failures_to_report(failures, remaining));
        }

        *lock(&self.0.seals_to_reinitialize) = new_modules
            .iter()
            .map(|(name, _)| (*name).to_owned())
            .collect();
        Ok(cold)
    }

    /// Returns a handle that uses `config`. Unlike [`Hsm::open_cold`], it may rely on software keys
    /// that are already in memory, and so proves nothing about a restart.
    ///
    /// # Errors
    /// As [`Hsm::open`].
    pub async fn open_warm(&self, config: &SealConfig) -> Result<Self, HsmError> {
        let warm = self.detached_handle(config, &[]);
        config
            .parts()
            .for_each(|part| self.copy_software_key(part, &warm));
        warm.open(config).await?;
        Ok(warm)
    }

    /// Like [`Hsm::open`], for the configuration that a restore has installed. Finds every key that
    /// [`Hsm::open_cold`] found.
    ///
    /// # Errors
    /// As [`Hsm::open`].
    pub async fn open_restored(&self, config: &SealConfig) -> Result<(), HsmError> {
        if let Some((key, _)) = self.snapshot_unseal_key_for(config) {
            self.set_unseal_key(&key);
        }
        let stale = lock(&self.0.seals_to_reinitialize).clone();
        for backend in self.backends().iter() {
            if let Some(module) = backend.module()
                && stale.contains(&backend.name)
                && module.reinitialize_on_next_open().await.is_ok()
            {
                lock(&self.0.seals_to_reinitialize).retain(|name| *name != backend.name);
            }
        }
        self.reopen(config).await?;
        *lock(&self.0.snapshot_unseal_key) = None;
        Ok(())
    }

    /// Holds `key`, combined from operators' shares, for the restore of a snapshot with `config`.
    /// Returns `false` if it is not the snapshot's unseal key.
    #[must_use]
    pub fn set_snapshot_unseal_key(&self, config: &SealConfig, key: SecretBytes) -> bool {
        let decrypts = config
            .active()
            .is_some_and(|key_record| protector::is_unseal_key_for(&key, key_record));
        if decrypts {
            *lock(&self.0.snapshot_unseal_key) = Some((Arc::new(key), Instant::now()));
        }
        decrypts
    }

    /// Counts the values in `requirements` that this handle, which uses `config`, has no key for.
    #[must_use]
    pub fn count_unreadable(&self, config: &SealConfig, requirements: &SealKeyRequirements) -> u64 {
        requirements.count(|wrapping| !self.can_decrypt(config, wrapping))
    }

    /// Whether each key that `other` has for decrypting `blob` is also recorded in this handle's
    /// configuration.
    #[must_use]
    pub fn shares_keys_of(&self, other: &Self, blob: &[u8]) -> bool {
        other.all_keys_for(blob, |part| self.has_on_record(part))
    }

    /// As [`Hsm::shares_keys_of`], but also accepts a software key that is encrypted by this
    /// handle's static, transit or cloud key. Each initialization generates another software key.
    #[must_use]
    pub fn shares_seal_of(&self, other: &Self, blob: &[u8]) -> bool {
        let Some(opened) = self.opened() else {
            return false;
        };
        other.all_keys_for(blob, |part| {
            let mut own_keys = opened
                .config
                .active_parts()
                .filter_map(SealKey::protected_key);
            self.has_on_record(part)
                || part
                    .protected_key()
                    .is_some_and(|key| own_keys.any(|own| protector::is_same_protector(own, key)))
        })
    }

    /// Whether `is_accepted` holds for each key that this handle has for decrypting `blob`.
    fn all_keys_for(&self, blob: &[u8], is_accepted: impl Fn(&SealKey) -> bool) -> bool {
        let opened = self.opened();
        let key = opened.as_ref().zip(wrapped_by(blob));
        let key = key.and_then(|(opened, version)| opened.config.key(version));
        key.is_some_and(|key| {
            key.parts()
                .all(|part| !self.has_part(part) || is_accepted(part))
        })
    }

    /// Whether this handle's configuration lists the key of `part`, in any version.
    #[must_use]
    pub fn has_on_record(&self, part: &SealKey) -> bool {
        let is_same = |key_record: &SealKey| {
            if part.is_software_key() {
                return key_record.fingerprint == part.fingerprint;
            }
            !key_record.is_software_key()
                && key_record.seal_name() == part.seal_name()
                && (&key_record.label, &key_record.cka_id) == (&part.label, &part.cka_id)
                && (key_record.mechanism, &key_record.hmac_label)
                    == (part.mechanism, &part.hmac_label)
        };
        self.opened()
            .is_some_and(|opened| opened.config.parts().any(is_same))
    }

    /// Returns the unseal key that was submitted for a snapshot, and when, if it is the one for
    /// `config`.
    fn snapshot_unseal_key_for(&self, config: &SealConfig) -> Option<(Arc<SecretBytes>, Instant)> {
        let key = lock(&self.0.snapshot_unseal_key).clone();
        key.filter(|(key, _)| {
            config
                .active()
                .is_some_and(|key_record| protector::is_unseal_key_for(key, key_record))
        })
    }

    fn copy_software_key(&self, part: &SealKey, target: &Self) {
        if let Some(key) = self.0.software_keys.get(part) {
            target.0.software_keys.add(part, key);
        }
    }

    /// Returns a handle with the same seals and no open keys. `replacement` holds connections to
    /// use instead of those of the named seals.
    fn detached_handle(&self, config: &SealConfig, replacement: &[(&str, Pkcs11Module)]) -> Self {
        let opened = self.opened();
        let active_key = opened.as_ref().and_then(|opened| opened.config.active());

        let backends = self.backends();
        let backends = backends.iter().map(|backend| {
            let location = match &backend.location {
                SealKeyLocation::Hsm(module_in_use) => {
                    let replacement = replacement.iter().find(|(name, _)| *name == backend.name);
                    SealKeyLocation::Hsm(
                        replacement
                            .map_or(module_in_use, |(_, module)| module)
                            .unpinned_view(),
                    )
                }
                SealKeyLocation::Software(protector) => {
                    // After a migration the former unseal key exists only in memory, so it must not
                    // count.
                    let accepts_unseal_key =
                        !backend.disabled || active_key.is_none_or(SealKey::needs_unseal_keys);
                    SealKeyLocation::Software(self.detached_protector(
                        protector,
                        config,
                        accepts_unseal_key,
                    ))
                }
            };
            SealBackend::new(Some(backend.name.clone()), backend.disabled, location)
        });

        let detached = Self::from_backends(backends.collect(), self.0.is_break_glass_mode);
        *write_lock(&detached.0.break_glass_key) = self.break_glass_key(config);

        // If the snapshot needs the cluster's current unseal keys, use the seal key in memory. The
        // node may lack them after a rekey, but its next start requires them with or without the
        // restore.
        if let Some(key) = config.active()
            && key.needs_unseal_keys()
            && active_key
                .is_some_and(|active_key| active_key.protected_key() == key.protected_key())
        {
            self.copy_software_key(key, &detached);
        }
        detached
    }

    /// Returns the protector for a detached handle. A Shamir protector is copied, with only an
    /// unseal key that counts for a cold start.
    fn detached_protector(
        &self,
        protector: &Arc<KeyProtector>,
        config: &SealConfig,
        accepts_unseal_key: bool,
    ) -> Arc<KeyProtector> {
        let KeyProtector::Shamir(unseal_key) = &**protector else {
            return Arc::clone(protector);
        };

        let unseal_key = read_lock(unseal_key).clone();
        let opened = self.opened();
        let active_key = opened.as_ref().and_then(|opened| opened.config.active());
        let is_unlocked = |key_record: &SealKey| {
            let protected = key_record.protected_key();
            protected.is_some_and(|protected| !protector.is_locked(key_record.version, protected))
        };
        let is_current = unseal_key.is_some() && active_key.is_none_or(is_unlocked);
        let current = if is_current && accepts_unseal_key {
            unseal_key
        } else {
            None
        };

        let copy = KeyProtector::Shamir(RwLock::new(current));
        if accepts_unseal_key
            && let Some((key, provided_at)) = self.snapshot_unseal_key_for(config)
            && provided_at.elapsed() < SNAPSHOT_UNSEAL_KEY_TTL
        {
            copy.set_unseal_key(&key);
        }
        Arc::new(copy)
    }

    async fn prove_required_keys(
        &self,
        config: &SealConfig,
        wrappings: &[Wrapping],
    ) -> Result<(), Vec<SealKeyFailure>> {
        let mut failures = Vec::new();
        if let Err(error) = self.open(config).await {
            if self.awaits_break_glass(config).is_none() {
                self.collect_failures(config, config.active_parts().collect(), &mut failures)
                    .await;
            }
            if failures.is_empty() {
                failures.push(SealKeyFailure {
                    version: config.active().map_or(0, |key| key.version),
                    part: None,
                    error,
                });
            }
            return Err(failures);
        }

        // `open` does not wait for a slow seal once another has opened the active key, so parts may
        // still be missing.
        if !wrappings
            .iter()
            .all(|wrapping| self.can_decrypt(config, *wrapping))
        {
            self.open_missing_parts().await;
        }

        for wrapping in wrappings
            .iter()
            .filter(|candidate| !self.can_decrypt(config, **candidate))
        {
            let keys = wrapping.keys(config);
            if !self.collect_failures(config, keys, &mut failures).await {
                failures.push(unexplained_failure(config, *wrapping));
            }
        }

        failures.dedup();
        if failures.is_empty() {
            Ok(())
        } else {
            Err(failures)
        }
    }

    /// Whether a key for values with this `wrapping` was found, and has decrypted its canary.
    fn can_decrypt(&self, config: &SealConfig, wrapping: Wrapping) -> bool {
        if self.has_break_glass_key(config) {
            return wrapping.break_glass;
        }
        wrapping.parts(config).any(|part| self.has_part(part))
    }

    /// Adds to `failures` the error of each of `parts` that cannot be opened. Returns whether any
    /// part failed.
    async fn collect_failures(
        &self,
        config: &SealConfig,
        parts: Vec<&SealKey>,
        failures: &mut Vec<SealKeyFailure>,
    ) -> bool {
        let mut is_explained = false;
        for part in parts.into_iter().filter(|part| !self.has_part(part)) {
            if failures
                .iter()
                .any(|failure| failure.part.as_ref() == Some(part))
            {
                is_explained = true;
            } else if let Err(error) = self.open_and_prove_part(config, part).await {
                is_explained = true;
                failures.push(SealKeyFailure {
                    version: part.version,
                    part: Some(part.clone()),
                    error,
                });
            }
        }
        is_explained
    }

    async fn open_and_prove_part(
        &self,
        config: &SealConfig,
        part: &SealKey,
    ) -> Result<(), HsmError> {
        let backend = self.backend_for(part)?;
        if backend.module().is_some() && !backend.has_pinned(part) {
            let search = self.search_options(config, KeySearch::UnlessPinned);
            backend.open(config, &self.0.software_keys, search).await?;
        }
        backend.prove(part).await
    }
}

/// Selects what to report when the `first` attempt has failed, and so has the `retry` in new helper
/// processes.
fn failures_to_report(
    first: Vec<SealKeyFailure>,
    mut retry: Vec<SealKeyFailure>,
) -> Vec<SealKeyFailure> {
    let is_repeated = |failure| first.iter().any(|earlier| earlier.is_same_kind(failure));
    if retry.iter().all(is_repeated) {
        return retry;
    }
    // The first attempt's failures are more informative, because the retry may have failed only
    // because the module allows one process at a time.
    retry.retain(|failure| matches!(failure.error, HsmError::PinRefused { .. }));
    [first, retry].concat()
}

/// Builds the failure for values that cannot be decrypted although no seal reports an error.
fn unexplained_failure(config: &SealConfig, wrapping: Wrapping) -> SealKeyFailure {
    let version = wrapping.version;
    let error = if config.key(version).is_none() {
        HsmError::KeyUnknown { version }
    } else if wrapping.break_glass && wrapping.keys(config).is_empty() {
        misconfigured("some values can be decrypted only with the break-glass key; set break_glass")
    } else {
        unavailable("the seal key could not be loaded; try again")
    };
    SealKeyFailure {
        version,
        part: None,
        error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(version: u32, error: HsmError) -> SealKeyFailure {
        SealKeyFailure {
            version,
            part: None,
            error,
        }
    }

    fn missing(version: u32) -> SealKeyFailure {
        let (label, hint) = ("key".to_owned(), String::new());
        failure(version, HsmError::KeyMissing { label, hint })
    }

    #[test]
    fn a_key_that_the_retry_found_is_not_reported_whatever_the_other_messages_say() {
        let first = vec![missing(1), failure(2, unavailable("connecting"))];
        let retry = vec![failure(2, unavailable("DeviceError@Decrypt"))];
        assert_eq!(failures_to_report(first, retry.clone()), retry);
    }

    #[test]
    fn of_new_failures_only_a_rejected_pin_is_reported() {
        let why = "rejected".to_owned();
        let rejected = failure(2, HsmError::PinRefused { why });
        let retry = vec![failure(1, unavailable("second process")), rejected.clone()];
        assert_eq!(
            failures_to_report(vec![missing(1)], retry),
            [missing(1), rejected]
        );
    }
}
