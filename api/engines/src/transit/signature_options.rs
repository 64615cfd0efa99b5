//! The options of a signature: hash, padding and encoding.

use aws_lc_rs::digest;
use strongroom_kit::{Failure, tools};

/// The salt length for RSA-PSS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PssSaltLength {
    /// The maximum when signing, and detected when verifying.
    Auto,
    /// The length of the hash.
    HashLength,
    /// An explicit length in bytes.
    Bytes(usize),
}

/// The options with which a signature is created or verified.
#[derive(Clone, Debug)]
pub(super) struct TransitSignatureOptions {
    /// Name of the hash.
    pub(super) hash: String,
    /// The input is already a digest.
    pub(super) prehashed: bool,
    /// RSA: PKCS#1 v1.5 instead of PSS.
    pub(super) pkcs1: bool,
    /// Applies only to RSA with PSS.
    pub(super) salt_length: PssSaltLength,
    /// Encodes the signature as in JWS: fixed-width ECDSA values instead of DER, and base64url.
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

/// Hashes `message` for a signature. Unlike `hash/…`, it also offers SHA-1, for signatures that
/// legacy clients verify.
fn compute_digest(algorithm: &str, message: &[u8]) -> Option<Vec<u8>> {
    if algorithm == "sha1" {
        let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, message);
        return Some(hash.as_ref().to_vec());
    }
    tools::digest(algorithm, message)
}
