//! Protectors: the static keys, unseal keys and remote services that encrypt a software seal key
//! (one that is not in an HSM) at rest.
//!
//! In: a seal key, or its record. Out: the encrypted key, or the decrypted one. Changing the
//! protector therefore changes only the key's record, and nothing that the key encrypted has to be
//! rewrapped.
//!
//! Invariants
//! - A seal key that a static or unseal key encrypts is bound to [`PROTECTED_KEY_PATH`]; a remote
//!   service receives only the seal key, without associated data. After decrypting a key, the
//!   caller also checks its canary.
//! - Setting the key from operators' shares does not verify it. `Hsm::unlock` first checks that it
//!   decrypts the cluster's seal key ([`is_unseal_key_for`]).

use std::{
    fmt,
    sync::{Arc, RwLock},
};

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use zeroize::Zeroizing;

use super::key::SoftwareKey;
use crate::{
    blob,
    config::{KeyProtectorKind, ProtectedSealKey, SealKey, kmip_key_id},
    envelope,
    error::{HsmError, into_hsm_error, misconfigured},
    hmac_sha256,
    secret::SecretBytes,
    sync::{read_lock, write_lock},
};

/// The path to which an encrypted seal key is bound.
pub(crate) const PROTECTED_KEY_PATH: &str = "core/seal-key";

/// A 256-bit key and the name that the operator has given to it. Wiped on drop.
pub struct StaticKey {
    id: String,
    key: WrappingKeyBytes,
}

type WrappingKeyBytes = Arc<Zeroizing<[u8; 32]>>;

impl StaticKey {
    /// Creates a key with the permanent name `id`.
    #[must_use]
    pub fn new(id: String, key: Zeroizing<[u8; 32]>) -> Self {
        let key = Arc::new(key);
        Self { id, key }
    }

    /// Returns the key's name.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the raw key, for decrypting a snapshot that OpenBao sealed with it.
    #[must_use]
    pub fn reveal(&self) -> &[u8] {
        self.key.as_slice()
    }

    /// Whether both have the same key material, regardless of their names.
    #[must_use]
    pub fn is_same_key(&self, other: &Self) -> bool {
        crate::constant_time_eq(self.key.as_slice(), other.key.as_slice())
    }
}

impl PartialEq for StaticKey {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.is_same_key(other)
    }
}

impl fmt::Debug for StaticKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StaticKey")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// A key in a remote service, which encrypts and decrypts with it and never reveals it.
#[async_trait]
pub trait RemoteKey: Send + Sync + 'static {
    /// The kind of service that holds the key.
    fn kind(&self) -> KeyProtectorKind {
        KeyProtectorKind::Remote
    }

    /// The key's configured name, for records and messages. Not secret, and the same on every node.
    fn name(&self) -> String;

    /// Encrypts a short secret. Takes a bounded time.
    ///
    /// # Errors
    /// `KeyServer` if the request to the service fails.
    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError>;

    /// Decrypts the output of [`RemoteKey::encrypt`]. Takes a bounded time.
    ///
    /// # Errors
    /// `KeyServer` if the request to the service fails.
    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError>;

    /// Like [`RemoteKey::encrypt`], but also returns which key the service used.
    ///
    /// # Errors
    /// As [`RemoteKey::encrypt`].
    async fn encrypt_keyed(&self, plaintext: &[u8]) -> Result<RemoteCiphertext, HsmError> {
        Ok(RemoteCiphertext {
            key: self.name(),
            ciphertext: self.encrypt(plaintext).await?,
        })
    }

    /// Decrypts the output of [`RemoteKey::encrypt_keyed`]. A cloud service decrypts with the key
    /// that `encrypted` names, even if another is configured now. `encrypted` comes from the
    /// plaintext seal configuration, and so is untrusted.
    ///
    /// # Errors
    /// As [`RemoteKey::decrypt`].
    async fn decrypt_keyed(&self, encrypted: &RemoteCiphertext) -> Result<SecretBytes, HsmError> {
        self.decrypt(&encrypted.ciphertext).await
    }
}

/// The output of a [`RemoteKey`] encryption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCiphertext {
    /// The key that was used. In a cloud this is never an alias, and includes the key's version if
    /// the service lets operators disable single versions.
    pub key: String,
    /// The ciphertext, as the service returned it.
    pub ciphertext: String,
}

/// Encrypts and decrypts the software seal keys of one seal.
pub(crate) enum KeyProtector {
    /// Static keys from the configuration. The first one is used for new encryptions.
    Static(Vec<Arc<StaticKey>>),
    /// The wrapping key derived from operators' shares, or `None` until enough shares have been
    /// submitted.
    Shamir(RwLock<Option<WrappingKeyBytes>>),
    /// A key on another server.
    Remote(Arc<dyn RemoteKey>),
}

