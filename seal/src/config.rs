//! The seal configuration: which seal keys the cluster uses, and how its recovery key is split into
//! shares.
//!
//! In and out: JSON. It is stored in plaintext because a node needs it to unseal, and a joining
//! node receives it from a peer that it cannot verify yet. So everything in it is validated, and it
//! holds secrets only in encrypted form.
//!
//! Invariants
//! - `format` is known; at least one key; versions are unique; exactly one key is active and it
//!   carries a canary.
//! - It records the cluster's feature level. Above level 1 its `format` is 2, which version 0.1.0
//!   rejects when it joins or restores.
//! - A key is identified by its canary, never by its label alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Serialize};

use crate::{
    capabilities::KeyCapabilities,
    mechanism::{Mechanism, OaepHash},
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::config::*;

const FORMAT: u32 = 1;
/// The format that has a `level`.
const FORMAT_WITH_LEVEL: u32 = 2;
/// The feature levels whose keys and envelopes this build understands.
pub const FEATURE_LEVELS: RangeInclusive<u32> = 1..=5;
/// The feature level from which a key's capabilities are recorded, and chunks follow them.
pub(crate) const CAPABILITIES_LEVEL: u32 = 3;
/// The first feature level at which a KMIP server may protect a seal key.
const KMIP_LEVEL: u32 = 4;
/// Precedes the unique identifier in the name of a key on a KMIP server.
pub const KMIP_KEY_PREFIX: &str = "kmip:";
/// Maximum number of seals that a cluster can have at once.
pub const MAX_SEALS: usize = 3;
/// This and the following limits bound a configuration received from a peer.
const MAX_KEYS: usize = 256;
const MAX_LABEL_BYTES: usize = 255;
const MAX_ID_BYTES: usize = 255;
const MAX_ENCODED_BLOB_BYTES: usize = 8192;

/// Why a seal configuration was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealConfigError {
    /// The JSON is malformed or has the wrong structure. Holds the parser's message.
    #[error("the seal configuration is not valid: {0}")]
    Parse(String),
    /// Written by another version of the software.
    #[error(
        "the seal configuration has format {found}, which this version does not support; run a \
         newer version"
    )]
    Format {
        /// The stored format number.
        found: u64,
    },
    /// The cluster is at a feature level that this build does not support.
    #[error(
        "the data is at feature level {found}, and this version supports levels {} to {}; run a \
         newer version",
        FEATURE_LEVELS.start(),
        FEATURE_LEVELS.end()
    )]
    Level {
        /// The stored feature level.
        found: u64,
    },
    /// The configuration parses, but violates an invariant. Holds the reason.
    #[error("the seal configuration is not valid: {0}")]
    Content(&'static str),
}

/// How a key is split into shares for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShareConfig {
    /// Number of shares issued, or 0 if none have been issued yet.
    pub shares: u8,
    /// Number of shares needed to reconstruct the key.
    pub threshold: u8,
}

/// The lifecycle state of a seal key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SealKeyState {
    /// Chosen, but may not exist yet, and has no canary. Such a record is called an *intent*.
    /// Initialization stores it before it changes anything in the HSM.
    Intent,
    /// Exists and is usable, but wraps nothing until every node has found it in its HSM.
    Prepared,
    /// Wraps new values.
    Active,
    /// Only decrypts old values.
    DecryptOnly,
}

/// How the key was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyOrigin {
    /// Strongroom generated it.
    Generated,
    /// It already existed in the HSM.
    Adopted,
}

/// The kind of *protector*: the key or service that encrypts a software seal key, that is, one
/// which is not in an HSM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyProtectorKind {
    /// The unseal key that operators hold in shares: the Shamir seal.
    Shares,
    /// A static key in the configuration.
    Static,
    /// A key of another cluster's transit engine, or one on a KMIP server if its name begins with
    /// [`KMIP_KEY_PREFIX`].
    Remote,
    /// A key in AWS KMS.
    #[serde(rename = "awskms")]
    AwsKms,
    /// A key in Google Cloud KMS.
    #[serde(rename = "gcpckms")]
    GcpCkms,
    /// A key in Azure Key Vault or Managed HSM.
    #[serde(rename = "azurekeyvault")]
    AzureKeyVault,
    /// Another version of the cluster's own seal key, which wraps this older key. The blob's header
    /// names the version.
    SealKey,
}

impl KeyProtectorKind {
    /// The cloud key services.
    pub(crate) const CLOUDS: [Self; 3] = [Self::AwsKms, Self::GcpCkms, Self::AzureKeyVault];

    pub(crate) fn is_cloud(self) -> bool {
        Self::CLOUDS.contains(&self)
    }

    /// Returns the seal type, as written in a `seal` stanza.
    #[must_use]
    pub fn seal_type(self) -> &'static str {
        seal_type_name(Some(self), "")
    }
}

