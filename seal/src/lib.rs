//! Keys of Strongroom: the HSM, the barrier, the keyring, seal wrap and recovery shares.
//!
//! In: paths, plaintext, stored bytes, an HSM configuration. Out: ciphertext, stored keys, key records to be stored by the caller. Nothing here does network I/O, knows about HTTP or replication, or writes a file. The one exception is the PIN guard ([`hsm::guard`]), because a rejected PIN must be recorded on the node that tried it.
//!
//! Invariants
//! - Secrets live in types that wipe themselves and show nothing in `Debug` ([`secret`]).
//! - Bytes from disk, a peer or the HSM are parsed with bounds checks, never indexed. Data that does not authenticate is rejected.
//! - Every format starts with a version (or a magic and a version). An unknown version is rejected.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

pub mod barrier;
mod blob;
mod compat;
pub mod config;
mod datakey;
mod direct;
pub mod entropy;
mod envelope;
mod error;
pub mod hsm;
pub mod inspect;
pub mod keyring;
mod mechanism;
pub mod needs;
mod nonce;
pub mod physical;
mod pkcs11;
mod primitives;
pub mod report;
mod seals;
pub mod secret;
pub mod shares;
mod slots;
mod software;
mod sync;
pub mod wrap;

use subtle::ConstantTimeEq;

use primitives::HmacSha256;

/// HMAC-SHA256 over `parts`, each preceded by its length (u64 BE), so that no two lists of parts collide.
#[must_use]
pub fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    hmac_length_prefixed(HmacSha256::new(key), parts)
}

/// Like [`hmac_sha256`], but with an HMAC state that is already keyed.
pub(crate) fn hmac_length_prefixed(mut mac: HmacSha256, parts: &[&[u8]]) -> [u8; 32] {
    for part in parts {
        let len = u64::try_from(part.len()).unwrap_or(u64::MAX);
        mac.update(&len.to_be_bytes());
        mac.update(part);
    }
    mac.finalize()
}

/// Whether `a` and `b` are equal, in time that depends only on their lengths.
#[must_use]
pub fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hmac_parts_do_not_collide() {
        let all = [
            hmac_sha256(b"k", &[b"ab", b"c"]),
            hmac_sha256(b"k", &[b"a", b"bc"]),
            hmac_sha256(b"k", &[b"abc"]),
            hmac_sha256(b"k", &[b"abc", b""]),
            hmac_sha256(b"K", &[b"abc"]),
        ];
        for (at, one) in all.iter().enumerate() {
            assert!(!all[at + 1..].contains(one), "{at}");
        }
    }

    #[test]
    fn constant_time_eq_compares() {
        assert!(constant_time_eq(b"ab", b"ab"));
        assert!(!constant_time_eq(b"ab", b"ac"));
        assert!(!constant_time_eq(b"ab", b"abc"));
        assert!(constant_time_eq(b"", b""));
    }
}
