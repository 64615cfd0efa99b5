//! One seal of the configuration, and its parts of the cluster's seal keys.
//!
//! Invariants
//! - A seal has to do only with parts that are on record under its name and kind.
//! - An HSM is asked to use a part only after that very record was pinned there: it may have been away when others opened new ones.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
    time::Instant,
};

use crate::{
    blob::{self, Which},
    config::{KeptBy, KeyState, SealConfig, SealKey, kind_name},
    error::{Health, HsmError},
    pkcs11::{config::HsmConfig, module::Module},
    software::{
        keeper::{Keeper, RemoteKey, StaticKey},
        soft::{self, SoftKeys},
    },
};

/// What protects the seal key: the kinds of seal there are.
pub enum Seal {
    /// The key is in an HSM and stays there.
    Hsm(Box<HsmConfig>),
    /// A key of the configuration; of several, the first one from now on.
    Static(Vec<Arc<StaticKey>>),
    /// Shamir's seal: operators have the key, in shares, and unseal every node ([`Hsm::unlock`](crate::hsm::Hsm::unlock)).
    Shares,
    /// A key on another server.
    Remote(Arc<dyn RemoteKey>),
}

/// One seal of a node's configuration.
pub struct NamedSeal {
    /// What the cluster knows it by, for good; `None`: by its type, such as `pkcs11`.
    pub name: Option<String>,
    /// See [`Seal`].
    pub seal: Seal,
    /// The cluster is to leave it: it opens what it has sealed, and has no part in new seal keys.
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

/// See the module's description. Clones share the seal.
#[derive(Clone)]
pub(super) struct Backend {
    pub(super) name: String,
    /// It opens what it has sealed, and has no part in new seal keys.
    pub(super) disabled: bool,
    pub(super) place: Place,
    /// Fingerprints of the records that the HSM is known to work by.
    pinned: Arc<Mutex<Vec<Option<String>>>>,
    /// Locked while the next one runs.
    shared_proof: Arc<tokio::sync::Mutex<Option<SharedProof>>>,
}

/// See [`Backend::prove_shared`].
struct SharedProof {
    fingerprint: Option<String>,
    began: Instant,
    outcome: Result<(), HsmError>,
}

/// Where a seal's key is.
#[derive(Clone)]
pub(super) enum Place {
    Module(Module),
    Kept(Arc<Keeper>),
}

/// How keys are looked for in an HSM.
#[derive(Clone, Copy)]
pub(super) struct Search {
    /// Also if they are open, because one may be there now that was not.
    pub(super) again: bool,
    /// Even the active one may be missing.
    pub(super) lenient: bool,
}

impl Backend {
    pub(super) fn start(seal: NamedSeal) -> Result<Self, HsmError> {
        let place = match seal.seal {
            Seal::Hsm(config) => Place::Module(Module::start(*config)?),
            Seal::Static(keys) => Place::Kept(Keeper::Static(keys).into()),
            Seal::Shares => Place::Kept(Keeper::Shares(RwLock::default()).into()),
            Seal::Remote(key) => Place::Kept(Keeper::Remote(key).into()),
        };
        Ok(Self::new(seal.name, seal.disabled, place))
    }

    pub(super) fn new(name: Option<String>, disabled: bool, place: Place) -> Self {
        Self {
            name: name.unwrap_or_else(|| kind_name(place.kept_by()).to_owned()),
            disabled,
            place,
            pinned: Arc::default(),
            shared_proof: Arc::default(),
        }
    }

    /// As [`SealKey::seals`] names it.
    pub(super) fn id(&self) -> String {
        format!("{}/{}", kind_name(self.place.kept_by()), self.name)
    }

    pub(super) fn module(&self) -> Option<&Module> {
        match &self.place {
            Place::Module(module) => Some(module),
            Place::Kept(_) => None,
        }
    }

    pub(super) fn keeper(&self) -> Option<&Keeper> {
        match &self.place {
            Place::Module(_) => None,
            Place::Kept(keeper) => Some(keeper),
        }
    }

    /// Whether `part` is on record as this seal's.
    pub(super) fn owns(&self, part: &SealKey) -> bool {
        self.name == part.seal_name() && self.place.kept_by() == part.kept_by()
    }

    /// Whether, beyond that, the configuration has what `part` is kept by.
    pub(super) fn may_open(&self, part: &SealKey) -> bool {
        let kept = self.keeper().zip(part.kept.as_ref());
        self.owns(part) && kept.is_none_or(|(keeper, kept)| keeper.may_open(kept))
    }

