//! The names of a timeline: the part of a cluster's history between two restores or quorum
//! recoveries. Log indexes can be compared only within one timeline.
//!
//! Backup chains and DR replication store a `TimelineId`, and snapshot schedules a
//! `ScheduleTimeline`. Neither can be derived from the other. Each has its own type, so that they
//! cannot be compared.

use std::fmt;

use serde::{Deserialize, Serialize};
use strongroom_raft::RaftState;

/// Identifies a timeline. It is stored, sent and shown in hex. The default is empty, which matches
/// no real timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TimelineId(String);

impl TimelineId {
    /// The timeline that `state` is on now.
    pub fn of(state: &RaftState) -> Self {
        state.timeline().into()
    }

    /// An ID as it was stored or sent. It is not validated: malformed text matches no real
    /// timeline.
    pub fn from_stored(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<[u8; 16]> for TimelineId {
    fn from(id: [u8; 16]) -> Self {
        Self(hex::encode(id))
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A timeline as a snapshot schedule records it: `CLUSTER_ID/RESTORES`, or after a quorum recovery
/// `CLUSTER_ID/RESTORES/RECOVERIES`. Version 0.2.0 compares it too, and knows only the first form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleTimeline(String);

/// How often a cluster has begun a new timeline, by cause.
#[derive(Clone, Copy)]
pub struct TimelineCounts {
    pub restores: u64,
    /// Quorum recoveries.
    pub recoveries: u64,
}

impl ScheduleTimeline {
    pub fn new(cluster_id: &[u8; 16], counts: TimelineCounts) -> Self {
        let TimelineCounts {
            restores,
            recoveries,
        } = counts;
        let cluster = hex::encode(cluster_id);
        Self(match recoveries {
            0 => format!("{cluster}/{restores}"),
            _ => format!("{cluster}/{restores}/{recoveries}"),
        })
    }

    /// A name as it was stored. Empty if none was recorded.
    pub fn from_stored(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Whether it precedes the cluster's first restore or quorum recovery.
    pub fn is_first(&self) -> bool {
        strongroom_core::snapshot_auto::is_first_timeline(&self.0)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timelines_keep_their_stored_forms() {
        let hex = "ab".repeat(16);
        let id = TimelineId::from([0xab; 16]);
        assert_eq!(id.to_string(), hex);
        assert_eq!(serde_json::to_string(&id).unwrap(), format!("\"{hex}\""));

        for (restores, recoveries, suffix) in [(0, 0, "0"), (2, 0, "2"), (0, 1, "0/1")] {
            let counts = TimelineCounts {
                restores,
                recoveries,
            };
            let timeline = ScheduleTimeline::new(&[0xab; 16], counts);
            assert_eq!(timeline.as_str(), format!("{hex}/{suffix}"));
            assert_eq!(timeline.is_first(), suffix == "0");
        }
    }
}
