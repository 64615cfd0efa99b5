//! The handle to a node's seals, and the state that its methods share.
//!
//! An *operator key* is an unseal key or the break-glass key. The break-glass *recipient* is the
//! keys with which nodes encrypt for the break-glass key. Seal keys are *open* once they are found
//! or decrypted, and proved by their canaries.

use std::{
    collections::BTreeMap,
    fmt,
    ops::Deref,
    sync::{Arc, RwLock, atomic::AtomicBool},
};

use tokio::sync::{Mutex, watch};

use super::backend::{NamedSeal, Seal, SealBackend, SealKeyLocation};
use crate::{
    capabilities::LabelSearch,
    config::{KeyProtectorKind, SealConfig},
    error::{HsmError, SealHealth},
    pkcs11::{config::HsmConfig, module::Pkcs11Module},
    secret::SecretBytes,
    software::{
        break_glass::{BreakGlassKey, BreakGlassRecipient},
        protector::{KeyProtector, StaticKey},
        soft::SoftwareKeys,
    },
    sync::read_lock,
};

/// A handle to the seal keys, which all its clones share. An HSM's supervisor exits when the last
/// clone is dropped.
#[derive(Clone)]
pub struct Hsm(
    // As a trait object, its types are not visited by every proof of `Send`, which slows the build.
    pub(super) Arc<dyn Deref<Target = SealHandleState> + Send + Sync>,
    /// The seal configuration whose keys this handle is restricted to; see [`Hsm::bound_to`].
    Option<Arc<SealConfig>>,
    SlowSealPolicy,
);

/// How a handle wraps a value when one of several seals is slower than another.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlowSealPolicy {
    /// A seal that misses the grace period (`race`) is left out.
    LeaveOut,
    /// See [`Hsm::waiting_for_all_seals`].
    Wait,
}

/// The state that all clones of an [`Hsm`] share.
pub(super) struct SealHandleState {
    /// The seals, in priority order. Replaced only while `pinning_lock` is held.
    pub(super) backends: RwLock<Arc<[SealBackend]>>,
    /// The decrypted seal keys that are not in an HSM.
    pub(super) software_keys: SoftwareKeys,
    pub(super) opened: RwLock<Option<Arc<OpenedSealKeys>>>,
    /// Held while keys are being opened (pinned) in an HSM, which keeps one set at a time, and
    /// while the seals are replaced.
    pub(super) pinning_lock: Mutex<()>,
    /// Whether the node is configured to be unsealed with the break-glass key.
    pub(super) is_break_glass_mode: bool,
    /// The break-glass key, once operators have submitted it.
    pub(super) break_glass_key: RwLock<Option<Arc<BreakGlassKey>>>,
    /// Signaled when an operator key is submitted or cleared, or the seals are replaced.
    pub(super) keys_or_seals_changed: watch::Sender<()>,
    /// See [`Hsm::allow_migration`].
    pub(super) is_migration_allowed: AtomicBool,
    /// Seals in whose HSM only a new helper process, after its own C_Initialize, found a snapshot's
    /// key. Their modules are reinitialized when the restore opens its keys.
    pub(super) seals_to_reinitialize: std::sync::Mutex<Vec<String>>,
    /// See [`Hsm::set_failed_unseal_trial`].
    pub(super) failed_unseal_trial: std::sync::Mutex<Option<FailedUnsealTrial>>,
    /// The results of [`Hsm::find_duplicate_labels`], by the fingerprint of the key.
    pub(super) duplicate_labels: std::sync::Mutex<BTreeMap<Option<String>, LabelSearch>>,
    /// See [`Hsm::set_snapshot_unseal_key`].
    pub(super) snapshot_unseal_key:
        std::sync::Mutex<Option<(Arc<SecretBytes>, std::time::Instant)>>,
}

/// A failure of the server's periodic test of auto-unseal, in which a seal responded but did not
/// decrypt the cluster's keys.
pub(super) struct FailedUnsealTrial {
    /// Fingerprint of the seal key that was active during the trial. Its successor is not affected.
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
    /// Starts the supervisor's threads without waiting for the HSM. Start only one per process,
    /// because PKCS#11 state is per process.
    ///
    /// # Errors
    /// `Misconfigured` for a configuration that cannot work (empty PIN, no token selector);
    /// `Unavailable` when a thread cannot be started. A wrong or unavailable module or token is not
    /// an error here, but is reported by [`Hsm::health`].
    pub fn start(config: HsmConfig) -> Result<Self, HsmError> {
        Self::with_seals(vec![Seal::Hsm(Box::new(config)).into()], false)
    }

    /// Creates a handle that uses static keys instead of an HSM. A new cluster uses the first key.
    #[must_use]
    pub fn with_static_keys(keys: Vec<Arc<StaticKey>>) -> Self {
        let location = SealKeyLocation::Software(KeyProtector::Static(keys).into());
        let is_disabled = false;
        let is_break_glass_mode = false;
        let backend = SealBackend::new(None, is_disabled, location);
        Self::from_backends(vec![backend], is_break_glass_mode)
    }

