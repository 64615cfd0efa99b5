//! The source's seal, and the blobs that it has encrypted.
//!
//! Source: the wrappers of go-kms-wrapping.

use prost::Message as _;
use serde::Deserialize;
use strongroom_kit::{Text, encoding};

use super::{
    barrier::{Cipher, NONCE, is_encrypted},
    errors::damaged,
};
use crate::Error;

pub(super) const CONFIG: &str = "core/seal-config";
pub(super) const STORED_KEYS: &str = "core/hsm/barrier-unseal-keys";
const RECOVERY_KEY: &str = "core/recovery-key";
/// The auto-unseal types that can be opened.
const AUTO: [&str; 5] = ["transit", "static", "awskms", "gcpckms", "azurekeyvault"];

/// What protects a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seal {
    /// Unseal key shares.
    Shamir {
        /// How many it takes.
        threshold: u8,
    },
    /// Auto-unseal, with the label of its `seal` stanza.
    Auto(&'static str),
}

/// Has a cloud's key service decrypt a data key, given the recorded key ID and the wrapped key.
type Unwrap<'a> = dyn Fn(&str, &[u8]) -> Result<Text, String> + 'a;

/// What opens a [`Seal`]. The errors of its functions are shown to the operator.
pub enum Key<'a> {
    /// The combined shares.
    Shamir(&'a [u8]),
    /// The keys of a static seal, with their IDs.
    Static(&'a [(&'a str, &'a [u8])]),
    /// Decrypts a ciphertext of the transit engine.
    Transit(&'a dyn Fn(&str) -> Result<Text, String>),
    /// Decrypts a data key, given the recorded key ID and the wrapped key.
    Cloud(&'a Unwrap<'a>),
}

impl Key<'_> {
    /// The error if it does not decrypt the root key.
    pub(super) fn mismatch(&self) -> &'static str {
        match self {
            Self::Shamir(_) => {
                "the unseal keys do not open the snapshot: provide the keys that the source had when the snapshot was taken"
            }
            Self::Static(_) | Self::Transit(_) | Self::Cloud(_) => {
                "the seal's key does not open the snapshot: configure the key that the source had when the snapshot was taken"
            }
        }
    }
}

#[derive(Deserialize)]
struct Config {
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    secret_threshold: u8,
}

impl Seal {
    pub(super) fn parse(config: &[u8]) -> Result<Self, Error> {
        let malformed = || damaged("its seal configuration is malformed");
        let config: Config = serde_json::from_slice(config).map_err(|_| malformed())?;
        match (config.kind.as_str(), config.secret_threshold) {
            ("" | "shamir", 0) => Err(malformed()),
            ("" | "shamir", threshold) => Ok(Self::Shamir { threshold }),
            (kind, _) => {
                let known = AUTO.into_iter().find(|known| *known == kind);
                known.map(Self::Auto).ok_or_else(|| {
                    Error::Unsupported(format!(
                        "the snapshot has a {kind:?} seal, which cannot be opened: migrate the source, or a restored copy of it, to one of \
                         these seals and take a new snapshot: shamir, {}",
                        AUTO.join(", ")
                    ))
                })
            }
        }
    }

    /// A migration encrypts the root key with the new seal before it records the new type.
    pub(super) fn require_own(self, blob: &Blob) -> Result<(), Error> {
        let is_envelope = !blob.key_info().wrapped_key.is_empty();
        let is_transit = blob.ciphertext.starts_with(b"vault:");
        let is_own = match self {
            Self::Shamir { .. } => blob.iv.is_empty() && !is_transit,
            Self::Auto("transit") => is_transit,
            Self::Auto("static") => !blob.iv.is_empty() && !is_envelope,
            Self::Auto(_) => is_envelope,
        };
        is_own.then_some(()).ok_or_else(|| {
            Error::Unsupported(
                "the snapshot's keys are not encrypted by the seal that it names, as happens during a seal migration: complete the \
                 migration and take a new snapshot"
                    .to_owned(),
            )
        })
    }
}

