//! The states that the operator can go back to.

use std::path::PathBuf;

use serde_json::Value;

use super::model::Model;

#[derive(Clone)]
pub(super) struct SavedState {
    pub(super) model: Model,
    pub(super) shares: Vec<String>,
    /// The site's `epoch`, unless a key change was in progress.
    pub(super) epoch: Option<u32>,
}

#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) file: PathBuf,
    pub(super) state: SavedState,
}

/// A moment between two writes, while the continuous backup was on.
#[derive(Clone)]
pub(super) struct Point {
    pub(super) timeline: String,
    pub(super) index: u64,
    /// The real time, in RFC 3339 format.
    pub(super) time: String,
    pub(super) state: SavedState,
}

impl Point {
    /// Whether its time is inside a restorable range. At either end, only its index may be.
    pub(super) fn is_restorable_by_time(&self, status: &Value) -> bool {
        // Whole seconds, because fractions of different lengths do not compare as text.
        let second = |time: Option<&str>| time?.get(..19).map(str::to_owned);
        let own = second(Some(&self.time));
        let mut ranges = status["restorable_ranges"].as_array().into_iter().flatten();
        ranges.any(|range| {
            range["timeline"] == self.timeline
                && second(range["from_time"].as_str()) < own
                && own < second(range["until_time"].as_str())
        })
    }

    /// Whether the backup's status says that it can be restored.
    pub(super) fn is_restorable(&self, status: &Value) -> bool {
        let mut ranges = status["restorable_ranges"].as_array().into_iter().flatten();
        ranges.any(|range| {
            let indexes = range["from_index"].as_u64()..=range["until_index"].as_u64();
            range["timeline"] == self.timeline && indexes.contains(&Some(self.index))
        })
    }
}
