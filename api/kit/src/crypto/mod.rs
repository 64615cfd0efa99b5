//! Hashes, HMAC and random numbers: from RustCrypto and the kernel, or in the `fips` build from
//! AWS-LC's FIPS module.
//!
//! Both backends have the same interface and produce the same hashes and HMACs. Tests compile both,
//! in either build. Cryptography that uses neither this module nor `aws-lc-rs` must be listed in
//! [`crate::fips::outside_module`].

#[cfg(any(test, feature = "fips"))]
mod aws_lc;
#[cfg(any(test, not(feature = "fips")))]
mod rust_crypto;
#[cfg(test)]
mod tests;

#[cfg(feature = "fips")]
use aws_lc as backend;
pub(crate) use backend::{digest, fill_random};
#[cfg(not(feature = "fips"))]
use rust_crypto as backend;

/// A SHA-256 hash in progress.
#[derive(Clone)]
pub struct Sha256(backend::Sha256);

impl Sha256 {
    /// The hash of `data`.
    #[must_use]
    pub fn digest(data: impl AsRef<[u8]>) -> [u8; 32] {
        Self::new().chain_update(data).finalize()
    }

    /// Starts a hash.
    #[must_use]
    pub fn new() -> Self {
        Self(backend::Sha256::new())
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
        self.0.finalize()
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

/// A key for HMAC-SHA-256. Wiped on drop.
#[derive(Clone)]
pub struct HmacSha256(backend::HmacSha256);

impl HmacSha256 {
    /// Creates a key. `key` may have any length.
    #[must_use]
    pub fn new(key: &[u8]) -> Self {
        Self(backend::HmacSha256::new(key))
    }

    /// The HMAC of the concatenated `parts`.
    #[must_use]
    pub fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
        self.0.sign(parts)
    }
}
