//! What is stored, wrapped by the seal key, of the key that operators have in shares.
//!
//! ```text
//! key 32               a recovery key, or a cluster's first unseal key
//! 1 u8 | digest 32     an unseal key that has replaced another
//! ```
//!
//! Invariant: a new unseal key is stored nowhere. Old unseal keys open the seal key, and would lead to the new one and to all that it keeps.

use super::{backend::SealBackend, handle::Hsm};
use crate::{
    config::{SealConfig, SealKey},
    constant_time_eq,
    secret::SecretBytes,
    software::protector::{derive_wrapping_key, wrapping_key_digest},
};

const DIGEST_TAG: u8 = 1;

/// What to store of `key`, which replaces the shared key of the cluster that has `config`.
#[must_use]
pub fn record(config: &SealConfig, key: &[u8]) -> SecretBytes {
    if config.active().is_some_and(SealKey::needs_unseal_keys) {
        [
            &[DIGEST_TAG][..],
            &wrapping_key_digest(&derive_wrapping_key(key)),
        ]
        .concat()
        .into()
    } else {
        key.to_vec().into()
    }
}

/// Whether `record` is that of `key`, in constant time.
#[must_use]
pub fn matches(record: &[u8], key: &[u8]) -> bool {
    match as_digest(record) {
        Some(stored) => constant_time_eq(stored, &wrapping_key_digest(&derive_wrapping_key(key))),
        None => constant_time_eq(record, key),
    }
}

impl Hsm {
    /// As [`Hsm::set_unseal_key`] with the key of `record`. `false`: only operators have it, and they have not given it to this node.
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

    /// Whether `config` has other unseal keys than this node was given.
    #[must_use]
    pub fn lacks_unseal_key(&self, config: &SealConfig) -> bool {
        config.active_parts().any(|part| {
            self.backend_for(part).is_ok_and(|backend| {
                let protected = backend.protector().zip(part.kept.as_ref());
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
