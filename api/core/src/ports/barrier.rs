//! The barrier: encryption of every stored name and value. A [`Barrier`] does no I/O, except in
//! [`Barrier::catch_up`].

use async_trait::async_trait;
use zeroize::Zeroizing;

use super::{Precondition, replication::DrRole};

/// Why a barrier operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// The path cannot be stored (empty segment, too long, control characters).
    #[error("the path is not valid: {0}")]
    Path(&'static str),
    /// The bytes do not authenticate under their key and path, or are not a barrier value at all.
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
    /// The HSM is needed and is unavailable.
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
    /// If the child is a folder, no stored key below it sorts after this one, so a listing can skip
    /// to here.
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
    /// The total number of encryptions (one for each put) under the keys of all terms.
    pub puts: u64,
    /// A warning for the operator if the key is close to its limit of encryptions.
    pub warning: Option<String>,
}

/// The keys that encrypt new values, and since when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeysInUse {
    /// Term of the barrier's key.
    pub term: u32,
    /// The version of the seal key.
    pub seal_key: u32,
    /// The log index since which they are in use: every value written at a higher one was encrypted
    /// by these keys, or by newer ones.
    pub since: u64,
    /// The number of restores so far. Each replaces all data, including the `mod_index` of every
    /// value.
    pub restores: u64,
}

/// The software layer: AES-256-GCM bound to the path, names encrypted. Does no I/O and never
/// blocks, except for [`Barrier::catch_up`].
///
/// Paths are `/`-separated, no leading or trailing slash, no empty segment. A folder is a path with
/// no trailing slash, or `""` for the top.
#[async_trait]
pub trait Barrier: Send + Sync + 'static {
    /// Returns the key under which `path` is stored (not an encryption key): every segment
    /// encrypted deterministically.
    fn key(&self, path: &str) -> Result<Vec<u8>, BarrierError>;
    /// The prefix shared by the stored keys of everything below `folder`.
    fn prefix(&self, folder: &str) -> Result<Vec<u8>, BarrierError>;
    /// Decodes the child of `folder` that `stored_key` is, or lies under.
    fn child(&self, folder: &str, stored_key: &[u8]) -> Result<FolderChild, BarrierError>;
    /// Encrypts `plaintext` for `path`.
    fn encrypt(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, BarrierError>;
    /// Decrypts what [`Barrier::encrypt`] returned for the same `path`.
    fn decrypt(&self, path: &str, stored: &[u8]) -> Result<Zeroizing<Vec<u8>>, BarrierError>;
    /// HMAC-SHA256 under the keyring's key for `purpose`; for salting identifiers.
    fn hmac(&self, purpose: &'static str, data: &[u8]) -> [u8; 32];
    /// Facts about the active key.
    fn status(&self) -> BarrierKeyStatus;
    /// The inverse of [`Barrier::key`]. Returns `None` for a stored key that has no path, because
    /// it is readable without the keyring.
    fn path(&self, stored_key: &[u8]) -> Result<Option<String>, BarrierError>;
    /// The key term in the header of `ciphertext`; `None` if it is not a barrier ciphertext.
    fn term(&self, ciphertext: &[u8]) -> Option<u32>;
    /// The keys that encrypt new values.
    fn keys_in_use(&self) -> KeysInUse;
    /// The precondition on the stored keyring for a command that writes values encrypted from now
    /// on. If the keys have been replaced, the command writes nothing and the request is executed
    /// again. So nothing is ever stored under an old key.
    fn condition(&self) -> Option<(Vec<u8>, Precondition)> {
        None
    }
    /// The cluster's role in DR replication. It is part of the keyring, so a change of it fails
    /// every command with an earlier [`Barrier::condition`].
    fn dr_role(&self) -> DrRole {
        DrRole::default()
    }
    /// Refreshes the keyring: returns once this node has decrypted and uses the keyring in its
    /// applied state, and at once if it already does. Called after reading a value of an unknown
    /// term, or after a command has failed [`Barrier::condition`].
    ///
    /// # Errors
    /// `HsmUnavailable` if there are newer keys, and they could not be decrypted within a few
    /// seconds.
    async fn catch_up(&self) -> Result<(), BarrierError> {
        Ok(())
    }
}
