//! Joins chains into the ranges that can be restored. Does no I/O.

use strongroom_core::backup::RestorableRange;
use strongroom_kit::time::UnixMillis;
use strongroom_raft::LogIndex;

use crate::chain::names::BaseSnapshot;

/// A point to which a chain can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainPoint {
    pub index: LogIndex,
    pub time_ms: UnixMillis,
}

/// Why a chain cannot be restored in full.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainDamage {
    #[error("{0} is damaged")]
    File(String),
    #[error("the change file after index {after} of chain {chain} is missing")]
    MissingFile { chain: String, after: LogIndex },
    #[error("the base snapshot of chain {0} is missing")]
    MissingBase(String),
}

/// What is known about a chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainSummary {
    /// The last state before any damage. `None` if the base is damaged, or the chain is not listed
    /// yet.
    pub end: Option<ChainPoint>,
    pub damage: Option<ChainDamage>,
    /// Why the last attempt to read it back failed.
    pub read_error: Option<String>,
    /// Its files have been read back and are intact through this log index. 0 if none are.
    pub verified_index: LogIndex,
    /// Every file of its last listing has been read back, up to any damage.
    pub is_verified: bool,
}

/// `chains`: oldest first.
pub fn restorable_ranges<'c>(
    chains: impl IntoIterator<Item = (&'c BaseSnapshot, &'c ChainSummary)>,
) -> Vec<RestorableRange> {
    let mut ranges: Vec<RestorableRange> = Vec::new();
    for (base, summary) in chains {
        let continued = ranges.last_mut().filter(|range| {
            range.timeline == base.timeline.as_str() && range.until_index >= base.index.0
        });
        let has_damaged_file = matches!(summary.damage, Some(ChainDamage::File(_)));
        match (continued, summary.end) {
            // The range ends at the damage, even if the earlier chain reaches further: a restore
            // selects files by name only, so it would not fall back to that chain.
            (Some(range), Some(end)) if has_damaged_file => {
                (range.until_index, range.until_ms) = (end.index.0, end.time_ms.0);
                range.is_verified &= summary.is_verified;
            }
            (Some(range), Some(end)) => {
                range.until_index = range.until_index.max(end.index.0);
                range.until_ms = range.until_ms.max(end.time_ms.0);
                range.is_verified &= summary.is_verified;
            }
            // This chain's base is damaged, and a restore to any point from that base on would
            // select it.
            (Some(range), None) => {
                range.until_index = range.from_index.max(base.index.previous().0);
                range.until_ms = range.until_ms.min(base.time_ms.0.saturating_sub(1));
            }
            (None, Some(end)) => ranges.push(RestorableRange {
                timeline: base.timeline.to_string(),
                from_index: base.index.0,
                from_ms: base.time_ms.0,
                until_index: end.index.0,
                until_ms: end.time_ms.0,
                is_verified: summary.is_verified,
            }),
            (None, None) => {}
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeline::TimelineId;

    #[test]
    fn gaps_damaged_bases_and_timelines_separate_ranges() {
        let chains = [
            ("a", 10, Some(21)),
            ("a", 20, Some(30)),
            ("a", 35, Some(41)),
            ("a", 40, None),
            ("a", 50, Some(60)),
            ("b", 55, Some(55)),
        ];
        let chains = chains.map(|(timeline, index, end)| {
            let base = BaseSnapshot {
                time_ms: UnixMillis(index * 10),
                cluster: String::new(),
                timeline: TimelineId::from_stored(timeline),
                index: LogIndex(index),
                sha256: String::new(),
            };
            let end = end.map(|index| ChainPoint {
                index: LogIndex(index),
                time_ms: UnixMillis(index * 10),
            });
            (
                base,
                ChainSummary {
                    end,
                    ..ChainSummary::default()
                },
            )
        });
        let ranges = restorable_ranges(chains.iter().map(|(base, summary)| (base, summary)));
        let ranges: Vec<_> = ranges
            .iter()
            .map(|range| {
                (
                    &*range.timeline,
                    range.from_index,
                    range.until_index,
                    range.until_ms,
                )
            })
            .collect();
        assert_eq!(
            ranges,
            [
                ("a", 10, 30, 300),
                ("a", 35, 39, 399),
                ("a", 50, 60, 600),
                ("b", 55, 55, 550)
            ]
        );
    }
}
