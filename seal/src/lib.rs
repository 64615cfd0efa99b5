//! Keys of Strongroom: the HSM, the barrier, the keyring, seal wrap and recovery shares.
//!
//! In: paths, plaintext, stored bytes, an HSM configuration. Out: ciphertext, stored keys, key
//! records to be stored by the caller. Nothing here does network I/O, knows about HTTP or
//! replication, or writes a file. The one exception is the PIN guard ([`hsm::guard`]), because a
//! rejected PIN must be recorded on the node that tried it.
//!
//! Terms
//! - *Blob*: a ciphertext of a seal key, with a header that names the key's version and the
//!   *suite*, its combination of algorithms (`envelope`).
//! - *Core parameter*: a small, critical value that the seal key encrypts directly, or under a data
//!   key of its own: the root key, the keyring, the recovery key, a root token. The `core` in
//!   `wrap_core` means this.
//! - *Data key* (`dek`): a random key that encrypts values in this process, and is stored wrapped
//!   by the seal key.
//! - *Software key*: a seal key that is not in an HSM. Its *protector* (unseal keys, a static key
//!   or a remote service) encrypts it for storage.
//! - *Intent*: the record of a seal key that is chosen, but may not exist yet and has no canary.
//! - To *prove* a key is to decrypt its canary with it. To *open* a seal configuration is to find
//!   or decrypt its keys and prove them. An HSM's open keys are *pinned*: every new connection must
//!   find and prove the active one again.
//! - *Context*: the state of a PKCS#11 library from C_Initialize to C_Finalize.
//!
//! Invariants
//! - Secrets live in types that wipe themselves and show nothing in `Debug` ([`secret`]).
//! - Bytes from disk, a peer or the HSM are parsed with bounds checks, never indexed. Data that
//!   does not authenticate is rejected.
//! - Barrier values, blobs, the keyring, the seal configuration and the PIN guard carry a format
//!   version. An unknown version is rejected.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod barrier;
mod blob;
pub mod capabilities;
mod chunked;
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
pub mod usage;
pub mod wrap;

use subtle::ConstantTimeEq;

use primitives::HmacSha256;

/// HMAC-SHA256 over `parts`, each preceded by its length (u64 BE), so that no two lists of parts
/// collide.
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
