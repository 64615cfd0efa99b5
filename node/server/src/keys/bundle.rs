//! The seal bundle, which a node needs to unseal itself: seal configuration, HSM-wrapped root key
//! and encrypted keyring.
//!
//! The cluster's copy is in the replicated state, as *core parameters*, whose names are not
//! encrypted, so that they can be read before unseal. Here the term also covers the seal
//! configuration and the intent, which are stored in plaintext. Each node also keeps `seal.json`
//! beside its databases, because a node that just joined has an empty state, and because the state
//! database may lag behind its log after a crash while the log cannot be replayed before the node
//! is unsealed.
//!
//! Invariants
//! - A bundle has no key in the clear. Only the seal configuration and the log indexes are
//!   plaintext.
//! - Of two copies, the one with the higher log index is used.

use std::path::Path;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Serialize};
use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::errors::format_chain;
use strongroom_raft::{LogIndex, RaftState, StateError};
use strongroom_seal::{
    barrier::core_key,
    config::SealConfig,
    hsm::{Hsm, HsmError},
    keyring::{Keyring, KeyringError, RootKey},
    secret::SecretBytes,
};

use crate::process::files;

// The names of the core parameters, besides `SEAL_CONFIG`. Renaming one makes every existing
// cluster unreadable.
/// The intent: a record of the seal key that an init or a rotation is about to create or adopt.
pub(crate) const SEAL_INTENT: &str = "core/seal-intent";
pub const ROOT_KEY: &str = "core/hsm/root-key";
pub const RECOVERY_KEY: &str = "core/recovery-key";
pub const KEYRING: &str = "core/keyring";

const FILE: &str = "seal.json";
const FORMAT: u32 = 1;

/// Decrypts the stored record of the recovery key: the key, or a digest of it after a rekey of
/// unseal keys. No other function returns it.
///
/// # Errors
/// `Rejected` if `wrapped` is damaged or is another value; otherwise as any HSM call.
#[expect(clippy::disallowed_methods, reason = "the one reader of this key")]
pub async fn decrypt_recovery_record(hsm: &Hsm, wrapped: &[u8]) -> Result<SecretBytes, HsmError> {
    hsm.unwrap_core(RECOVERY_KEY, wrapped).await
}

/// Wraps a new `record` of the recovery key with the active seal key of `config`, the stored
/// configuration: this node may not have loaded a newly activated seal key yet.
#[expect(clippy::disallowed_methods, reason = "replaces the recovery key")]
pub(crate) async fn wrap_recovery_record(
    hsm: &Hsm,
    config: &SealConfig,
    record: &[u8],
) -> Result<Vec<u8>, HsmError> {
    let version = config.active().map_or(0, |key| key.version);
    hsm.wrap_core_with_key_version(version, RECOVERY_KEY, record)
        .await
}

/// The seal configuration and the wrapped keys from which a node unseals itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SealBundle {
    format: u32,
    /// The highest log index at which the seal configuration, the root key or the keyring was
    /// written.
    pub index: LogIndex,
    /// The log index at which the keyring was written; 0 in a file from a build that did not store
    /// it.
    #[serde(default)]
    pub(crate) keyring_at: LogIndex,
    /// The restore count: how many restores had replaced the state. Keys and data with different
    /// counts do not belong together.
    pub(crate) restores: u64,
    /// The seal configuration: the versions of the seal key, the number of recovery shares, and the
    /// feature level.
    pub config: SealConfig,
    /// Base64 of the HSM-wrapped root key.
    root_key: String,
    /// Base64 of the keyring: encrypted by the root key, wrapped by the HSM.
    keyring: String,
}

/// Where in the log a bundle's values were written; see the fields of [`SealBundle`]. The default
/// is for values that are not in this node's log, such as a snapshot's.
#[derive(Clone, Copy, Default)]
pub struct BundlePosition {
    pub index: LogIndex,
    pub keyring_index: LogIndex,
    pub restores: u64,
}

/// The reason that a bundle could not be read or stored.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    #[error("reading or writing {FILE} in the data directory failed")]
    File(#[from] std::io::Error),
    #[error("{FILE} in the data directory is damaged: {0}")]
    Damaged(String),
    #[error(
        "the seal data has format {0}, but this version supports {FORMAT}; run a newer version"
    )]
    Format(u32),
    #[error("reading the seal data from storage failed")]
    State(#[from] StateError),
}

