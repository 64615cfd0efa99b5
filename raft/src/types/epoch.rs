//! The epoch of a cluster: which recovery from lost quorum, if any, a term descends from.
//!
//! ```text
//! term = recoveries × 10^14 + tag × 10^9 + elections
//! ```
//!
//! The epoch is part of the term, so every vote, log entry and snapshot carries it without a new
//! format, and no realistic number of elections takes a former member's term past the recovered
//! cluster's. The tag is random, and tells apart two separate recoveries of the same cluster.

/// Terms in one epoch.
const TERMS_PER_EPOCH: u64 = 1_000_000_000;
/// Epochs with the same number of recoveries.
const TAGS_PER_RECOVERY: u64 = 100_000;

/// The digits of a term above the election count: `recoveries × 10^5 + tag`. The default, 0, is the
/// epoch of a cluster that was never recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Epoch(pub(crate) u64);

impl Epoch {
    /// The epoch that `term` belongs to.
    pub(crate) fn from_term(term: u64) -> Self {
        let epoch = Self(term / TERMS_PER_EPOCH);
        if epoch.recoveries() > 0 {
            epoch
        } else {
            Self::default()
        }
    }

    /// The number of recoveries that led to this epoch.
    pub(crate) fn recoveries(self) -> u64 {
        self.0 / TAGS_PER_RECOVERY
    }

    /// Whether this epoch has had more recoveries than `other`. Of two epochs with equally many,
    /// neither supersedes the other.
    pub(crate) fn supersedes(self, other: Self) -> bool {
        self.recoveries() > other.recoveries()
    }

    /// The epoch after one more recovery, tagged by `seed`.
    pub(crate) fn next(self, seed: u64) -> Self {
        let first = (self.recoveries() + 1).saturating_mul(TAGS_PER_RECOVERY);
        Self(first.saturating_add(seed % TAGS_PER_RECOVERY))
    }

    /// The epoch's lowest term; `None` if that overflows.
    pub(crate) fn first_term(self) -> Option<u64> {
        self.0.checked_mul(TERMS_PER_EPOCH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_stay_in_their_epoch() {
        let original = Epoch::default();
        assert_eq!(Epoch::from_term(5 * TERMS_PER_EPOCH), original);
        let (one, other) = (original.next(7), original.next(u64::MAX));
        assert_eq!(one.first_term(), Some(100_007_000_000_000));
        assert_eq!(Epoch::from_term(100_007_999_999_999), one);
        assert!(one.supersedes(original) && one.next(0).supersedes(other));
        assert!(one != other && !one.supersedes(other) && !other.supersedes(one));
        assert_eq!(Epoch(u64::MAX).next(1).first_term(), None);
    }
}
