//! Access to the seal keys, as a rule in an HSM over PKCS#11: one supervisor owns the module, callers wait with a deadline.
//!
//! ```text
//! callers ──► bounded queue ──► worker threads, one session each ──► PKCS#11 module
//!                 ▲ refused at once unless health is Ok      ▲ gate: no call inside while C_Finalize runs
//!             health ◄── connector thread: connect, log in, prove the keys, reconnect with back-off
//!                    ◄── watcher thread: gives up calls that do not return
//! ```
//!
//! In: a configuration, blobs, core parameters. Out: blobs, plaintext, health.
//!
//! Invariants
//! - No PKCS#11 call has a time-out, so none runs on a thread that a caller waits for: every call here has a deadline.
//! - A refused PIN is tried once, also across restarts, and no login begins that is not on disk ([`guard`]).
//! - The cluster's keys are known by a canary, never by a label alone ([`config`](crate::config)).
//! - The HSM being away is no error of the node: calls fail at once, and work again when it is back.
//!
//! Where there is no HSM, the seal key is in the memory of unsealed nodes (`soft`), and on disk something else protects it
//! (`keeper`). Both are behind the same handle, and need none of this.
//!
//! A node may have several seals (`backend`); a seal key then has a part in each. The handle's methods are in `open` (finding keys, health),
//! `wrapping` (using them), `change` (new ones), `reload` (other seals), `cold` (a snapshot's keys) and `break_glass`.

mod backend;
mod blob;
mod break_glass;
mod change;
mod cold;
mod configured;
mod conn;
mod connector;
mod crypto;
mod error;
mod gate;
pub mod guard;
pub mod helper;
mod keeper;
mod keys;
mod local;
mod make;
pub mod managed;
mod mechanism;
mod metrics;
mod module;
mod open;
mod race;
mod reload;
mod shared;
pub mod shared_key;
mod soft;
#[cfg(test)]
mod tests;
mod token;
mod trial;
mod view;
mod worker;
mod wrapping;

use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock, atomic::AtomicBool},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

pub use cold::KeyFailure;
pub use error::{Health, HsmError};
pub use keeper::{RemoteKey, StaticKey};
pub use mechanism::{Mechanism, MechanismError, OaepHash};
pub use token::TokenFilter;

use self::{
    backend::{Backend, Place},
    break_glass::BreakGlassKey,
    conn::misconfigured,
    keeper::Keeper,
    module::Module,
    open::Opened,
    soft::SoftKeys,
};
use crate::{
    config::KeptBy,
    secret::{SecretBytes, SecretString},
};

/// More worker threads than this make no HSM faster.
const MAX_THREADS: usize = 64;

/// Where the HSM is and how to use it.
#[derive(Debug, Serialize, Deserialize)]
pub struct HsmConfig {
    /// Path of the PKCS#11 module; must contain a `/`.
    pub lib: PathBuf,
    /// A text for C_Initialize, which NSS needs.
    pub module_parameters: Option<String>,
    /// Slot number. Numbers move with some modules: prefer the label.
    pub slot: Option<u64>,
    /// Label of the token.
    pub token_label: Option<String>,
    /// What else the token must say of itself.
    pub token_filter: TokenFilter,
    /// The user PIN.
    #[serde(skip)]
    pub pin: SecretString,
    /// `CKA_LABEL` of the key.
    pub key_label: String,
    /// `CKA_ID` of the key, to tell keys of one label apart.
    pub key_id: Option<Vec<u8>>,
    /// `CKA_LABEL` of the HMAC key that CBC needs and OAEP is better with; `None`: the key's label and `-hmac`.
    pub hmac_key_label: Option<String>,
    /// `CKA_ID` of the HMAC key.
    pub hmac_key_id: Option<Vec<u8>>,
    /// How to encrypt; `None`: by what the key and the token can do.
    pub mechanism: Option<Mechanism>,
    /// Hash of OAEP.
    pub rsa_oaep_hash: OaepHash,
    /// Whether RSA encrypts here, by the public key; `None`: if the HSM does not.
    pub rsa_encrypt_local: Option<bool>,
    /// Whether initialization may make the key.
    pub generate_key: bool,
    /// Use read/write sessions throughout; for modules that demand it.
    pub force_rw_session: bool,
    /// Worker threads, that is, calls at a time. A thread makes about 1 / (3 round trips) calls per second.
    pub max_parallel: usize,
    /// How long a caller waits.
    pub call_deadline: Duration,
    /// The file that remembers logins and refused PINs; its directory must exist and be writable.
    pub pin_guard: PathBuf,
    /// Log in whatever the token says about wrong PINs.
    pub ignore_pin_flags: bool,
    /// For [managed keys](managed); `None`: the PIN is the operator's.
    pub client_pin: Option<managed::ClientPin>,
    /// Whether its random numbers go into [`crate::entropy`]; it does not count as connected before they have.
    pub gives_entropy: bool,
    /// The process that loads the module; `None`: this one.
    #[serde(skip)]
    pub helper: Option<helper::Helper>,
}

impl HsmConfig {
    fn threads(&self) -> usize {
        self.max_parallel.clamp(1, MAX_THREADS)
    }

    fn hmac_label(&self) -> String {
        let default = || format!("{}-hmac", self.key_label);
        self.hmac_key_label.clone().unwrap_or_else(default)
    }

