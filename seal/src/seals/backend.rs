//! One seal of the configuration, and its parts of the cluster's seal keys.
//!
//! Invariants
//! - A seal handles only the parts that are recorded under its name and type.
//! - An HSM is asked to use a part only after that exact record was *pinned* in it (opened, so that
//!   it is found and checked against its canary at every connection). The HSM may have been
//!   unavailable when the other seals opened new records.

use std::{
    sync::{Arc, Mutex, MutexGuard, RwLock},
    time::Instant,
};

use crate::{
    blob::{self, SealKeyUse},
    config::{KeyProtectorKind, SealConfig, SealKey, SealKeyState, ShareConfig, seal_type_name},
    error::{HsmError, SealHealth},
    pkcs11::{config::HsmConfig, keys::find::KeySearch, module::Pkcs11Module},
    software::{
        protector::{KeyProtector, RemoteKey, StaticKey},
        soft::{self, SoftwareKeys},
    },
    sync::lock,
};

/// The kinds of seal that can protect the seal key.
pub enum Seal {
    /// The key is in an HSM and stays there.
    Hsm(Box<HsmConfig>),
    /// Static keys from the configuration. The first one is used for new encryptions.
    Static(Vec<Arc<StaticKey>>),
    /// The Shamir seal: operators hold the key in shares, and unseal every node
    /// ([`Hsm::unlock`](crate::hsm::Hsm::unlock)).
    Shares,
    /// A key on another server.
    Remote(Arc<dyn RemoteKey>),
}

/// One seal of a node's configuration.
pub struct NamedSeal {
    /// The seal's permanent name in the cluster's records. Defaults to its type, such as `pkcs11`.
    pub name: Option<String>,
    /// See [`Seal`].
    pub seal: Seal,
    /// Set for a seal that the cluster is migrating away from. It still decrypts existing values,
    /// but gets no part in new seal keys.
    pub disabled: bool,
}

impl From<Seal> for NamedSeal {
    fn from(seal: Seal) -> Self {
        Self {
            name: None,
            seal,
            disabled: false,
        }
    }
}

/// One running seal. Clones share its state.
#[derive(Clone)]
pub(super) struct SealBackend {
    pub(super) name: String,
    /// See [`NamedSeal::disabled`].
    pub(super) disabled: bool,
    pub(super) location: SealKeyLocation,
    /// Fingerprints of the records that are known to be pinned in the HSM.
    pinned: Arc<Mutex<Vec<Option<String>>>>,
    /// The last outcome of [`SealBackend::prove_coalesced`]. Locked while the next proof runs.
    coalesced_proof: Arc<tokio::sync::Mutex<Option<CoalescedProof>>>,
}

/// See [`SealBackend::prove_coalesced`].
struct CoalescedProof {
    fingerprint: Option<String>,
    started: Instant,
    outcome: Result<(), HsmError>,
}

/// Where a seal's key is held.
#[derive(Clone)]
pub(super) enum SealKeyLocation {
    Hsm(Pkcs11Module),
    Software(Arc<KeyProtector>),
}

/// Options for the search for keys in an HSM.
#[derive(Clone, Copy)]
pub(super) struct KeySearchOptions {
    pub(super) mode: KeySearch,
    /// Succeed even if the active key is missing.
    pub(super) allow_missing_active: bool,
}

impl SealBackend {
    pub(super) fn start(seal: NamedSeal) -> Result<Self, HsmError> {
        let location = match seal.seal {
            Seal::Hsm(config) => SealKeyLocation::Hsm(Pkcs11Module::start(*config)?),
            Seal::Static(keys) => SealKeyLocation::Software(KeyProtector::Static(keys).into()),
            Seal::Shares => {
                SealKeyLocation::Software(KeyProtector::Shamir(RwLock::default()).into())
            }
            Seal::Remote(key) => SealKeyLocation::Software(KeyProtector::Remote(key).into()),
        };
        Ok(Self::new(seal.name, seal.disabled, location))
    }

