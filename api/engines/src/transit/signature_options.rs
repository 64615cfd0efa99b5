//! The options of a signature: hash, padding and encoding.

use aws_lc_rs::digest;
use strongroom_kit::{Failure, tools};

/// How long the salt of PSS is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PssSaltLength {
    /// As long as can be. When verifying: as it is.
    Auto,
    /// As the hash.
    HashLength,
    /// So many bytes.
    Bytes(usize),
}

/// How a signature is made.
#[derive(Clone, Debug)]
pub(super) struct TransitSignatureOptions {
    /// Name of the hash.
    pub(super) hash: String,
    /// What is signed is a hash already.
    pub(super) prehashed: bool,
    /// RSA: PKCS#1 v1.5 instead of PSS.
    pub(super) pkcs1: bool,
    /// RSA with PSS.
    pub(super) salt_length: PssSaltLength,
    pub(super) jws: bool,
}

impl TransitSignatureOptions {
    pub(super) fn message_digest(&self, message: &[u8]) -> Result<Vec<u8>, Failure> {
        if self.prehashed {
            return Ok(message.to_vec());
        }
        compute_digest(&self.hash, message)
            .ok_or_else(|| Failure::BadRequest(format!("invalid hash algorithm {:?}", self.hash)))
    }
}

/// SHA-1 is good enough for what old clients verify, and for nothing else: `hash/…` has none.
fn compute_digest(algorithm: &str, message: &[u8]) -> Option<Vec<u8>> {
    if algorithm == "sha1" {
        let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, message);
        return Some(hash.as_ref().to_vec());
    }
    tools::digest(algorithm, message)
}
