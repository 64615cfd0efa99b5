//! `HMAC_DRBG` with SHA-256 (NIST SP 800-90A), instantiated for one request.

use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};
use zeroize::Zeroizing;

/// Bytes of entropy input and nonce.
pub(super) const SEED_LEN: usize = 48;
/// The standard's limit for one generate call, in bytes.
const MAX_REQUEST_BYTES: usize = 64 << 10;
const BLOCK_BYTES: usize = 32;

struct HmacDrbgState {
    key: Key,
    value: Zeroizing<Vec<u8>>,
}

impl HmacDrbgState {
    fn advance(&mut self) {
        let next = hmac::sign(&self.key, &self.value);
        self.value.copy_from_slice(next.as_ref());
    }

    fn update(&mut self, data: &[u8]) {
        let rounds: &[u8] = if data.is_empty() { &[0] } else { &[0, 1] };
        for round in rounds {
            let input = Zeroizing::new([self.value.as_slice(), &[*round], data].concat());
            self.key = Key::new(HMAC_SHA256, hmac::sign(&self.key, &input).as_ref());
            self.advance();
        }
    }
}

/// Instantiates a generator with `seed`, and generates `len` bytes.
pub(super) fn generate(seed: &[u8], len: usize) -> Zeroizing<Vec<u8>> {
    let mut state = HmacDrbgState {
        key: Key::new(HMAC_SHA256, &[0; BLOCK_BYTES]),
        value: Zeroizing::new(vec![1; BLOCK_BYTES]),
    };
    state.update(seed);
    let mut bytes = Zeroizing::new(vec![0; len]);
    for request in bytes.chunks_mut(MAX_REQUEST_BYTES) {
        for block in request.chunks_mut(BLOCK_BYTES) {
            state.advance();
            for (byte, value) in block.iter_mut().zip(state.value.iter()) {
                *byte = *value;
            }
        }
        state.update(&[]);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Sha256;

    /// RFC 6979, A.2.5: the nonce is the generator's first output, for the private key and the
    /// message hash as the seed.
    #[test]
    fn matches_a_published_vector() {
        let key = "c9afa9d845ba75166b5c215767b1d6934e50c3db36e89b127b8a622b120f6721";
        let mut seed = hex::decode(key).unwrap();
        seed.extend(Sha256::digest("sample"));
        let nonce = "a6e3c57dd01abe90086538398355dd4c3b17aa873382b0f24d6129493d8aad60";
        assert_eq!(hex::encode(&*generate(&seed, 32)), nonce);
        assert_eq!(hex::encode(&*generate(&seed, 5)), nonce[..10]);
    }
}
