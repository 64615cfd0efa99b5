//! SHA-256, HMAC and HKDF. They come from AWS-LC in both builds, because it has vector code for
//! processors without SHA instructions.

use aws_lc_rs::{aead::AES_256_GCM, digest, hkdf, hmac};
use zeroize::Zeroizing;

pub(crate) fn sha256(data: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(digest::digest(&digest::SHA256, data).as_ref());
    out
}

/// A keyed HMAC in progress. Wiped on drop.
#[derive(Clone)]
pub(crate) struct HmacSha256(hmac::Context);

impl HmacSha256 {
    pub(crate) fn new(key: &[u8]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        Self(hmac::Context::with_key(&key))
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    pub(crate) fn finalize(self) -> [u8; 32] {
        let mut out = [0; 32];
        out.copy_from_slice(self.0.sign().as_ref());
        out
    }
}

/// Derives a 256-bit key as in RFC 5869. The parts of `info` are concatenated.
pub(crate) fn hkdf_sha256(
    salt: &[u8],
    secret: &[u8],
    info: &[&[u8]],
) -> Option<Zeroizing<[u8; 32]>> {
    let mut key = Zeroizing::new([0; 32]);
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    let expanded = extracted.expand(info, &AES_256_GCM).ok()?;
    expanded.fill(key.as_mut_slice()).ok()?;
    Some(key)
}
