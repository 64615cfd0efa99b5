//! The source's seal, and the blobs that it has encrypted.
//!
//! The formats are those of the wrappers in HashiCorp's go-kms-wrapping.

use prost::Message as _;
use serde::Deserialize;
use strongroom_kit::{ZeroizingVec, encoding};

use super::{
    USE_RUNNING_SERVER,
    barrier::{NONCE_LEN, SourceCipher, is_encrypted},
    errors::damaged_snapshot,
};
use crate::ImportError;

pub(super) const SEAL_CONFIG_PATH: &str = "core/seal-config";
pub(super) const STORED_KEYS_PATH: &str = "core/hsm/barrier-unseal-keys";
const RECOVERY_KEY_PATH: &str = "core/recovery-key";
/// The auto-unseal types that the import supports.
const AUTO_UNSEAL_TYPES: [&str; 7] = [
    "transit",
    "static",
    "pkcs11",
    "awskms",
    "gcpckms",
    "azurekeyvault",
    "kmip",
];

/// The seal that protects a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceSeal {
    /// Unseal key shares.
    Shamir {
        /// The number of shares that are required.
        threshold: u8,
    },
    /// Auto-unseal, with the type that its `seal` stanza names, such as `awskms`.
    Auto(&'static str),
}

/// Decrypts a data key with a cloud's key management service, given the recorded key ID and the
/// wrapped key.
type UnwrapDataKeyFn<'a> = dyn Fn(&str, &[u8]) -> Result<ZeroizingVec, String> + 'a;

/// Decrypts with AES-GCM on a KMIP server, given the key's unique identifier, the IV, and the
/// ciphertext with its tag.
pub(super) type KmipDecryptFn<'a> = dyn Fn(&str, &[u8], &[u8]) -> Result<ZeroizingVec, String> + 'a;

