//! Messages between node and helper.
//!
//! A frame is `u32 BE | JSON | u32 BE | secret`. PIN and plaintext travel in the last part, so that no parser makes copies of them
//! that are not wiped. Both ends are the same program: there are no versions.

use std::io::{self, Read};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use crate::{
    config::{SealConfig, SealKey, ShareConfig},
    envelope::SealCiphertext,
    error::{HsmError, SealHealth},
    pkcs11::keys::{
        attributes::SealKeyAttributes, crypto::SealKeyDescriptor,
        managed::operation::ManagedKeyOperation, provision::SealKeySpec,
    },
    secret::SecretBytes,
};

/// Of each part; the largest seal configuration fits.
const MAX_FRAME_PART_BYTES: usize = 4 << 20;

/// The first frame to the helper; the secret is the PIN.
#[derive(Serialize, Deserialize)]
pub(super) struct HelperStartup<Config> {
    pub(super) config: Config,
    pub(super) pinned: Option<PinnedKeys>,
    pub(super) max_memory: u64,
}

/// The keys in one module, which need not make a whole seal configuration.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PinnedKeys(ShareConfig, Vec<SealKey>);

impl PinnedKeys {
    pub(super) fn from_config(config: &SealConfig) -> Self {
        Self(config.recovery(), config.keys().to_vec())
    }

    pub(super) fn into_config(self) -> SealConfig {
        SealConfig::new(self.0, self.1)
    }
}

/// Every further frame to the helper, after a number that its answer repeats.
#[derive(Serialize, Deserialize)]
pub(super) enum HelperRequest {
    Plan(SealKeySpec),
    /// The secret is the input.
    Managed(ManagedKeyOperation),
    Establish(Box<SealKey>),
    Open {
        keys: PinnedKeys,
        again: bool,
    },
    MarkStale,
    /// Of the pinned key of this version.
    Attributes(u32),
    /// Locates a key that is not pinned, and checks its canary.
    Find {
        keys: PinnedKeys,
        version: u32,
    },
    /// The secret is the plaintext.
    Encrypt {
        /// Where the key is on record; `None`: it is pinned.
        unpinned: Option<PinnedKeys>,
        version: u32,
        /// See [`SealKeyUse::EncryptChunk`](crate::blob::SealKeyUse::EncryptChunk).
        is_chunk: bool,
        aad: Vec<u8>,
    },
    Decrypt {
        unpinned: Option<PinnedKeys>,
        version: u32,
        aad: Vec<u8>,
        sealed: SealCiphertext,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum HelperResponse {
    Key(Box<SealKey>),
    /// What the next helper must prove, too.
    Opened(PinnedKeys),
    Done,
    Attributes(SealKeyAttributes),
    Sealed(SealCiphertext),
    /// The secret is the output.
    Managed,
    /// It is the secret.
    Plaintext,
}

/// A frame from the helper.
#[derive(Serialize, Deserialize)]
pub(super) enum HelperMessage {
    /// `keys` is `None` while there is no connection.
    Status {
        health: SealHealth,
        keys: Option<Vec<SealKeyDescriptor>>,
        failed_proof: bool,
    },
    Answer(u64, Result<HelperResponse, HsmError>),
    /// The secret is randomness of the HSM.
    Seed,
    /// It must be replaced, and why.
    Unfit(String),
}

pub(super) fn encode(message: &impl Serialize, secret: &[u8]) -> io::Result<SecretBytes> {
    let json = serde_json::to_vec(message)?;
    let mut frame = Zeroizing::new(Vec::with_capacity(8 + json.len() + secret.len()));
    for part in [&json, secret] {
        let len = u32::try_from(part.len())
            .ok()
            .filter(|_| part.len() <= MAX_FRAME_PART_BYTES);
        frame.extend_from_slice(&len.ok_or(io::ErrorKind::InvalidInput)?.to_be_bytes());
        frame.extend_from_slice(part);
    }
    Ok(frame.into())
}

pub(super) fn receive<T: DeserializeOwned>(mut reader: impl Read) -> io::Result<(T, SecretBytes)> {
    // The parser's own error may quote what it has read.
    let message =
        serde_json::from_slice(&read_part(&mut reader)?).map_err(|_| io::ErrorKind::InvalidData)?;
    Ok((message, read_part(&mut reader)?))
}

fn read_part(reader: &mut impl Read) -> io::Result<SecretBytes> {
    let mut len = [0; 4];
    reader.read_exact(&mut len)?;
    let len = usize::try_from(u32::from_be_bytes(len))
        .ok()
        .filter(|len| *len <= MAX_FRAME_PART_BYTES);
    let mut part = Zeroizing::new(vec![0; len.ok_or(io::ErrorKind::InvalidData)?]);
    reader.read_exact(&mut part)?;
    Ok(part.into())
}
