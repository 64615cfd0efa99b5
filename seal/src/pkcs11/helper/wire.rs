//! Messages between node and helper.
//!
//! A frame is `u32 BE | JSON | u32 BE | secret`. PIN and plaintext travel in the last part, so that no parser makes copies of them
//! that are not wiped. Both ends are the same program: there are no versions.

use std::io::{self, Read};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use crate::{
    config::{Recovery, SealConfig, SealKey},
    envelope::Sealed,
    error::{Health, HsmError},
    pkcs11::keys::{
        attributes::KeyAttributes, crypto::KeyShape, make::Wanted, managed::operation::Operation,
    },
    secret::SecretBytes,
};

/// Of each part; the largest seal configuration fits.
const MAX_PART: usize = 4 << 20;

/// The first frame to the helper; the secret is the PIN.
#[derive(Serialize, Deserialize)]
pub(super) struct Start<Config> {
    pub(super) config: Config,
    pub(super) pinned: Option<Pinned>,
    pub(super) max_memory: u64,
}

/// The keys in one module, which need not make a whole seal configuration.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Pinned(Recovery, Vec<SealKey>);

impl Pinned {
    pub(super) fn of(config: &SealConfig) -> Self {
        Self(config.recovery(), config.keys().to_vec())
    }

    pub(super) fn config(self) -> SealConfig {
        SealConfig::new(self.0, self.1)
    }
}

/// Every further frame to the helper, after a number that its answer repeats.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Plan(Wanted),
    /// The secret is the input.
    Managed(Operation),
    Establish(Box<SealKey>),
    Open {
        keys: Pinned,
        again: bool,
    },
    MarkStale,
    /// Of the pinned key of this version.
    Attributes(u32),
    /// Locates a key that is not pinned, and checks its canary.
    Find {
        keys: Pinned,
        version: u32,
    },
    /// The secret is the plaintext.
    Encrypt {
        /// Where the key is on record; `None`: it is pinned.
        unpinned: Option<Pinned>,
        version: u32,
        /// See [`Which::Chunk`](crate::blob::Which::Chunk).
        is_chunk: bool,
        aad: Vec<u8>,
    },
    Decrypt {
        unpinned: Option<Pinned>,
        version: u32,
        aad: Vec<u8>,
        sealed: Sealed,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Key(Box<SealKey>),
    /// What the next helper must prove, too.
    Opened(Pinned),
    Done,
    Attributes(KeyAttributes),
    Sealed(Sealed),
    /// The secret is the output.
    Managed,
    /// It is the secret.
    Plaintext,
}

/// A frame from the helper.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// `keys` is `None` while there is no connection.
    Status {
        health: Health,
        keys: Option<Vec<KeyShape>>,
        failed_proof: bool,
    },
    Answer(u64, Result<Answer, HsmError>),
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
            .filter(|_| part.len() <= MAX_PART);
        frame.extend_from_slice(&len.ok_or(io::ErrorKind::InvalidInput)?.to_be_bytes());
        frame.extend_from_slice(part);
    }
    Ok(frame.into())
}

pub(super) fn receive<T: DeserializeOwned>(mut from: impl Read) -> io::Result<(T, SecretBytes)> {
    // The parser's own error may quote what it has read.
    let message =
        serde_json::from_slice(&part(&mut from)?).map_err(|_| io::ErrorKind::InvalidData)?;
    Ok((message, part(&mut from)?))
}

fn part(from: &mut impl Read) -> io::Result<SecretBytes> {
    let mut len = [0; 4];
    from.read_exact(&mut len)?;
    let len = usize::try_from(u32::from_be_bytes(len))
        .ok()
        .filter(|len| *len <= MAX_PART);
    let mut part = Zeroizing::new(vec![0; len.ok_or(io::ErrorKind::InvalidData)?]);
    from.read_exact(&mut part)?;
    Ok(part.into())
}
