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

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use strongroom_kit::Text;

/// Times are milliseconds since the Unix epoch. Stored as a list of its fields in this order, without the last three if they say nothing.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Version {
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

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (created, slot) = (self.created, self.slot);
        match (self.deletion, self.deleted, self.destroyed) {
            (None, false, false) => (created, slot).serialize(to),
            (deletion, deleted, destroyed) => {
                (created, slot, deletion, deleted, destroyed).serialize(to)
            }
        }
    }
}

impl Version {
    /// `taken_over`: a slot that has become free.
    pub(super) fn new(created: u64, deletion: Option<u64>, taken_over: Option<u64>) -> Self {
        Self {
            created,
            slot: taken_over.unwrap_or_default(),
            deletion,
            ..Self::default()
        }
    }

    /// Whether it is not to be read.
    pub(super) fn is_gone(&self, now_ms: u64) -> bool {
        let is_late = self.deletion.is_some_and(|deletion| deletion <= now_ms);
        self.destroyed || self.deleted || is_late
    }

    pub(super) fn delete(&mut self, now_ms: u64) {
        if !self.is_gone(now_ms) {
            self.deletion = Some(now_ms);
            self.deleted = true;
        }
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
    pub(super) fn stored(&self, number: u64, mut data: Text) -> Text {
        if self.slot == 0 {
            return data;
        }
        let stored = Text::new([&data, number.to_string().as_bytes()].concat());
        // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
        data.clear();
        stored
    }

    /// The data in what its slot holds; `None`: these are another version's.
    pub(super) fn data(&self, number: u64, mut stored: Text) -> Option<Text> {
        let end = stored.iter().rposition(|byte| !byte.is_ascii_digit())? + 1;
        let whose = match stored.get(end..)? {
            [] => None,
            digits => Some(str::from_utf8(digits).ok()?.parse().ok()?),
        };
        stored.truncate(end);
        (whose == (self.slot != 0).then_some(number)).then_some(stored)
    }
}

/// Reads a list of versions; or an object of them by number, in ascending order, as earlier builds have stored them.
pub(super) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<VecDeque<Version>, D::Error> {
    from.deserialize_any(Versions(VecDeque::with_capacity(16)))
}

struct Versions(VecDeque<Version>);

impl<'de> Visitor<'de> for Versions {
    type Value = VecDeque<Version>;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("versions")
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
