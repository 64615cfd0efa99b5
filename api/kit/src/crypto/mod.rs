//! Hashes and HMAC. AWS-LC computes them in both builds, because it has vector code for
//! processors without SHA instructions.
//!
//! Cryptography that uses neither this module nor `aws-lc-rs` must be listed in
//! [`crate::fips::outside_module`].

#[cfg(test)]
mod tests;

use aws_lc_rs::{digest as hash, hmac};
use sha3::{Digest as _, Sha3_224};

/// A SHA-256 hash in progress.
#[derive(Clone)]
pub struct Sha256(hash::Context);

impl Sha256 {
    /// The hash of `data`.
    #[must_use]
    pub fn digest(data: impl AsRef<[u8]>) -> [u8; 32] {
        to_array(hash::digest(&hash::SHA256, data.as_ref()).as_ref())
    }

    /// Starts a hash.
    #[must_use]
    pub fn new() -> Self {
        Self(hash::Context::new(&hash::SHA256))
    }

    /// Adds `data`.
    pub fn update(&mut self, data: impl AsRef<[u8]>) {
        self.0.update(data.as_ref());
    }

    /// Adds `data` and returns the hasher, for chaining.
    #[must_use]
    pub fn chain_update(mut self, data: impl AsRef<[u8]>) -> Self {
        self.update(data);
        self
    }

    /// Returns the hash of all added data.
    #[must_use]
    pub fn finalize(self) -> [u8; 32] {
        to_array(self.0.finish().as_ref())
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

/// A key for HMAC-SHA-256. Wiped on drop.
#[derive(Clone)]
pub struct HmacSha256(hmac::Key);

impl HmacSha256 {
    /// Creates a key. `key` may have any length.
    #[must_use]
    pub fn new(key: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    /// The HMAC of the concatenated `parts`.
    #[must_use]
    pub fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
        let mut mac = hmac::Context::with_key(&self.0);
        for part in parts {
            mac.update(part);
        }
        to_array(mac.sign().as_ref())
    }
}

fn to_array(sha256: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(sha256);
    out
}

/// Hashes `input`. `algorithm` is Vault's name, such as `sha2-256`. Returns `None` for an unknown
/// name.
pub(crate) fn digest(algorithm: &str, input: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match algorithm {
        "sha2-224" => &hash::SHA224,
        "sha2-256" => &hash::SHA256,
        "sha2-384" => &hash::SHA384,
        "sha2-512" => &hash::SHA512,
        // aws-lc-rs has no binding for SHA3-224.
        "sha3-224" => return Some(Sha3_224::digest(input).to_vec()),
        "sha3-256" => &hash::SHA3_256,
        "sha3-384" => &hash::SHA3_384,
        "sha3-512" => &hash::SHA3_512,
        _ => return None,
    };
    Some(hash::digest(algorithm, input).as_ref().to_vec())
}
