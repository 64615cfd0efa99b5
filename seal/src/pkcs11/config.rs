//! What a PKCS#11 connection is configured with: module, token, PIN, keys and helper process.

use std::{path::PathBuf, time::Duration};

use cryptoki::slot::{Slot, TokenInfo};
use serde::{Deserialize, Serialize};

use crate::{
    error::{HsmError, misconfigured},
    mechanism::{Mechanism, OaepHash},
    secret::SecretString,
};

/// How to start a helper: a program that calls [`serve`](super::helper::serve), of the same version as this one.
#[derive(Clone, Debug)]
pub struct HsmHelperConfig {
    /// Its path.
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<String>,
    /// Bytes of its own in memory beyond which it is replaced.
    pub max_memory: u64,
}

/// What holds for a PIN that a client has given, beside the rules of the PIN guard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientPin {
    /// No token has accepted it yet.
    pub(crate) is_new: bool,
    pub(super) seals: Vec<SealToken>,
    /// See [`Library::data_dir`](super::managed::Library::data_dir).
    pub(super) data_dir: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SealToken {
    pub(super) slot: Option<u64>,
    pub(super) label: Option<String>,
    pub(super) serial: Option<String>,
    /// Whether the client's PIN is the seal's.
    pub(super) has_pin: bool,
    pub(crate) guard: PathBuf,
    pub(crate) ignores_flags: bool,
}

impl ClientPin {
    /// Whether it is known to be wrong without asking the token.
    pub(crate) fn is_wrong_for(&self, slot: Slot, info: &TokenInfo) -> bool {
        self.seals
            .iter()
            .any(|seal| !seal.has_pin && seal.matches(slot, info))
    }

    /// The seal that has this token and this PIN, if the token is going to be asked.
    pub(crate) fn seal_for_token(&self, slot: Slot, info: &TokenInfo) -> Option<&SealToken> {
        let matching = self.seals.iter().find(|seal| seal.matches(slot, info));
        matching.filter(|_| !self.is_wrong_for(slot, info))
    }
}

impl SealToken {
    /// The module is not compared: a proxy shows the same token.
    fn matches(&self, slot: Slot, info: &TokenInfo) -> bool {
        match (&self.serial, &self.label) {
            (Some(serial), _) => serial == trim_padding(info.serial_number()),
            (None, Some(label)) => label == trim_padding(info.label()),
            (None, None) => self.slot.is_none_or(|id| id == slot.id()),
        }
    }
}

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
    /// For [managed keys](super::managed); `None`: the PIN is the operator's.
    pub client_pin: Option<ClientPin>,
    /// Whether its random numbers go into [`crate::entropy`]; it does not count as connected before they have.
    pub gives_entropy: bool,
    /// The process that loads the module; `None`: this one.
    #[serde(skip)]
    pub helper: Option<HsmHelperConfig>,
}

impl HsmConfig {
    pub(crate) fn worker_count(&self) -> usize {
        self.max_parallel.clamp(1, MAX_THREADS)
    }

    pub(crate) fn hmac_label(&self) -> String {
        let default = || format!("{}-hmac", self.key_label);
        self.hmac_key_label.clone().unwrap_or_else(default)
    }

    pub(crate) fn validate(&self) -> Result<(), HsmError> {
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
            return Err(misconfigured("call_deadline must be greater than zero"));
        }
        Ok(())
    }
}

/// What a token must say of itself beside its label; `None`: anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenFilter {
    /// Its serial number.
    pub serial: Option<String>,
    /// Who has made it.
    pub manufacturer: Option<String>,
    /// Its model.
    pub model: Option<String>,
}

/// The wrapper trims spaces but not NULs.
pub(crate) fn trim_padding(text: &str) -> &str {
    text.trim_end_matches(['\0', ' '])
}
