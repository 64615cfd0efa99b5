//! The results of a run.

use serde::Serialize;

use crate::{
    capabilities::{IvSource, KeyStrength, KeyWeakness},
    mechanism::Mechanism,
    report::KeyObjectAttributes,
};

/// Everything that a run found. It names the token and its keys; [`Report::profile`] does not.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The token's label.
    pub token_label: String,
    /// The token's serial number.
    pub token_serial: String,
    /// What the token is, and how it behaves.
    pub device: Device,
    /// The seal mechanisms that were tried.
    pub trials: Vec<MechanismTrial>,
    /// The seal key that was tested, and its HMAC key.
    pub keys: Vec<KeyReport>,
    /// The rates, by increasing number of sessions.
    pub throughput: Vec<Throughput>,
    /// One verdict for each [`Feature`]. Empty after [`watch`](super::watch()).
    pub verdicts: Vec<Verdict>,
    /// The recommended `seal` stanza, without the PIN. `None` unless the token can unseal.
    pub stanza: Option<String>,
    /// The result of [`watch`](super::watch()).
    pub watch: Option<WatchReport>,
    /// What the operator should know besides the verdicts.
    pub notes: Vec<String>,
    /// Why the run is incomplete: errors that may be temporary, or an interruption.
    pub failures: Vec<String>,
    /// Labels of this run's keys that are still on the token, or may be.
    pub unremoved_keys: Vec<String>,
    /// Labels of keys of other runs, which were killed or are still running.
    pub leftover_keys: Vec<String>,
    /// [`Report::stanza`], with placeholders for whatever identifies the installation.
    pub(super) anonymous_stanza: Option<String>,
    /// The configured labels, which messages may quote.
    pub(super) private_names: Vec<String>,
}

impl Report {
    /// Whether the run reached its end, and removed its keys.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.failures.is_empty() && self.unremoved_keys.is_empty()
    }

    /// Whether a feature is unsupported, or a watched token did not recover or changed its key.
    #[must_use]
    pub fn has_negative_result(&self) -> bool {
        let mut outages = self.watch.iter().flat_map(|watch| &watch.outages);
        let mut verdicts = self.verdicts.iter();
        verdicts.any(|verdict| verdict.supported == Some(false))
            || outages.any(|outage| outage.recovery.is_none() || outage.same_key == Some(false))
    }

    /// Returns the verdict on `feature`.
    #[must_use]
    pub fn verdict(&self, feature: Feature) -> Option<&Verdict> {
        self.verdicts.iter().find(|found| found.feature == feature)
    }
}

/// The facts of a device profile. `None` means that no limit was found, or nothing was measured.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Device {
    /// The token's manufacturer.
    pub manufacturer: String,
    /// The token's model.
    pub model: String,
    /// The token's firmware version.
    pub firmware: String,
    /// The token's hardware version.
    pub hardware: String,
    /// The library's description of itself.
    pub library: String,
    /// The library's version.
    pub library_version: String,
    /// The version of PKCS#11 that the library implements.
    pub pkcs11_version: String,
    /// The mechanisms that the token offers, of those that Strongroom uses.
    pub mechanisms: Option<Vec<&'static str>>,
    /// The kinds of key that the token generated: `aes`, `hmac`, `rsa` and `ec`.
    pub generates: Option<Vec<&'static str>>,
    /// Who generates the IV of AES-GCM.
    pub gcm_iv: Option<IvSource>,
    /// The length of that IV.
    pub gcm_iv_bytes: Option<usize>,
    /// The largest input of one AES call. With CBC, it includes the padding.
    pub max_input_bytes: Option<usize>,
    /// The largest associated data of one AES-GCM call.
    pub max_aad_bytes: Option<usize>,
    /// The limit on input and associated data together.
    pub max_combined_bytes: Option<usize>,
    /// The return code for a ciphertext that does not authenticate, in hexadecimal.
    pub wrong_tag_error: Option<String>,
    /// The return code for an input that is too long, in hexadecimal.
    pub too_long_error: Option<String>,
    /// Whether the token opens read-only sessions.
    pub read_only_sessions: Option<bool>,
    /// The session limit that the token reports, or at which it refused a session.
    pub max_sessions: Option<u64>,
    /// How long a new AES key was unusable.
    pub new_key_delay_ms: Option<u64>,
}

