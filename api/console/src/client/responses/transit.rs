//! The transit secrets engine.

use std::collections::BTreeMap;

use serde::Deserialize;

/// An entry of [`TransitKey::keys`].
#[derive(Deserialize)]
#[serde(untagged)]
pub(crate) enum TransitKeyVersion {
    /// The creation time, in seconds since the Unix epoch.
    Symmetric(u64),
    Asymmetric {
        creation_time: String,
        public_key: String,
    },
}

impl TransitKeyVersion {
    /// Empty if the version has none.
    pub(crate) fn public_key(&self) -> &str {
        match self {
            Self::Symmetric(_) => "",
            Self::Asymmetric { public_key, .. } => public_key,
        }
    }
}

/// `keys/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TransitKey {
    pub(crate) keys: BTreeMap<u64, TransitKeyVersion>,
    pub(crate) latest_version: u64,
    pub(crate) min_decryption_version: u64,
    pub(crate) derived: bool,
    pub(crate) soft_deleted: bool,
    pub(crate) supports_encryption: bool,
    pub(crate) supports_decryption: bool,
    pub(crate) supports_signing: bool,
}

/// `encrypt/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Encryption<'a> {
    pub(crate) ciphertext: &'a str,
    pub(crate) key_version: Option<u64>,
}

/// `decrypt/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Decryption<'a> {
    pub(crate) plaintext: &'a str,
}

/// `sign/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Signing<'a> {
    pub(crate) signature: &'a str,
    pub(crate) key_version: Option<u64>,
}

/// `verify/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Verification {
    pub(crate) valid: bool,
}