impl KeyProtector {
    pub(crate) fn kind(&self) -> KeyProtectorKind {
        match self {
            Self::Static(_) => KeyProtectorKind::Static,
            Self::Shamir(_) => KeyProtectorKind::Shares,
            Self::Remote(key) => key.kind(),
        }
    }

    /// Returns the name of the key that is used for new encryptions. Empty for a Shamir seal.
    pub(crate) fn current_key_id(&self) -> Result<String, HsmError> {
        match self {
            Self::Static(keys) => current_static_key(keys).map(|key| key.id.clone()),
            Self::Shamir(_) => Ok(String::new()),
            Self::Remote(key) => Ok(key.name()),
        }
    }

    /// Whether this protector may have the key that encrypted `protected`.
    pub(crate) fn may_open(&self, protected: &ProtectedSealKey) -> bool {
        self.kind() == protected.by
            && match self {
                Self::Static(keys) => keys.iter().any(|key| key.id == protected.id),
                Self::Shamir(_) => true,
                // A cloud or a KMIP server decrypts with the recorded key, whichever is configured.
                Self::Remote(key) if protected.is_kmip() => kmip_key_id(&key.name()).is_some(),
                Self::Remote(key) => protected.by.is_cloud() || key.name() == protected.id,
            }
    }

    /// Encrypts `key` for storage in its record.
    pub(crate) async fn encrypt_key(
        &self,
        key: &SoftwareKey,
    ) -> Result<ProtectedSealKey, HsmError> {
        let name = self.current_key_id()?;
        let (id, blob) = match self {
            Self::Static(keys) => (
                name.clone(),
                encrypt_seal_key(&current_static_key(keys)?.key, key)?,
            ),
            Self::Shamir(unseal_key) => (
                name.clone(),
                encrypt_seal_key(&require_unseal_key(unseal_key)?, key)?,
            ),
            Self::Remote(server) => {
                let encrypted = server.encrypt_keyed(key.bytes()).await?;
                (encrypted.key, encrypted.ciphertext)
            }
        };
        Ok(ProtectedSealKey {
            by: self.kind(),
            configured_as: if name == id { String::new() } else { name },
            id,
            blob,
        })
    }

    /// Decrypts the key of `record`. The caller must verify it by its canary.
    pub(crate) async fn decrypt_key(
        &self,
        record: &SealKey,
        protected: &ProtectedSealKey,
    ) -> Result<SoftwareKey, HsmError> {
        match self {
            Self::Static(keys) => {
                let static_key = keys.iter().find(|key| key.id == protected.id);
                decrypt_seal_key(
                    &static_key.ok_or(HsmError::Rejected)?.key,
                    record.version,
                    protected,
                )
            }
            // The key that operators submitted may have been replaced by a rekey since.
            Self::Shamir(unseal_key) => {
                decrypt_seal_key(&require_unseal_key(unseal_key)?, record.version, protected)
                    .or(Err(HsmError::Locked))
            }
            Self::Remote(server) => {
                let encrypted = RemoteCiphertext {
                    key: protected.id.clone(),
                    ciphertext: protected.blob.clone(),
                };
                SoftwareKey::from_bytes(record.version, &server.decrypt_keyed(&encrypted).await?)
            }
        }
    }

    /// Sets the key combined from operators' shares. Does nothing unless this is a Shamir
    /// protector.
    pub(crate) fn set_unseal_key(&self, key: &[u8]) {
        if let Self::Shamir(unseal_key) = self {
            let derived = Arc::new(derive_wrapping_key(key));
            *write_lock(unseal_key) = Some(derived);
        }
    }

    /// Whether the submitted unseal key has this [`wrapping_key_digest`].
    pub(crate) fn has_unseal_key(&self, expected_digest: &[u8]) -> bool {
        let Self::Shamir(unseal_key) = self else {
            return false;
        };
        require_unseal_key(unseal_key).is_ok_and(|wrapping_key| {
            crate::constant_time_eq(&wrapping_key_digest(&wrapping_key), expected_digest)
        })
    }

    /// Wipes the unseal key.
    pub(crate) fn clear_unseal_key(&self) {
        if let Self::Shamir(unseal_key) = self {
            *write_lock(unseal_key) = None;
        }
    }

    /// Whether operators must submit unseal keys before `protected`, the key of `version`, can be
    /// decrypted.
    pub(crate) fn is_locked(&self, version: u32, protected: &ProtectedSealKey) -> bool {
        match self {
            Self::Shamir(unseal_key) => require_unseal_key(unseal_key)
                .and_then(|wrapping_key| decrypt_seal_key(&wrapping_key, version, protected))
                .is_err(),
            Self::Static(_) | Self::Remote(_) => false,
        }
    }
}