/// The encrypted form of a seal key that is not in an HSM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProtectedSealKey {
    /// The kind of key that encrypted the seal key.
    pub by: KeyProtectorKind,
    /// Identifies the encrypting key, if there can be more than one. For a cloud seal, the key's
    /// ARN or the name of its version.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The configured name of the encrypting key, if it differs from `id`: an alias, or a key name
    /// without a version.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub configured_as: String,
    /// The encrypted seal key: in Base64, or as a remote service returned it.
    pub blob: String,
}

impl ProtectedSealKey {
    /// Whether `name` is the ID or the configured name of the encrypting key.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.id == name || (!name.is_empty() && self.configured_as == name)
    }

    /// Whether a KMIP server has the encrypting key.
    pub(crate) fn is_kmip(&self) -> bool {
        self.by == KeyProtectorKind::Remote && kmip_key_id(&self.id).is_some()
    }

    /// Returns the decoded blob if another seal key wraps this one.
    pub(crate) fn blob_if_wrapped_by_seal_key(&self) -> Option<Vec<u8>> {
        if self.by != KeyProtectorKind::SealKey {
            return None;
        }
        BASE64.decode(&self.blob).ok()
    }
}

/// The record of one seal key: an HSM key or key pair with an optional HMAC key, or a software key
/// that unsealed nodes hold in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealKey {
    /// Starts at 1. A blob refers to its key by this number.
    pub version: u32,
    /// See [`SealKeyState`].
    pub state: SealKeyState,
    /// See [`KeyOrigin`].
    pub origin: KeyOrigin,
    /// `CKA_LABEL`. For a software key, the name of the key that first protected it, which is not
    /// updated when the protector changes.
    pub label: String,
    /// `CKA_ID` in hex; empty for a software key, and when an adopted key has none.
    pub cka_id: String,
    /// Label of the HMAC key. Always set with CBC, and with OAEP if the HSM supports an HMAC key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hmac_label: Option<String>,
    /// `CKA_ID` of the HMAC key in hex. Set together with `hmac_label`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hmac_id: Option<String>,
    /// The encryption mechanism.
    pub mechanism: Mechanism,
    /// The OAEP hash. Set only with OAEP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oaep_hash: Option<OaepHash>,
    /// Base64 of a random value encrypted by the key. Only the cluster's own key decrypts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<String>,
    /// Hex of SHA-256 over the canary's plaintext and blob: the key's identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// When the key was put into use, in milliseconds since the Unix epoch, if the caller recorded
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// How a software key is kept at rest: its key material, encrypted by its protector. `None` if
    /// the key is in an HSM, or is an intent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<ProtectedSealKey>,
    /// Name of the seal that holds the key. If empty, the name is the seal type.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub seal: String,
    /// With several seals, the keys of the other seals, in the same version and state. Each of
    /// these *parts* wraps every value independently.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<SealKey>,
}

/// A seal key that exists and has passed its trial.
#[derive(Clone, Debug)]
pub struct EstablishedKey {
    /// The record to store.
    pub key: SealKey,
    /// Every fallback and weakness, for operators. They have been logged.
    pub warnings: Vec<String>,
    /// By the fingerprint of each part in an HSM; see [`SealConfig::with_capabilities`].
    pub(crate) capabilities: BTreeMap<String, KeyCapabilities>,
}

/// The stored record of the break-glass key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BreakGlass {
    /// How the key is split into shares.
    pub sharing: ShareConfig,
    /// Hex of a value derived from the key, used to check that shares combine to it.
    pub fingerprint: String,
    /// Base64 of the *recipient*, wrapped by the active seal key: the public key and pre-shared key
    /// with which nodes encrypt for the break-glass key.
    pub recipient: String,
    /// When a node that was unsealed with this key last rotated the seal key, in milliseconds since
    /// the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_ms: Option<u64>,
}

/// Returns the unique identifier in `name`, if that names a [remote](KeyProtectorKind::Remote) key
/// on a KMIP server. The name of a transit key always contains `/keys/`, however it begins.
#[must_use]
pub fn kmip_key_id(name: &str) -> Option<&str> {
    name.strip_prefix(KMIP_KEY_PREFIX)
        .filter(|id| !id.contains("/keys/"))
}

/// Returns the seal type, as written in a `seal` stanza. A `protector_kind` of `None` means an HSM.
/// No stanza has the type `former`, which marks an older key that another seal key wraps.
pub(crate) fn seal_type_name(
    protector_kind: Option<KeyProtectorKind>,
    key_name: &str,
) -> &'static str {
    match protector_kind {
        None => "pkcs11",
        Some(KeyProtectorKind::Shares) => "shamir",
        Some(KeyProtectorKind::Static) => "static",
        Some(KeyProtectorKind::Remote) if kmip_key_id(key_name).is_some() => "kmip",
        Some(KeyProtectorKind::Remote) => "transit",
        Some(KeyProtectorKind::AwsKms) => "awskms",
        Some(KeyProtectorKind::GcpCkms) => "gcpckms",
        Some(KeyProtectorKind::AzureKeyVault) => "azurekeyvault",
        Some(KeyProtectorKind::SealKey) => "former",
    }
}

