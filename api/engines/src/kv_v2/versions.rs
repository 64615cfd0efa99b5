//! The versions that a secret keeps, and where their data are.
//!
//! The data of a version are in a *slot*. A new version takes over the slot of one that it pushes out, so that a secret which is written
//! again and again overwrites rows instead of leaving a trail of deleted ones.
//!
//! Invariants
//! - Versions are consecutive, oldest first, and no two have the same slot.
//! - A slot has the number of the first version in it. Behind the data of any later one stands that version's number: who has read the
//!   key before a slot was taken over can tell.

use std::{collections::VecDeque, fmt};

use prost::Message;
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use strongroom_kit::ZeroizingVec;

/// Times are milliseconds since the Unix epoch. Earlier builds have stored it as a list of its fields, in this order.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct KvVersionRecord {
    pub(super) created: u64,
    /// The slot that it has taken over; 0: it is the first in its own.
    slot: u64,
    /// When it was or will be deleted.
    pub(super) deletion: Option<u64>,
    /// Somebody has deleted it: it is gone on nodes with another idea of the time too.
    deleted: bool,
    /// Its data are gone for ever.
    pub(super) destroyed: bool,
}

/// Versions as they are stored.
#[derive(Message)]
pub(super) struct KvVersionsProto {
    /// For each one, how much later it was created than the one before it, the first than the Unix epoch. Leaders' clocks differ.
    #[prost(sint64, repeated, tag = "1")]
    later: Vec<i64>,
    /// For each one.
    #[prost(uint64, repeated, tag = "2")]
    slots: Vec<u64>,
    /// For those that were or will be deleted, or are destroyed.
    #[prost(message, repeated, tag = "3")]
    ends: Vec<KvVersionDeletionProto>,
}

#[derive(Message)]
struct KvVersionDeletionProto {
    /// Of the version in the list, from 0.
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

    /// With room for one more. `None`: the lists do not fit together.
    pub(super) fn into_versions(self) -> Option<VecDeque<KvVersionRecord>> {
        if self.later.len() != self.slots.len() {
            return None;
        }
        let (mut versions, mut created) = (VecDeque::with_capacity(self.later.len() + 1), 0_u64);
        for (delta_ms, slot) in self.later.into_iter().zip(self.slots) {
            created = created.wrapping_add_signed(delta_ms);
            versions.push_back(KvVersionRecord::new(created, None, Some(slot)));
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
    /// `taken_over`: a slot that has become free.
    pub(super) fn new(created: u64, deletion: Option<u64>, reused_slot: Option<u64>) -> Self {
        Self {
            created,
            slot: reused_slot.unwrap_or_default(),
            deletion,
            ..Self::default()
        }
    }

    /// Whether it is not to be read.
    pub(super) fn is_deleted_or_destroyed(&self, now_ms: u64) -> bool {
        self.destroyed || self.is_deleted(now_ms)
    }

    /// Whether a request or `delete_version_after` has deleted it.
    pub(super) fn is_deleted(&self, now_ms: u64) -> bool {
        self.deleted || self.deletion.is_some_and(|deletion| deletion <= now_ms)
    }

    /// Returns whether that has changed it.
    pub(super) fn delete(&mut self, now_ms: u64) -> bool {
        let is_live = !self.is_deleted_or_destroyed(now_ms);
        if is_live {
            self.deletion = Some(now_ms);
            self.deleted = true;
        }
        is_live
    }

    /// `deletion`: when it is deleted next.
    pub(super) fn undelete(&mut self, deletion: Option<u64>) {
        self.deletion = deletion;
        self.deleted = false;
    }

    /// Where its data are. `number`, here and below: its own.
    pub(super) fn slot(&self, number: u64) -> u64 {
        if self.slot == 0 { number } else { self.slot }
    }

    /// What its slot holds for `data`, a JSON object or `null`.
    pub(super) fn encode_slot(&self, number: u64, mut data: ZeroizingVec) -> ZeroizingVec {
        if self.slot == 0 {
            return data;
        }
        let number = number.to_string();
        // A vector that grows may leave a copy behind.
        if data.capacity() - data.len() >= number.len() {
            data.extend_from_slice(number.as_bytes());
            return data;
        }
        let stored = ZeroizingVec::new([&data, number.as_bytes()].concat());
        // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
        data.clear();
        stored
    }

    /// The data in what its slot holds; `None`: these are another version's.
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

/// Reads the JSON of earlier builds: a list of versions, or an object of them by number, in ascending order.
pub(super) fn read<'de, D: Deserializer<'de>>(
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