    /// Starts all seals of a node, given in priority order. No two HSMs may share a library in this
    /// process, because each would finalize the other's context.
    ///
    /// With `is_break_glass_mode`, the node waits for the cluster's break-glass key, if there is
    /// one, instead of unsealing itself.
    ///
    /// # Errors
    /// As [`Hsm::start`].
    pub fn with_seals(seals: Vec<NamedSeal>, is_break_glass_mode: bool) -> Result<Self, HsmError> {
        let backends: Result<_, _> = seals.into_iter().map(SealBackend::start).collect();
        Ok(Self::from_backends(backends?, is_break_glass_mode))
    }

    pub(super) fn from_backends(mut backends: Vec<SealBackend>, is_break_glass_mode: bool) -> Self {
        // A cluster that migrates from unseal keys has no stanza to disable, so add a disabled
        // Shamir seal implicitly.
        if !backends
            .iter()
            .any(|backend| backend.location.protector_kind() == Some(KeyProtectorKind::Shares))
        {
            let location =
                SealKeyLocation::Software(KeyProtector::Shamir(RwLock::default()).into());
            let is_disabled = true;
            backends.push(SealBackend::new(None, is_disabled, location));
        }

        let state = SealHandleState {
            backends: RwLock::new(backends.into()),
            software_keys: SoftwareKeys::default(),
            opened: RwLock::default(),
            pinning_lock: Mutex::default(),
            is_break_glass_mode,
            break_glass_key: RwLock::default(),
            keys_or_seals_changed: watch::Sender::default(),
            is_migration_allowed: AtomicBool::new(false),
            seals_to_reinitialize: std::sync::Mutex::default(),
            failed_unseal_trial: std::sync::Mutex::default(),
            duplicate_labels: std::sync::Mutex::default(),
            snapshot_unseal_key: std::sync::Mutex::default(),
        };
        Self(Arc::new(Box::new(state)), None, SlowSealPolicy::LeaveOut)
    }

    /// Returns a handle for the data that belongs to `config`. It follows rotations, but has no
    /// keys while a restore has opened different keys under the same version numbers.
    #[must_use]
    pub fn bound_to(&self, config: &SealConfig) -> Self {
        Self(Arc::clone(&self.0), Some(Arc::new(config.clone())), self.2)
    }

    /// Returns a handle for background work. When it wraps a value, it waits for every healthy seal
    /// however slow it is, as long as each call meets its deadline. A seal that fails is still left
    /// out.
    #[must_use]
    pub fn waiting_for_all_seals(&self) -> Self {
        Self(Arc::clone(&self.0), self.1.clone(), SlowSealPolicy::Wait)
    }

    pub(super) fn waits_for_all_seals(&self) -> bool {
        self.2 == SlowSealPolicy::Wait
    }

    /// Whether this handle may use the keys of `opened`: no version in it has a different key than
    /// in the configuration that the handle is bound to.
    pub(super) fn may_use(&self, opened: &SealConfig) -> bool {
        let mut bound_keys = self.1.iter().flat_map(|config| config.keys());
        bound_keys.all(|bound_key| {
            let same_version = opened.key(bound_key.version);
            same_version.is_none_or(|key| key.fingerprint == bound_key.fingerprint)
        })
    }

    /// Subscribes to the health of the first HSM, if there is one.
    #[must_use]
    pub fn subscribe(&self) -> Option<watch::Receiver<SealHealth>> {
        self.modules().first().map(Pkcs11Module::subscribe)
    }

    /// Resolves when every HSM has been connected.
    pub async fn connected(&self) {
        for module in self.modules() {
            // Fails only when the sender is dropped, and this handle keeps it alive.
            let _ = module
                .subscribe()
                .wait_for(|health| *health == SealHealth::Ok)
                .await;
        }
    }

    /// Closes the sessions, finalizes the context and wipes the PIN. A hung call is abandoned.
    pub async fn shutdown(&self) {
        self.clear_operator_keys();
        self.0.software_keys.clear();
        for module in self.modules() {
            module.shutdown().await;
        }
    }

    pub(super) fn backends(&self) -> Arc<[SealBackend]> {
        Arc::clone(&read_lock(&self.0.backends))
    }

    pub(super) fn enabled_backends(&self) -> Vec<SealBackend> {
        self.backends()
            .iter()
            .filter(|backend| !backend.disabled)
            .cloned()
            .collect()
    }

    /// The lowest `max_parallel` of the enabled HSMs, if there is one.
    pub(crate) fn fewest_sessions(&self) -> Option<usize> {
        let backends = self.enabled_backends();
        let modules = backends.iter().filter_map(SealBackend::module);
        modules.map(Pkcs11Module::session_count).min()
    }

    pub(super) fn modules(&self) -> Vec<Pkcs11Module> {
        self.backends()
            .iter()
            .filter_map(SealBackend::module)
            .cloned()
            .collect()
    }
}

/// The open seal configuration, with which values are wrapped and unwrapped.
pub(super) struct OpenedSealKeys {
    pub(super) config: SealConfig,
    pub(super) break_glass_recipient: Option<BreakGlassRecipient>,
}
