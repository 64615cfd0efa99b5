//! Which seal keys a set of stored values needs, from their headers alone.
//!
//! In: stored bytes, and the seal configuration that belongs to them. Out: the keys, with the number of values that each opens.
//!
//! Invariants
//! - Nothing is decrypted, and memory does not grow with the number of values.
//! - A value needs any one of the seals that have filled a slot of it.
//! - An older key that a newer seal key keeps is never listed: its values count for the key that keeps it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    config::{KeyProtectorKind, ProtectedSealKey, SealConfig, SealKey, seal_type_name},
    envelope, slots,
};

/// More than a valid seal configuration can explain: 256 versions, each with 16 combinations of slots.
const MAX_GROUPS: usize = 4097;

/// What a stored value says about the keys that open it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wrapping {
    /// Version of the seal key.
    pub version: u32,
    /// Bit `n` is set if part `n` of that key opens the value.
    slots: u8,
    /// Whether the break-glass key opens it.
    pub break_glass: bool,
}

impl Wrapping {
    /// `None`: `stored` is not wrapped by a seal key.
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

    /// The parts of its key that have filled a slot.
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

    /// The keys outside the cluster's data, any one of which opens such a value. Empty: no key on record does.
    #[must_use]
    pub fn keys(self, config: &SealConfig) -> Vec<&SealKey> {
        let (mut keys, mut seen, mut pending) = (Vec::new(), vec![self], vec![self]);
        while let Some(wrapping) = pending.pop() {
            for part in wrapping.parts(config) {
                if part.protector_kind() != Some(KeyProtectorKind::SealKey) {
                    if !keys.contains(&part) {
                        keys.push(part);
                    }
                    continue;
                }
                let blob = part
                    .kept
                    .as_ref()
                    .and_then(ProtectedSealKey::blob_if_wrapped_by_seal_key);
                let parent_wrapping = blob.and_then(|blob| Self::from_stored(&blob));
                if let Some(parent_wrapping) =
                    parent_wrapping.filter(|parent_wrapping| !seen.contains(parent_wrapping))
                {
                    seen.push(parent_wrapping);
                    pending.push(parent_wrapping);
                }
            }
        }
        keys
    }
}

/// Counts values by their [`Wrapping`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SealKeyRequirements(BTreeMap<Wrapping, u64>);

/// A key that opens some of the values.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NeededKey {
    /// Its record, without the parts of other seals.
    pub key: SealKey,
    /// Values that it opens.
    pub values: u64,
    /// Those of them that no other seal's key opens.
    pub exclusive_values: u64,
}

impl NeededKey {
    /// The type of its seal, as a stanza names it.
    #[must_use]
    pub fn seal_type(&self) -> &'static str {
        seal_type_name(self.key.protector_kind())
    }

    /// The label in the HSM, or the name of the static, transit or cloud key.
    #[must_use]
    pub fn label(&self) -> &str {
        physical_label(&self.key)
    }
}

/// A record keeps its first label when another static or cloud key takes over.
pub(crate) fn physical_label(part: &SealKey) -> &str {
    let protected = part
        .kept
        .as_ref()
        .filter(|protected| !protected.id.is_empty());
    protected.map_or(&part.label, |protected| &protected.id)
}

impl SealKeyRequirements {
    /// Counts `stored` if a seal key has wrapped it.
    pub fn add(&mut self, stored: &[u8]) {
        let Some(wrapping) = Wrapping::from_stored(stored) else {
            return;
        };
        // So many groups include one that no key opens, whatever else follows.
        if self.0.len() < MAX_GROUPS || self.0.contains_key(&wrapping) {
            *self.0.entry(wrapping).or_default() += 1;
        }
    }

    /// Each wrapping that occurs.
    #[must_use]
    pub fn wrappings(&self) -> Vec<Wrapping> {
        self.0.keys().copied().collect()
    }

    /// The keys of `config` that open at least one value, by version and seal.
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

    /// Values that no seal key of `config` opens; the break-glass key may.
    #[must_use]
    pub fn without_key(&self, config: &SealConfig) -> u64 {
        self.count(|wrapping| wrapping.keys(config).is_empty())
    }

    pub(crate) fn count(&self, matches: impl Fn(Wrapping) -> bool) -> u64 {
        let groups = self.0.iter().filter(|(wrapping, _)| matches(**wrapping));
        groups.map(|(_, count)| count).sum()
    }
}
