//! One supervised PKCS#11 module, with the same interface in this process ([`InProcessModule`]) and
//! in a helper process ([`IsolatedModule`]).
//!
//! Opening a seal configuration *pins* its keys: they are found and *proved* (they decrypt their
//! canaries) now and at every reconnect. An unpinned key, such as a snapshot's, is found and proved
//! for each call.
//!
//! To *plan* a key is to select it without changing the HSM. To *establish* it is to generate or
//! adopt it, and create its canary.

use std::sync::{Arc, Mutex};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use tokio::sync::watch;

use super::{
    config::HsmConfig,
    direct_limiter::DirectWrapLimiter,
    helper::client::IsolatedModule,
    keys::{
        establish::{EstablishRequest, EstablishedPart},
        find::KeySearch,
        provision::{self, SealKeySpec},
    },
    supervisor::local::InProcessModule,
};
use crate::{
    blob::{MAX_WHOLE_VALUE_BYTES, SealCipher, SealKeyUse},
    capabilities::{KeyCapabilities, LabelSearch},
    config::{KeyOrigin, SealConfig, SealKey, SealKeyState},
    entropy,
    error::{HsmError, HsmFault, SealHealth, misconfigured},
    report::KeyInspection,
    secret::SecretString,
    sync::lock,
};

/// How many labels a requested rotation tries.
const MAX_SUCCESSOR_LABELS: usize = 256;

/// A handle to one module. [`crate::hsm::Hsm`] documents the methods.
#[derive(Clone)]
pub(crate) struct Pkcs11Module {
    /// The configuration, with the PIN removed.
    config: Arc<HsmConfig>,
    host: ModuleHost,
    direct_limiter: Arc<DirectWrapLimiter>,
    /// Set if this handle shares the connection of another handle, and pins no keys in it.
    unpinned_view: Option<Arc<UnpinnedKeyView>>,
    /// See [`Pkcs11Module::max_input_bytes`].
    measurement: Arc<Mutex<Option<KeyMeasurement>>>,
}

/// The measurement of the key that encrypted last. Callers share it while it runs, and it outlasts
/// one that stops waiting.
struct KeyMeasurement {
    fingerprint: Option<String>,
    /// Changes when the connection does.
    health: watch::Receiver<SealHealth>,
    outcome: Shared<BoxFuture<'static, Result<KeyCapabilities, HsmError>>>,
}

/// The circumstances in which the successor of a seal key is planned.
#[derive(Clone, Copy)]
pub(crate) struct SuccessorOptions {
    /// An operator has requested a newly generated key.
    pub(crate) is_requested: bool,
    /// The cluster migrates to this seal, or adds it.
    pub(crate) is_migration: bool,
    /// The configured key is selected even if the cluster has used its label before.
    pub(crate) reuses_former_key: bool,
}

/// Where the library is loaded.
#[derive(Clone)]
enum ModuleHost {
    InProcess(InProcessModule),
    Helper(Arc<IsolatedModule>),
}

impl ModuleHost {
    async fn capabilities(self, version: u32) -> Result<KeyCapabilities, HsmError> {
        match self {
            Self::InProcess(local) => local.capabilities(version).await,
            Self::Helper(helper) => helper.capabilities(version).await,
        }
    }
}

impl Pkcs11Module {
    pub(crate) fn start(mut config: HsmConfig) -> Result<Self, HsmError> {
        config.validate()?;
        let pin: SecretString = std::mem::take(&mut config.pin);
        let config = Arc::new(config);
        let host = match config.helper.clone() {
            None => ModuleHost::InProcess(InProcessModule::start(
                Arc::clone(&config),
                pin,
                None,
                Arc::new(entropy::add_seed),
            )?),
            Some(helper) => ModuleHost::Helper(Arc::new(IsolatedModule::start(
                Arc::clone(&config),
                pin,
                helper,
            )?)),
        };
        Ok(Self {
            direct_limiter: Arc::new(DirectWrapLimiter::from_config(&config)),
            config,
            host,
            unpinned_view: None,
            measurement: Arc::default(),
        })
    }

    /// Returns a second handle on the same connection. It starts without keys, and opening a seal
    /// configuration on it does not change the connection's pinned keys.
    pub(crate) fn unpinned_view(&self) -> Self {
        Self {
            unpinned_view: Some(Arc::default()),
            ..self.clone()
        }
    }

