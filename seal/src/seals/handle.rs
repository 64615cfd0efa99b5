//! The handle to a node's seals, and the state that its methods share.

use std::{
    fmt,
    sync::{Arc, PoisonError, RwLock, atomic::AtomicBool},
};

use tokio::sync::{Mutex, watch};

use super::backend::{NamedSeal, Seal, SealBackend, SealKeyLocation};
use crate::{
    config::{KeyProtectorKind, SealConfig},
    error::{HsmError, SealHealth},
    pkcs11::{config::HsmConfig, module::Pkcs11Module},
    secret::SecretBytes,
    software::{
        break_glass::{BreakGlassKey, BreakGlassRecipient},
        protector::{KeyProtector, StaticKey},
        soft::SoftKeys,
    },
};

/// A handle to the seal keys; all clones share them. An HSM's supervisor ends when the last one is dropped.
#[derive(Clone)]
pub struct Hsm(
    pub(super) Arc<SealHandleState>,
    /// See [`Hsm::bound_to`].
    Option<Arc<SealConfig>>,
);

/// Where seal keys are.
pub(super) struct SealHandleState {
    /// By priority. Replaced only during a `turn`.
    pub(super) backends: RwLock<Arc<[SealBackend]>>,
    pub(super) soft_keys: SoftKeys,
    pub(super) opened: RwLock<Option<Arc<OpenedSealKeys>>>,
    /// Held by who has an HSM pin keys.
    pub(super) pinning_lock: Mutex<()>,
    /// Whether the node is to be unsealed by the break-glass key, and that key once it was given.
    pub(super) is_break_glass_mode: bool,
    pub(super) break_glass_key: RwLock<Option<Arc<BreakGlassKey>>>,
    /// Tells when operators have given a key, it was forgotten, or the seals were replaced.
    pub(super) changed: watch::Sender<()>,
    /// See [`Hsm::allow_migration`].
    pub(super) is_migration_allowed: AtomicBool,
    /// Seals whose HSM has shown a snapshot's key only in a new context.
    pub(super) stale_seals: std::sync::Mutex<Vec<String>>,
    /// See [`Hsm::set_failed_trial`].
    pub(super) failed_trial: std::sync::Mutex<Option<FailedTrial>>,
    /// See [`Hsm::set_snapshot_unseal_key`].
    pub(super) snapshot_unseal_key:
        std::sync::Mutex<Option<(Arc<SecretBytes>, std::time::Instant)>>,
}

/// An unseal trial in which a seal responded, and did not decrypt the cluster's keys.
pub(super) struct FailedTrial {
    /// Of the seal key that was active. Its successor is not affected.
    pub(super) fingerprint: Option<String>,
    pub(super) reason: String,
}

impl fmt::Debug for Hsm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hsm")
            .field("health", &self.health())
            .finish_non_exhaustive()
    }
}

impl Hsm {
    /// Starts the supervisor's threads; does not wait for the HSM. One per process: PKCS#11 state is the process's.
    ///
    /// # Errors
    /// `Misconfigured` for a configuration that cannot work (empty PIN, no token selector); `Unavailable` when the
    /// system gives no threads. A module or token that is wrong or away is no error here but [`Hsm::health`].
    pub fn start(config: HsmConfig) -> Result<Self, HsmError> {
        Self::with_seals(vec![Seal::Hsm(Box::new(config)).into()], false)
    }

    /// Keys of the configuration in an HSM's place; a new cluster takes the first.
    ///
    /// # Panics
    /// Never.
    #[must_use]
    pub fn with_static_keys(keys: Vec<Arc<StaticKey>>) -> Self {
        Self::from_backends(
            vec![SealBackend::new(
                None,
                false,
                SealKeyLocation::Software(KeyProtector::Static(keys).into()),
            )],
            false,
        )
    }

    /// All seals of a node, by priority. No two HSMs may share a library in this process: each would end the other's context.
    /// `breaks_glass`: the node waits for the cluster's break-glass key, if it has one, instead of unsealing itself.
    ///
    /// # Errors
    /// As [`Hsm::start`].
    pub fn with_seals(seals: Vec<NamedSeal>, is_break_glass_mode: bool) -> Result<Self, HsmError> {
        let backends: Result<_, _> = seals.into_iter().map(SealBackend::start).collect();
        Ok(Self::from_backends(backends?, is_break_glass_mode))
    }

    pub(super) fn from_backends(mut backends: Vec<SealBackend>, is_break_glass_mode: bool) -> Self {
        // A cluster that comes from unseal keys has no stanza to disable.
        if !backends
            .iter()
            .any(|backend| backend.location.protector_kind() == Some(KeyProtectorKind::Shares))
        {
            backends.push(SealBackend::new(
                None,
                true,
                SealKeyLocation::Software(KeyProtector::Shamir(RwLock::default()).into()),
            ));
        }
        let state = SealHandleState {
            backends: RwLock::new(backends.into()),
            soft_keys: SoftKeys::default(),
            opened: RwLock::default(),
            pinning_lock: Mutex::default(),
            is_break_glass_mode,
            break_glass_key: RwLock::default(),
            changed: watch::Sender::default(),
            is_migration_allowed: AtomicBool::new(false),
            stale_seals: std::sync::Mutex::default(),
            failed_trial: std::sync::Mutex::default(),
            snapshot_unseal_key: std::sync::Mutex::default(),
        };
        Self(Arc::new(state), None)
    }

    /// A handle for the data that has `config`. It follows rotations, and has no keys while a restore has opened others under the
    /// same version numbers.
    #[must_use]
    pub fn bound_to(&self, config: &SealConfig) -> Self {
        Self(Arc::clone(&self.0), Some(Arc::new(config.clone())))
    }

    /// Whether this handle may use the keys of `opened`.
    pub(super) fn may_use(&self, opened: &SealConfig) -> bool {
        let mut bound_keys = self.1.iter().flat_map(|config| config.keys());
        bound_keys.all(|bound_key| {
            let same_version = opened.key(bound_key.version);
            same_version.is_none_or(|key| key.fingerprint == bound_key.fingerprint)
        })
    }

    /// Follows the connection to the first HSM, if there is one.
    #[must_use]
    pub fn subscribe(&self) -> Option<watch::Receiver<SealHealth>> {
        self.modules().first().map(Pkcs11Module::subscribe)
    }

    /// Resolves when every HSM has been connected.
    pub async fn connected(&self) {
        for module in self.modules() {
            // Fails only when the sender is gone, and this handle keeps it.
            let _ = module
                .subscribe()
                .wait_for(|health| *health == SealHealth::Ok)
                .await;
        }
    }

    /// Closes sessions, ends the context and wipes the PIN. A call that hangs is left behind rather than waited for.
    pub async fn shutdown(&self) {
        self.clear_operator_keys();
        self.0.soft_keys.clear();
        for module in self.modules() {
            module.shutdown().await;
        }
    }

    pub(super) fn backends(&self) -> Arc<[SealBackend]> {
        Arc::clone(
            &self
                .0
                .backends
                .read()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    pub(super) fn enabled_backends(&self) -> Vec<SealBackend> {
        self.backends()
            .iter()
            .filter(|backend| !backend.disabled)
            .cloned()
            .collect()
    }

    pub(super) fn modules(&self) -> Vec<Pkcs11Module> {
        self.backends()
            .iter()
            .filter_map(SealBackend::module)
            .cloned()
            .collect()
    }
}

/// What values are wrapped and opened by.
pub(super) struct OpenedSealKeys {
    pub(super) config: SealConfig,
    pub(super) break_glass_recipient: Option<BreakGlassRecipient>,
}
