//! Entropy augmentation: an HSM's random numbers, mixed into the system's.
//!
//! In: seeds from HSMs. Out: a keystream that is XORed over the output of the system's generator.
//! The keystream comes from the *pool*, one secret key per process. In this crate it is applied in
//! [`fill_random`](crate::secret::fill_random), and so to all keys, but not to nonces or the
//! coefficients of Shamir shares.
//!
//! Invariants
//! - The keystream does not depend on the bytes that it is XORed with, so the result is
//!   unpredictable if either source is. A bad HSM cannot reduce the entropy.
//! - A seed is mixed into the existing state. The pool is ratcheted on each use, so its state does
//!   not reveal earlier output.
//! - No caller that needs random numbers waits for an HSM.

use std::sync::Mutex;

use tokio::sync::SetOnce;
use zeroize::Zeroizing;

use crate::{hmac_sha256, sync::lock};

/// Bytes requested from an HSM per seed: 1.5 times 256 bits, as SP 800-90A §8.6.7 requires.
pub(crate) const SEED_LEN: usize = 48;

static POOL: EntropyPool = EntropyPool::new();

/// Mixes the HSM's randomness into `bytes`, which the system's generator has filled. Returns
/// `false`, and leaves them unchanged, if no HSM has supplied a seed.
pub fn mix(bytes: &mut [u8]) -> bool {
    POOL.mix(bytes)
}

/// Resolves once an HSM has supplied its first seed. Cancel safe.
pub async fn seeded() {
    POOL.seeded.wait().await;
}

/// Mixes a seed from an HSM into the pool.
pub(crate) fn add_seed(seed: &[u8]) {
    POOL.add_seed(seed);
    metrics::describe_counter!(
        "strongroom.hsm_entropy_seeds_total",
        "Seeds from the HSM that were mixed into the random number generator"
    );
    metrics::counter!("strongroom.hsm_entropy_seeds_total").increment(1);
}

struct EntropyPool {
    key: Mutex<[u8; 32]>,
    seeded: SetOnce<()>,
}

impl EntropyPool {
    const fn new() -> Self {
        Self {
            key: Mutex::new([0; 32]),
            seeded: SetOnce::const_new(),
        }
    }

    /// Replaces the key with one derived from it and `input`. Returns the old key.
    fn ratchet(&self, input: &[u8]) -> Zeroizing<[u8; 32]> {
        let mut key = lock(&self.key);
        let old = Zeroizing::new(*key);
        *key = hmac_sha256(&*old, &[b"next", input]);
        old
    }

    fn add_seed(&self, seed: &[u8]) {
        self.ratchet(seed);
        // Fails for every seed but the first.
        let _ = self.seeded.set(());
    }

    fn mix(&self, bytes: &mut [u8]) -> bool {
        if !self.seeded.initialized() {
            return false;
        }
        let key = self.ratchet(&[]);
        for (counter, chunk) in (0_u64..).zip(bytes.chunks_mut(32)) {
            let block = Zeroizing::new(hmac_sha256(&*key, &[b"stream", &counter.to_be_bytes()]));
            for (byte, mask) in chunk.iter_mut().zip(block.iter()) {
                *byte ^= mask;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two consecutive outputs of a pool with `seeds`, if the system's generator returns only the
    /// byte `system`.
    fn mixed_outputs(seeds: &[&[u8]], system: u8) -> [[u8; 64]; 2] {
        let pool = EntropyPool::new();
        seeds.iter().for_each(|seed| pool.add_seed(seed));
        [[system; 64]; 2].map(|mut bytes| {
            assert_eq!(pool.mix(&mut bytes), !seeds.is_empty());
            bytes
        })
    }

    #[test]
    fn the_output_depends_on_every_seed_and_on_the_system_generator() {
        assert_eq!(mixed_outputs(&[], 7), [[7; 64]; 2]);
        let [first, second] = mixed_outputs(&[b"a", b"b"], 0);
        assert_ne!(first, second);
        assert_ne!(first[..32], first[32..]);
        assert_ne!(first, mixed_outputs(&[b"x", b"b"], 0)[0]);
        assert_ne!(first, mixed_outputs(&[b"a", b"x"], 0)[0]);
        assert_eq!(
            first.map(|byte| !byte),
            mixed_outputs(&[b"a", b"b"], 255)[0]
        );
    }
}
