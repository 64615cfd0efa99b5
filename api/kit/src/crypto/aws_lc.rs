//! The cryptographic backend of the `fips` build: AWS-LC.

use aws_lc_rs::{digest as hash, hmac};
use sha3::{Digest as _, Sha3_224};

use crate::random::RandomError;

#[derive(Clone)]
pub(super) struct Sha256(hash::Context);

impl Sha256 {
    pub(super) fn new() -> Self {
        Self(hash::Context::new(&hash::SHA256))
    }

    pub(super) fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    pub(super) fn finalize(self) -> [u8; 32] {
        to_array(self.0.finish().as_ref())
    }
}

#[derive(Clone)]
pub(super) struct HmacSha256(hmac::Key);

impl HmacSha256 {
    pub(super) fn new(key: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    pub(super) fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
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

pub(crate) fn fill_random(out: &mut [u8]) -> Result<(), RandomError> {
    aws_lc_rs::rand::fill(out).map_err(|_| RandomError)
}
