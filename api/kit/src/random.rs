//! Generates random identifiers and secrets.

use std::sync::OnceLock;

use uuid::Uuid;
use zeroize::Zeroizing;

use super::Failure;

const BASE62: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The random source failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the system's random number generator failed")]
pub struct RandomError;

impl From<RandomError> for Failure {
    fn from(error: RandomError) -> Self {
        Self::Internal(error.to_string())
    }
}

/// Mixes a second entropy source into random bytes. Returns `false` if that source is unavailable.
pub type Augmentation = fn(&mut [u8]) -> bool;

static AUGMENTATION: OnceLock<Augmentation> = OnceLock::new();

/// Applies `mix` to all random bytes that this module generates from now on. While its source is
/// unavailable, generation continues with the system's bytes alone. Only the first call in a
/// process has an effect.
pub fn augment_entropy(mix: Augmentation) {
    AUGMENTATION.get_or_init(|| mix);
}

/// Whether a second entropy source is currently mixed in.
pub(crate) fn is_augmented() -> bool {
    AUGMENTATION.get().is_some_and(|mix| mix(&mut []))
}

/// Fills `bytes` from the kernel's generator, or in the `fips` build from the FIPS module's.
pub(crate) fn fill(bytes: &mut [u8]) -> Result<(), RandomError> {
    if crate::fips::ENABLED {
        aws_lc_rs::rand::fill(bytes).map_err(|_| RandomError)?;
    } else {
        getrandom::fill(bytes).map_err(|_| RandomError)?;
    }
    if let Some(mix) = AUGMENTATION.get() {
        mix(bytes);
    }
    Ok(())
}

/// Generates `len` random bytes.
pub fn bytes(len: usize) -> Result<Zeroizing<Vec<u8>>, RandomError> {
    let mut bytes = Zeroizing::new(vec![0; len]);
    fill(&mut bytes)?;
    Ok(bytes)
}

/// Generates a random UUID. It has 122 random bits, so it can serve as a secret.
pub fn uuid() -> Result<String, RandomError> {
    let mut bytes = Zeroizing::new([0; 16]);
    fill(&mut *bytes)?;
    Ok(uuid_from_bytes(*bytes))
}

/// Formats random or pseudorandom bytes as a UUID, which keeps 122 of their bits.
#[must_use]
pub fn uuid_from_bytes(bytes: [u8; 16]) -> String {
    let uuid = uuid::Builder::from_random_bytes(bytes).into_uuid();
    Uuid::to_string(&uuid)
}

/// Generates `len` characters, each drawn uniformly from `0-9A-Za-z`.
pub fn base62(len: usize) -> Result<Zeroizing<String>, RandomError> {
    let mut text = Zeroizing::new(String::with_capacity(len));
    let mut random = Zeroizing::new([0_u8; 64]);
    while text.len() < len {
        fill(&mut *random)?;
        // 248 = 4 × 62. Larger bytes would cause modulo bias.
        let usable = random.iter().filter(|byte| **byte < 248);
        for byte in usable.take(len - text.len()) {
            if let Some(character) = BASE62.get(usize::from(byte % 62)) {
                text.push(char::from(*character));
            }
        }
    }
    Ok(text)
}

/// Formats the HMAC-SHA-256 of `text` as a UUID, which keeps 122 bits of it. `text` is trimmed
/// first, as in Vault.
pub fn hmac_uuid(key: &str, text: &str) -> Result<String, Failure> {
    let hash = crate::crypto::HmacSha256::new(key.as_bytes()).sign(&[text.trim().as_bytes()]);
    let half = hash.first_chunk();
    let half = half.ok_or_else(|| Failure::Internal("a hash is too short".to_owned()))?;
    Ok(uuid_from_bytes(*half))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base62_strings_have_the_requested_length_and_alphabet() {
        for len in [0, 1, 24, 200] {
            let text = base62(len).unwrap();
            assert_eq!(text.len(), len);
            assert!(text.bytes().all(|byte| BASE62.contains(&byte)));
        }
        assert_ne!(*base62(24).unwrap(), *base62(24).unwrap());
    }
}
