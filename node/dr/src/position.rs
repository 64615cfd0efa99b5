//! Compares points in a primary's history.

/// A point in a primary's history.
pub trait HistoryPoint: PartialEq {
    /// Whether the data at both points is the same, as far as can be told from the points alone.
    fn matches(&self, other: &Self) -> bool {
        self == other
    }
}

/// A point in a primary's log. A primary whose disks are reverted to an earlier state keeps its
/// timeline and reuses indexes, so timeline and index alone do not identify the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The log's timeline.
    pub timeline: String,
    /// The index in the log.
    pub index: u64,
    /// The primary was demoted at this point.
    pub is_final: bool,
    /// The hash of the log at `index`. Empty if it is unknown, as below feature level 3.
    pub log_hash: String,
}

impl HistoryPoint for LogPosition {
    fn matches(&self, other: &Self) -> bool {
        let is_hash_unknown = self.log_hash.is_empty() || other.log_hash.is_empty();
        self.timeline == other.timeline
            && self.index == other.index
            && self.is_final == other.is_final
            && (is_hash_unknown || self.log_hash == other.log_hash)
    }
}
