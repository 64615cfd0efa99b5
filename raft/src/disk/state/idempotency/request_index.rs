//! Maps request ids to candidate log indexes for the most recent entries (the *window*), in six
//! bytes per entry.
//!
//! It uses hash chains, as zlib does over its window: a bucket points to its newest command, and
//! every command stores the distance to the previous one. These links are kept in a ring buffer, at
//! a position that follows from the log index, so nothing is ever removed, moved or reallocated.
//!
//! Invariants
//! - Every command within the window that has the id is among the candidates. False positives occur
//!   for three to four in a million ids, so the caller compares complete ids.
//! - The hash has a random key: no client can choose ids that fill one bucket.

use std::{
    hash::{BuildHasher as _, RandomState},
    iter,
};

/// Bits of a link that hold the distance to the next link of its chain. The other bits are a
/// fingerprint of the id.
const DISTANCE_BITS: u32 = 20;
const LINK_BYTES: usize = 5;
const FINGERPRINT_BITS: u32 = 8 * LINK_BYTES as u32 - DISTANCE_BITS;
/// The longest window, in log entries.
pub(super) const MAX_WINDOW: u64 = 1 << DISTANCE_BITS;
/// Maximum average number of commands in a bucket.
const MAX_LOAD_FACTOR: u64 = 4;

/// Hash chains over the request ids of the most recent log entries.
pub(super) struct RequestIndex {
    /// By bucket: the low 32 bits of the log index of its newest command. An empty bucket points to
    /// an arbitrary entry, so a lookup there walks an unrelated short chain.
    heads: Vec<u32>,
    /// By log index, modulo the window: `fingerprint | distance`; at distance 0 a chain ends.
    links: Vec<[u8; LINK_BYTES]>,
    /// Log index after the newest command.
    next_index: u64,
    hasher: RandomState,
}

/// A decoded element of [`RequestIndex::links`].
struct ChainLink {
    fingerprint: u64,
    /// Log entries back to the previous command in the same bucket; 0: there is none.
    distance: u64,
}

/// A command's log index was not higher than all earlier ones.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OutOfOrderError;

impl RequestIndex {
    /// Creates an index for the last `window` log entries, 1 to [`MAX_WINDOW`]. The ring uses
    /// memory only as it fills.
    pub(super) fn new(window: u64) -> Self {
        assert!((1..=MAX_WINDOW).contains(&window));
        Self {
            heads: vec![0; window.div_ceil(MAX_LOAD_FACTOR) as usize],
            links: vec![[0; LINK_BYTES]; window as usize],
            next_index: 0,
            hasher: RandomState::new(),
        }
    }

    /// Records that the command at log index `index` has the id `request_id`.
    #[expect(clippy::indexing_slicing, reason = "remainders")]
    pub(super) fn insert(
        &mut self,
        request_id: &[u8; 16],
        index: u64,
    ) -> Result<(), OutOfOrderError> {
        if index < self.next_index {
            return Err(OutOfOrderError);
        }
        let (bucket, fingerprint) = self.hash(request_id);
        let previous = self.head(bucket);
        self.next_index = index + 1;
        let previous = previous.filter(|previous| self.is_in_window(*previous));
        let distance = previous.map_or(0, |previous| index - previous);
        let [link @ .., _, _, _] = (fingerprint << DISTANCE_BITS | distance).to_le_bytes();
        let slot = self.ring_slot(index);
        self.links[slot] = link;
        self.heads[bucket] = index as u32;
        Ok(())
    }

    /// Log indexes of the commands that may have the id `request_id`, newest first.
    pub(super) fn candidates(&self, request_id: &[u8; 16]) -> impl Iterator<Item = u64> + use<'_> {
        let (bucket, expected_fingerprint) = self.hash(request_id);
        let mut next = self.head(bucket);
        let chain = iter::from_fn(move || {
            let index = next.filter(|index| self.is_in_window(*index))?;
            let ChainLink {
                fingerprint,
                distance,
            } = self.link(index);
            next = if distance > 0 {
                index.checked_sub(distance)
            } else {
                None
            };
            Some((index, fingerprint))
        });
        chain.filter_map(move |(index, fingerprint)| {
            (fingerprint == expected_fingerprint).then_some(index)
        })
    }

    /// Returns the bucket and the fingerprint of `request_id`.
    fn hash(&self, request_id: &[u8; 16]) -> (usize, u64) {
        let hash = self.hasher.hash_one(u128::from_le_bytes(*request_id));
        let bucket = hash as u32 as usize % self.heads.len();
        (bucket, hash >> (u64::BITS - FINGERPRINT_BITS))
    }

    /// The highest log index below `next_index` whose low 32 bits are those stored in `bucket`.
    fn head(&self, bucket: usize) -> Option<u64> {
        let newest = self.next_index.checked_sub(1)?;
        let distance = (newest as u32).wrapping_sub(*self.heads.get(bucket)?);
        newest.checked_sub(distance.into())
    }

    /// Whether `index` is within the window, so that its slot has not been reused.
    fn is_in_window(&self, index: u64) -> bool {
        self.next_index - index <= self.links.len() as u64
    }

    fn ring_slot(&self, index: u64) -> usize {
        (index % self.links.len() as u64) as usize
    }

    #[expect(clippy::indexing_slicing, reason = "a remainder")]
    fn link(&self, index: u64) -> ChainLink {
        let [a, b, c, d, e] = self.links[self.ring_slot(index)];
        let link = u64::from_le_bytes([a, b, c, d, e, 0, 0, 0]);
        ChainLink {
            fingerprint: link >> DISTANCE_BITS,
            distance: link % MAX_WINDOW,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn id(number: u64) -> [u8; 16] {
        u128::from(number).to_be_bytes()
    }

    proptest! {
        /// Entries without a command leave gaps, and ids repeat.
        #[test]
        fn every_command_within_the_window_is_a_candidate(
            window in 1u64..40,
            first in prop_oneof![0u64..3, (1u64 << 32) - 200..1 << 32, Just(5 << 32)],
            commands in vec((0u64..30, prop_oneof![20 => 1u64..3, 1 => 1u64..100, 1 => Just(1 << 32)]), 0..200),
        ) {
            let mut requests = RequestIndex::new(window);
            let mut all = Vec::new();
            let mut index = first;
            for (number, step) in commands {
                requests.insert(&id(number), index).unwrap();
                prop_assert_eq!(requests.insert(&id(number + 1), index), Err(OutOfOrderError));
                all.push((number, index));
                for asked in 0..30 {
                    let within = all.iter().rev().take_while(|(_, at)| index - at < window);
                    let want: Vec<_> = within.filter(|(number, _)| *number == asked).map(|(_, at)| *at).collect();
                    let found = requests.candidates(&id(asked)).filter(|at| all.contains(&(asked, *at)));
                    prop_assert_eq!(found.collect::<Vec<_>>(), want);
                }
                index += step;
            }
        }
    }

    #[test]
    fn the_largest_window_finds_every_command_with_few_false_positives() {
        let mut requests = RequestIndex::new(MAX_WINDOW);
        let end = MAX_WINDOW + MAX_WINDOW / 4;
        for index in 0..end {
            requests.insert(&id(index), index).unwrap();
        }
        let mut found = 0;
        let mut false_positives = 0;
        for index in 0..end {
            for candidate in requests.candidates(&id(index)) {
                found += u64::from(candidate == index);
                false_positives += u64::from(candidate != index);
            }
        }
        assert_eq!(found, MAX_WINDOW);
        // About five false positives are expected.
        assert!(false_positives < 1000, "{false_positives}");
    }
}
