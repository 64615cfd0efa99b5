//! What protects a seal key that no HSM holds, while it is not in any node's memory.
//!
//! In: a seal key, or what is on record of one. Out: the key encrypted, or itself. To keep the key in another way is therefore one
//! small change on record, and nothing that was sealed by it has to be touched.
//!
//! Invariants
//! - What a keeper encrypts is bound to its purpose; who opens it checks the canary as well.
//! - The key that operators have in shares is taken only if it opens the cluster's seal key.

use std::{
    fmt,
    sync::{Arc, PoisonError, RwLock},
};

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use zeroize::Zeroizing;

use super::key::SoftKey;
use crate::{
    blob,
    config::{KeyProtectorKind, ProtectedSealKey, SealKey},
    envelope,
    error::{HsmError, into_hsm_error, misconfigured},
    hmac_sha256,
    secret::SecretBytes,
};

/// What a kept key is bound to.
pub(crate) const PROTECTED_KEY_PATH: &str = "core/seal-key";

/// A 256-bit key and the name that the operator has given to it. Wiped on drop.
pub struct StaticKey {
    id: String,
    key: SharedKeyBytes,
}

type SharedKeyBytes = Arc<Zeroizing<[u8; 32]>>;

impl StaticKey {
    /// The key that is called `id` for good.
    #[must_use]
    pub fn new(id: String, key: Zeroizing<[u8; 32]>) -> Self {
        let key = Arc::new(key);
        Self { id, key }
    }

    /// Its name.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The key itself, to open a snapshot that OpenBao has sealed with it.
    #[must_use]
    pub fn reveal(&self) -> &[u8] {
        self.key.as_slice()
    }

    /// Whether both are the same key, whatever they are called.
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

/// A key on another server, which encrypts and decrypts by it and does not give it away.
#[async_trait]
pub trait RemoteKey: Send + Sync + 'static {
    /// The service that has it.
    fn kind(&self) -> KeyProtectorKind {
        KeyProtectorKind::Remote
    }

    /// What the configuration calls it, for records and people. Not secret, and the same on every node.
    fn name(&self) -> String;

    /// Encrypts a short secret. Takes a bounded time.
    ///
    /// # Errors
    /// `KeyServer` when the server does not do it.
    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError>;

    /// Decrypts what [`RemoteKey::encrypt`] gave. Takes a bounded time.
    ///
    /// # Errors
    /// `KeyServer` when the server does not do it.
    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError>;

    /// As [`RemoteKey::encrypt`], and says which key the service has used.
    ///
    /// # Errors
    /// As [`RemoteKey::encrypt`].
    async fn encrypt_keyed(&self, plaintext: &[u8]) -> Result<RemoteCiphertext, HsmError> {
        Ok(RemoteCiphertext {
            key: self.name(),
            ciphertext: self.encrypt(plaintext).await?,
        })
    }

    /// Decrypts what [`RemoteKey::encrypt_keyed`] returned, in a cloud also under an earlier configuration. `encrypted` is not authenticated.
    ///
    /// # Errors
    /// As [`RemoteKey::decrypt`].
    async fn decrypt_keyed(&self, encrypted: &RemoteCiphertext) -> Result<SecretBytes, HsmError> {
        self.decrypt(&encrypted.ciphertext).await
    }
}

/// What a [`RemoteKey`] has encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCiphertext {
    /// The key that was used. In a cloud this is never an alias, and includes the version if an operator can disable one.
    pub key: String,
    /// As the service returned it.
    pub ciphertext: String,
}

/// See the module's description.
pub(crate) enum KeyProtector {
    /// Keys of the configuration; the first one is for what is made from now on.
    Static(Vec<Arc<StaticKey>>),
    /// A key that the operators have in shares; `None` until enough of them have come.
    Shamir(RwLock<Option<SharedKeyBytes>>),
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

    /// The key that it keeps others by from now on.
    pub(crate) fn current_key_id(&self) -> Result<String, HsmError> {
        match self {
            Self::Static(keys) => current_static_key(keys).map(|key| key.id.clone()),
            Self::Shamir(_) => Ok(String::new()),
            Self::Remote(key) => Ok(key.name()),
        }
    }

    /// Whether it may have the key that `kept` is encrypted by.
    pub(crate) fn may_open(&self, protected: &ProtectedSealKey) -> bool {
        self.kind() == protected.by
            && match self {
                Self::Static(keys) => keys.iter().any(|key| key.id == protected.id),
                Self::Shamir(_) => true,
                // A cloud decrypts with the recorded key, whichever is configured.
                Self::Remote(key) => protected.by.is_cloud() || key.name() == protected.id,
            }
    }

