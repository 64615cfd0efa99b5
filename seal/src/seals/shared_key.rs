//! The stored record of the *shared key*: the recovery or unseal key, which operators hold in
//! shares. The record is wrapped by the seal key.
//!
//! ```text
//! key 32               a recovery key, or a cluster's first unseal key
//! 1 u8 | digest 32     an unseal key that has replaced another
//! ```
//!
//! Invariant: an unseal key from a rekey is never stored. Old unseal keys still decrypt the seal
//! key from an old copy of the data, and would thus reveal the new unseal key and everything that
//! it protects.

use super::{backend::SealBackend, handle::Hsm};
use crate::{
    config::{SealConfig, SealKey},
    constant_time_eq,
    secret::SecretBytes,
    software::protector::{derive_wrapping_key, wrapping_key_digest},
};

const DIGEST_TAG: u8 = 1;

/// Returns the record to store for `key`, which replaces the recovery or unseal key of the cluster
/// that has `config`.
#[must_use]
pub fn record(config: &SealConfig, key: &[u8]) -> SecretBytes {
    if config.active().is_some_and(SealKey::needs_unseal_keys) {
        [&[DIGEST_TAG][..], &digest(key)].concat().into()
    } else {
        key.to_vec().into()
    }
}

/// Whether `record` is the record of `key`. Compares in constant time.
#[must_use]
pub fn matches(record: &[u8], key: &[u8]) -> bool {
    match as_digest(record) {
        Some(stored) => constant_time_eq(stored, &digest(key)),
        None => constant_time_eq(record, key),
    }
}

/// A one-way digest that identifies `key`.
#[must_use]
pub fn digest(key: &[u8]) -> [u8; 32] {
    wrapping_key_digest(&derive_wrapping_key(key))
}

/// The [`digest`] of the key that `record` is of, whichever form the record has.
#[must_use]
pub fn recorded_digest(record: &[u8]) -> [u8; 32] {
    as_digest(record).map_or_else(|| digest(record), |stored| *stored)
}

impl Hsm {
    /// Calls [`Hsm::set_unseal_key`] with the key in `record`. If `record` holds only a digest,
    /// instead returns whether operators have already submitted that key to this node.
    #[must_use]
    pub fn restore_unseal_key(&self, record: &[u8]) -> bool {
        let Some(expected_digest) = as_digest(record) else {
            self.set_unseal_key(record);
            return true;
        };
        self.backends()
            .iter()
            .filter_map(SealBackend::protector)
            .any(|protector| protector.has_unseal_key(expected_digest))
    }

    /// Whether `config` needs unseal keys that have not been submitted to this node.
    #[must_use]
    pub fn lacks_unseal_key(&self, config: &SealConfig) -> bool {
        config.active_parts().any(|part| {
            self.backend_for(part).is_ok_and(|backend| {
                let protected = backend.protector().zip(part.protected_key());
                protected.is_some_and(|(protector, protected)| {
                    protector.is_locked(part.version, protected)
                })
            })
        })
    }
}

fn as_digest(record: &[u8]) -> Option<&[u8; 32]> {
    record.strip_prefix(&[DIGEST_TAG])?.try_into().ok()
}
