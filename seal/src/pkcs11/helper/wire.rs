//! Messages between node and helper.
//!
//! A frame is `u32 BE | JSON | u32 BE | secret`. PINs and plaintext travel in the last part, so
//! that the JSON parser makes no unwiped copies of them. Both ends run the same program, so the
//! protocol has no version.

use std::io::{self, Read};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use crate::{
    capabilities::{KeyCapabilities, LabelSearch},
    config::{SealConfig, SealKey, ShareConfig},
    envelope::SealCiphertext,
    error::{HsmError, SealHealth},
    pkcs11::keys::{
        crypto::SealKeyDescriptor,
        establish::{EstablishRequest, EstablishedPart},
        managed::operation::ManagedKeyOperation,
        provision::SealKeySpec,
    },
    pkcs11::supervisor::encryption_probe::EncryptionFailure,
    report::KeyInspection,
    secret::SecretBytes,
    usage,
};

/// Applies to each of the two parts. The largest seal configuration fits.
const MAX_FRAME_PART_BYTES: usize = 4 << 20;

/// The first frame sent to the helper. Its secret is the PIN.
#[derive(Serialize, Deserialize)]
pub(super) struct HelperStartup<Config> {
    pub(super) config: Config,
    /// The keys that the previous helper had pinned. The new helper must find them and check their
    /// canaries before it serves requests.
    pub(super) pinned: Option<ModuleKeyRecords>,
    /// See [`HsmHelperConfig::max_memory`](super::HsmHelperConfig::max_memory).
    pub(super) max_memory: u64,
}

/// The records of the seal keys in one module, which need not form a valid seal configuration.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ModuleKeyRecords(ShareConfig, Vec<SealKey>);

impl ModuleKeyRecords {
    pub(super) fn from_config(config: &SealConfig) -> Self {
        Self(config.recovery(), config.keys().to_vec())
    }

    pub(super) fn into_config(self) -> SealConfig {
        SealConfig::new(self.0, self.1)
    }
}

/// Each later frame sent to the helper, paired with a request ID that the response repeats.
#[derive(Serialize, Deserialize)]
pub(super) enum HelperRequest {
    /// Selects a key without changing the HSM; see [`Hsm::plan_key`](crate::hsm::Hsm::plan_key).
    Plan(SealKeySpec),
    /// Measures the pinned key with this version.
    Capabilities(u32),
    /// Uses a managed key. The frame's secret is the input.
    Managed(ManagedKeyOperation),
    /// Generates or adopts a planned key; see
    /// [`Hsm::establish`](crate::hsm::Hsm::establish).
    Establish(Box<EstablishRequest>),
    /// See [`Hsm::remove_unused_keys`](crate::hsm::Hsm::remove_unused_keys).
    RemoveUnusedKeys {
        attempt: u64,
        kept: Option<Box<SealKey>>,
    },
    /// See [`Hsm::keep_first_key`](crate::hsm::Hsm::keep_first_key).
    KeepGeneratedKeys { attempt: u64 },
    /// Describes the weaknesses of the pinned key with this version.
    Weaknesses(u32),
    /// Finds the keys, checks their canaries, and *pins* them: every later connection repeats that.
    Open {
        keys: ModuleKeyRecords,
        /// Search for the keys even if they are already pinned.
        search_even_if_pinned: bool,
    },
    /// Makes the next `Open` call C_Finalize and C_Initialize first.
    ReinitializeOnNextOpen,
    /// See [`Hsm::inspect_key`](crate::hsm::Hsm::inspect_key).
    Inspect {
        keys: ModuleKeyRecords,
        version: u32,
    },
    /// See [`Hsm::find_duplicate_labels`](crate::hsm::Hsm::find_duplicate_labels).
    DuplicateLabels {
        keys: ModuleKeyRecords,
        version: u32,
    },
    /// See [`Hsm::check_restart`](crate::hsm::Hsm::check_restart).
    CheckRestart(ModuleKeyRecords),
    /// Locates a key that is not pinned, and checks its canary.
    Find {
        keys: ModuleKeyRecords,
        version: u32,
    },
    /// The frame's secret is the plaintext.
    Encrypt {
        /// The records that include the key, or `None` if the key is pinned.
        unpinned: Option<ModuleKeyRecords>,
        version: u32,
        /// See [`SealKeyUse::EncryptChunk`](crate::blob::SealKeyUse::EncryptChunk).
        is_chunk: bool,
        aad: Vec<u8>,
    },
    Decrypt {
        unpinned: Option<ModuleKeyRecords>,
        version: u32,
        /// Whether other calls overtake this one.
        #[serde(default)]
        is_chunk: bool,
        aad: Vec<u8>,
        encrypted: SealCiphertext,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum HelperResponse {
    Key(Box<SealKey>),
    Capabilities(KeyCapabilities),
    Established(Box<EstablishedPart>),
    Warnings(Vec<String>),
    Labels(LabelSearch),
    /// The keys that are now pinned, which a replacement helper must also prove.
    Opened(ModuleKeyRecords),
    Done,
    Inspection(Box<KeyInspection>),
    /// The result of `Encrypt`.
    Encrypted(SealCiphertext),
    /// The frame's secret is the output.
    Managed,
    /// The frame's secret is the plaintext.
    Plaintext,
}

/// A frame from the helper.
#[derive(Serialize, Deserialize)]
pub(super) enum HelperMessage {
    /// `keys` is `None` while there is no connection.
    Status {
        health: SealHealth,
        keys: Option<Vec<SealKeyDescriptor>>,
        /// Whether the HSM responded with a key that is missing or not the cluster's, and has not
        /// been connected since.
        failed_proof: bool,
        connection_error: Option<HsmError>,
        encryption_failure: Option<EncryptionFailure>,
        /// Whether the connection was replaced since the last status, without a change of health.
        was_interrupted: bool,
    },
    /// The response to the request with this ID.
    Response(u64, Result<HelperResponse, HsmError>),
    /// The frame's secret is a random seed from the HSM.
    Seed,
    /// The helper must be replaced, for the given reason.
    RestartRequired(String),
}

/// Encodes a frame from the helper, with the encryptions that it has counted since its last one.
pub(super) fn encode_message(message: &HelperMessage, secret: &[u8]) -> io::Result<SecretBytes> {
    encode(&(usage::take(), message), secret)
}

/// Receives a frame from the helper, and counts its encryptions in this process.
pub(super) fn receive_message(reader: impl Read) -> io::Result<(HelperMessage, SecretBytes)> {
    let ((encryptions, message), secret) = receive(reader)?;
    usage::add(encryptions);
    Ok((message, secret))
}

pub(super) fn encode(message: &impl Serialize, secret: &[u8]) -> io::Result<SecretBytes> {
    let json = serde_json::to_vec(message)?;
    let mut frame = Zeroizing::new(Vec::with_capacity(8 + json.len() + secret.len()));
    for part in [&json, secret] {
        if part.len() > MAX_FRAME_PART_BYTES {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let len = u32::try_from(part.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        frame.extend_from_slice(&len.to_be_bytes());
        frame.extend_from_slice(part);
    }
    Ok(frame.into())
}

pub(super) fn receive<T: DeserializeOwned>(mut reader: impl Read) -> io::Result<(T, SecretBytes)> {
    // Discard the parser's error, which may quote its input.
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
