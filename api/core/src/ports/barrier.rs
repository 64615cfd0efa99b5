//! The barrier: encryption of every stored name and value. A [`Barrier`] never does I/O.

use async_trait::async_trait;
use zeroize::Zeroizing;

use super::{Precondition, replication::DrRole};

/// Why the barrier did not give a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// The path cannot be stored (empty segment, too long, control characters).
    #[error("the path is not valid: {0}")]
    Path(&'static str),
    /// The bytes do not authenticate under their key and path, or are no barrier value at all.
    #[error("a stored value is damaged or was moved from another path")]
    Damaged,
    /// The value names a key term that the keyring does not hold.
    #[error("the keyring has no key for term {0}")]
    UnknownTerm(u32),
    /// The active key has encrypted as many values as it may; rotate it.
    #[error("the active barrier key is exhausted")]
    Exhausted,
    /// The cipher refused to encrypt; nothing stored is at fault.
    #[error("encrypting a value failed")]
    EncryptionFailed,
    /// The HSM is needed and does not answer.
    #[error("the HSM is not available: {0}")]
    HsmUnavailable(String),
}

/// One child of a folder, decoded from a stored key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FolderChild {
    /// Plain name of the segment directly under the folder.
    pub name: String,
    /// Whether the stored key lies deeper, so that the child is a folder.
    pub is_folder: bool,
    /// Whatever lies below the child, when it is a folder, does not sort after this.
    pub skip_to: Vec<u8>,
}

/// Facts about the active barrier key (`sys/key-status`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BarrierKeyStatus {
    /// Term of the active key.
    pub term: u32,
    /// When it was installed, milliseconds since the Unix epoch.
    pub install_time_ms: u64,
    /// Values encrypted under it in the whole cluster, as far as this node knows.
    pub encryptions: u64,
    /// The same under all keys that there ever were.
    pub puts: u64,
    /// For the operator, when it will soon have encrypted as many as it may.
    pub warning: Option<String>,
}

/// What new values are encrypted by, and since when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeysInUse {
    /// Term of the barrier's key.
    pub term: u32,
    /// Version of the HSM key that wraps.
    pub seal_key: u32,
    /// Whatever was written at a higher log index was encrypted by these keys, or by newer ones.
    pub since: u64,
    /// How often a restore has replaced all data, and with them their log indexes.
    pub restores: u64,
}

/// The software layer: AES-256-GCM bound to the path, names encrypted. Does no I/O and never blocks, but for
/// [`Barrier::catch_up`].
///
/// Paths are `/`-separated, no leading or trailing slash, no empty segment. A folder is a path with no trailing
/// slash, or `""` for the top.
#[async_trait]
pub trait Barrier: Send + Sync + 'static {
    /// The stored key of `path`: every segment encrypted deterministically.
    fn key(&self, path: &str) -> Result<Vec<u8>, BarrierError>;
    /// The prefix shared by the stored keys of everything below `folder`.
    fn prefix(&self, folder: &str) -> Result<Vec<u8>, BarrierError>;
    /// Decodes the child of `folder` that `stored_key` is, or lies under.
    fn child(&self, folder: &str, stored_key: &[u8]) -> Result<FolderChild, BarrierError>;
    /// Encrypts `plaintext` for `path`.
    fn encrypt(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, BarrierError>;
    /// Decrypts what [`Barrier::encrypt`] gave for the same `path`.
    fn decrypt(&self, path: &str, stored: &[u8]) -> Result<Zeroizing<Vec<u8>>, BarrierError>;
    /// HMAC-SHA256 under a key of the keyring kept for `purpose`; for salting identifiers.
    fn hmac(&self, purpose: &'static str, data: &[u8]) -> [u8; 32];
    /// Facts about the active key.
    fn status(&self) -> BarrierKeyStatus;
    /// The path of a stored key, as [`Barrier::key`] gave it; `None`: it has none, being readable without keys.
    fn path(&self, stored_key: &[u8]) -> Result<Option<String>, BarrierError>;
    /// Term of the key that `ciphertext` says it was encrypted by; `None`: it is no ciphertext of the barrier's.
    fn term(&self, ciphertext: &[u8]) -> Option<u32>;
    /// What values are encrypted by from now on.
    fn keys_in_use(&self) -> KeysInUse;
    /// What a command must find that writes values encrypted from now on: the keys that they are encrypted by. If others have
    /// replaced them, it writes nothing and is decided again. So nothing is ever stored under an old key.
    fn condition(&self) -> Option<(Vec<u8>, Precondition)> {
        None
    }
    /// The cluster's role in DR replication. It is part of the keyring, so a change of it fails every command with an earlier
    /// [`Barrier::condition`].
    fn dr_role(&self) -> DrRole {
        DrRole::default()
    }
    /// Returns once this node works by the newest keys in its state; at once if it does. For who meets a value of a term that
    /// is not known here, or whose command has found other keys.
    ///
    /// # Errors
    /// `HsmUnavailable`: there are newer ones, and they could not be opened within a few seconds.
    async fn catch_up(&self) -> Result<(), BarrierError> {
        Ok(())
    }
}