    /// How the HSM is; other seals are asked only when they are needed.
    pub(super) fn health(&self) -> Health {
        let module = self.module();
        module.map_or(Health::Ok, |module| module.subscribe().borrow().clone())
    }

    pub(super) fn has_pinned(&self, part: &SealKey) -> bool {
        self.pinned().contains(&part.fingerprint)
    }

    fn pinned(&self) -> MutexGuard<'_, Vec<Option<String>>> {
        self.pinned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens this seal's parts of `config`; those in no HSM go to `soft`. May be dropped. `true`: the active key's is among them.
    pub(super) async fn open(
        &self,
        config: &SealConfig,
        soft: &SoftKeys,
        search: Search,
    ) -> Result<bool, HsmError> {
        let own = config.only(|part| self.may_open(part));
        match &self.place {
            Place::Module(_) if own.keys().is_empty() => {}
            Place::Module(module) => {
                let pinned = self.pin(module, &own, search).await;
                // Another seal opens the active key, and this HSM must find the next one although its own part is destroyed.
                if pinned.as_ref().is_err_and(HsmError::is_key_absent)
                    && own.prepared().is_some()
                    && config.active_parts().count() > 1
                {
                    let lenient = Search {
                        lenient: true,
                        ..search
                    };
                    self.pin(module, &own, lenient).await?;
                }
                pinned?;
            }
            Place::Kept(keeper) => soft.open(keeper, &own).await?,
        }
        Ok(own.active().is_some())
    }

    async fn pin(&self, module: &Module, own: &SealConfig, search: Search) -> Result<(), HsmError> {
        let optional = own.active().filter(|_| search.lenient).map(|key| SealKey {
            state: KeyState::DecryptOnly,
            ..key.clone()
        });
        let own = own.with(optional.as_slice());
        let after: Vec<_> = own
            .keys()
            .iter()
            .map(|key| key.fingerprint.clone())
            .collect();
        let before = self.pinned().clone();
        // Until the answer is here, the HSM may work by either.
        self.pinned().retain(|one| after.contains(one));
        let outcome = module.open(&own, search.again).await;
        match &outcome {
            Ok(()) => *self.pinned() = after,
            Err(HsmError::Timeout) => {}
            Err(_) => *self.pinned() = before,
        }
        outcome
    }

    /// The HSM, if it can be asked to use `part`.
    pub(super) fn module_for(&self, part: &SealKey) -> Result<&Module, HsmError> {
        let unknown = HsmError::KeyUnknown {
            version: part.version,
        };
        let module = self.module().filter(|_| self.has_pinned(part));
        module.ok_or_else(|| self.health().refusal().unwrap_or(unknown))
    }

    /// Has the seal itself open `part`, as at a start: a key in memory does not count.
    pub(super) async fn prove(&self, part: &SealKey) -> Result<(), HsmError> {
        if let Some(keeper) = self.keeper() {
            return soft::given(keeper, part).await.map(drop);
        }
        let (module, record) = (self.module_for(part)?, part.clone());
        let opens = module.with(Which::Version(part.version), move |key| {
            blob::opens_canary(key, &record)
        });
        match opens.await {
            Ok(true) => Ok(()),
            Ok(false) | Err(HsmError::Rejected) => Err(HsmError::KeyForeign {
                label: part.label.clone(),
            }),
            Err(error) => Err(error),
        }
    }

    /// The outcome of a proof of `part` that begins after this call. One runs at a time, and all callers that wait share the next.
    pub(super) async fn prove_shared(&self, part: &SealKey) -> Result<(), HsmError> {
        let arrived = Instant::now();
        let mut last = self.shared_proof.lock().await;
        if let Some(proof) = &*last
            && proof.began > arrived
            && proof.fingerprint == part.fingerprint
        {
            return proof.outcome.clone();
        }
        let began = Instant::now();
        let outcome = self.prove(part).await;
        *last = Some(SharedProof {
            fingerprint: part.fingerprint.clone(),
            began,
            outcome: outcome.clone(),
        });
        outcome
    }
}

impl Place {
    pub(super) fn kept_by(&self) -> Option<KeptBy> {
        match self {
            Self::Module(_) => None,
            Self::Kept(keeper) => Some(keeper.kind()),
        }
    }
}