/// The reason that the keyring could not be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum OpenKeyringError {
    #[error(transparent)]
    Hsm(#[from] HsmError),
    #[error("the root key does not decrypt the keyring")]
    Keyring(#[from] KeyringError),
    #[error("the seal data is damaged: {0}")]
    Damaged(&'static str),
}

impl SealBundle {
    /// Creates a bundle from the wrapped `root_key` and `keyring`, as they are stored.
    pub fn new(
        position: BundlePosition,
        config: SealConfig,
        root_key: &[u8],
        keyring: &[u8],
    ) -> Self {
        Self {
            format: FORMAT,
            index: position.index,
            keyring_at: position.keyring_index,
            restores: position.restores,
            config,
            root_key: BASE64.encode(root_key),
            keyring: BASE64.encode(keyring),
        }
    }

    /// Loads the newer of the copies in the state and in `seal.json`. Returns `None` before
    /// initialization.
    pub fn load_newest(dir: &Path, state: &RaftState) -> Result<Option<Self>, BundleError> {
        let state = match Self::from_state(state) {
            // The state is damaged. The keyring in `seal.json` has the cluster CA, with which this
            // node connects to its peers to repair the state.
            Err(error @ BundleError::State(_)) if state.damage().is_some() => {
                return Self::load_file(dir)?.ok_or(error).map(Some);
            }
            read => read?,
        };

        let file = match (Self::load_file(dir), &state) {
            (Err(BundleError::Damaged(reason)), Some(_)) => {
                tracing::warn!(
                    "{FILE} in the data directory is damaged ({reason}); replacing it with the \
                     copy in Raft storage"
                );
                None
            }
            (file, _) => file?,
        };

        Ok(match (file, state) {
            (Some(file), Some(state)) if file.index > state.index => Some(file),
            // The file is missing, as after an interrupted init, or is damaged.
            (file, Some(state))
                if file
                    .as_ref()
                    .is_none_or(|file| file.index == state.index && *file != state) =>
            {
                if let Err(error) = state.save(dir) {
                    tracing::warn!(error = %format_chain(&error), "{FILE} could not be written; using the copy in Raft storage");
                }
                Some(state)
            }
            (file, state) => state.or(file),
        })
    }

    /// Reads the copy in the replicated state.
    pub(crate) fn from_state(state: &RaftState) -> Result<Option<Self>, BundleError> {
        loop {
            match Self::read_from_state(state, state.restores()) {
                // A restore happened between the reads. Retry, so that all values belong together.
                Err(BundleError::State(StateError::Superseded)) => {}
                read => return read,
            }
        }
    }

    fn read_from_state(state: &RaftState, restores: u64) -> Result<Option<Self>, BundleError> {
        let read_parameter = |name| state.get_at(restores, &core_key(name));
        let (
            Some((config_index, config)),
            Some((root_key_index, root_key)),
            Some((keyring_index, keyring)),
        ) = (
            read_parameter(SEAL_CONFIG)?,
            read_parameter(ROOT_KEY)?,
            read_parameter(KEYRING)?,
        )
        else {
            return Ok(None);
        };
        let parsed = SealConfig::from_json(&config)
            .map_err(|error| BundleError::Damaged(error.to_string()))?;
        let position = BundlePosition {
            index: LogIndex(config_index.max(root_key_index).max(keyring_index)),
            keyring_index: LogIndex(keyring_index),
            restores,
        };
        Ok(Some(Self::new(position, parsed, &root_key, &keyring)))
    }

    /// Whether `dir` has a `seal.json`. Also `true` if that cannot be determined.
    pub(crate) fn file_exists(dir: &Path) -> bool {
        dir.join(FILE).try_exists().unwrap_or(true)
    }

    /// Removes `seal.json`, if there is one.
    pub(crate) fn remove(dir: &Path) -> std::io::Result<()> {
        match std::fs::remove_file(dir.join(FILE)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => files::sync_dir(dir),
        }
    }

    /// Reads the copy in `seal.json`.
    pub fn load_file(dir: &Path) -> Result<Option<Self>, BundleError> {
        files::read_if_exists(dir, FILE)?
            .map(|content| Self::parse(&content))
            .transpose()
    }

    /// Parses a bundle from a file or from the leader.
    pub fn parse(json: &[u8]) -> Result<Self, BundleError> {
        let damaged = |error: serde_json::Error| BundleError::Damaged(error.to_string());
        let value: serde_json::Value = serde_json::from_slice(json).map_err(damaged)?;
        // Check the format first: a newer one may have other fields.
        let format = value
            .get("format")
            .and_then(serde_json::Value::as_u64)
            .and_then(|format| u32::try_from(format).ok())
            .ok_or_else(|| BundleError::Damaged("no format".to_owned()))?;
        if format != FORMAT {
            return Err(BundleError::Format(format));
        }
        serde_json::from_value(value).map_err(damaged)
    }

    /// Writes `seal.json`, durable on return.
    pub fn save(&self, dir: &Path) -> Result<(), BundleError> {
        let json = serde_json::to_vec_pretty(self)
            .map_err(|error| BundleError::Damaged(error.to_string()))?;
        Ok(files::write_atomically(dir, FILE, &json)?)
    }

    /// Opens the HSM with the bundle's seal configuration, decrypts the root key, and decrypts the
    /// keyring with it.
    ///
    /// # Errors
    /// `Hsm` if the HSM is unavailable, rejects the request, or does not hold the cluster's key.
    pub async fn open(&self, hsm: &Hsm) -> Result<Keyring, OpenKeyringError> {
        Ok(self.open_with_root_key(hsm).await?.1)
    }

    /// Like [`SealBundle::open`], but also returns the root key.
    pub(crate) async fn open_with_root_key(
        &self,
        hsm: &Hsm,
    ) -> Result<(RootKey, Keyring), OpenKeyringError> {
        hsm.open(&self.config).await?;
        self.decrypt_keys(hsm).await
    }

    /// Checks that the HSM decrypts the keys with the seal configuration that it already has open.
    ///
    /// # Errors
    /// As [`SealBundle::open`].
    pub async fn verify_decrypts(&self, hsm: &Hsm) -> Result<(), OpenKeyringError> {
        self.decrypt_keys(hsm).await.map(drop)
    }

    #[expect(clippy::disallowed_methods, reason = "unseals the node")]
    async fn decrypt_keys(&self, hsm: &Hsm) -> Result<(RootKey, Keyring), OpenKeyringError> {
        let damaged = |_: base64::DecodeError| OpenKeyringError::Damaged("not base64");
        let root_key = BASE64.decode(&self.root_key).map_err(damaged)?;
        let keyring = BASE64.decode(&self.keyring).map_err(damaged)?;
        let root_key = RootKey::from_bytes(&hsm.unwrap_core(ROOT_KEY, &root_key).await?)
            .ok_or(OpenKeyringError::Damaged("the root key is not 32 bytes"))?;
        let encrypted = hsm.unwrap_core(KEYRING, &keyring).await?;
        let keyring = Keyring::decrypt(&root_key, &encrypted)?;
        Ok((root_key, keyring))
    }
}