/// Whether a seal key works with one mechanism.
#[derive(Clone, Debug, Serialize)]
pub struct MechanismTrial {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// Why it does not work, or `None` if it does.
    pub problem: Option<String>,
}

/// What a key is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyRole {
    /// It encrypts.
    Seal,
    /// It authenticates the seal key's ciphertexts.
    Hmac,
}

/// A key that was tested.
#[derive(Clone, Debug, Serialize)]
pub struct KeyReport {
    /// What the key is used for.
    pub role: KeyRole,
    /// The seal's mechanism.
    pub mechanism: Mechanism,
    /// Whether this run generated the key. Otherwise it is the configured one.
    pub generated: bool,
    /// Whether the key can leave the HSM.
    pub attributes: KeyObjectAttributes,
    /// Its size and protection.
    pub strength: KeyStrength,
    /// Why it is not adequate.
    pub weaknesses: Vec<KeyWeakness>,
}

/// The rates at which data keys are wrapped and unwrapped, summed over the sessions.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Throughput {
    /// The number of concurrent sessions.
    pub sessions: usize,
    /// Encryptions per second.
    pub encryptions_per_second: u64,
    /// Decryptions per second.
    pub decryptions_per_second: u64,
}

/// A use of an HSM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Feature {
    /// Initialization and auto-unseal.
    Unseal,
    /// Seal wrap with data keys.
    Envelope,
    /// Direct seal wrap.
    Direct,
    /// Rotation of the seal key.
    Rotation,
    /// Managed AES keys.
    ManagedAes,
    /// Managed RSA keys.
    ManagedRsa,
    /// Managed ECDSA keys.
    ManagedEc,
}

impl Feature {
    /// All features, in the order of a report.
    pub const ALL: [Self; 7] = [
        Self::Unseal,
        Self::Envelope,
        Self::Direct,
        Self::Rotation,
        Self::ManagedAes,
        Self::ManagedRsa,
        Self::ManagedEc,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Unseal => "Unseal",
            Self::Envelope => "Envelope seal wrap",
            Self::Direct => "Direct seal wrap",
            Self::Rotation => "Seal key rotation",
            Self::ManagedAes => "Managed AES keys",
            Self::ManagedRsa => "Managed RSA keys",
            Self::ManagedEc => "Managed EC keys",
        }
    }
}

/// Whether a feature works with the recommended stanza.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// The feature.
    pub feature: Feature,
    /// `None` if it was not tested.
    pub supported: Option<bool>,
    /// What was tested, what failed, or why nothing was tested.
    pub reason: String,
}

/// What happened while a token was watched.
#[derive(Clone, Debug, Default, Serialize)]
pub struct WatchReport {
    /// How long it was watched.
    pub duration_ms: u64,
    /// How often a value was encrypted and decrypted.
    pub round_trips: u64,
    /// The outages, in order.
    pub outages: Vec<Outage>,
}

/// A period in which calls failed or stalled, or the connection was replaced.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Outage {
    /// When it began, counted from the start of the watch.
    pub start_ms: u64,
    /// How long it lasted, up to the end of the watch.
    pub duration_ms: u64,
    /// The distinct errors, in the order of their first appearance.
    pub errors: Vec<String>,
    /// How many round trips failed, as a node's requests would have.
    pub failed_round_trips: u64,
    /// What ended it, or `None` if it did not end.
    pub recovery: Option<Recovery>,
    /// `false` if the token answered with another key or none at any time. `None` if it has not
    /// answered since.
    pub same_key: Option<bool>,
}

/// What ended an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Recovery {
    /// The module returned no error, and answered late.
    Waiting,
    /// A new session.
    NewSession,
    /// A new search for the key with the same login, as after a change of IV handling.
    NewKeySearch,
    /// A new login.
    NewLogin,
    /// C_Finalize, C_Initialize and a new login.
    Reinitialization,
}
