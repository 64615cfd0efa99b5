//! The retained versions of a secret, and the slots that hold their data.
//!
//! The data of a version is stored in a *slot*, a numbered storage entry of the secret. A new
//! version reuses the slot of a version that it prunes, so that a frequently written secret
//! overwrites entries instead of deleting one and creating another with each write.
//!
//! Invariants
//! - Versions are consecutive, oldest first, and no two have the same slot.
//! - A slot has the number of the first version stored in it. The data of any later version is
//!   followed by that version's number, so a reader that loaded the metadata before the slot was
//!   reused can detect the reuse.

use std::{collections::VecDeque, fmt};

use prost::Message;
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use strongroom_kit::ZeroizingVec;

/// The metadata of one version. Times are milliseconds since the Unix epoch.
///
/// Earlier builds stored it as a JSON list of its fields, in this order.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct KvVersionRecord {
    pub(super) created: u64,
    /// The slot that this version reuses. 0 if it is the first version in its own slot.
    slot: u64,
    /// Time at which the version was or will be soft-deleted.
    pub(super) deletion: Option<u64>,
    /// Whether a request deleted the version. If so, it also counts as deleted on nodes whose clock
    /// has not reached `deletion`.
    deleted: bool,
    /// The data was permanently removed.
    pub(super) destroyed: bool,
}

/// The stored form of a secret's versions.
#[derive(Message)]
pub(super) struct KvVersionsProto {
    /// For each version, its creation time in milliseconds after that of the previous version, or
    /// after the Unix epoch for the first. Signed, because the clocks of successive leaders differ.
    #[prost(sint64, repeated, tag = "1")]
    later: Vec<i64>,
    /// For each version, the `slot` field of its [`KvVersionRecord`].
    #[prost(uint64, repeated, tag = "2")]
    slots: Vec<u64>,
    /// The deletion state of each version that is deleted, scheduled for deletion or destroyed.
    #[prost(message, repeated, tag = "3")]
    ends: Vec<KvVersionDeletionProto>,
}

/// The deletion state of one version. The last three fields are those of [`KvVersionRecord`].
#[derive(Message)]
struct KvVersionDeletionProto {
    /// Zero-based index of the version in the list.
    #[prost(uint64, tag = "1")]
    position: u64,
    #[prost(uint64, optional, tag = "2")]
    deletion: Option<u64>,
    #[prost(bool, tag = "3")]
    deleted: bool,
    #[prost(bool, tag = "4")]
    destroyed: bool,
}

impl KvVersionsProto {
    pub(super) fn with_capacity(versions: usize) -> Self {
        Self {
            later: Vec::with_capacity(versions),
            slots: Vec::with_capacity(versions),
            ends: Vec::new(),
        }
    }

    pub(super) fn from_versions(versions: &VecDeque<KvVersionRecord>) -> Self {
        let (mut proto, mut previous_created_ms) = (Self::with_capacity(versions.len()), 0);
        for (position, version) in (0..).zip(versions) {
            let delta_ms = version.created.wrapping_sub(previous_created_ms);
            previous_created_ms = version.created;
            proto.later.push(delta_ms.cast_signed());
            proto.slots.push(version.slot);
            if version.deletion.is_some() || version.deleted || version.destroyed {
                proto.ends.push(KvVersionDeletionProto {
                    position,
                    deletion: version.deletion,
                    deleted: version.deleted,
                    destroyed: version.destroyed,
                });
            }
        }
        proto
    }

    /// Returns the versions, with capacity for one more, or `None` if the lists are inconsistent.
    pub(super) fn into_versions(self) -> Option<VecDeque<KvVersionRecord>> {
        if self.later.len() != self.slots.len() {
            return None;
        }
        let (mut versions, mut created) = (VecDeque::with_capacity(self.later.len() + 1), 0_u64);
        for (delta_ms, slot) in self.later.into_iter().zip(self.slots) {
            created = created.wrapping_add_signed(delta_ms);
            versions.push_back(KvVersionRecord::new(created, Some(slot)));
        }
        for deletion_state in self.ends {
            let version = versions.get_mut(usize::try_from(deletion_state.position).ok()?)?;
            version.deletion = deletion_state.deletion;
            version.deleted = deletion_state.deleted;
            version.destroyed = deletion_state.destroyed;
        }
        Some(versions)
    }
}