impl SealKey {
    /// Iterates over this key and [`SealKey::others`]: one part for each seal.
    pub fn parts(&self) -> impl Iterator<Item = &Self> + Send {
        std::iter::once(self).chain(&self.others)
    }

    /// Returns the name of the seal that holds this part.
    #[must_use]
    pub fn seal_name(&self) -> &str {
        match self.seal.as_str() {
            "" => self.seal_type(),
            name => name,
        }
    }

    /// Returns the seals of all parts, each as `TYPE/NAME`, sorted.
    #[must_use]
    pub fn seals(&self) -> Vec<String> {
        let id = |part: &Self| format!("{}/{}", part.seal_type(), part.seal_name());
        let mut seals: Vec<_> = self.parts().map(id).collect();
        seals.sort_unstable();
        seals
    }

    /// The key material of a software key, encrypted by its key protector.
    #[must_use]
    pub fn protected_key(&self) -> Option<&ProtectedSealKey> {
        self.kept.as_ref()
    }

    /// Whether the key is held in memory instead of in an HSM. `false` until the key is generated.
    #[must_use]
    pub fn is_software_key(&self) -> bool {
        self.kept.is_some()
    }

    pub(crate) fn protector_kind(&self) -> Option<KeyProtectorKind> {
        self.protected_key().map(|protected| protected.by)
    }

    /// Returns the type of the seal that holds this part.
    pub(crate) fn seal_type(&self) -> &'static str {
        let key_name = self.protected_key().map_or("", |protected| &protected.id);
        seal_type_name(self.protector_kind(), key_name)
    }

    /// Returns the part held by the seal `name`, as a standalone key.
    pub(crate) fn part_for_seal(&self, name: &str) -> Option<Self> {
        self.parts()
            .find(|part| part.seal_name() == name)
            .map(Self::without_other_parts)
    }

    fn without_other_parts(&self) -> Self {
        Self {
            others: Vec::new(),
            ..self.clone()
        }
    }

    fn set_state(&mut self, state: SealKeyState) {
        self.state = state;
        self.others.iter_mut().for_each(|part| part.state = state);
    }

    /// Whether anyone with the public key can create blobs that this key accepts.
    fn is_forgeable(&self) -> bool {
        self.mechanism == Mechanism::RsaOaep && self.hmac_label.is_none()
    }

    fn validate_other_parts(&self) -> Result<(), SealConfigError> {
        let invalid = |reason| Err(SealConfigError::Content(reason));
        if self.others.is_empty() {
            return Ok(());
        }
        let names: BTreeSet<_> = self.parts().map(Self::seal_name).collect();
        if names.len() > MAX_SEALS || names.len() != self.parts().count() {
            return invalid("a key has too many seals, or the same seal twice");
        }
        // Such a part can be forged without any seal's secret, so an attacker with write access to
        // a disk could add a seal that they control.
        if self
            .parts()
            .any(|part| part.needs_unseal_keys() || part.is_forgeable())
        {
            return invalid(
                "a Shamir seal, or an RSA key without an HMAC key, cannot be combined with other \
                 seals",
            );
        }
        for part in &self.others {
            if (part.version, part.state) != (self.version, self.state) || !part.others.is_empty() {
                return invalid("the parts of a key are inconsistent");
            }
            part.validate()?;
        }
        Ok(())
    }

    /// Whether operators' unseal keys are needed to decrypt this key.
    pub(crate) fn needs_unseal_keys(&self) -> bool {
        self.protector_kind() == Some(KeyProtectorKind::Shares)
    }

    pub(crate) fn id_bytes(&self) -> Result<Vec<u8>, SealConfigError> {
        decode_key_id(&self.cka_id)
    }

    pub(crate) fn hmac_id_bytes(&self) -> Result<Vec<u8>, SealConfigError> {
        decode_key_id(self.hmac_id.as_deref().unwrap_or_default())
    }

    /// Validates this key and its other parts. An intent may lack a canary and a fingerprint.
    pub(crate) fn validate(&self) -> Result<(), SealConfigError> {
        let invalid = |reason| Err(SealConfigError::Content(reason));
        if self.version == 0 {
            return invalid("a key has version 0");
        }

        let labels = [Some(&self.label), self.hmac_label.as_ref()];
        if labels
            .into_iter()
            .flatten()
            .any(|label| label.is_empty() || label.len() > MAX_LABEL_BYTES)
        {
            return invalid("a key label is empty or too long");
        }
        self.id_bytes()?;
        self.hmac_id_bytes()?;

        match (self.mechanism, self.hmac_label.is_some()) {
            (Mechanism::AesCbcPadHmac, true)
            | (Mechanism::AesGcm, false)
            | (Mechanism::RsaOaep, _) => {}
            (Mechanism::AesCbcPadHmac, false) => return invalid("CBC needs an HMAC key"),
            (Mechanism::AesGcm, true) => return invalid("AES-GCM does not use an HMAC key"),
        }
        if self.oaep_hash.is_some() != (self.mechanism == Mechanism::RsaOaep) {
            return invalid("an OAEP hash is required with RSA-OAEP and not allowed otherwise");
        }

        let canaries = [self.canary.as_ref(), self.fingerprint.as_ref()];
        if canaries
            .iter()
            .flatten()
            .any(|text| text.len() > MAX_ENCODED_BLOB_BYTES)
        {
            return invalid("a canary is too long");
        }
        if let Some(protected) = self.protected_key()
            && (protected.blob.len() > MAX_ENCODED_BLOB_BYTES
                || protected.id.len().max(protected.configured_as.len()) > MAX_ID_BYTES)
        {
            return invalid("an encrypted seal key is too long");
        }
        if self.state != SealKeyState::Intent && canaries.contains(&None) {
            return invalid("a key in use has no canary");
        }

        if self.seal.len() > MAX_LABEL_BYTES {
            return invalid("the name of a seal is too long");
        }
        // Otherwise anyone with an old key could add a part that wraps new values.
        if self.protector_kind() == Some(KeyProtectorKind::SealKey)
            && self.state != SealKeyState::DecryptOnly
        {
            return invalid("a key that is not decrypt-only is wrapped by another seal key");
        }
        self.validate_other_parts()
    }
}