    /// Makes the next [`Pkcs11Module::open`] call C_Finalize and C_Initialize, after which a module
    /// shows keys that were created meanwhile.
    pub(crate) async fn reinitialize_on_next_open(&self) -> Result<(), HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => {
                local.reinitialize_on_next_open();
                Ok(())
            }
            ModuleHost::Helper(helper) => helper.reinitialize_on_next_open().await,
        }
    }

    pub(crate) fn config(&self) -> &HsmConfig {
        &self.config
    }

    pub(crate) fn direct_limiter(&self) -> &DirectWrapLimiter {
        &self.direct_limiter
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<SealHealth> {
        match &self.host {
            ModuleHost::InProcess(local) => local.subscribe(),
            ModuleHost::Helper(helper) => helper.subscribe(),
        }
    }

    /// Whether a key has failed its proof in the last connection attempt.
    pub(crate) fn has_failed_proof(&self) -> bool {
        match &self.host {
            ModuleHost::InProcess(local) => local.shared().has_failed_proof(),
            ModuleHost::Helper(helper) => helper.has_failed_proof(),
        }
    }

    /// Returns why the last connection attempt failed, unless it succeeded.
    pub(crate) fn connection_error(&self) -> Option<HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => lock(&local.shared().connection_error).clone(),
            ModuleHost::Helper(helper) => helper.connection_error(),
        }
    }

    /// Returns why `key` did not encrypt in the last probe, which tests only the active key.
    pub(crate) fn encryption_failure(&self, key: &SealKey) -> Option<String> {
        let failure = match &self.host {
            ModuleHost::InProcess(local) => local.shared().encryption_probe.failure(),
            ModuleHost::Helper(helper) => helper.encryption_failure(),
        }?;
        (failure.fingerprint == key.fingerprint).then_some(failure.reason)
    }

    pub(crate) async fn plan_key(&self) -> Result<SealKey, HsmError> {
        self.plan(SealKeySpec::from_config(
            &self.config,
            provision::FIRST_KEY_VERSION,
        ))
        .await
    }

    pub(crate) async fn is_token_empty(&self) -> Result<bool, HsmError> {
        match self.plan(SealKeySpec::on_empty_token(&self.config)).await {
            Err(HsmError::KeyDuplicate { .. }) => Ok(false),
            planned => planned.map(|_| true),
        }
    }

    async fn plan(&self, spec: SealKeySpec) -> Result<SealKey, HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.plan(spec).await,
            ModuleHost::Helper(helper) => helper.plan(spec).await,
        }
    }

    /// See [`crate::hsm::Hsm::plan_next`].
    pub(crate) async fn plan_next(
        &self,
        seal_config: &SealConfig,
        version: u32,
        options: SuccessorOptions,
    ) -> Result<Option<SealKey>, HsmError> {
        let SuccessorOptions {
            is_requested,
            is_migration,
            reuses_former_key,
        } = options;
        let config = &self.config;
        // A cluster that migrates from another seal may have used this one before.
        let had_label = seal_config
            .keys()
            .iter()
            .any(|key| key.label == config.key_label);
        let is_label_in_use = had_label && !is_migration && !reuses_former_key;
        let intent = match (is_requested, is_label_in_use) {
            (false, true) => return Ok(None),
            (_, false) => self.plan(SealKeySpec::from_config(config, version)).await?,
            (true, true) if config.generate_key => {
                self.plan_successor(seal_config, version).await?
            }
            (true, true) => {
                return Err(misconfigured(
                    "this server is not allowed to generate keys in the HSM (generate_key); create \
                     one there, and set key_label to it on every node",
                ));
            }
        };

        if !(is_requested || is_migration) && intent.origin == KeyOrigin::Generated {
            // A changed label in the configuration may be a mistake, and no operator has requested
            // a new key.
            return Err(HsmError::KeyMissing {
                label: intent.label,
                hint: ", which key_label names; the cluster keeps its current key".to_owned(),
            });
        }

        for key in seal_config.keys().iter().chain([&intent]) {
            provision::require_rotatable_key(key)?;
        }
        Ok(Some(intent))
    }

    /// Plans a new key, labeled `LABEL-N`, for the first version `N` from `version` whose label is
    /// free. After a restore, the HSM may have keys of rotations that the data does not record.
    /// Skipping their versions keeps the label and the version in step, by which every release
    /// recognizes a successor.
    async fn plan_successor(
        &self,
        seal_config: &SealConfig,
        version: u32,
    ) -> Result<SealKey, HsmError> {
        for version in (version..=u32::MAX).take(MAX_SUCCESSOR_LABELS) {
            let spec = SealKeySpec::successor(&self.config, version);
            if seal_config
                .keys()
                .iter()
                .any(|key| key.label == spec.label())
            {
                continue;
            }
            match self.plan(spec).await {
                Err(HsmError::KeyDuplicate { .. }) => {}
                outcome => return outcome,
            }
        }
        Err(misconfigured(format!(
            "the HSM has keys with the {MAX_SUCCESSOR_LABELS} labels from `{}-{version}`; set \
             key_label to a new label",
            self.config.key_label
        )))
    }

    pub(crate) async fn inspect_key(
        &self,
        config: SealConfig,
        version: u32,
    ) -> Result<KeyInspection, HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.inspect_key(config, version).await,
            ModuleHost::Helper(helper) => helper.inspect_key(&config, version).await,
        }
    }

    pub(crate) async fn duplicate_labels(
        &self,
        config: SealConfig,
        version: u32,
    ) -> Result<LabelSearch, HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.duplicate_labels(config, version).await,
            ModuleHost::Helper(helper) => helper.duplicate_labels(&config, version).await,
        }
    }

    pub(crate) async fn check_restart(&self, config: SealConfig) -> Result<(), HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.check_restart(config).await,
            ModuleHost::Helper(helper) => helper.check_restart(&config).await,
        }
    }

    /// Returns the versions of the keys that were found.
    pub(crate) fn found_versions(&self) -> Vec<u32> {
        if let Some(unpinned_view) = &self.unpinned_view {
            return unpinned_view.found_versions();
        }
        let keys = match &self.host {
            ModuleHost::InProcess(local) => local.keys(),
            ModuleHost::Helper(helper) => helper.keys(),
        };
        keys.iter().flatten().map(|key| key.version).collect()
    }

    pub(crate) async fn capabilities(&self, version: u32) -> Result<KeyCapabilities, HsmError> {
        // The connection's key of that version may be another one.
        if self.unpinned_view.is_some() {
            return Err(HsmError::KeyUnknown { version });
        }
        self.host.clone().capabilities(version).await
    }

    /// Like [`Pkcs11Module::max_input_bytes`], but never uses an earlier measurement. That may be
    /// of another device, because a module can fail over without a reconnect.
    pub(crate) async fn remeasure_max_input(&self, part: &SealKey) -> Result<usize, HsmError> {
        if self.unpinned_view.is_some() {
            return Ok(MAX_WHOLE_VALUE_BYTES);
        }
        Ok(self.capabilities(part.version).await?.max_input_bytes)
    }

    pub(crate) fn session_count(&self) -> usize {
        self.config.worker_count()
    }

    /// Returns the largest input of `part` on this connection. It is measured again after a
    /// reconnect or a failed encryption. An unpinned key is not measured.
    pub(crate) async fn max_input_bytes(&self, part: &SealKey) -> Result<usize, HsmError> {
        if self.unpinned_view.is_some() {
            return Ok(MAX_WHOLE_VALUE_BYTES);
        }
        let outcome = {
            let mut measurement = lock(&self.measurement);
            measurement.take_if(|last| {
                last.fingerprint != part.fingerprint
                    || last.health.has_changed().unwrap_or(true)
                    || last.outcome.peek().is_some_and(Result::is_err)
            });
            let measurement = measurement.get_or_insert_with(|| KeyMeasurement {
                fingerprint: part.fingerprint.clone(),
                health: self.subscribe(),
                outcome: self
                    .host
                    .clone()
                    .capabilities(part.version)
                    .boxed()
                    .shared(),
            });
            measurement.outcome.clone()
        };
        // A slow measurement must not delay a write for longer than one call could.
        let outcome = tokio::time::timeout(self.config.call_deadline, outcome).await;
        Ok(outcome.map_err(|_| HsmError::Timeout)??.max_input_bytes)
    }

    pub(crate) async fn weaknesses(&self, version: u32) -> Result<Vec<String>, HsmError> {
        if self.unpinned_view.is_some() {
            return Err(HsmError::KeyUnknown { version });
        }
        match &self.host {
            ModuleHost::InProcess(local) => local.weaknesses(version).await,
            ModuleHost::Helper(helper) => helper.weaknesses(version).await,
        }
    }

    pub(crate) async fn establish(
        &self,
        request: EstablishRequest,
    ) -> Result<EstablishedPart, HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.establish(request).await,
            ModuleHost::Helper(helper) => helper.establish(request).await,
        }
    }

    pub(crate) async fn remove_unused_keys(
        &self,
        attempt: u64,
        kept: Option<SealKey>,
    ) -> Result<Vec<String>, HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.remove_unused_keys(attempt, kept).await,
            ModuleHost::Helper(helper) => helper.remove_unused_keys(attempt, kept).await,
        }
    }

    pub(crate) async fn keep_generated_keys(&self, attempt: u64) -> Result<(), HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.keep_generated_keys(attempt).await,
            ModuleHost::Helper(helper) => helper.keep_generated_keys(attempt).await,
        }
    }

    /// Finds, proves and pins the keys of `config`.
    pub(crate) async fn open(
        &self,
        config: &SealConfig,
        search: KeySearch,
    ) -> Result<(), HsmError> {
        if let Some(unpinned_view) = &self.unpinned_view {
            return unpinned_view.open(self, config).await;
        }
        match &self.host {
            ModuleHost::InProcess(local) => local.open(config, search).await,
            ModuleHost::Helper(helper) => helper.open(config, search).await,
        }
    }

    /// Runs `work` with one of the cluster's keys.
    pub(crate) async fn with_key<T, F>(&self, key_use: SealKeyUse, work: F) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
    {
        if let Some(unpinned_view) = &self.unpinned_view {
            let config = unpinned_view
                .seal_config()
                .ok_or_else(|| key_use.unknown_key_error())?;
            return self.with_unpinned_key(config, key_use, work).await;
        }
        let outcome = match &self.host {
            ModuleHost::InProcess(local) => local.with_key(key_use, work).await,
            ModuleHost::Helper(helper) => helper.with_key(key_use, work).await,
        };
        // A module may fail over to a device with a smaller limit without a reconnect.
        if !key_use.is_decrypt()
            && let Err(HsmError::Unavailable { .. } | HsmError::Misconfigured { .. }) = outcome
        {
            *lock(&self.measurement) = None;
        }
        outcome
    }

    /// Runs `work` with one of the keys of `config`, regardless of which keys are pinned.
    pub(crate) async fn with_unpinned_key<T, F>(
        &self,
        config: SealConfig,
        key_use: SealKeyUse,
        work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
    {
        match &self.host {
            ModuleHost::InProcess(local) => local.with_unpinned_key(config, key_use, work).await,
            ModuleHost::Helper(helper) => helper.with_unpinned_key(&config, key_use, work).await,
        }
    }

    pub(crate) async fn shutdown(&self) {
        if self.unpinned_view.is_some() {
            return;
        }
        match &self.host {
            ModuleHost::InProcess(local) => local.shutdown().await,
            ModuleHost::Helper(helper) => helper.shutdown().await,
        }
    }
}

