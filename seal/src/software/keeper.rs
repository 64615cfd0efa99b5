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
    config::{KeptBy, KeptKey, SealKey},
    envelope,
    error::{HsmError, misconfigured, to_error},
    hmac_sha256,
    secret::SecretBytes,
};

/// What a kept key is bound to.
pub(crate) const KEPT_PATH: &str = "core/seal-key";

/// A 256-bit key and the name that the operator has given to it. Wiped on drop.
pub struct StaticKey {
    id: String,
    key: Bytes32,
}

type Bytes32 = Arc<Zeroizing<[u8; 32]>>;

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
    fn kind(&self) -> KeptBy {
        KeptBy::Remote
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
    async fn encrypt_keyed(&self, plaintext: &[u8]) -> Result<Encrypted, HsmError> {
        Ok(Encrypted {
            key: self.name(),
            ciphertext: self.encrypt(plaintext).await?,
        })
    }

    /// Decrypts what [`RemoteKey::encrypt_keyed`] returned, in a cloud also under an earlier configuration. `encrypted` is not authenticated.
    ///
    /// # Errors
    /// As [`RemoteKey::decrypt`].
    async fn decrypt_keyed(&self, encrypted: &Encrypted) -> Result<SecretBytes, HsmError> {
        self.decrypt(&encrypted.ciphertext).await
    }
}

/// What a [`RemoteKey`] has encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encrypted {
    /// The key that was used. In a cloud this is never an alias, and includes the version if an operator can disable one.
    pub key: String,
    /// As the service returned it.
    pub ciphertext: String,
}

/// See the module's description.
pub(crate) enum Keeper {
    /// Keys of the configuration; the first one is for what is made from now on.
    Static(Vec<Arc<StaticKey>>),
    /// A key that the operators have in shares; `None` until enough of them have come.
    Shares(RwLock<Option<Bytes32>>),
    /// A key on another server.
    Remote(Arc<dyn RemoteKey>),
}

impl Keeper {
    pub(crate) fn kind(&self) -> KeptBy {
        match self {
            Self::Static(_) => KeptBy::Static,
            Self::Shares(_) => KeptBy::Shares,
            Self::Remote(key) => key.kind(),
        }
    }

    /// The key that it keeps others by from now on.
    pub(crate) fn id(&self) -> Result<String, HsmError> {
        match self {
            Self::Static(keys) => current(keys).map(|key| key.id.clone()),
            Self::Shares(_) => Ok(String::new()),
            Self::Remote(key) => Ok(key.name()),
        }
    }

    /// Whether it may have the key that `kept` is encrypted by.
    pub(crate) fn may_open(&self, kept: &KeptKey) -> bool {
        self.kind() == kept.by
            && match self {
                Self::Static(keys) => keys.iter().any(|key| key.id == kept.id),
                Self::Shares(_) => true,
                // A cloud decrypts with the recorded key, whichever is configured.
                Self::Remote(key) => kept.by.is_cloud() || key.name() == kept.id,
            }
    }

    /// Encrypts `key`.
    pub(crate) async fn keep(&self, key: &SoftKey) -> Result<KeptKey, HsmError> {
        let name = self.id()?;
        let (id, blob) = match self {
            Self::Static(keys) => (name.clone(), seal(&current(keys)?.key, key)?),
            Self::Shares(given) => (name.clone(), seal(&shared(given)?, key)?),
            Self::Remote(server) => {
                let encrypted = server.encrypt_keyed(key.bytes()).await?;
                (encrypted.key, encrypted.ciphertext)
            }
        };
        Ok(KeptKey {
            by: self.kind(),
            configured_as: if name == id { String::new() } else { name },
            id,
            blob,
        })
    }

    /// The key of `record`. Whether it is the right one, its canary tells.
    pub(crate) async fn give(&self, record: &SealKey, kept: &KeptKey) -> Result<SoftKey, HsmError> {
        match self {
            Self::Static(keys) => {
                let found = keys.iter().find(|key| key.id == kept.id);
                open(&found.ok_or(HsmError::Rejected)?.key, record.version, kept)
            }
            // The key that operators have given may have been replaced since.
            Self::Shares(given) => {
                open(&shared(given)?, record.version, kept).or(Err(HsmError::Locked))
            }
            Self::Remote(server) => {
                let encrypted = Encrypted {
                    key: kept.id.clone(),
                    ciphertext: kept.blob.clone(),
                };
                SoftKey::from_bytes(record.version, &server.decrypt_keyed(&encrypted).await?)
            }
        }
    }

