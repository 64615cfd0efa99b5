//! AES-256-GCM and random numbers: from RustCrypto and the kernel, or in the `fips` build from
//! AWS-LC's FIPS module. Both builds share the hashes in [`hash`].
//!
//! Invariants
//! - Both backends have the same interface and formats. Tests compile both, in either build.
//! - An encrypted value is `header | nonce 12 | ciphertext | tag 16`. The header is authenticated
//!   only if the caller includes it in the associated data.
//! - No plaintext is left in a buffer that is not wiped.

#[cfg(any(test, feature = "fips"))]
mod aws_lc;
mod hash;
#[cfg(any(test, not(feature = "fips")))]
mod rust_crypto;
#[cfg(test)]
mod tests;

#[cfg(feature = "fips")]
use aws_lc as backend;
pub(crate) use backend::{Aes256Gcm, fill_random, rng};
pub(crate) use hash::{HmacSha256, hkdf_sha256, sha256};
#[cfg(not(feature = "fips"))]
use rust_crypto as backend;

pub(crate) const NONCE_LEN: usize = 12;
pub(crate) const TAG_LEN: usize = 16;

/// Returns a buffer that holds `header | nonce`, with capacity for the rest of an encrypted value.
fn new_output_buffer(header: &[u8], nonce: &[u8; NONCE_LEN], plaintext_len: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(header.len() + NONCE_LEN + plaintext_len + TAG_LEN);
    out.extend_from_slice(header);
    out.extend_from_slice(nonce);
    out
}
