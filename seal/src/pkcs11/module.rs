//! One supervised PKCS#11 module, in this process ([`Local`]) or in one of its own ([`Isolated`]): callers see no difference.

use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::{
    config::HsmConfig,
    helper::client::Isolated,
    keys::{
        attributes::KeyAttributes,
        make::{self, Wanted},
    },
    lanes::Lanes,
    supervisor::local::Local,
};
use crate::{
    blob::{Cipher, Which},
    config::{KeyOrigin, KeyState, SealConfig, SealKey},
    entropy,
    error::{Fault, Health, HsmError, misconfigured},
    secret::SecretString,
    sync::lock,
};

/// See [`crate::hsm::Hsm`], which says what each method does.
#[derive(Clone)]
pub(crate) struct Module {
    /// Without the PIN.
    config: Arc<HsmConfig>,
    host: Host,
    lanes: Arc<Lanes>,
    /// `Some`: it shares the connection of another handle, and pins nothing there.
    view: Option<Arc<View>>,
}

/// Where the library is loaded.
#[derive(Clone)]
enum Host {
    Local(Local),
    Helper(Arc<Isolated>),
}

impl Module {
    pub(crate) fn start(mut config: HsmConfig) -> Result<Self, HsmError> {
        config.check()?;
        let pin: SecretString = std::mem::take(&mut config.pin);
        let config = Arc::new(config);
        let host = match config.helper.clone() {
            None => Host::Local(Local::start(
                Arc::clone(&config),
                pin,
                None,
                Arc::new(entropy::add),
            )?),
            Some(helper) => {
                Host::Helper(Arc::new(Isolated::start(Arc::clone(&config), pin, helper)?))
            }
        };
        Ok(Self {
            lanes: Arc::new(Lanes::of(&config)),
            config,
            host,
            view: None,
        })
    }

    /// A handle to the same connection that has opened no key.
    pub(crate) fn view(&self) -> Self {
        Self {
            view: Some(Arc::default()),
            ..self.clone()
        }
    }

    /// Has the next [`Module::open`] restart the context.
    pub(crate) async fn mark_stale(&self) -> Result<(), HsmError> {
        match &self.host {
            Host::Local(local) => {
                local.mark_stale();
                Ok(())
            }
            Host::Helper(helper) => helper.mark_stale().await,
        }
    }

    pub(crate) fn config(&self) -> &HsmConfig {
        &self.config
    }