impl KvVersionRecord {
    /// Creates a live version. `reused_slot` is the slot of a pruned version, if one is free.
    pub(super) fn new(created: u64, reused_slot: Option<u64>) -> Self {
        Self {
            created,
            slot: reused_slot.unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(super) fn is_deleted_or_destroyed(&self, now_ms: u64) -> bool {
        self.destroyed || self.is_deleted(now_ms)
    }

    /// Whether a request or `delete_version_after` has soft-deleted the version.
    pub(super) fn is_deleted(&self, now_ms: u64) -> bool {
        self.deleted || self.deletion.is_some_and(|deletion| deletion <= now_ms)
    }

    /// Soft-deletes the version. Returns false if it was already deleted or destroyed.
    pub(super) fn delete(&mut self, now_ms: u64) -> bool {
        let is_live = !self.is_deleted_or_destroyed(now_ms);
        if is_live {
            self.deletion = Some(now_ms);
            self.deleted = true;
        }
        is_live
    }

    /// Restores the version. `deletion` is the time of its next scheduled deletion.
    pub(super) fn undelete(&mut self, deletion: Option<u64>) {
        self.deletion = deletion;
        self.deleted = false;
    }

    /// Returns the slot that holds the version's data. Here and below, `number` is this version's
    /// own number.
    pub(super) fn slot(&self, number: u64) -> u64 {
        if self.slot == 0 { number } else { self.slot }
    }

    /// Returns the value to store in the slot for `data`, which is a JSON object or `null`.
    pub(super) fn encode_slot(&self, number: u64, mut data: ZeroizingVec) -> ZeroizingVec {
        if self.slot == 0 {
            return data;
        }
        let number = number.to_string();
        // Append only within the capacity: reallocating may leave a copy of the secret in freed
        // memory.
        if data.capacity() - data.len() >= number.len() {
            data.extend_from_slice(number.as_bytes());
            return data;
        }
        let stored = ZeroizingVec::new([&data, number.as_bytes()].concat());
        // `zeroize` wipes a vector's contents byte by byte but its spare capacity as a block, so
        // clearing it first is faster.
        data.clear();
        stored
    }

    /// Extracts the data from the value stored in the slot. Returns `None` if the slot holds
    /// another version.
    pub(super) fn decode_slot(
        &self,
        number: u64,
        mut stored: ZeroizingVec,
    ) -> Option<ZeroizingVec> {
        let data_len = stored.iter().rposition(|byte| !byte.is_ascii_digit())? + 1;
        let stored_number = match stored.get(data_len..)? {
            [] => None,
            digits => Some(str::from_utf8(digits).ok()?.parse().ok()?),
        };
        stored.truncate(data_len);
        (stored_number == (self.slot != 0).then_some(number)).then_some(stored)
    }
}

/// Deserializes the JSON of earlier builds: a list of versions, or an object keyed by version
/// number in ascending order.
pub(super) fn deserialize_versions<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<VecDeque<KvVersionRecord>, D::Error> {
    deserializer.deserialize_any(KvVersionsVisitor(VecDeque::with_capacity(16)))
}

struct KvVersionsVisitor(VecDeque<KvVersionRecord>);

impl<'de> Visitor<'de> for KvVersionsVisitor {
    type Value = VecDeque<KvVersionRecord>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("versions")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self::Value, A::Error> {
        while let Some(version) = list.next_element()? {
            self.0.push_back(version);
        }
        Ok(self.0)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self::Value, A::Error> {
        while let Some((IgnoredAny, version)) = object.next_entry()? {
            self.0.push_back(version);
        }
        Ok(self.0)
    }
}
