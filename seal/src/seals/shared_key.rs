//! What is stored, wrapped by the seal key, of the key that operators have in shares.
//!
//! ```text
//! key 32               a recovery key, or a cluster's first unseal key
//! 1 u8 | digest 32     an unseal key that has replaced another
//! ```
//!
//! Invariant: a new unseal key is stored nowhere. Old unseal keys open the seal key, and would lead to the new one and to all that it keeps.

use super::{backend::Backend, handle::Hsm};
use crate::{
    config::{SealConfig, SealKey},
    constant_time_eq,
    secret::SecretBytes,
    software::keeper::{digest, of_shares},
};

const DIGEST: u8 = 1;

/// What to store of `key`, which replaces the shared key of the cluster that has `config`.
#[must_use]
pub fn record(config: &SealConfig, key: &[u8]) -> SecretBytes {
    if config.active().is_some_and(SealKey::is_opened_by_hand) {
        [&[DIGEST][..], &digest(&of_shares(key))].concat().into()
    } else {
        key.to_vec().into()
    }
}

/// Whether `record` is that of `key`, in constant time.
#[must_use]
pub fn matches(record: &[u8], key: &[u8]) -> bool {
    match as_digest(record) {
        Some(stored) => constant_time_eq(stored, &digest(&of_shares(key))),
        None => constant_time_eq(record, key),
    }
}

impl Hsm {
    /// As [`Hsm::take_shared_key`] with the key of `record`. `false`: only operators have it, and they have not given it to this node.
    #[must_use]
    pub fn recall_shared_key(&self, record: &[u8]) -> bool {
        let Some(wanted) = as_digest(record) else {
            self.take_shared_key(record);
            return true;
        };
        self.backends()
            .iter()
            .filter_map(Backend::keeper)
            .any(|keeper| keeper.has(wanted))
    }

    /// Whether `config` has other unseal keys than this node was given.
    #[must_use]
    pub fn lacks_shared_key(&self, config: &SealConfig) -> bool {
        config.active_parts().any(|part| {
            self.backend_of(part).is_ok_and(|backend| {
                let kept = backend.keeper().zip(part.kept.as_ref());
                kept.is_some_and(|(keeper, kept)| keeper.is_locked(part.version, kept))
            })
        })
    }
}

fn as_digest(record: &[u8]) -> Option<&[u8; 32]> {
    record.strip_prefix(&[DIGEST])?.try_into().ok()
}