    pub(crate) fn lanes(&self) -> &Lanes {
        &self.lanes
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Health> {
        match &self.host {
            Host::Local(local) => local.subscribe(),
            Host::Helper(helper) => helper.subscribe(),
        }
    }

    /// Whether a key has failed its proof, and the HSM has not been connected since.
    pub(crate) fn has_failed_proof(&self) -> bool {
        match &self.host {
            Host::Local(local) => local.shared().has_failed_proof(),
            Host::Helper(helper) => helper.has_failed_proof(),
        }
    }

    pub(crate) async fn plan_key(&self) -> Result<SealKey, HsmError> {
        self.plan(Wanted::configured(&self.config, make::FIRST))
            .await
    }

    async fn plan(&self, wanted: Wanted) -> Result<SealKey, HsmError> {
        match &self.host {
            Host::Local(local) => local.plan(wanted).await,
            Host::Helper(helper) => helper.plan(wanted).await,
        }
    }

    /// See [`crate::hsm::Hsm::plan_next`]. `returns`: the configured key is wanted even if the cluster has had its label.
    pub(crate) async fn plan_next(
        &self,
        known: &SealConfig,
        version: u32,
        asked: bool,
        moves: bool,
        returns: bool,
    ) -> Result<Option<SealKey>, HsmError> {
        let config = &self.config;
        // A cluster that comes from another seal may have been here before.
        let had_label = known.keys().iter().any(|key| key.label == config.key_label);
        let is_known = had_label && !moves && !returns;
        let wanted = match (asked, is_known) {
            (false, true) => return Ok(None),
            (_, false) => Wanted::configured(config, version),
            (true, true) if config.generate_key => Wanted::another(config, version),
            (true, true) => {
                return Err(misconfigured(
                    "this server is not allowed to generate keys in the HSM (generate_key); create one there, and set key_label to it on every node",
                ));
            }
        };
        let mut intent = self.plan(wanted).await?;
        // An earlier rotation that a restore has undone may have generated it. It stays a successor of the configured label.
        if asked && is_known && !intent.cka_id.is_empty() {
            intent.origin = KeyOrigin::Generated;
        }
        if !(asked || moves) && intent.origin == KeyOrigin::Generated {
            // Another label in the configuration may be a mistake: nobody has asked for a key to be made.
            return Err(HsmError::KeyMissing {
                label: intent.label,
                hint: ", which key_label names; the cluster keeps its current key".to_owned(),
            });
        }
        for key in known.keys().iter().chain([&intent]) {
            make::check_replaceable(key)?;
        }
        Ok(Some(intent))
    }

    pub(crate) async fn attributes(&self, version: u32) -> Result<KeyAttributes, HsmError> {
        match &self.host {
            Host::Local(local) => local.attributes(version).await,
            Host::Helper(helper) => helper.attributes(version).await,
        }
    }

    /// Versions of the keys that were found.
    pub(crate) fn versions(&self) -> Vec<u32> {
        if let Some(view) = &self.view {
            return view.versions();
        }
        let keys = match &self.host {
            Host::Local(local) => local.keys(),
            Host::Helper(helper) => helper.keys(),
        };
        keys.iter().flatten().map(|key| key.version).collect()
    }

    pub(crate) async fn establish_key(&self, intent: &SealKey) -> Result<SealKey, HsmError> {
        match &self.host {
            Host::Local(local) => local.establish_key(intent).await,
            Host::Helper(helper) => helper.establish_key(intent).await,
        }
    }

    /// `again`: also if they are open, because one may be there now that was not.
    pub(crate) async fn open(&self, config: &SealConfig, again: bool) -> Result<(), HsmError> {
        if let Some(view) = &self.view {
            return view.open(self, config).await;
        }
        match &self.host {
            Host::Local(local) => local.open(config, again).await,
            Host::Helper(helper) => helper.open(config, again).await,
        }
    }

    /// Has `work` done with one of the cluster's keys.
    pub(crate) async fn with<T, F>(&self, which: Which, work: F) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        if let Some(view) = &self.view {
            let own = view.records().ok_or_else(|| which.not_there())?;
            return self.with_unpinned(own, which, work).await;
        }
        match &self.host {
            Host::Local(local) => local.with(which, work).await,
            Host::Helper(helper) => helper.with(which, work).await,
        }
    }

    /// Has `work` done with one of the keys of `own`, whatever is pinned.
    pub(crate) async fn with_unpinned<T, F>(
        &self,
        own: SealConfig,
        which: Which,
        work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        match &self.host {
            Host::Local(local) => local.with_unpinned(own, which, work).await,
            Host::Helper(helper) => helper.with_unpinned(&own, which, work).await,
        }
    }

    pub(crate) async fn shutdown(&self) {
        if self.view.is_some() {
            return;
        }
        match &self.host {
            Host::Local(local) => local.shutdown().await,
            Host::Helper(helper) => helper.shutdown().await,
        }
    }
}

/// The records that one user of a module works by, and the versions among them that were found.
#[derive(Default)]
pub(crate) struct View(Mutex<Option<(SealConfig, Vec<u32>)>>);

impl View {
    /// Looks for the keys of `own` by the rules of [`resolve`](super::keys::find::resolve): only the active one must be there.
    pub(crate) async fn open(&self, module: &Module, own: &SealConfig) -> Result<(), HsmError> {
        let mut found = Vec::new();
        for key in own.keys() {
            let which = Which::Version(key.version);
            match module.with_unpinned(own.clone(), which, |_| Ok(())).await {
                Ok(()) => found.push(key.version),
                Err(
                    HsmError::KeyMissing { .. }
                    | HsmError::KeyDuplicate { .. }
                    | HsmError::KeyForeign { .. }
                    | HsmError::Misconfigured { .. },
                ) if key.state != KeyState::Active => {}
                Err(error) => return Err(error),
            }
        }
        *lock(&self.0) = Some((own.clone(), found));
        Ok(())
    }

    pub(crate) fn records(&self) -> Option<SealConfig> {
        lock(&self.0).as_ref().map(|(own, _)| own.clone())
    }

    pub(crate) fn versions(&self) -> Vec<u32> {
        let opened = lock(&self.0);
        opened
            .iter()
            .flat_map(|(_, found)| found)
            .copied()
            .collect()
    }
}