#[derive(prost::Message)]
pub(super) struct Blob {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) ciphertext: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) iv: Vec<u8>,
    #[prost(bool, tag = "4")]
    pub(super) wrapped: bool,
    #[prost(message, optional, tag = "5")]
    pub(super) key: Option<KeyInfo>,
}

#[derive(Clone, prost::Message)]
pub(super) struct KeyInfo {
    #[prost(string, tag = "3")]
    pub(super) id: String,
    #[prost(bytes = "vec", tag = "5")]
    pub(super) wrapped_key: Vec<u8>,
}

impl Blob {
    pub(super) fn parse(bytes: &[u8], name: &str) -> Result<Self, Error> {
        let blob = Self::decode(bytes).ok();
        blob.filter(|blob| !blob.ciphertext.is_empty()).ok_or_else(|| {
            Error::Unsupported(format!(
                "{name} has an unknown format: the snapshot is damaged, or uses Seal HA of Vault Enterprise, which is not supported"
            ))
        })
    }

    fn key_info(&self) -> KeyInfo {
        self.key.clone().unwrap_or_default()
    }

    /// `None` if `key` did not encrypt it.
    pub(super) fn open(&self, key: &Key<'_>) -> Result<Option<Text>, Error> {
        let KeyInfo { id, wrapped_key } = self.key_info();
        let decrypt = |key: &[u8], nonce: &[u8], ciphertext: &[u8]| {
            Cipher::new(key)?.open(nonce, &[], ciphertext)
        };
        match key {
            Key::Shamir(key) => {
                let parts = self.ciphertext.split_at_checked(NONCE);
                Ok(parts.and_then(|(nonce, ciphertext)| decrypt(key, nonce, ciphertext)))
            }
            Key::Static(keys) => {
                let (_, key) = keys.iter().find(|(name, _)| *name == id).ok_or_else(|| {
                    Error::WrongKey(format!(
                        "the snapshot needs the static key {id:?}, which is neither current_key_id nor previous_key_id"
                    ))
                })?;
                Ok(decrypt(key, &self.iv, &self.ciphertext))
            }
            Key::Transit(transit) => {
                let plaintext = transit(&String::from_utf8_lossy(&self.ciphertext));
                plaintext.map(Some).map_err(Error::WrongKey)
            }
            Key::Cloud(unwrap) => {
                let key = unwrap(&id, &wrapped_key).map_err(Error::WrongKey)?;
                Ok(decrypt(&key, &self.iv, &self.ciphertext))
            }
        }
    }
}

/// The one key in the plaintext of [`STORED_KEYS`].
pub(super) fn root_key(json: &[u8]) -> Result<Text, Error> {
    let keys = serde_json::from_slice::<[&str; 1]>(json).ok();
    let key = keys.and_then(|[key]| encoding::base64(key).ok());
    key.ok_or_else(|| damaged("its root key is malformed"))
}

/// What Vault Enterprise has put around a value.
pub(super) enum Wrap {
    None,
    /// A blob without encryption was around this value.
    Removed(Vec<u8>),
    Sealed,
}

/// A wrapped value is a blob followed by `s`, or starts with the marker of Seal HA.
pub(super) fn wrap_of(path: &str, value: &[u8]) -> Wrap {
    // A namespace with its own seal has these too.
    if is_encrypted(value) || path.ends_with(STORED_KEYS) || path.ends_with(RECOVERY_KEY) {
        return Wrap::None;
    }
    if value.starts_with(b"multiwrapvalue:") {
        return Wrap::Sealed;
    }
    match Blob::decode(value.strip_suffix(b"s").unwrap_or(value)) {
        Ok(blob) if blob.wrapped || blob.key.is_some() => Wrap::Sealed,
        Ok(blob) if is_encrypted(&blob.ciphertext) => Wrap::Removed(blob.ciphertext),
        Ok(_) | Err(_) => Wrap::None,
    }
}