    pub(super) fn new(name: Option<String>, disabled: bool, location: SealKeyLocation) -> Self {
        Self {
            name: name.unwrap_or_else(|| location.seal_type().to_owned()),
            disabled,
            location,
            pinned: Arc::default(),
            coalesced_proof: Arc::default(),
        }
    }

    /// Returns the seal's `TYPE/NAME`, as in [`SealKey::seals`].
    pub(super) fn type_and_name(&self) -> String {
        format!("{}/{}", self.location.seal_type(), self.name)
    }

    pub(super) fn module(&self) -> Option<&Pkcs11Module> {
        match &self.location {
            SealKeyLocation::Hsm(module) => Some(module),
            SealKeyLocation::Software(_) => None,
        }
    }

    pub(super) fn protector(&self) -> Option<&KeyProtector> {
        match &self.location {
            SealKeyLocation::Hsm(_) => None,
            SealKeyLocation::Software(protector) => Some(protector),
        }
    }

    /// Whether `part` is recorded as belonging to this seal.
    pub(super) fn owns(&self, part: &SealKey) -> bool {
        self.name == part.seal_name() && self.location.seal_type() == part.seal_type()
    }

    /// Whether this seal owns `part` and, for a software key, is configured with the key that
    /// protects it.
    pub(super) fn may_open(&self, part: &SealKey) -> bool {
        let protected = self.protector().zip(part.protected_key());
        self.owns(part)
            && protected.is_none_or(|(protector, protected)| protector.may_open(protected))
    }

    /// Returns the health of the HSM. Other seals are contacted only on demand, and always report
    /// `Ok`.
    pub(super) fn health(&self) -> SealHealth {
        let module = self.module();
        module.map_or(SealHealth::Ok, |module| module.subscribe().borrow().clone())
    }

    pub(super) fn has_pinned(&self, part: &SealKey) -> bool {
        self.pinned().contains(&part.fingerprint)
    }

