//! The backend of the `fips` build. Its functions are documented in `rust_crypto.rs`.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, RandomizedNonceKey, UnboundKey};
use rand::{CryptoRng, TryCryptoRng, TryRng};
use zeroize::Zeroizing;

use super::{NONCE_LEN, TAG_LEN, new_output_buffer};
use crate::secret::RandomError;

pub(crate) struct Aes256Gcm(RandomizedNonceKey);

impl Aes256Gcm {
    #[expect(clippy::expect_used, reason = "the key has the algorithm's length")]
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        Self(RandomizedNonceKey::new(&AES_256_GCM, key).expect("an AES-256 key has 32 bytes"))
    }

    /// Ignores `_nonce`: encryption is an approved service only if the FIPS module generates the
    /// nonce (FIPS 140-3 IG C.H).
    pub(crate) fn encrypt(
        &self,
        header: &[u8],
        _nonce: impl FnOnce() -> [u8; NONCE_LEN],
        aad: &[u8],
        plaintext: &[u8],
    ) -> Option<Vec<u8>> {
        let mut out = Zeroizing::new(new_output_buffer(header, &[0; NONCE_LEN], plaintext.len()));
        out.extend_from_slice(plaintext);
        let (nonce_field, body) = out.get_mut(header.len()..)?.split_first_chunk_mut()?;
        let sealed = self.0.seal_in_place_separate_tag(Aad::from(aad), body);
        let (nonce, tag) = sealed.ok()?;
        let nonce: &[u8; NONCE_LEN] = nonce.as_ref();
        *nonce_field = *nonce;
        out.extend_from_slice(tag.as_ref());
        Some(std::mem::take(&mut *out))
    }

    /// Encrypts with the caller's `nonce`, under a single-use `key` that was derived from that
    /// nonce. Not a FIPS-approved service, since the nonce comes from outside the FIPS module.
    pub(crate) fn encrypt_once(
        key: &[u8; 32],
        header: &[u8],
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        plaintext: &[u8],
    ) -> Option<Vec<u8>> {
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?);
        let mut out = Zeroizing::new(new_output_buffer(header, nonce, plaintext.len()));
        let start = out.len();
        out.extend_from_slice(plaintext);
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(aad), out.get_mut(start..)?);
        out.extend_from_slice(tag.ok()?.as_ref());
        Some(std::mem::take(&mut *out))
    }

    pub(crate) fn decrypt(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        ciphertext: &[u8],
        tag: &[u8; TAG_LEN],
    ) -> Option<Zeroizing<Vec<u8>>> {
        let mut body = Zeroizing::new([ciphertext, tag.as_slice()].concat());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        self.0
            .open_in_place(nonce, Aad::from(aad), &mut body)
            .ok()?;
        body.truncate(ciphertext.len());
        Some(body)
    }
}

pub(crate) fn fill_random(out: &mut [u8]) -> Result<(), RandomError> {
    aws_lc_rs::rand::fill(out).map_err(|_| RandomError)
}

pub(crate) fn rng() -> impl CryptoRng {
    Drbg
}

/// Adapts the FIPS module's generator for libraries that take a `rand` generator.
struct Drbg;

impl TryRng for Drbg {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        rand::rand_core::utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        rand::rand_core::utils::next_word_via_fill(self)
    }

    #[expect(clippy::expect_used, reason = "AWS-LC aborts if its generator fails")]
    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), !> {
        fill_random(out).expect("AWS-LC's random generator does not fail");
        Ok(())
    }
}

impl TryCryptoRng for Drbg {}