/// Whether `key`, combined from operators' shares, decrypts the seal key of `record`.
pub(crate) fn is_unseal_key_for(key: &[u8], record: &SealKey) -> bool {
    let wrapping_key = Arc::new(derive_wrapping_key(key));
    let protected = record.protected_key();
    let protected = protected.filter(|protected| protected.by == KeyProtectorKind::Shares);
    let decrypted = protected
        .and_then(|protected| decrypt_seal_key(&wrapping_key, record.version, protected).ok());
    decrypted.is_some_and(|key| blob::decrypts_canary(&key, record).unwrap_or(false))
}

/// Encrypts `seal_key` with the unseal key `key`.
pub(crate) fn encrypt_with_unseal_key(
    seal_key: &SoftwareKey,
    key: &[u8],
) -> Result<ProtectedSealKey, HsmError> {
    Ok(ProtectedSealKey {
        by: KeyProtectorKind::Shares,
        id: String::new(),
        configured_as: String::new(),
        blob: encrypt_seal_key(&Arc::new(derive_wrapping_key(key)), seal_key)?,
    })
}

/// Whether `other`, which this node has decrypted, was encrypted by the same protector as `own`.
pub(crate) fn is_same_protector(own: &ProtectedSealKey, other: &ProtectedSealKey) -> bool {
    fn without_version(id: &str) -> &str {
        id.rsplit_once('/').map_or(id, |(key, _)| key)
    }
    own.by == other.by
        && match own.by {
            // A KMIP server decrypts with whichever key the record names.
            KeyProtectorKind::Remote if own.is_kmip() || other.is_kmip() => own.id == other.id,
            // These decrypt only with configured keys.
            KeyProtectorKind::Static | KeyProtectorKind::Remote => true,
            // A cloud service decrypts with whichever key the record names.
            KeyProtectorKind::AwsKms => own.id == other.id,
            KeyProtectorKind::GcpCkms | KeyProtectorKind::AzureKeyVault => {
                without_version(&own.id) == without_version(&other.id)
            }
            KeyProtectorKind::Shares | KeyProtectorKind::SealKey => false,
        }
}

fn current_static_key(keys: &[Arc<StaticKey>]) -> Result<&StaticKey, HsmError> {
    let current = keys.first().map(|key| &**key);
    current.ok_or_else(|| misconfigured("no key is configured"))
}

fn encrypt_seal_key(
    wrapping_key: &WrappingKeyBytes,
    key: &SoftwareKey,
) -> Result<String, HsmError> {
    let wrapping_key = SoftwareKey::new(key.version, Arc::clone(wrapping_key));
    let blob = blob::encrypt_core_parameter(&wrapping_key, PROTECTED_KEY_PATH, key.bytes())
        .map_err(into_hsm_error)?;
    Ok(BASE64.encode(blob))
}

fn decrypt_seal_key(
    wrapping_key: &WrappingKeyBytes,
    version: u32,
    protected: &ProtectedSealKey,
) -> Result<SoftwareKey, HsmError> {
    let wrapping_key = SoftwareKey::new(version, Arc::clone(wrapping_key));
    let blob = BASE64
        .decode(&protected.blob)
        .map_err(|_| HsmError::Rejected)?;
    let parsed = envelope::parse(&blob).ok_or(HsmError::Rejected)?;
    let key = blob::decrypt_core_parameter(&wrapping_key, PROTECTED_KEY_PATH, &parsed)
        .map_err(into_hsm_error)?;
    SoftwareKey::from_bytes(version, &key)
}

fn require_unseal_key(
    unseal_key: &RwLock<Option<WrappingKeyBytes>>,
) -> Result<WrappingKeyBytes, HsmError> {
    let unseal_key = read_lock(unseal_key);
    unseal_key.clone().ok_or(HsmError::Locked)
}

/// Derives the key that encrypts the seal key. The operators' key also authorizes operations, so it
/// is not used for encryption directly.
pub(crate) fn derive_wrapping_key(key: &[u8]) -> Zeroizing<[u8; 32]> {
    Zeroizing::new(hmac_sha256(key, &[b"strongroom-unseal-key/1"]))
}

/// Returns a digest that identifies a key from [`derive_wrapping_key`].
pub(crate) fn wrapping_key_digest(wrapping_key: &[u8; 32]) -> [u8; 32] {
    hmac_sha256(wrapping_key, &[b"strongroom-unseal-key-digest/1"])
}