    fn pinned(&self) -> MutexGuard<'_, Vec<Option<String>>> {
        lock(&self.pinned)
    }

    /// Opens this seal's parts of `config`: pins them in its HSM, or decrypts them into
    /// `software_keys`. Returns whether the seal has a part of the active key. Cancel safe.
    pub(super) async fn open(
        &self,
        config: &SealConfig,
        software_keys: &SoftwareKeys,
        search: KeySearchOptions,
    ) -> Result<bool, HsmError> {
        let seal_keys = config.filter_parts(|part| self.may_open(part));
        match &self.location {
            SealKeyLocation::Hsm(_) if seal_keys.keys().is_empty() => {}
            SealKeyLocation::Hsm(module) => {
                let pinned = self.pin_keys(module, &seal_keys, search).await;

                // This HSM's part of the active key is gone, but another seal can open that key.
                // Pin the prepared key anyway, so that a rotation can replace the lost part. The
                // error is still returned.
                if pinned.as_ref().is_err_and(HsmError::is_key_absent)
                    && seal_keys.prepared().is_some()
                    && config.active_parts().count() > 1
                {
                    let lenient_search = KeySearchOptions {
                        allow_missing_active: true,
                        ..search
                    };
                    self.pin_keys(module, &seal_keys, lenient_search).await?;
                }
                pinned?;
            }
            SealKeyLocation::Software(protector) => {
                software_keys.open(protector, &seal_keys).await?
            }
        }
        Ok(seal_keys.active().is_some())
    }

    /// Makes the HSM forget its pinned keys, without which it would never reconnect.
    pub(super) async fn unpin_keys(&self, module: &Pkcs11Module) -> Result<(), HsmError> {
        let sharing = ShareConfig {
            shares: 0,
            threshold: 0,
        };
        let search = KeySearchOptions {
            mode: KeySearch::Always,
            allow_missing_active: false,
        };
        self.pin_keys(module, &SealConfig::new(sharing, Vec::new()), search)
            .await
    }

    async fn pin_keys(
        &self,
        module: &Pkcs11Module,
        seal_keys: &SealConfig,
        search: KeySearchOptions,
    ) -> Result<(), HsmError> {
        // Only the active key must exist, so marking it decrypt-only in this copy allows it to be
        // missing.
        let demoted_active = match seal_keys.active() {
            Some(key) if search.allow_missing_active => Some(SealKey {
                state: SealKeyState::DecryptOnly,
                ..key.clone()
            }),
            Some(_) | None => None,
        };
        let seal_keys = seal_keys.with_updated_parts(demoted_active.as_slice());

        let new_fingerprints: Vec<_> = seal_keys
            .keys()
            .iter()
            .map(|key| key.fingerprint.clone())
            .collect();
        let old_fingerprints = self.pinned().clone();
        // Until the call returns, the HSM may have either set pinned, so only keys in both are
        // usable.
        self.pinned()
            .retain(|fingerprint| new_fingerprints.contains(fingerprint));

        let outcome = module.open(&seal_keys, search.mode).await;
        match &outcome {
            Ok(()) => *self.pinned() = new_fingerprints,
            Err(HsmError::Timeout) => {}
            Err(_) => *self.pinned() = old_fingerprints,
        }
        outcome
    }

    /// Returns the HSM if `part` is pinned in it.
    pub(super) fn module_for(&self, part: &SealKey) -> Result<&Pkcs11Module, HsmError> {
        if let Some(module) = self.module()
            && self.has_pinned(part)
        {
            return Ok(module);
        }
        Err(self.health().call_error().unwrap_or(HsmError::KeyUnknown {
            version: part.version,
        }))
    }

    /// Proves that the seal itself can use `part`, as it must at startup, by decrypting the canary.
    /// A software key is decrypted again for this, even if it is already in memory.
    pub(super) async fn prove(&self, part: &SealKey) -> Result<(), HsmError> {
        if let Some(protector) = self.protector() {
            return soft::decrypt_and_prove(protector, part).await.map(drop);
        }
        let module = self.module_for(part)?;
        let record = part.clone();
        let decrypts = module.with_key(SealKeyUse::Decrypt(part.version), move |key| {
            blob::decrypts_canary(key, &record)
        });
        match decrypts.await {
            Ok(true) => Ok(()),
            Ok(false) | Err(HsmError::Rejected) => Err(HsmError::KeyForeign {
                label: part.label.clone(),
            }),
            Err(error) => Err(error),
        }
    }

    /// Fails if this seal is connected, and `part` did not encrypt in its last probe.
    pub(super) fn require_encryption(&self, part: &SealKey) -> Result<(), HsmError> {
        match self
            .module()
            .and_then(|module| module.encryption_failure(part))
        {
            Some(reason) if self.health() == SealHealth::Ok => Err(HsmError::Unavailable {
                why: format!(
                    "the key labeled `{}` decrypts, but does not encrypt ({reason}); correct that in \
                     the HSM, or run `strongroom operator seal rotate`",
                    part.label
                ),
            }),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the outcome of a proof of `part` that starts after this call. One proof runs at a
    /// time, and all waiting callers share the next one. On a saturated HSM it starts late, to be
    /// shared by more of them.
    pub(super) async fn prove_coalesced(&self, part: &SealKey) -> Result<(), HsmError> {
        let arrived = Instant::now();
        let mut last_proof = self.coalesced_proof.lock().await;
        if let Some(proof) = &*last_proof
            && proof.started > arrived
            && proof.fingerprint == part.fingerprint
        {
            return proof.outcome.clone();
        }
        if let Some(module) = self.module() {
            module.direct_limiter().let_backlog_pass().await;
        }
        let started = Instant::now();
        let outcome = self.prove(part).await;
        *last_proof = Some(CoalescedProof {
            fingerprint: part.fingerprint.clone(),
            started,
            outcome: outcome.clone(),
        });
        outcome
    }
}

impl SealKeyLocation {
    pub(super) fn protector_kind(&self) -> Option<KeyProtectorKind> {
        match self {
            Self::Hsm(_) => None,
            Self::Software(protector) => Some(protector.kind()),
        }
    }

    fn seal_type(&self) -> &'static str {
        let key_name = match self {
            Self::Hsm(_) => String::new(),
            Self::Software(protector) => protector.current_key_id().unwrap_or_default(),
        };
        seal_type_name(self.protector_kind(), &key_name)
    }
}