    /// Takes the key that the operators' shares add up to.
    pub(crate) fn take(&self, key: &[u8]) {
        if let Self::Shares(given) = self {
            let derived = Arc::new(of_shares(key));
            *given.write().unwrap_or_else(PoisonError::into_inner) = Some(derived);
        }
    }

    /// Whether it was given the key of that [`digest`].
    pub(crate) fn has(&self, wanted: &[u8]) -> bool {
        let Self::Shares(given) = self else {
            return false;
        };
        shared(given).is_ok_and(|own| crate::constant_time_eq(&digest(&own), wanted))
    }

    /// Forgets the operators' key.
    pub(crate) fn forget(&self) {
        if let Self::Shares(given) = self {
            *given.write().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    /// Whether operators must do something before it opens `kept`, the key of `version`.
    pub(crate) fn is_locked(&self, version: u32, kept: &KeptKey) -> bool {
        match self {
            Self::Shares(given) => shared(given)
                .and_then(|own| open(&own, version, kept))
                .is_err(),
            Self::Static(_) | Self::Remote(_) => false,
        }
    }
}

/// Whether `key`, which operators' shares add up to, opens what is on record.
pub(crate) fn opens(key: &[u8], record: &SealKey) -> bool {
    let own = Arc::new(of_shares(key));
    let kept = record.kept.as_ref();
    let kept = kept.filter(|kept| kept.by == KeptBy::Shares);
    let opened = kept.and_then(|kept| open(&own, record.version, kept).ok());
    opened.is_some_and(|key| blob::opens_canary(&key, record).unwrap_or(false))
}

/// Encrypts `known` by `key`, which operators have in shares.
pub(crate) fn keep_by_shares(known: &SoftKey, key: &[u8]) -> Result<KeptKey, HsmError> {
    Ok(KeptKey {
        by: KeptBy::Shares,
        id: String::new(),
        configured_as: String::new(),
        blob: seal(&Arc::new(of_shares(key)), known)?,
    })
}

fn current(keys: &[Arc<StaticKey>]) -> Result<&StaticKey, HsmError> {
    let current = keys.first().map(|key| &**key);
    current.ok_or_else(|| misconfigured("no key is configured"))
}

fn seal(own: &Bytes32, key: &SoftKey) -> Result<String, HsmError> {
    let own = SoftKey::new(key.version, Arc::clone(own));
    let blob = blob::seal_core(&own, KEPT_PATH, key.bytes()).map_err(to_error)?;
    Ok(BASE64.encode(blob))
}

fn open(own: &Bytes32, version: u32, kept: &KeptKey) -> Result<SoftKey, HsmError> {
    let own = SoftKey::new(version, Arc::clone(own));
    let blob = BASE64.decode(&kept.blob).map_err(|_| HsmError::Rejected)?;
    let parsed = envelope::parse(&blob).ok_or(HsmError::Rejected)?;
    let key = blob::open_core(&own, KEPT_PATH, &parsed).map_err(to_error)?;
    SoftKey::from_bytes(version, &key)
}

fn shared(given: &RwLock<Option<Bytes32>>) -> Result<Bytes32, HsmError> {
    let given = given.read().unwrap_or_else(PoisonError::into_inner);
    given.clone().ok_or(HsmError::Locked)
}

/// The operators' key also authorises; what encrypts is another one, made of it.
pub(crate) fn of_shares(key: &[u8]) -> Zeroizing<[u8; 32]> {
    Zeroizing::new(hmac_sha256(key, &[b"strongroom-unseal-key/1"]))
}

/// Of a key as its keeper holds it.
pub(crate) fn digest(held: &[u8; 32]) -> [u8; 32] {
    hmac_sha256(held, &[b"strongroom-unseal-key-digest/1"])
}
