//! Synthetic nonces, which repeat only for identical inputs.
//!
//! A virtual machine that is rolled back to a memory snapshot, or started twice from one, resumes
//! with the same random generator state and repeats its "random" numbers. Using one AES-GCM nonce
//! for two plaintexts reveals their XOR and the authentication key. So the nonce is not the random
//! number itself, but HMAC-SHA256 over that number and everything that is encrypted and
//! authenticated. A repeated number then yields a different nonce for a different value. For the
//! same value at the same path it yields the same ciphertext, which reveals only that the two are
//! equal.
//!
//! With a working generator this is as good as a random nonce, and the same limits apply. In the
//! `fips` build only envelopes and the IVs passed to an HSM use these nonces; the FIPS module
//! generates all other nonces.
//!
//! Source: the synthetic IV of Rogaway and Shrimpton, "Deterministic Authenticated-Encryption"
//! (2006), here with randomness.

use rand::Rng;
use zeroize::Zeroizing;

use crate::{
    hmac_length_prefixed, hmac_sha256,
    primitives::{self, HmacSha256},
};

/// Generates the nonces for one encryption key. Wiped on drop.
pub(crate) struct NonceGenerator(HmacSha256);

impl NonceGenerator {
    /// Creates the generator for `key`, which may be any secret.
    pub(crate) fn for_key(key: &[u8]) -> Self {
        let nonce_key = Zeroizing::new(hmac_sha256(key, &[b"strongroom-nonce/1"]));
        Self(HmacSha256::new(nonce_key.as_slice()))
    }

    /// Generates a nonce for one encryption. `inputs` are its plaintext and associated data.
    pub(crate) fn generate<const N: usize>(&self, inputs: &[&[u8]]) -> [u8; N] {
        // Use the user-space generator: a system call for each value would cost as much as the
        // encryption.
        let mut random = Zeroizing::new([0; 32]);
        primitives::rng().fill_bytes(&mut *random);
        self.derive(&random, inputs)
    }

    fn derive<const N: usize>(&self, random: &[u8; 32], inputs: &[&[u8]]) -> [u8; N] {
        const { assert!(N <= 32, "a nonce cannot be longer than the HMAC output") };
        let mut mac = self.0.clone();
        mac.update(random);
        let digest = hmac_length_prefixed(mac, inputs);
        std::array::from_fn(|index| digest.get(index).copied().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_random_number_repeats_no_nonce() {
        let nonces = NonceGenerator::for_key(b"key");
        let same = [7; 32];
        let one = |nonces: &NonceGenerator, inputs: &[&[u8]]| -> [u8; 12] {
            nonces.derive(&same, inputs)
        };
        let first = one(&nonces, &[b"path", b"value"]);
        assert_eq!(first, one(&nonces, &[b"path", b"value"]));
        for inputs in [
            &[&b"path"[..], b"other"][..],
            &[b"other", b"value"],
            &[b"pathv", b"alue"],
        ] {
            assert_ne!(first, one(&nonces, inputs));
        }
        assert_ne!(
            first,
            one(&NonceGenerator::for_key(b"other"), &[b"path", b"value"])
        );
        let (a, b): ([u8; 12], [u8; 12]) = (nonces.generate(&[b"v"]), nonces.generate(&[b"v"]));
        assert_ne!(
            a, b,
            "with a working random generator, equal values must get different nonces"
        );
    }
}