fn decode_key_id(text: &str) -> Result<Vec<u8>, SealConfigError> {
    if text.len() > 2 * MAX_ID_BYTES {
        return Err(SealConfigError::Content("a key id is too long"));
    }
    hex::decode(text).map_err(|_| SealConfigError::Content("a key id is not hex"))
}

/// The cluster's seal configuration. The module documentation lists its invariants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "UnvalidatedSealConfig")]
pub struct SealConfig {
    format: u32,
    recovery: ShareConfig,
    keys: Vec<SealKey>,
    /// How many times the unseal keys were replaced. `None` if never.
    #[serde(skip_serializing_if = "Option::is_none")]
    rekeys: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    break_glass: Option<Box<BreakGlass>>,
    /// `None` at level 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    level: Option<u32>,
    /// What each HSM key could do when it was created, by its fingerprint. Empty below level 3.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    capabilities: BTreeMap<String, KeyCapabilities>,
}

/// A [`SealConfig`] as parsed, before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UnvalidatedSealConfig {
    format: u32,
    recovery: ShareConfig,
    keys: Vec<SealKey>,
    rekeys: Option<u32>,
    break_glass: Option<Box<BreakGlass>>,
    level: Option<u32>,
    #[serde(default)]
    capabilities: BTreeMap<String, KeyCapabilities>,
}

/// Checks that `format` and `level` are supported and consistent with each other.
fn validate_format(format: u64, level: Option<u64>) -> Result<(), SealConfigError> {
    let is_supported =
        |level| u32::try_from(level).is_ok_and(|number| FEATURE_LEVELS.contains(&number));
    match (u32::try_from(format), level) {
        (Ok(FORMAT_WITH_LEVEL..) | Err(_), Some(found @ 2..)) if !is_supported(found) => {
            Err(SealConfigError::Level { found })
        }
        (Ok(FORMAT), None) | (Ok(FORMAT_WITH_LEVEL), Some(2..)) => Ok(()),
        (Ok(FORMAT | FORMAT_WITH_LEVEL), Some(_)) => Err(SealConfigError::Content(
            "its feature level does not match its format",
        )),
        _ => Err(SealConfigError::Format { found: format }),
    }
}

impl TryFrom<UnvalidatedSealConfig> for SealConfig {
    type Error = SealConfigError;

    fn try_from(raw: UnvalidatedSealConfig) -> Result<Self, SealConfigError> {
        validate_format(raw.format.into(), raw.level.map(u64::from))?;
        let config = Self {
            format: raw.format,
            level: raw.level,
            rekeys: raw.rekeys,
            break_glass: raw.break_glass,
            capabilities: raw.capabilities,
            ..Self::new(raw.recovery, raw.keys)
        };
        config.validate()?;
        Ok(config)
    }
}

impl SealConfig {
    /// Creates a configuration at feature level 1. It is not validated until
    /// [`SealConfig::to_json`] is called, or it is parsed or opened.
    #[must_use]
    pub fn new(recovery: ShareConfig, keys: Vec<SealKey>) -> Self {
        Self {
            format: FORMAT,
            recovery,
            keys,
            rekeys: None,
            break_glass: None,
            level: None,
            capabilities: BTreeMap::new(),
        }
    }

