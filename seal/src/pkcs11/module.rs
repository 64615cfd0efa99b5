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

use tokio::sync::watch;

use super::{
    config::HsmConfig,
    direct_limiter::DirectWrapLimiter,
    helper::client::IsolatedModule,
    keys::{
        attributes::SealKeyAttributes,
        find::KeySearch,
        provision::{self, SealKeySpec},
    },
    supervisor::local::InProcessModule,
};
use crate::{
    blob::{SealCipher, SealKeyUse},
    capabilities::KeyCapabilities,
    config::{KeyOrigin, SealConfig, SealKey, SealKeyState},
    entropy,
    error::{HsmError, HsmFault, SealHealth, misconfigured},
    secret::SecretString,
    sync::lock,
};

/// A handle to one module. [`crate::hsm::Hsm`] documents the methods.
#[derive(Clone)]
pub(crate) struct Pkcs11Module {
    /// The configuration, with the PIN removed.
    config: Arc<HsmConfig>,
    host: ModuleHost,
    direct_limiter: Arc<DirectWrapLimiter>,
    /// Set if this handle shares the connection of another handle, and pins no keys in it.
    unpinned_view: Option<Arc<UnpinnedKeyView>>,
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

    /// Whether a key has failed its proof, and the HSM has not been connected since.
    pub(crate) fn has_failed_proof(&self) -> bool {
        match &self.host {
            ModuleHost::InProcess(local) => local.shared().has_failed_proof(),
            ModuleHost::Helper(helper) => helper.has_failed_proof(),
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
        let spec = match (is_requested, is_label_in_use) {
            (false, true) => return Ok(None),
            (_, false) => SealKeySpec::from_config(config, version),
            (true, true) if config.generate_key => SealKeySpec::successor(config, version),
            (true, true) => {
                return Err(misconfigured(
                    "this server is not allowed to generate keys in the HSM (generate_key); create \
                     one there, and set key_label to it on every node",
                ));
            }
        };

        let mut intent = self.plan(spec).await?;
        // An earlier rotation that a restore has undone may have generated the key. Record it as
        // generated, not adopted, so that it counts as a successor of the key with the configured
        // label.
        if is_requested && is_label_in_use && !intent.cka_id.is_empty() {
            intent.origin = KeyOrigin::Generated;
        }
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

    pub(crate) async fn attributes(&self, version: u32) -> Result<SealKeyAttributes, HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.attributes(version).await,
            ModuleHost::Helper(helper) => helper.attributes(version).await,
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
        match &self.host {
            ModuleHost::InProcess(local) => local.capabilities(version).await,
            ModuleHost::Helper(helper) => helper.capabilities(version).await,
        }
    }

    pub(crate) async fn establish_key(&self, intent: &SealKey) -> Result<SealKey, HsmError> {
        match &self.host {
            ModuleHost::InProcess(local) => local.establish_key(intent).await,
            ModuleHost::Helper(helper) => helper.establish_key(intent).await,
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
        match &self.host {
            ModuleHost::InProcess(local) => local.with_key(key_use, work).await,
            ModuleHost::Helper(helper) => helper.with_key(key_use, work).await,
        }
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
