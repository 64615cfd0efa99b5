//! Core parameters for an HSM with limits: one that does not fit one call is encrypted in the hashed
//! chunks of `direct`. `envelope` defines the format.
//!
//! Invariant: a key's limit never decides whether a core parameter gets a data key. The limit is
//! recorded in plaintext, so an attacker who has read a data key could lower it, and then forge the
//! parameter.

use std::sync::Arc;

use zeroize::Zeroizing;

use crate::{
    blob::{self, MEASURED_AAD_BYTES, SealCipher},
    datakey::{DataKeyPurpose, associated_data},
    direct::{self, ChunkLayout, ChunkPosition},
    envelope::{self, BlobHeader, CHUNKED_VERSION, ChunkedBlob, SealBlob},
    error::{HsmError, HsmFault},
    secret::{SecretBytes, random_array},
};

const PURPOSE: DataKeyPurpose = DataKeyPurpose::CoreParameter;

/// Like [`blob::encrypt_core_parameter`], but in chunks if `layout` allows them, and the value or
/// its associated data is longer than what the key is known to accept.
pub(crate) fn encrypt_core_parameter(
    key: &dyn SealCipher,
    layout: ChunkLayout,
    path: &str,
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let suite = blob::suite_without_dek_for_len(key, plaintext.len());
    let (ChunkLayout::Hashed(max_bytes), Some(suite)) = (layout, suite) else {
        return blob::encrypt_core_parameter(key, path, plaintext);
    };
    let header = BlobHeader::new(suite, key.version()).encode_with_version(CHUNKED_VERSION);
    if plaintext.len() <= max_bytes
        && associated_data(&header, PURPOSE, path).len() <= MEASURED_AAD_BYTES
    {
        return blob::encrypt_core_parameter(key, path, plaintext);
    }

    let id = *random_array()?;
    let chunks = layout.split(plaintext);
    let mut encrypted = Vec::new();
    for (position, chunk) in positions(path, id, chunks.len())?.zip(chunks) {
        encrypted.push(direct::encrypt_hashed(
            key,
            PURPOSE.tag(),
            &position,
            chunk,
        )?);
    }
    let slot = direct::encode(&id, &encrypted).ok_or_else(|| blob::unexpected_length("chunk"))?;
    Ok([header, slot].concat())
}

/// Decrypts the output of [`encrypt_core_parameter`] for the same `path`, whatever its layout.
pub(crate) fn decrypt_core_parameter(
    key: &dyn SealCipher,
    path: &str,
    blob: &SealBlob<'_>,
) -> Result<SecretBytes, HsmFault> {
    let SealBlob::Chunked(chunked) = blob else {
        return blob::decrypt_core_parameter(key, path, blob);
    };
    blob::validate_header(key, chunked.header)?;
    let (id, chunks) = direct::parse(chunked.slot).ok_or(HsmError::Rejected)?;

    // The capacity suffices, so no unwiped copy is left behind.
    let mut plaintext = Zeroizing::new(Vec::with_capacity(chunked.slot.len()));
    for (position, chunk) in positions(path, id, chunks.len())?.zip(chunks) {
        let decrypted = direct::decrypt_hashed(key, PURPOSE.tag(), &position, chunk)?;
        plaintext.extend_from_slice(&decrypted);
    }
    Ok(plaintext.into())
}

/// Returns the length of the HSM's ciphertexts in `blob`, or `None` if it is malformed.
pub(crate) fn ciphertext_len(blob: &ChunkedBlob<'_>) -> Option<usize> {
    let (_, chunks) = direct::parse(blob.slot)?;
    let len = |chunk| {
        Some(
            envelope::parse_hashed_chunk(chunk)?
                .encrypted
                .ciphertext
                .len(),
        )
    };
    chunks.into_iter().map(len).sum()
}

fn positions(
    path: &str,
    id: [u8; direct::ID_LEN],
    count: usize,
) -> Result<impl Iterator<Item = ChunkPosition> + use<>, HsmFault> {
    let count = u32::try_from(count).map_err(|_| HsmError::Rejected)?;
    let path: Arc<str> = path.into();
    Ok((0..count).map(move |index| ChunkPosition {
        path: Arc::clone(&path),
        id,
        index,
        count,
    }))
}
