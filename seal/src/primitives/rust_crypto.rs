//! The backend of the default build.

use aes_gcm::{
    KeyInit,
    aead::{AeadInOut, inout::InOutBuf},
};
use rand::CryptoRng;
use zeroize::Zeroizing;

use super::{NONCE_LEN, TAG_LEN, new_output_buffer};
use crate::secret::RandomError;

/// An expanded key. Wiped on drop.
pub(crate) struct Aes256Gcm(aes_gcm::Aes256Gcm);

impl Aes256Gcm {
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        Self(aes_gcm::Aes256Gcm::new(key.into()))
    }

    /// Encrypts with a nonce from `nonce`, unless the backend generates its own. Returns `None` if
    /// the plaintext is too long.
    pub(crate) fn encrypt(
        &self,
        header: &[u8],
        nonce: impl FnOnce() -> [u8; NONCE_LEN],
        aad: &[u8],
        plaintext: &[u8],
    ) -> Option<Vec<u8>> {
        let nonce = nonce();
        let mut out = new_output_buffer(header, &nonce, plaintext.len());
        let start = out.len();
        out.resize(start + plaintext.len(), 0);
        let buffers = InOutBuf::new(plaintext, out.get_mut(start..)?).ok()?;
        let tag = self.0.encrypt_inout_detached(&nonce.into(), aad, buffers);
        out.extend_from_slice(&tag.ok()?);
        Some(out)
    }

    /// Encrypts with the caller's `nonce`, under a single-use `key` that was derived from that
    /// nonce.
    pub(crate) fn encrypt_once(
        key: &[u8; 32],
        header: &[u8],
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        plaintext: &[u8],
    ) -> Option<Vec<u8>> {
        Self::new(key).encrypt(header, || *nonce, aad, plaintext)
    }

    /// Decrypts `ciphertext`. Returns `None` if it does not authenticate.
    pub(crate) fn decrypt(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        ciphertext: &[u8],
        tag: &[u8; TAG_LEN],
    ) -> Option<Zeroizing<Vec<u8>>> {
        let mut plaintext = Zeroizing::new(vec![0; ciphertext.len()]);
        let buffers = InOutBuf::new(ciphertext, &mut plaintext).ok()?;
        self.0
            .decrypt_inout_detached(nonce.into(), aad, buffers, tag.into())
            .ok()?;
        Some(plaintext)
    }
}

/// Fills `out` from the kernel's generator.
pub(crate) fn fill_random(out: &mut [u8]) -> Result<(), RandomError> {
    getrandom::fill(out).map_err(|_| RandomError)
}

/// Returns a user-space generator that the kernel seeds.
pub(crate) fn rng() -> impl CryptoRng {
    rand::rng()
}
