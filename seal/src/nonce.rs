//! Nonces that repeat only together with what they are used for.
//!
//! A virtual machine that is set back to a memory snapshot, or started from one twice, goes on with the state that its random
//! generators had then, and gives the same "random" numbers again. AES-GCM with one nonce for two plaintexts gives away the
//! difference of the two and the key that authenticates. So the random number is not the nonce: the nonce is HMAC-SHA256 over it
//! and everything that is encrypted and authenticated. A number that comes again makes another nonce for another value;
//! for the same value at the same path it gives the same ciphertext, which tells no more than that.
//!
//! With a generator that works this is as good as a random nonce, and the same limits hold. In the `fips` build only envelopes
//! use these nonces; the module generates the others.
//!
//! Source: the synthetic IV of Rogaway and Shrimpton, "Deterministic Authenticated-Encryption" (2006), here with randomness.

use rand::Rng;
use zeroize::Zeroizing;

use crate::{
    hmac_length_prefixed, hmac_sha256,
    primitives::{self, HmacSha256},
};

/// What nonces under one encryption key are made with. Wiped on drop.
pub(crate) struct NonceGenerator(HmacSha256);

impl NonceGenerator {
    /// For nonces of `key`, which may be any secret.
    pub(crate) fn for_key(key: &[u8]) -> Self {
        let nonce_key = Zeroizing::new(hmac_sha256(key, &[b"strongroom-nonce/1"]));
        Self(HmacSha256::new(nonce_key.as_slice()))
    }

    /// The nonce for encrypting `about`: plaintext and associated data.
    pub(crate) fn generate<const N: usize>(&self, inputs: &[&[u8]]) -> [u8; N] {
        // From user space: a system call for each value would cost as much as the rest.
        let mut random = Zeroizing::new([0; 32]);
        primitives::rng().fill_bytes(&mut *random);
        self.derive(&random, inputs)
    }

    fn derive<const N: usize>(&self, random: &[u8; 32], inputs: &[&[u8]]) -> [u8; N] {
        const { assert!(N <= 32, "longer than the HMAC") };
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
            "with a generator that works, nothing shows that two values are equal"
        );
    }
}
