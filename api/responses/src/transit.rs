//! The transit secrets engine.

use std::{borrow::Cow, collections::BTreeMap};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Seconds, Secret};

/// Settings, versions and public keys of a key.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct TransitKeyResponse {
    /// Name of the key.
    pub name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    pub kind: Cow<'static, str>,
    /// Versions from `min_decryption_version` on. For a symmetric key, each has its creation time
    /// in seconds since the Unix epoch; for an asymmetric key, its creation time, public key and
    /// certificate chain.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<BTreeMap<u32, serde_json::Value>>")]
    pub keys: Option<BTreeMap<u32, TransitKeyVersion>>,
    /// Size of an HMAC key, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_size: Option<u32>,
    /// Parameter set of an `ml-dsa` key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parameter_set: Option<Cow<'static, str>>,
    /// Latest version of the key.
    pub latest_version: u32,
    /// Oldest version that has not been trimmed. 0 if the key was never trimmed.
    pub min_available_version: u32,
    /// Oldest version that can decrypt ciphertexts and verify signatures and HMACs.
    pub min_decryption_version: u32,
    /// Oldest version that a request can select to encrypt, sign or generate HMACs. 0 sets no
    /// minimum.
    pub min_encryption_version: u32,
    /// Whether a separate key is derived for each context.
    pub derived: bool,
    /// Key derivation function of a derived key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kdf: Option<Cow<'static, str>>,
    /// Whether the same plaintext and context produce the same ciphertext. Returned only for
    /// derived keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub convergent_encryption: Option<bool>,
    /// Always -1 for convergent keys. Returned for compatibility with Vault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub convergent_encryption_version: Option<i8>,
    /// Whether the key material can be exported.
    pub exportable: bool,
    /// Whether plaintext backups are allowed.
    pub allow_plaintext_backup: bool,
    /// Automatic rotation period, in seconds. 0 means no automatic rotation.
    pub auto_rotate_period: Seconds,
    /// Whether the key can be deleted.
    pub deletion_allowed: bool,
    /// Whether the key is soft-deleted, and so cannot be used.
    pub soft_deleted: bool,
    /// Whether the latest version was imported.
    pub imported_key: bool,
    /// Whether the imported key can be rotated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_key_allow_rotation: Option<bool>,
    /// Whether the key can encrypt.
    pub supports_encryption: bool,
    /// Whether the key can decrypt.
    pub supports_decryption: bool,
    /// Whether the key type supports key derivation.
    pub supports_derivation: bool,
    /// Whether the key can sign.
    pub supports_signing: bool,
}

/// An entry of [`TransitKeyResponse::keys`].
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum TransitKeyVersion {
    /// The creation time, in seconds since the Unix epoch.
    Symmetric(u64),
    /// A version of an asymmetric key.
    Asymmetric {
        /// Certificate chain, in PEM format. Empty if there is none.
        #[serde(default)]
        certificate_chain: String,
        /// Creation time, in RFC 3339 format.
        #[serde(default)]
        creation_time: String,
        /// Name of the curve or key type.
        #[serde(default)]
        name: Cow<'static, str>,
        /// Public key. Empty for a derived key without a context.
        #[serde(default)]
        public_key: String,
    },
}

impl TransitKeyVersion {
    /// Empty if the version has none.
    #[must_use]
    pub fn public_key(&self) -> &str {
        match self {
            Self::Symmetric(_) => "",
            Self::Asymmetric { public_key, .. } => public_key,
        }
    }
}

/// A ciphertext.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct TransitEncryptResponse {
    /// Ciphertext, prefixed with `vault:v` and the key version.
    pub ciphertext: String,
    /// Key version that encrypted the data.
    pub key_version: u32,
}

/// A plaintext.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct TransitDecryptResponse {
    /// Base64-encoded plaintext.
    pub plaintext: Secret,
}

/// A signature.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct TransitSignResponse {
    /// Signature, prefixed with `vault:v` and the key version.
    pub signature: String,
    /// Key version that signed the data.
    pub key_version: u32,
    /// Public key derived for the context. Returned only for derived keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<String>,
    /// Copy of `public_key` in batch results, for compatibility with Vault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publickey: Option<String>,
}

/// The result of a verification.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct TransitVerifyResponse {
    /// Whether the signature or HMAC is valid.
    pub valid: bool,
}