    fn check(&self) -> Result<(), HsmError> {
        if self.pin.expose().is_empty() {
            // Some tokens count an empty PIN as a try.
            return Err(misconfigured("the PIN is empty"));
        }
        if self.key_label.is_empty() {
            return Err(misconfigured("key_label is empty"));
        }
        if self.slot.is_none() && self.token_label.is_none() && self.token_filter.serial.is_none() {
            return Err(misconfigured("none of slot, token_label and serial is set"));
        }
        if self.call_deadline.is_zero() {
            return Err(misconfigured("the deadline of calls is zero"));
        }
        Ok(())
    }
}

/// What protects the seal key: the kinds of seal there are.
pub enum Seal {
    /// The key is in an HSM and stays there.
    Hsm(Box<HsmConfig>),
    /// A key of the configuration; of several, the first one from now on.
    Static(Vec<Arc<StaticKey>>),
    /// Shamir's seal: operators have the key, in shares, and unseal every node ([`Hsm::unlock`]).
    Shares,
    /// A key on another server.
    Remote(Arc<dyn RemoteKey>),
}

/// One seal of a node's configuration.
pub struct NamedSeal {
    /// What the cluster knows it by, for good; `None`: by its kind (`pkcs11`, `static`, `shamir`, `transit`).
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

/// A handle to the seal keys; all clones share them. An HSM's supervisor ends when the last one is dropped.
#[derive(Clone)]
pub struct Hsm(Arc<Keys>);

/// Where seal keys are.
struct Keys {
    /// By priority. Replaced only during a `turn`.
    backends: RwLock<Arc<[Backend]>>,
    soft: SoftKeys,
    opened: RwLock<Option<Arc<Opened>>>,
    /// Held by who has an HSM pin keys.
    turn: Mutex<()>,
    /// Whether the node is to be unsealed by the break-glass key, and that key once it was given.
    breaks_glass: bool,
    break_glass: RwLock<Option<Arc<BreakGlassKey>>>,
    /// Tells when operators have given a key, it was forgotten, or the seals were replaced.
    given: watch::Sender<()>,
    /// See [`Hsm::allow_move`].
    may_move: AtomicBool,
    /// Seals whose HSM has shown a snapshot's key only in a new context.
    stale: std::sync::Mutex<Vec<String>>,
    /// See [`Hsm::take_snapshot_key`].
    snapshot_key: std::sync::Mutex<Option<(Arc<SecretBytes>, std::time::Instant)>>,
}

/// One of the cluster's keys.
#[derive(Clone, Copy)]
enum Which {
    /// The one that has wrapped a value.
    Version(u32),
    /// The one that is to wrap a value.
    Next(u32),
}

impl Which {
    fn not_there(self) -> HsmError {
        match self {
            Self::Version(version) | Self::Next(version) => HsmError::KeyUnknown { version },
        }
    }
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
        Self::of(
            vec![Backend::new(
                None,
                false,
                Place::Kept(Keeper::Static(keys).into()),
            )],
            false,
        )
    }

    /// All seals of a node, by priority. No two HSMs may share a library in this process: each would end the other's context.
    /// `breaks_glass`: the node waits for the cluster's break-glass key, if it has one, instead of unsealing itself.
    ///
    /// # Errors
    /// As [`Hsm::start`].
    pub fn with_seals(seals: Vec<NamedSeal>, breaks_glass: bool) -> Result<Self, HsmError> {
        let backends: Result<_, _> = seals.into_iter().map(Backend::start).collect();
        Ok(Self::of(backends?, breaks_glass))
    }

    fn of(mut backends: Vec<Backend>, breaks_glass: bool) -> Self {
        // A cluster that comes from unseal keys has no stanza to disable.
        if !backends
            .iter()
            .any(|backend| backend.place.kept_by() == Some(KeptBy::Shares))
        {
            backends.push(Backend::new(
                None,
                true,
                Place::Kept(Keeper::Shares(RwLock::default()).into()),
            ));
        }
        Self(Arc::new(Keys {
            backends: RwLock::new(backends.into()),
            soft: SoftKeys::default(),
            opened: RwLock::default(),
            turn: Mutex::default(),
            breaks_glass,
            break_glass: RwLock::default(),
            given: watch::Sender::default(),
            may_move: AtomicBool::new(false),
            stale: std::sync::Mutex::default(),
            snapshot_key: std::sync::Mutex::default(),
        }))
    }

    /// Follows the connection to the first HSM, if there is one.
    #[must_use]
    pub fn subscribe(&self) -> Option<watch::Receiver<Health>> {
        self.modules().first().map(Module::subscribe)
    }

    /// Resolves when every HSM has been connected.
    pub async fn connected(&self) {
        for module in self.modules() {
            // Fails only when the sender is gone, and this handle keeps it.
            let _ = module
                .subscribe()
                .wait_for(|health| *health == Health::Ok)
                .await;
        }
    }

    /// Closes sessions, ends the context and wipes the PIN. A call that hangs is left behind rather than waited for.
    pub async fn shutdown(&self) {
        self.forget_shared_key();
        self.0.soft.close();
        for module in self.modules() {
            module.shutdown().await;
        }
    }

    fn backends(&self) -> Arc<[Backend]> {
        Arc::clone(
            &self
                .0
                .backends
                .read()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    fn enabled(&self) -> Vec<Backend> {
        self.backends()
            .iter()
            .filter(|backend| !backend.disabled)
            .cloned()
            .collect()
    }

    fn modules(&self) -> Vec<Module> {
        self.backends()
            .iter()
            .filter_map(Backend::module)
            .cloned()
            .collect()
    }
}
