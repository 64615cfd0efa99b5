//! The configuration of a PKCS#11 connection: module, token, PIN, keys and helper process.

use std::{path::PathBuf, time::Duration};

use cryptoki::slot::{Slot, TokenInfo};
use serde::{Deserialize, Serialize};

use crate::{
    error::{HsmError, misconfigured},
    mechanism::{Mechanism, OaepHash},
    secret::SecretString,
};

/// How to start a helper process: a program of the same version as this one that calls
/// [`serve`](super::helper::serve).
#[derive(Clone, Debug)]
pub struct HsmHelperConfig {
    /// Path of the program.
    pub program: PathBuf,
    /// Command-line arguments of the program.
    pub arguments: Vec<String>,
    /// Limit on the helper's anonymous resident memory, in bytes. A helper that exceeds it is
    /// restarted.
    pub max_memory: u64,
}

/// Restrictions on a PIN that an API client supplied for a managed key, in addition to the rules of
/// the PIN guard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientPin {
    /// Whether no token has accepted the PIN yet.
    pub(crate) is_new: bool,
    /// The tokens of this node's seals.
    pub(super) seals: Vec<ProtectedSealToken>,
    /// See [`Library::data_dir`](super::managed::Library::data_dir).
    pub(super) data_dir: PathBuf,
}

/// The token selector and PIN guard of one seal, whose token must be protected from clients' wrong
/// PINs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ProtectedSealToken {
    pub(super) slot: Option<u64>,
    pub(super) label: Option<String>,
    pub(super) serial: Option<String>,
    /// Whether the client's PIN equals the seal's PIN.
    pub(super) has_pin: bool,
    /// Path of the seal's PIN guard.
    pub(crate) guard: PathBuf,
    /// The seal's [`HsmConfig::ignore_pin_flags`].
    pub(crate) ignores_flags: bool,
}

impl ClientPin {
    /// Whether the PIN is known to be wrong without trying it, because the token belongs to a seal
    /// with a different PIN.
    pub(crate) fn is_known_wrong_for(&self, slot: Slot, info: &TokenInfo) -> bool {
        self.seals
            .iter()
            .any(|seal| !seal.has_pin && seal.matches(slot, info))
    }

    /// Returns the seal that uses this token and this PIN. Returns `None` if no seal uses the
    /// token, or if one uses it with a different PIN.
    pub(crate) fn seal_for_token(
        &self,
        slot: Slot,
        info: &TokenInfo,
    ) -> Option<&ProtectedSealToken> {
        if self.is_known_wrong_for(slot, info) {
            return None;
        }
        self.seals.iter().find(|seal| seal.matches(slot, info))
    }
}

impl ProtectedSealToken {
    /// Whether this seal selects the token. The module path is not compared, because a proxy module
    /// can expose the same token.
    fn matches(&self, slot: Slot, info: &TokenInfo) -> bool {
        match (&self.serial, &self.label) {
            (Some(serial), _) => serial == trim_padding(info.serial_number()),
            (None, Some(label)) => label == trim_padding(info.label()),
            (None, None) => self.slot.is_none_or(|id| id == slot.id()),
        }
    }
}

/// The upper limit of [`HsmConfig::max_parallel`].
pub(super) const MAX_THREADS: usize = 64;

/// Where the HSM is and how to use it.
#[derive(Debug, Serialize, Deserialize)]
pub struct HsmConfig {
    /// Path of the PKCS#11 module; must contain a `/`.
    pub lib: PathBuf,
    /// A parameter string for C_Initialize, which NSS needs.
    pub module_parameters: Option<String>,
    /// Slot number. Some modules renumber their slots, so prefer the label.
    pub slot: Option<u64>,
    /// Label of the token.
    pub token_label: Option<String>,
    /// Further properties that the token must report.
    pub token_filter: TokenFilter,
    /// The user PIN.
    #[serde(skip)]
    pub pin: SecretString,
    /// `CKA_LABEL` of the key.
    pub key_label: String,
    /// `CKA_ID` of the key, to distinguish keys with the same label.
    pub key_id: Option<Vec<u8>>,
    /// `CKA_LABEL` of the HMAC key, which is required for CBC and recommended for OAEP. Defaults to
    /// the key's label followed by `-hmac`.
    pub hmac_key_label: Option<String>,
    /// `CKA_ID` of the HMAC key.
    pub hmac_key_id: Option<Vec<u8>>,
    /// The encryption mechanism. `None` selects one that the key and the token support.
    pub mechanism: Option<Mechanism>,
    /// The OAEP hash.
    pub rsa_oaep_hash: OaepHash,
    /// Whether RSA encryption runs in software, with the public key. With `None`, it does only if
    /// the HSM cannot encrypt.
    pub rsa_encrypt_local: Option<bool>,
    /// Whether Strongroom may generate the key.
    pub generate_key: bool,
    /// Use only read/write sessions, for modules that require them.
    pub force_rw_session: bool,
    /// Number of worker threads, and thus of concurrent calls. A call takes about three round trips
    /// to the HSM, which limits the rate of each thread.
    pub max_parallel: usize,
    /// How long a caller waits for one call.
    pub call_deadline: Duration,
    /// The file that records logins and rejected PINs. Its directory must exist and be writable.
    pub pin_guard: PathBuf,
    /// Log in even if the token's flags report wrong PINs.
    pub ignore_pin_flags: bool,
    /// Set for [managed keys](super::managed). `None` means that the operator configured the PIN.
    pub client_pin: Option<ClientPin>,
    /// Whether the HSM supplies seeds to [`crate::entropy`]. If so, a connection is not healthy
    /// until it has supplied one.
    pub gives_entropy: bool,
    /// The helper process that loads the module. `None` loads it in this process.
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
            // Some tokens count an empty PIN as a failed attempt.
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

/// Properties that a token must report in addition to its label. A `None` field matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenFilter {
    /// The token's serial number.
    pub serial: Option<String>,
    /// The token's manufacturer.
    pub manufacturer: Option<String>,
    /// The token's model.
    pub model: Option<String>,
}

/// Removes the padding of a PKCS#11 text field. cryptoki trims spaces but not NULs.
pub(crate) fn trim_padding(text: &str) -> &str {
    text.trim_end_matches(['\0', ' '])
}
