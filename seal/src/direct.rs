//! Direct seal wrap: one seal's slot of a value that the HSM itself has encrypted, in chunks.
//!
//! ```text
//! id 16 | (len u16 BE | chunk) × count        a chunk is a blob of suite 4 or 5 (`envelope`)
//! associated data of a chunk: its header | DOMAIN_TAG | id | index u32 BE | count u32 BE | path
//!         of a hashed chunk:  its header | SHA-256(DOMAIN_TAG | id | index u32 BE | count u32 BE | path)
//! ```
//!
//! From feature level 3, chunks are hashed, so that the path does not count against an HSM's limits,
//! and are as long as the key allows. Readers accept both forms, and any length.
//!
//! Invariants
//! - No data key exists: every byte passes through the HSM.
//! - A chunk authenticates the random ID of its value, its position, the path and the number of
//!   chunks. So chunks cannot be reordered, dropped, appended, or taken from another value.
//!
//! A *whole* blob is one that the seal key encrypted itself, without a data key. Its *suite*
//! identifies the algorithms.

use std::sync::Arc;

use aws_lc_rs::digest;

use crate::{
    blob::{self, MAX_WHOLE_VALUE_BYTES, SealCipher},
    envelope::{self, BlobHeader, EnvelopeSuite, HASHED_CHUNK_VERSION, SealBlob},
    error::{HsmError, HsmFault, misconfigured_fault},
    secret::SecretBytes,
};

/// Follows the header, where `datakey::associated_data` has the path length. Read as a length, its
/// first bytes exceed that of every path, so the two kinds of associated data never collide.
const DOMAIN_TAG: &[u8] = b"strongroom-direct/1";
pub(crate) const ID_LEN: usize = 16;

/// The value and the position within it to which a chunk is bound.
#[derive(Clone)]
pub(crate) struct ChunkPosition {
    pub(crate) path: Arc<str>,
    pub(crate) id: [u8; ID_LEN],
    pub(crate) index: u32,
    pub(crate) count: u32,
}

impl ChunkPosition {
    fn associated_data(&self, header: &[u8]) -> Vec<u8> {
        let (index, count) = (self.index.to_be_bytes(), self.count.to_be_bytes());
        [
            header,
            DOMAIN_TAG,
            &self.id,
            &index,
            &count,
            self.path.as_bytes(),
        ]
        .concat()
    }

    fn hashed_associated_data(&self, header: &[u8], domain: &[u8]) -> Vec<u8> {
        let (index, count) = (self.index.to_be_bytes(), self.count.to_be_bytes());
        let position = [domain, &self.id, &index, &count, self.path.as_bytes()].concat();
        // Use AWS-LC, the FIPS module of the `fips` build, because authentication depends on this
        // hash.
        [header, digest::digest(&digest::SHA256, &position).as_ref()].concat()
    }
}

/// How a writer lays out the chunks of one seal's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkLayout {
    /// Chunks of 8 KiB that authenticate the path itself. Every feature level reads them.
    Fixed,
    /// Hashed chunks of up to this many bytes.
    Hashed(usize),
}

impl ChunkLayout {
    /// Splits `value` into the plaintext of each chunk. An empty value has one empty chunk.
    pub(crate) fn split(self, value: &[u8]) -> Vec<&[u8]> {
        match self {
            _ if value.is_empty() => vec![value],
            Self::Fixed => value.chunks(MAX_WHOLE_VALUE_BYTES).collect(),
            Self::Hashed(max_bytes) => value.chunks(max_bytes.max(1)).collect(),
        }
    }

    /// Returns the function that encrypts a chunk under direct seal wrap.
    pub(crate) fn encrypt_chunk(self) -> EncryptChunk {
        match self {
            Self::Fixed => encrypt_chunk,
            Self::Hashed(_) => {
                |key, position, plaintext| encrypt_hashed(key, DOMAIN_TAG, position, plaintext)
            }
        }
    }
}

type EncryptChunk = fn(&dyn SealCipher, &ChunkPosition, &[u8]) -> Result<Vec<u8>, HsmFault>;

pub(crate) fn chunk_suite(key: &dyn SealCipher) -> Result<EnvelopeSuite, HsmFault> {
    let suite = key.suite_without_dek();
    suite.ok_or_else(|| misconfigured_fault("the key is not an AES key".to_owned()))
}

fn encrypt_chunk(
    key: &dyn SealCipher,
    position: &ChunkPosition,
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let header = BlobHeader::new(chunk_suite(key)?, key.version()).encode();
    let encrypted = key.encrypt(&position.associated_data(&header), plaintext)?;
    envelope::encode_whole(&header, &encrypted).ok_or_else(|| blob::unexpected_length("ciphertext"))
}

/// Decrypts a chunk of either form under direct seal wrap.
pub(crate) fn decrypt_chunk(
    key: &dyn SealCipher,
    position: &ChunkPosition,
    chunk: &[u8],
) -> Result<SecretBytes, HsmFault> {
    let Some(SealBlob::WithoutDataKey(whole)) = envelope::parse(chunk) else {
        return decrypt_hashed(key, DOMAIN_TAG, position, chunk);
    };
    blob::validate_header(key, whole.header)?;
    key.decrypt(&position.associated_data(whole.aad_prefix), whole.encrypted)
}

/// Encrypts a hashed chunk for the purpose `domain`. No domain may be a prefix of another.
pub(crate) fn encrypt_hashed(
    key: &dyn SealCipher,
    domain: &[u8],
    position: &ChunkPosition,
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let header = BlobHeader::new(chunk_suite(key)?, key.version());
    let header = header.encode_with_version(HASHED_CHUNK_VERSION);
    let encrypted = key.encrypt(&position.hashed_associated_data(&header, domain), plaintext)?;
    envelope::encode_whole(&header, &encrypted).ok_or_else(|| blob::unexpected_length("ciphertext"))
}

pub(crate) fn decrypt_hashed(
    key: &dyn SealCipher,
    domain: &[u8],
    position: &ChunkPosition,
    chunk: &[u8],
) -> Result<SecretBytes, HsmFault> {
    let whole = envelope::parse_hashed_chunk(chunk).ok_or(HsmError::Rejected)?;
    blob::validate_header(key, whole.header)?;
    let aad = position.hashed_associated_data(whole.aad_prefix, domain);
    key.decrypt(&aad, whole.encrypted)
}

fn is_chunk(bytes: &[u8]) -> bool {
    matches!(envelope::parse(bytes), Some(SealBlob::WithoutDataKey(_)))
        || envelope::parse_hashed_chunk(bytes).is_some()
}

/// Encodes the ID and the encrypted chunks as a slot.
pub(crate) fn encode(id: &[u8; ID_LEN], chunks: &[Vec<u8>]) -> Option<Vec<u8>> {
    let mut out = id.to_vec();
    for chunk in chunks {
        out.extend(u16::try_from(chunk.len()).ok()?.to_be_bytes());
        out.extend_from_slice(chunk);
    }
    Some(out)
}

/// Parses a slot into its ID and chunks. Returns `None` unless the whole slot is well formed.
pub(crate) fn parse(slot: &[u8]) -> Option<([u8; ID_LEN], Vec<&[u8]>)> {
    let (id, mut rest) = slot.split_first_chunk()?;
    let mut chunks = Vec::new();
    loop {
        let (len, tail) = rest.split_first_chunk()?;
        let (chunk, tail) = tail.split_at_checked(u16::from_be_bytes(*len).into())?;
        if !is_chunk(chunk) {
            return None;
        }
        chunks.push(chunk);
        rest = tail;
        if rest.is_empty() {
            return Some((*id, chunks));
        }
    }
}
