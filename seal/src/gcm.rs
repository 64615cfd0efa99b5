//! The form that barrier values and envelopes share: `header | nonce | ciphertext | tag`, by AES-256-GCM.
//!
//! Invariant: the plaintext is never in the result's buffer, which is not wiped.

use aes_gcm::{
    Aes256Gcm,
    aead::{AeadInOut, inout::InOutBuf},
};

const TAG_LEN: usize = 16;

/// Encrypts `plaintext`; `header` is authenticated only as far as it is in `associated_data`. `None`: the cipher refuses, it is too long.
pub(crate) fn encrypt(
    cipher: &Aes256Gcm,
    header: &[u8],
    nonce: &[u8; 12],
    associated_data: &[u8],
    plaintext: &[u8],
) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(header.len() + nonce.len() + plaintext.len() + TAG_LEN);
    out.extend_from_slice(header);
    out.extend_from_slice(nonce);
    let start = out.len();
    out.resize(start + plaintext.len(), 0);
    let buffers = InOutBuf::new(plaintext, out.get_mut(start..)?).ok()?;
    let tag = cipher.encrypt_inout_detached(nonce.into(), associated_data, buffers);
    out.extend_from_slice(&tag.ok()?);
    Some(out)
}
