//! Estimates how many bytes of log lie between two entries, to decide when to take a snapshot and
//! how much log to keep.
//!
//! In: the size of every appended entry. Out: sums, accurate to about [`MARK_INTERVAL_BYTES`]. The
//! bytes that existed at start-up are spread evenly over their entries.

use std::{collections::VecDeque, ops::RangeInclusive};

use crate::types::ids::LogIndex;

/// Bytes of log between two marks ([`LogSizeMark`]).
const MARK_INTERVAL_BYTES: u64 = 1 << 20;

/// A sample of the running total, at one entry.
#[derive(Debug)]
struct LogSizeMark {
    index: u64,
    /// Bytes up to and including that entry.
    total_bytes: u64,
}

/// Running total of bytes, with marks to find the total at an earlier entry.
#[derive(Debug, Default)]
pub(super) struct LogSizeIndex {
    total_bytes: u64,
    /// In ascending order of both index and total.
    marks: VecDeque<LogSizeMark>,
}

impl LogSizeIndex {
    /// A log whose entries at `indexes` hold `bytes`.
    pub(super) fn new(indexes: RangeInclusive<u64>, bytes: u64) -> Self {
        let (first, last) = indexes.into_inner();
        let before = first.saturating_sub(1);
        let marks = if last > before {
            VecDeque::from([
                LogSizeMark {
                    index: before,
                    total_bytes: 0,
                },
                LogSizeMark {
                    index: last,
                    total_bytes: bytes,
                },
            ])
        } else {
            VecDeque::new()
        };
        Self {
            total_bytes: bytes,
            marks,
        }
    }

    pub(super) fn append(&mut self, LogIndex(index): LogIndex, bytes: u64) {
        if self.marks.is_empty() {
            self.marks.push_back(LogSizeMark {
                index: index.saturating_sub(1),
                total_bytes: self.total_bytes,
            });
        }
        self.total_bytes += bytes;
        let marked = self.marks.back().map_or(0, |mark| mark.total_bytes);
        if self.total_bytes - marked >= MARK_INTERVAL_BYTES {
            self.marks.push_back(LogSizeMark {
                index,
                total_bytes: self.total_bytes,
            });
        }
    }

    pub(super) fn truncate_after(&mut self, last: u64) {
        let total = self.total_at(last);
        while self.marks.back().is_some_and(|mark| mark.index > last) {
            self.marks.pop_back();
        }
        self.total_bytes = total;
        if self
            .marks
            .back()
            .is_some_and(|mark| mark.total_bytes < total)
        {
            self.marks.push_back(LogSizeMark {
                index: last,
                total_bytes: total,
            });
        }
    }

    pub(super) fn purge(&mut self, upto: u64) {
        let total = self.total_at(upto);
        while self.marks.front().is_some_and(|mark| mark.index <= upto) {
            self.marks.pop_front();
        }
        self.marks.push_front(LogSizeMark {
            index: upto,
            total_bytes: total,
        });
    }

    /// The total up to and including entry `index`, interpolated between marks.
    fn total_at(&self, index: u64) -> u64 {
        let after = self.marks.partition_point(|mark| mark.index <= index);
        let before = after
            .checked_sub(1)
            .and_then(|position| self.marks.get(position));
        match (before, self.marks.get(after)) {
            (None, first) => first.map_or(self.total_bytes, |mark| mark.total_bytes),
            // Less than `MARK_INTERVAL_BYTES` lies after the last mark.
            (Some(last), None) => last.total_bytes,
            (Some(low), Some(high)) => {
                low.total_bytes
                    + mul_div_ceil(
                        high.total_bytes - low.total_bytes,
                        index - low.index,
                        high.index - low.index,
                    )
            }
        }
    }

    /// Bytes of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.total_bytes.saturating_sub(self.total_at(index))
    }

    /// The lowest index after which there are at most `bytes`, interpolated between marks and
    /// rounded up.
    pub(super) fn purge_index_for_size(&self, bytes: u64) -> u64 {
        let from = self.total_bytes.saturating_sub(bytes);
        let after = self.marks.partition_point(|mark| mark.total_bytes < from);
        let before = after
            .checked_sub(1)
            .and_then(|position| self.marks.get(position));
        match (before, self.marks.get(after)) {
            (_, None) => self.marks.back().map_or(0, |mark| mark.index),
            (None, Some(_)) => 0,
            (Some(low), Some(high)) => {
                low.index
                    + mul_div_ceil(
                        high.index - low.index,
                        from - low.total_bytes,
                        high.total_bytes - low.total_bytes,
                    )
            }
        }
    }
}

/// `value × numerator / denominator`, rounded up.
fn mul_div_ceil(value: u64, numerator: u64, denominator: u64) -> u64 {
    let exact =
        (u128::from(value) * u128::from(numerator)).div_ceil(u128::from(denominator.max(1)));
    u64::try_from(exact).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_bytes_at_startup_are_spread_evenly_over_their_entries() {
        let sizes = LogSizeIndex::new(101..=200, 1000);
        assert_eq!(sizes.bytes_after(100), 1000);
        assert_eq!(sizes.bytes_after(150), 500);
        assert_eq!(sizes.bytes_after(200), 0);
        assert_eq!(sizes.purge_index_for_size(250), 175);
        assert_eq!(sizes.purge_index_for_size(5000), 0);
        assert_eq!(LogSizeIndex::default().bytes_after(7), 0);
        assert_eq!(LogSizeIndex::default().purge_index_for_size(7), 0);
    }

    proptest! {
        /// Compares the estimates with the exact sum over every entry.
        #[test]
        fn estimates_are_close_to_the_exact_sums(
            entries in proptest::collection::vec(0u64..3 << 20, 1..60),
            purged in 0u64..20,
            cut in 0u64..20,
            position in 0u64..80,
            keep in 0u64..40 << 20,
        ) {
            let mut sizes = LogSizeIndex::default();
            let mut all: Vec<(u64, u64)> = (1..).zip(entries.iter().copied()).collect();
            for (index, bytes) in &all {
                sizes.append(LogIndex(*index), *bytes);
            }
            let last = (all.len() as u64).saturating_sub(cut);
            if cut > 0 && last > purged {
                sizes.truncate_after(last);
                all.retain(|(index, _)| *index <= last);
            }
            if purged < all.len() as u64 {
                sizes.purge(purged);
                all.retain(|(index, _)| *index > purged);
            } else {
                return Ok(());
            }
            let after = |index: u64| -> u64 {
                all.iter().filter(|(low_index, _)| *low_index > index).map(|(_, bytes)| bytes).sum()
            };
            let slack = 4 << 20;
            prop_assert!(sizes.bytes_after(position.max(purged)).abs_diff(after(position.max(purged))) <= slack);
            let index = sizes.purge_index_for_size(keep);
            prop_assert!(after(index.max(purged)) <= keep + slack);
        }
    }
}