/// The key of a [`SourceSeal`], or a function that uses it. The errors of these functions are shown
/// to the operator.
pub enum SourceSealKey<'a> {
    /// The combined shares.
    Shamir(&'a [u8]),
    /// The keys of a static seal, with their IDs.
    Static(&'a [(&'a str, &'a [u8])]),
    /// Decrypts a ciphertext of the transit engine.
    Transit(&'a dyn Fn(&str) -> Result<ZeroizingVec, String>),
    /// Decrypts a data key, given the recorded key ID and the wrapped key.
    Cloud(&'a UnwrapDataKeyFn<'a>),
}

/// A value that OpenBao's PKCS#11 seal has encrypted, with AES-GCM or RSA-OAEP. Only the type of
/// the key tells which.
#[non_exhaustive]
pub struct SourceHsmBlob {
    /// `CKA_LABEL` of the key. An empty one matches any.
    pub key_label: String,
    /// What the key's `CKA_ID` may be, in order of preference. An empty one matches any.
    pub key_ids: Vec<Vec<u8>>,
    /// The nonce of AES-GCM, unless it precedes the ciphertext.
    pub iv: Vec<u8>,
    /// With AES-GCM, it ends with the tag.
    pub ciphertext: Vec<u8>,
}

#[derive(Deserialize)]
struct SourceSealConfig {
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    secret_threshold: u8,
}

impl SourceSeal {
    /// The error for a key that does not decrypt the root key.
    pub(super) fn wrong_key(self) -> ImportError {
        let message = match self {
            Self::Shamir { .. } => {
                "the unseal keys do not open the snapshot: provide the keys that the source had \
                 when the snapshot was taken"
            }
            Self::Auto(_) => {
                "the seal's key does not open the snapshot: configure the key that the source had \
                 when the snapshot was taken"
            }
        };
        ImportError::WrongKey(message.to_owned())
    }

    pub(super) fn parse(config: &[u8]) -> Result<Self, ImportError> {
        let malformed = || damaged_snapshot("its seal configuration is malformed");
        let config: SourceSealConfig = serde_json::from_slice(config).map_err(|_| malformed())?;
        match (config.kind.as_str(), config.secret_threshold) {
            ("" | "shamir", 0) => Err(malformed()),
            ("" | "shamir", threshold) => Ok(Self::Shamir { threshold }),
            (seal_type, _) => {
                let supported_type = AUTO_UNSEAL_TYPES
                    .into_iter()
                    .find(|supported_type| *supported_type == seal_type);
                supported_type.map(Self::Auto).ok_or_else(|| {
                    ImportError::Unsupported(format!(
                        "the snapshot has a {seal_type:?} seal, which cannot be opened: \
                         {USE_RUNNING_SERVER}. A snapshot needs one of these seals: shamir, {}",
                        AUTO_UNSEAL_TYPES.join(", ")
                    ))
                })
            }
        }
    }

    /// Fails if `blob` was encrypted by another type of seal. That happens during a seal migration,
    /// which encrypts the root key with the new seal before it records the new type.
    pub(super) fn require_matching_blob(self, blob: &SealBlobProto) -> Result<(), ImportError> {
        let is_envelope = !blob.key_info().wrapped_key.is_empty();
        let is_transit = blob.ciphertext.starts_with(b"vault:");
        let is_matching = match self {
            Self::Shamir { .. } => blob.iv.is_empty() && !is_transit,
            Self::Auto("transit") => is_transit,
            Self::Auto("kmip") if blob.key_info().mechanism != 0 && !is_envelope => {
                return Err(ImportError::Unsupported(
                    "the snapshot's \"kmip\" seal uses an RSA key, which is not supported: change \
                     the source to an AES key with encrypt_alg = \"AES_GCM\", restart it, and \
                     take a new snapshot"
                        .to_owned(),
                ));
            }
            Self::Auto("static" | "kmip") => !blob.iv.is_empty() && !is_envelope,
            Self::Auto("pkcs11") => return blob.to_hsm_blob().map(drop),
            Self::Auto(_) => is_envelope,
        };
        if !is_matching {
            return Err(ImportError::Unsupported(
                "the snapshot's keys are not encrypted by the seal that it names, as happens \
                 during a seal migration: complete the migration and take a new snapshot"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}

/// A value that the seal has encrypted: `BlobInfo` of go-kms-wrapping.
#[derive(prost::Message)]
pub(super) struct SealBlobProto {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) ciphertext: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) iv: Vec<u8>,
    /// Whether the blob is a seal-wrapped storage value.
    #[prost(bool, tag = "4")]
    pub(super) wrapped: bool,
    #[prost(message, optional, tag = "5")]
    pub(super) key: Option<SealKeyInfoProto>,
}

#[derive(Clone, prost::Message)]
pub(super) struct SealKeyInfoProto {
    /// With a KMIP seal: 0 for AES-GCM, and otherwise a variant of RSA-OAEP.
    #[prost(uint64, tag = "1")]
    pub(super) mechanism: u64,
    #[prost(string, tag = "3")]
    pub(super) id: String,
    /// With a cloud seal: the data key that encrypts the blob, itself encrypted by the key
    /// management service.
    #[prost(bytes = "vec", tag = "5")]
    pub(super) wrapped_key: Vec<u8>,
}

impl SealBlobProto {
    pub(super) fn parse(bytes: &[u8], name: &str) -> Result<Self, ImportError> {
        let blob = Self::decode(bytes).ok();
        blob.filter(|blob| !blob.ciphertext.is_empty()).ok_or_else(|| {
            ImportError::Unsupported(format!(
                "{name} has an unknown format: the snapshot is damaged, or uses Seal HA of Vault \
                 Enterprise; for that, {USE_RUNNING_SERVER}"
            ))
        })
    }

    fn key_info(&self) -> SealKeyInfoProto {
        self.key.clone().unwrap_or_default()
    }

    /// Fails unless the blob has the form of OpenBao's PKCS#11 seal, whose key ID is `LABEL:ID`.
    pub(super) fn to_hsm_blob(&self) -> Result<SourceHsmBlob, ImportError> {
        let key = self.key_info();
        let (label, id) = key.id.rsplit_once(':').unwrap_or_default();
        if !key.wrapped_key.is_empty() || (label.is_empty() && id.is_empty()) {
            return Err(ImportError::Unsupported(format!(
                "the snapshot's keys are not in the form of OpenBao's \"pkcs11\" seal: complete \
                 any seal migration or, with Vault Enterprise, {USE_RUNNING_SERVER}"
            )));
        }
        // The built-in seal reads the ID as hexadecimal, and otherwise ignores it. The plugin reads
        // it as text, unless it starts with `0x`.
        let digits = id.strip_prefix("0x").or(id.strip_prefix("0X"));
        let key_ids = match hex::decode(digits.unwrap_or(id)) {
            Ok(bytes) => vec![bytes, id.into()],
            Err(_) if label.is_empty() => vec![id.into()],
            Err(_) => vec![id.into(), Vec::new()],
        };
        Ok(SourceHsmBlob {
            key_label: label.to_owned(),
            key_ids,
            iv: self.iv.clone(),
            ciphertext: self.ciphertext.clone(),
        })
    }

    /// Decrypts a blob of OpenBao's KMIP seal, which the server has encrypted as a whole.
    pub(super) fn decrypt_with_kmip(
        &self,
        kmip: &KmipDecryptFn<'_>,
    ) -> Result<ZeroizingVec, ImportError> {
        kmip(&self.key_info().id, &self.iv, &self.ciphertext).map_err(ImportError::WrongKey)
    }

    /// Decrypts the blob. Returns `None` if `key` did not encrypt it.
    pub(super) fn decrypt(
        &self,
        key: &SourceSealKey<'_>,
    ) -> Result<Option<ZeroizingVec>, ImportError> {
        let SealKeyInfoProto {
            id, wrapped_key, ..
        } = self.key_info();
        let decrypt = |key: &[u8], nonce: &[u8], ciphertext: &[u8]| {
            SourceCipher::new(key)?.decrypt(nonce, &[], ciphertext)
        };

        match key {
            SourceSealKey::Shamir(key) => {
                let parts = self.ciphertext.split_at_checked(NONCE_LEN);
                Ok(parts.and_then(|(nonce, ciphertext)| decrypt(key, nonce, ciphertext)))
            }
            SourceSealKey::Static(keys) => {
                let (_, key) = keys.iter().find(|(name, _)| *name == id).ok_or_else(|| {
                    ImportError::WrongKey(format!(
                        "the snapshot needs the static key {id:?}, which is neither \
                         current_key_id nor previous_key_id"
                    ))
                })?;
                Ok(decrypt(key, &self.iv, &self.ciphertext))
            }
            SourceSealKey::Transit(transit) => {
                let plaintext = transit(&String::from_utf8_lossy(&self.ciphertext));
                plaintext.map(Some).map_err(ImportError::WrongKey)
            }
            SourceSealKey::Cloud(unwrap) => {
                let key = unwrap(&id, &wrapped_key).map_err(ImportError::WrongKey)?;
                Ok(decrypt(&key, &self.iv, &self.ciphertext))
            }
        }
    }
}

/// Parses the plaintext of [`STORED_KEYS_PATH`], a list that holds only the root key.
pub(super) fn parse_root_key(json: &[u8]) -> Result<ZeroizingVec, ImportError> {
    let keys = serde_json::from_slice::<[&str; 1]>(json).ok();
    let key = keys.and_then(|[key]| encoding::base64(key).ok());
    key.ok_or_else(|| damaged_snapshot("its root key is malformed"))
}

/// The seal wrap layer that Vault Enterprise has put around a value.
pub(super) enum SourceSealWrap {
    None,
    /// The value was in a blob that the seal has not encrypted. Holds the barrier ciphertext from
    /// that blob.
    Unwrapped(Vec<u8>),
    SealWrapped,
}

/// Detects seal wrap. A wrapped value is a blob followed by `s`, or starts with the marker of Seal
/// HA, Vault Enterprise's use of several seals at once.
pub(super) fn detect_seal_wrap(path: &str, value: &[u8]) -> SourceSealWrap {
    // The stored keys and the recovery key are blobs without being seal-wrapped. They are matched
    // anywhere in the path, because namespaces with their own seal and temporary files have them.
    if is_encrypted(value) || path.contains(STORED_KEYS_PATH) || path.contains(RECOVERY_KEY_PATH) {
        return SourceSealWrap::None;
    }
    if value.starts_with(b"multiwrapvalue:") {
        return SourceSealWrap::SealWrapped;
    }
    match SealBlobProto::decode(value.strip_suffix(b"s").unwrap_or(value)) {
        Ok(blob) if blob.wrapped || blob.key.is_some() => SourceSealWrap::SealWrapped,
        Ok(blob) if is_encrypted(&blob.ciphertext) => SourceSealWrap::Unwrapped(blob.ciphertext),
        Ok(_) | Err(_) => SourceSealWrap::None,
    }
}