    /// Encrypts `key`.
    pub(crate) async fn encrypt_key(&self, key: &SoftKey) -> Result<ProtectedSealKey, HsmError> {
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

    /// The key of `record`. Whether it is the right one, its canary tells.
    pub(crate) async fn decrypt_key(
        &self,
        record: &SealKey,
        protected: &ProtectedSealKey,
    ) -> Result<SoftKey, HsmError> {
        match self {
            Self::Static(keys) => {
                let static_key = keys.iter().find(|key| key.id == protected.id);
                decrypt_seal_key(
                    &static_key.ok_or(HsmError::Rejected)?.key,
                    record.version,
                    protected,
                )
            }
            // The key that operators have given may have been replaced since.
            Self::Shamir(unseal_key) => {
                decrypt_seal_key(&require_unseal_key(unseal_key)?, record.version, protected)
                    .or(Err(HsmError::Locked))
            }
            Self::Remote(server) => {
                let encrypted = RemoteCiphertext {
                    key: protected.id.clone(),
                    ciphertext: protected.blob.clone(),
                };
                SoftKey::from_bytes(record.version, &server.decrypt_keyed(&encrypted).await?)
            }
        }
    }

    /// Takes the key that the operators' shares add up to.
    pub(crate) fn set_unseal_key(&self, key: &[u8]) {
        if let Self::Shamir(unseal_key) = self {
            let derived = Arc::new(derive_wrapping_key(key));
            *unseal_key.write().unwrap_or_else(PoisonError::into_inner) = Some(derived);
        }
    }

    /// Whether it was given the key of that [`wrapping_key_digest`].
    pub(crate) fn has_unseal_key(&self, expected_digest: &[u8]) -> bool {
        let Self::Shamir(unseal_key) = self else {
            return false;
        };
        require_unseal_key(unseal_key).is_ok_and(|wrapping_key| {
            crate::constant_time_eq(&wrapping_key_digest(&wrapping_key), expected_digest)
        })
    }

    /// Forgets the operators' key.
    pub(crate) fn clear_unseal_key(&self) {
        if let Self::Shamir(unseal_key) = self {
            *unseal_key.write().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    /// Whether operators must do something before it opens `kept`, the key of `version`.
    pub(crate) fn is_locked(&self, version: u32, protected: &ProtectedSealKey) -> bool {
        match self {
            Self::Shamir(unseal_key) => require_unseal_key(unseal_key)
                .and_then(|wrapping_key| decrypt_seal_key(&wrapping_key, version, protected))
                .is_err(),
            Self::Static(_) | Self::Remote(_) => false,
        }
    }
}

/// Whether `key`, which operators' shares add up to, opens what is on record.
pub(crate) fn is_unseal_key_for(key: &[u8], record: &SealKey) -> bool {
    let wrapping_key = Arc::new(derive_wrapping_key(key));
    let protected = record.kept.as_ref();
    let protected = protected.filter(|protected| protected.by == KeyProtectorKind::Shares);
    let decrypted = protected
        .and_then(|protected| decrypt_seal_key(&wrapping_key, record.version, protected).ok());
    decrypted.is_some_and(|key| blob::decrypts_canary(&key, record).unwrap_or(false))
}

/// Encrypts `known` by `key`, which operators have in shares.
pub(crate) fn encrypt_with_unseal_key(
    seal_key: &SoftKey,
    key: &[u8],
) -> Result<ProtectedSealKey, HsmError> {
    Ok(ProtectedSealKey {
        by: KeyProtectorKind::Shares,
        id: String::new(),
        configured_as: String::new(),
        blob: encrypt_seal_key(&Arc::new(derive_wrapping_key(key)), seal_key)?,
    })
}

fn current_static_key(keys: &[Arc<StaticKey>]) -> Result<&StaticKey, HsmError> {
    let current = keys.first().map(|key| &**key);
    current.ok_or_else(|| misconfigured("no key is configured"))
}

fn encrypt_seal_key(wrapping_key: &SharedKeyBytes, key: &SoftKey) -> Result<String, HsmError> {
    let wrapping_key = SoftKey::new(key.version, Arc::clone(wrapping_key));
    let blob = blob::encrypt_core(&wrapping_key, PROTECTED_KEY_PATH, key.bytes())
        .map_err(into_hsm_error)?;
    Ok(BASE64.encode(blob))
}

fn decrypt_seal_key(
    wrapping_key: &SharedKeyBytes,
    version: u32,
    protected: &ProtectedSealKey,
) -> Result<SoftKey, HsmError> {
    let wrapping_key = SoftKey::new(version, Arc::clone(wrapping_key));
    let blob = BASE64
        .decode(&protected.blob)
        .map_err(|_| HsmError::Rejected)?;
    let parsed = envelope::parse(&blob).ok_or(HsmError::Rejected)?;
    let key =
        blob::decrypt_core(&wrapping_key, PROTECTED_KEY_PATH, &parsed).map_err(into_hsm_error)?;
    SoftKey::from_bytes(version, &key)
}

fn require_unseal_key(
    unseal_key: &RwLock<Option<SharedKeyBytes>>,
) -> Result<SharedKeyBytes, HsmError> {
    let unseal_key = unseal_key.read().unwrap_or_else(PoisonError::into_inner);
    unseal_key.clone().ok_or(HsmError::Locked)
}

/// The operators' key also authorises; what encrypts is another one, made of it.
pub(crate) fn derive_wrapping_key(key: &[u8]) -> Zeroizing<[u8; 32]> {
    Zeroizing::new(hmac_sha256(key, &[b"strongroom-unseal-key/1"]))
}

/// Of a key as its keeper holds it.
pub(crate) fn wrapping_key_digest(wrapping_key: &[u8; 32]) -> [u8; 32] {
    hmac_sha256(wrapping_key, &[b"strongroom-unseal-key-digest/1"])
}