    /// The cluster's feature level.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.level.unwrap_or(1)
    }

    /// Returns a copy at another feature level.
    #[must_use]
    pub fn at_level(&self, level: u32) -> Self {
        let mut config = self.clone();
        if level < CAPABILITIES_LEVEL {
            config.capabilities.clear();
        }
        config.level = Some(level).filter(|level| *level != 1);
        config.format = config.level.map_or(FORMAT, |_| FORMAT_WITH_LEVEL);
        config
    }

    /// Returns what `part` could do when it was created. `None` for a software key, and for a key
    /// that was created below feature level 3.
    #[must_use]
    pub fn capabilities(&self, part: &SealKey) -> Option<KeyCapabilities> {
        self.capabilities.get(part.fingerprint.as_ref()?).copied()
    }

    /// Returns a copy that records what was measured for `established`, whose key it must already
    /// have. Records nothing below feature level 3.
    #[must_use]
    pub fn with_capabilities(&self, established: &EstablishedKey) -> Self {
        let mut config = self.clone();
        if self.level() >= CAPABILITIES_LEVEL {
            config.capabilities.extend(established.capabilities.clone());
        }
        config
    }

    /// Returns a copy that reflects a rekey, in which operators received shares of a new key.
    #[must_use]
    pub fn after_rekey(&self, recovery: ShareConfig) -> Self {
        let are_unseal_keys = self.active().is_some_and(SealKey::needs_unseal_keys);
        let rekeys = if are_unseal_keys {
            Some(self.rekeys().saturating_add(1))
        } else {
            self.rekeys
        };
        Self {
            recovery,
            rekeys,
            ..self.clone()
        }
    }

    /// Returns how many times the unseal keys were replaced.
    #[must_use]
    pub fn rekeys(&self) -> u32 {
        self.rekeys.unwrap_or_default()
    }

    /// Whether the seal key and the unseal keys are still those from initialization, so that no
    /// node can have outdated ones.
    #[must_use]
    pub fn has_initial_keys(&self) -> bool {
        self.keys.len() < 2 && self.rekeys.is_none()
    }

    /// Returns the parts that match `predicate`, each as a standalone key: one seal's view of the
    /// configuration. The result need not be valid.
    pub(crate) fn filter_parts(&self, predicate: impl Fn(&SealKey) -> bool) -> Self {
        let keys = self
            .parts()
            .filter(|key| predicate(key))
            .map(SealKey::without_other_parts);
        Self::new(self.recovery, keys.collect())
    }

    /// Returns a copy in which each part is replaced by the record in `updated_parts` with the same
    /// fingerprint, if there is one.
    pub(crate) fn with_updated_parts(&self, updated_parts: &[SealKey]) -> Self {
        let updated_part = |key: &SealKey| {
            let updated_parts = updated_parts
                .iter()
                .find(|candidate| candidate.fingerprint == key.fingerprint);
            updated_parts.unwrap_or(key).without_other_parts()
        };
        let updated_key = |key: &SealKey| SealKey {
            others: key.others.iter().map(updated_part).collect(),
            ..updated_part(key)
        };
        Self {
            keys: self.keys.iter().map(updated_key).collect(),
            ..self.clone()
        }
    }

    /// Returns a copy with `change` applied to every key.
    pub(crate) fn try_map_keys<E>(
        &self,
        change: impl FnMut(&SealKey) -> Result<SealKey, E>,
    ) -> Result<Self, E> {
        let keys: Result<_, E> = self.keys.iter().map(change).collect();
        Ok(Self {
            keys: keys?,
            ..self.clone()
        })
    }

    /// Returns how the recovery key, or with a Shamir seal the unseal key, is split into shares.
    #[must_use]
    pub fn recovery(&self) -> ShareConfig {
        self.recovery
    }

    /// All keys, in no particular order.
    #[must_use]
    pub fn keys(&self) -> &[SealKey] {
        &self.keys
    }

    /// The parts of all keys.
    pub fn parts(&self) -> impl Iterator<Item = &SealKey> + Send {
        self.keys.iter().flat_map(SealKey::parts)
    }

    /// The parts of the active key.
    pub fn active_parts(&self) -> impl Iterator<Item = &SealKey> + Send {
        self.active().into_iter().flat_map(SealKey::parts)
    }

    pub(crate) fn key(&self, version: u32) -> Option<&SealKey> {
        self.keys.iter().find(|key| key.version == version)
    }

    /// The break-glass key, if the cluster was initialized with one.
    #[must_use]
    pub fn break_glass(&self) -> Option<&BreakGlass> {
        self.break_glass.as_deref()
    }

    pub(crate) fn with_break_glass(&self, break_glass_record: BreakGlass) -> Self {
        Self {
            break_glass: Some(Box::new(break_glass_record)),
            ..self.clone()
        }
    }

    /// The key that wraps new values.
    #[must_use]
    pub fn active(&self) -> Option<&SealKey> {
        self.keys
            .iter()
            .find(|key| key.state == SealKeyState::Active)
    }

    /// The key that will become active next, if any.
    #[must_use]
    pub fn prepared(&self) -> Option<&SealKey> {
        self.keys
            .iter()
            .find(|key| key.state == SealKeyState::Prepared)
    }

    /// Returns a version number that no key has used.
    #[must_use]
    pub fn next_version(&self) -> u32 {
        let versions = self.keys.iter().map(|key| key.version);
        versions.max().unwrap_or_default().saturating_add(1)
    }

    /// Returns a copy with `key` added in the prepared state.
    #[must_use]
    pub fn with_prepared_key(&self, mut key: SealKey) -> Self {
        let mut config = self.clone();
        key.set_state(SealKeyState::Prepared);
        config.keys.push(key);
        config
    }

    /// Returns a copy in which the prepared key is abandoned. It stays on record as decrypt-only,
    /// so that its version is never reused.
    #[must_use]
    pub fn with_prepared_key_abandoned(&self) -> Self {
        let mut config = self.clone();
        let prepared = config
            .keys
            .iter_mut()
            .filter(|key| key.state == SealKeyState::Prepared);
        prepared.for_each(|key| key.set_state(SealKeyState::DecryptOnly));
        config
    }

    /// Returns a copy in which the prepared key is active, or `None` if no key is prepared.
    #[must_use]
    pub fn with_prepared_key_activated(&self) -> Option<Self> {
        self.prepared()?;
        let mut config = self.clone();
        for key in &mut config.keys {
            key.set_state(match key.state {
                SealKeyState::Prepared => SealKeyState::Active,
                SealKeyState::Active | SealKeyState::DecryptOnly => SealKeyState::DecryptOnly,
                SealKeyState::Intent => SealKeyState::Intent,
            });
        }
        Some(config)
    }

    /// Parses and validates the stored form. The module documentation lists the invariants.
    ///
    /// # Errors
    /// `Format` or `Level` when a newer version wrote it, else `Parse` or `Content`.
    pub fn from_json(json: &[u8]) -> Result<Self, SealConfigError> {
        let value: serde_json::Value =
            serde_json::from_slice(json).map_err(|e| SealConfigError::Parse(e.to_string()))?;
        // Check the format first, because a newer one may have different fields.
        let number = |name| value.get(name).and_then(serde_json::Value::as_u64);
        let format = number("format").ok_or(SealConfigError::Content("it has no format"))?;
        validate_format(format, number("level"))?;
        serde_json::from_value(value).map_err(|e| SealConfigError::Parse(e.to_string()))
    }

    /// Validates the configuration and serializes it to the stored form.
    ///
    /// # Errors
    /// `Content` when the configuration breaks the module's invariants.
    pub fn to_json(&self) -> Result<Vec<u8>, SealConfigError> {
        self.validate()?;
        serde_json::to_vec(self).map_err(|e| SealConfigError::Parse(e.to_string()))
    }

    pub(crate) fn validate(&self) -> Result<(), SealConfigError> {
        let invalid = |reason| Err(SealConfigError::Content(reason));
        validate_format(self.format.into(), self.level.map(u64::from))?;

        let ShareConfig { shares, threshold } = self.recovery;
        let is_valid_threshold = match (shares, threshold) {
            // `(0, 0)` means that no shares have been issued yet.
            (0, 0) | (1, 1) => true,
            (shares, threshold) => threshold > 1 && threshold <= shares,
        };
        if !is_valid_threshold {
            return invalid("the recovery threshold is invalid for the number of shares");
        }

        if let Some(break_glass_record) = &self.break_glass {
            if break_glass_record
                .recipient
                .len()
                .max(break_glass_record.fingerprint.len())
                > MAX_ENCODED_BLOB_BYTES
            {
                return invalid("the record of the break-glass key is too long");
            }
            // With a forgeable key, an attacker with write access to a disk could replace the
            // recipient, and so have everything encrypted for a break-glass key that they control.
            if self.parts().any(SealKey::is_forgeable) {
                return invalid(
                    "a break-glass key cannot be combined with an RSA key that has no HMAC key",
                );
            }
        }

        let is_in_cloud = |part: &SealKey| {
            part.protector_kind()
                .is_some_and(KeyProtectorKind::is_cloud)
        };
        if self.level.is_none() && self.parts().any(is_in_cloud) {
            return invalid("a cloud seal needs feature level 2");
        }
        let mut protected_keys = self.parts().filter_map(SealKey::protected_key);
        if self.level() < KMIP_LEVEL && protected_keys.any(ProtectedSealKey::is_kmip) {
            return invalid("a KMIP seal needs feature level 4");
        }

        if self.keys.len() > MAX_KEYS {
            return invalid("it has too many keys");
        }
        if !self.capabilities.is_empty() && self.level() < CAPABILITIES_LEVEL {
            return invalid("the capabilities of a key need feature level 3");
        }
        let recorded = self.parts().filter_map(|part| self.capabilities(part));
        if recorded.count() < self.capabilities.len() {
            return invalid("it has the capabilities of an unknown key");
        }
        for (index, key) in self.keys.iter().enumerate() {
            key.validate()?;
            if key.state == SealKeyState::Intent {
                return invalid("it has a key whose creation was never completed");
            }
            if self
                .keys
                .iter()
                .skip(index + 1)
                .any(|other| other.version == key.version)
            {
                return invalid("two keys have the same version");
            }
        }

        let count = |state| self.keys.iter().filter(|key| key.state == state).count();
        if count(SealKeyState::Active) != 1 {
            return invalid("it must have exactly one active key");
        }
        if count(SealKeyState::Prepared) > 1 {
            return invalid("more than one key is prepared");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn sample() -> SealConfig {
        let key = SealKey {
            version: 1,
            state: SealKeyState::Active,
            origin: KeyOrigin::Generated,
            label: "seal".to_owned(),
            cka_id: "00ff".to_owned(),
            hmac_label: None,
            hmac_id: None,
            mechanism: Mechanism::AesGcm,
            oaep_hash: None,
            canary: Some("AA==".to_owned()),
            fingerprint: Some("00".to_owned()),
            created_ms: None,
            kept: None,
            seal: String::new(),
            others: Vec::new(),
        };
        SealConfig::new(
            ShareConfig {
                shares: 5,
                threshold: 3,
            },
            vec![key],
        )
    }

    /// Whether a configuration was refused because it violates an invariant.
    fn is_inconsistent<T>(result: &Result<T, SealConfigError>) -> bool {
        matches!(result, Err(SealConfigError::Content(_)))
    }

    #[test]
    fn round_trip_and_golden_form() {
        let config = sample();
        let json = config.to_json().unwrap();
        assert_eq!(SealConfig::from_json(&json).unwrap(), config);
        assert_eq!(
            String::from_utf8(json).unwrap(),
            r#"{"format":1,"recovery":{"shares":5,"threshold":3},"keys":[{"version":1,"state":"active","origin":"generated","label":"seal","cka_id":"00ff","mechanism":"aes-gcm","canary":"AA==","fingerprint":"00"}]}"#
        );
    }

    #[test]
    fn invalid_configurations_are_rejected_when_stored_and_parsed() {
        let good = sample();
        assert!(good.validate().is_ok());
        type Change = fn(&mut SealConfig);
        let changes: [(&str, Change); 13] = [
            ("no key", |c| c.keys.clear()),
            ("threshold 0", |c| c.recovery.threshold = 0),
            ("threshold above", |c| c.recovery.threshold = 6),
            ("1 of 5", |c| c.recovery.threshold = 1),
            ("version 0", |c| c.keys[0].version = 0),
            ("label", |c| c.keys[0].label.clear()),
            ("long label", |c| c.keys[0].label = "x".repeat(256)),
            ("id", |c| c.keys[0].cka_id = "zz".to_owned()),
            ("hmac", |c| c.keys[0].hmac_label = Some("h".to_owned())),
            ("hash", |c| c.keys[0].oaep_hash = Some(OaepHash::Sha256)),
            ("canary", |c| c.keys[0].canary = None),
            ("state", |c| c.keys[0].state = SealKeyState::DecryptOnly),
            ("twice", |c| c.keys.push(c.keys[0].clone())),
        ];
        for (name, change) in changes {
            let mut invalid = good.clone();
            change(&mut invalid);
            assert!(is_inconsistent(&invalid.to_json()), "{name}");
            let json = serde_json::to_vec(&invalid).unwrap();
            // The parser passes on the reason as its own message.
            let reason = invalid.to_json().unwrap_err().to_string();
            assert_eq!(
                SealConfig::from_json(&json),
                Err(SealConfigError::Parse(reason)),
                "{name}"
            );
        }
    }

    #[test]
    fn a_new_key_is_prepared_and_then_activated() {
        let old = sample();
        let new = SealKey {
            version: old.next_version(),
            label: "seal-2".to_owned(),
            ..old.keys[0].clone()
        };
        let states = |config: &SealConfig| {
            let json = config.to_json().unwrap();
            let config = SealConfig::from_json(&json).unwrap();
            config.keys.iter().map(|key| key.state).collect::<Vec<_>>()
        };
        let preparing = old.with_prepared_key(new.clone());
        assert_eq!(
            states(&preparing),
            [SealKeyState::Active, SealKeyState::Prepared]
        );
        assert_eq!(preparing.active().unwrap().version, 1);
        assert_eq!(preparing.prepared().unwrap().version, 2);
        let after = preparing.with_prepared_key_activated().unwrap();
        assert_eq!(
            states(&after),
            [SealKeyState::DecryptOnly, SealKeyState::Active]
        );
        assert_eq!((after.next_version(), after.prepared()), (3, None));
        assert!(
            old.with_prepared_key_activated().is_none()
                && after.with_prepared_key_activated().is_none()
        );
        let another = SealKey { version: 3, ..new };
        assert!(is_inconsistent(
            &preparing.with_prepared_key(another).to_json()
        ));
    }

    proptest::proptest! {
        /// JSON with a changed byte, or truncated, is either rejected or a valid configuration.
        #[test]
        fn corrupted_json_is_rejected_or_valid(at in 0_usize..240, byte in proptest::prelude::any::<u8>(), cut in proptest::prelude::any::<bool>()) {
            let mut json = sample().to_json().unwrap();
            let at = at % json.len();
            json[at] = byte;
            json.truncate(if cut { at } else { json.len() });
            if let Ok(config) = SealConfig::from_json(&json) {
                proptest::prop_assert!(config.validate().is_ok());
            }
        }
    }

    #[test]
    fn the_level_survives_changes_and_level_one_is_format_one() {
        let raised = sample().at_level(2);
        let json = String::from_utf8(raised.to_json().unwrap()).unwrap();
        assert!(json.starts_with(r#"{"format":2,"#) && json.ends_with(r#","level":2}"#));
        assert_eq!(SealConfig::from_json(json.as_bytes()).unwrap(), raised);
        assert_eq!(raised.at_level(1).to_json(), sample().to_json());
        let next = SealKey {
            version: 2,
            ..raised.keys[0].clone()
        };
        let prepared = raised.after_rekey(raised.recovery).with_prepared_key(next);
        for changed in [
            prepared.with_prepared_key_abandoned(),
            prepared.with_prepared_key_activated().unwrap(),
        ] {
            assert_eq!(changed.level(), 2);
        }
        let higher = FEATURE_LEVELS.end() + 1;
        assert_eq!(
            raised.at_level(higher).to_json(),
            Err(SealConfigError::Level {
                found: higher.into()
            })
        );
        let newer = json.replace("\"level\":2", &format!("\"level\":{higher},\"more\":0"));
        assert_eq!(
            SealConfig::from_json(newer.as_bytes()),
            Err(SealConfigError::Level {
                found: higher.into()
            })
        );
        for (from, to) in [
            ("\"level\":2", "\"level\":1"),
            ("\"format\":2", "\"format\":1"),
        ] {
            assert!(is_inconsistent(&SealConfig::from_json(
                json.replace(from, to).as_bytes()
            )));
        }
    }

    #[test]
    fn a_cloud_key_is_not_stored_at_level_one() {
        for by in KeyProtectorKind::CLOUDS {
            let mut config = sample();
            config.keys[0].kept = Some(ProtectedSealKey {
                by,
                id: "key/1".to_owned(),
                configured_as: "key".to_owned(),
                blob: "AA==".to_owned(),
            });
            assert!(is_inconsistent(&config.to_json()));
            let json = String::from_utf8(config.at_level(2).to_json().unwrap()).unwrap();
            assert!(json.contains(&format!(r#""by":"{}""#, by.seal_type())));
        }
    }

    #[test]
    fn a_remote_key_is_a_kmip_key_by_its_name_and_then_needs_level_four() {
        for (id, seal_type) in [("kmip:7", "kmip"), ("kmip:mount/keys/7", "transit")] {
            let mut config = sample();
            config.keys[0].kept = Some(ProtectedSealKey {
                by: KeyProtectorKind::Remote,
                id: id.to_owned(),
                configured_as: String::new(),
                blob: "AA==".to_owned(),
            });
            assert_eq!(config.keys[0].seal_name(), seal_type);
            assert_eq!(
                is_inconsistent(&config.at_level(3).to_json()),
                seal_type == "kmip"
            );
            assert!(config.at_level(4).to_json().is_ok());
        }
    }

    #[test]
    fn unknown_formats_and_fields_are_refused() {
        let json = String::from_utf8(sample().to_json().unwrap()).unwrap();
        let newer = json.replace("\"format\":1", "\"format\":2,\"more\":{}");
        assert_eq!(
            SealConfig::from_json(newer.as_bytes()),
            Err(SealConfigError::Format { found: 2 })
        );
        for without_format in [&json.replace("\"format\":1,", ""), "[]"] {
            assert_eq!(
                SealConfig::from_json(without_format.as_bytes()),
                Err(SealConfigError::Content("it has no format"))
            );
        }
        for invalid in [
            json.replace("\"label\"", "\"lable\""),
            json.replace("aes-gcm", "aes-ecb"),
            String::new(),
        ] {
            assert!(
                matches!(
                    SealConfig::from_json(invalid.as_bytes()),
                    Err(SealConfigError::Parse(_))
                ),
                "{invalid}"
            );
        }
    }
}