/// The keys of one handle that uses a module without pinning them. Empty until it is opened.
#[derive(Default)]
pub(crate) struct UnpinnedKeyView(Mutex<Option<UnpinnedKeys>>);

struct UnpinnedKeys {
    config: SealConfig,
    /// The versions in `config` whose keys were found in the HSM.
    found_versions: Vec<u32>,
}

impl UnpinnedKeyView {
    /// Searches for the keys of `config` by the rules of
    /// [`resolve_keys`](super::keys::find::resolve_keys): only the active key must exist.
    pub(crate) async fn open(
        &self,
        module: &Pkcs11Module,
        config: &SealConfig,
    ) -> Result<(), HsmError> {
        let mut versions = Vec::new();
        for key in config.keys() {
            let key_use = SealKeyUse::Decrypt(key.version);
            match module
                .with_unpinned_key(config.clone(), key_use, |_| Ok(()))
                .await
            {
                Ok(()) => versions.push(key.version),
                Err(
                    HsmError::KeyMissing { .. }
                    | HsmError::KeyDuplicate { .. }
                    | HsmError::KeyForeign { .. }
                    | HsmError::Misconfigured { .. },
                ) if key.state != SealKeyState::Active => {}
                Err(error) => return Err(error),
            }
        }
        *lock(&self.0) = Some(UnpinnedKeys {
            config: config.clone(),
            found_versions: versions,
        });
        Ok(())
    }

    pub(crate) fn seal_config(&self) -> Option<SealConfig> {
        lock(&self.0).as_ref().map(|keys| keys.config.clone())
    }

    pub(crate) fn found_versions(&self) -> Vec<u32> {
        let opened = lock(&self.0);
        opened
            .iter()
            .flat_map(|keys| &keys.found_versions)
            .copied()
            .collect()
    }
}
