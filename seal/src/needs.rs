//! Determines which seal keys a set of stored values needs, from their headers alone.
//!
//! In: stored bytes, and their seal configuration. Out: the keys, with the number of values that
//! each decrypts.
//!
//! Invariants
//! - Nothing is decrypted, and memory does not grow with the number of values.
//! - A value needs any one of the seals that have filled one of its slots.
//! - An older key that is wrapped by a newer seal key is never listed. Its values count toward the
//!   wrapping key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    config::{KeyProtectorKind, ProtectedSealKey, SealConfig, SealKey},
    envelope, slots,
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::needs::*;

/// Maximum number of distinct [`Wrapping`]s that are counted. One more than a valid seal
/// configuration allows: 256 versions, each with 16 combinations of slots.
const MAX_WRAPPINGS: usize = 4097;

/// The keys that can decrypt a stored value, according to its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wrapping {
    /// Version of the seal key.
    pub version: u32,
    /// Bit `n` is set if part `n` of that key can decrypt the value.
    slots: u8,
    /// Whether the break-glass key can decrypt the value.
    pub break_glass: bool,
}

impl Wrapping {
    /// Reads the header of `stored`. Returns `None` if no seal key wraps it.
    #[must_use]
    pub fn from_stored(stored: &[u8]) -> Option<Self> {
        if let Some(blob) = envelope::parse(stored) {
            return Some(Self {
                version: blob.header().key_version,
                slots: 1,
                break_glass: false,
            });
        }
        let parsed = slots::parse(stored)?;
        let filled = parsed.seals.iter().rev().map(|slot| !slot.is_empty());
        Some(Self {
            version: parsed.key_version,
            slots: filled.fold(0, |bits, is_filled| bits << 1 | u8::from(is_filled)),
            break_glass: !parsed.break_glass.is_empty(),
        })
    }

    /// Iterates over the parts of the seal key that have filled a slot.
    pub(crate) fn parts(self, config: &SealConfig) -> impl Iterator<Item = &SealKey> {
        let parts = config
            .key(self.version)
            .into_iter()
            .flat_map(SealKey::parts);
        let filled = (0..u8::BITS).map(move |bit| self.slots >> bit & 1 == 1);
        parts
            .zip(filled)
            .filter_map(|(part, is_filled)| is_filled.then_some(part))
    }

    /// Returns the parts, each in an HSM or encrypted by a protector, of which any one is enough to
    /// decrypt a value with this wrapping. A part that another seal key wraps is replaced by that
    /// key's parts. Empty if no recorded key decrypts the value.
    #[must_use]
    pub fn keys(self, config: &SealConfig) -> Vec<&SealKey> {
        let mut keys = Vec::new();
        let mut seen = vec![self];
        let mut unvisited = vec![self];

        while let Some(wrapping) = unvisited.pop() {
            for part in wrapping.parts(config) {
                if part.protector_kind() != Some(KeyProtectorKind::SealKey) {
                    if !keys.contains(&part) {
                        keys.push(part);
                    }
                    continue;
                }

                // Another seal key wraps this part, so the value needs that key instead.
                let blob = part
                    .protected_key()
                    .and_then(ProtectedSealKey::blob_if_wrapped_by_seal_key);
                let parent_wrapping = blob.and_then(|blob| Self::from_stored(&blob));
                if let Some(parent_wrapping) = parent_wrapping
                    && !seen.contains(&parent_wrapping)
                {
                    seen.push(parent_wrapping);
                    unvisited.push(parent_wrapping);
                }
            }
        }
        keys
    }
}

/// Counts values by their [`Wrapping`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SealKeyRequirements(BTreeMap<Wrapping, u64>);

/// A key that decrypts some of the values.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NeededKey {
    /// The key's record, without the parts of other seals.
    pub key: SealKey,
    /// Number of values that the key decrypts.
    pub values: u64,
    /// How many of those values no other seal's key decrypts.
    pub exclusive_values: u64,
}

impl NeededKey {
    /// Returns the type of the key's seal, as written in a `seal` stanza.
    #[must_use]
    pub fn seal_type(&self) -> &'static str {
        self.key.seal_type()
    }

    /// The label in the HSM, or the name of the static, transit or cloud key.
    #[must_use]
    pub fn label(&self) -> &str {
        physical_key_label(&self.key)
    }
}

/// Returns the name of the key that currently protects `part`. The record's `label` is not updated
/// when the part is rewrapped by another static or cloud key.
pub(crate) fn physical_key_label(part: &SealKey) -> &str {
    let protected = part
        .protected_key()
        .filter(|protected| !protected.id.is_empty());
    protected.map_or(&part.label, |protected| &protected.id)
}

impl SealKeyRequirements {
    /// Counts `stored` if a seal key has wrapped it.
    pub fn add(&mut self, stored: &[u8]) {
        let Some(wrapping) = Wrapping::from_stored(stored) else {
            return;
        };
        // A full map already includes a wrapping that no key decrypts, so the data is known to be
        // unreadable, and values with further wrappings need not be counted.
        if self.0.len() < MAX_WRAPPINGS || self.0.contains_key(&wrapping) {
            *self.0.entry(wrapping).or_default() += 1;
        }
    }

    /// Returns each distinct wrapping that was counted.
    #[must_use]
    pub fn wrappings(&self) -> Vec<Wrapping> {
        self.0.keys().copied().collect()
    }

    /// Returns the keys of `config` that decrypt at least one value, sorted by version and seal.
    #[must_use]
    pub fn keys(&self, config: &SealConfig) -> Vec<NeededKey> {
        let mut needed = BTreeMap::new();
        for (wrapping, count) in &self.0 {
            let keys = wrapping.keys(config);
            for part in &keys {
                let entry = needed.entry((part.version, part.seal_name()));
                let entry = entry.or_insert_with(|| NeededKey {
                    key: SealKey {
                        others: Vec::new(),
                        ..(*part).clone()
                    },
                    values: 0,
                    exclusive_values: 0,
                });
                entry.values += count;
                if keys.len() == 1 {
                    entry.exclusive_values += count;
                }
            }
        }
        needed.into_values().collect()
    }

    /// Counts the values that no seal key of `config` decrypts. The break-glass key may still
    /// decrypt them.
    #[must_use]
    pub fn without_key(&self, config: &SealConfig) -> u64 {
        self.count(|wrapping| wrapping.keys(config).is_empty())
    }

    pub(crate) fn count(&self, matches: impl Fn(Wrapping) -> bool) -> u64 {
        let matching = self.0.iter().filter(|(wrapping, _)| matches(**wrapping));
        matching.map(|(_, count)| count).sum()
    }
}
