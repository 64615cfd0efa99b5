//! Detects whether a restore or a quorum recovery has happened since a schedule's last attempt,
//! from its `outcome`: the status that this attempt recorded. Does no I/O.

use strongroom_backup::{retention::snapshots::UnixNanos, timeline::ScheduleTimeline};
use strongroom_core::snapshot_auto::SnapshotScheduleStatus;
use strongroom_kit::time::UnixMillis;

/// The cluster and timeline of the schedule's last attempt, relative to the current ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScheduleHistory {
    /// On the current timeline.
    Continuous,
    /// On an earlier timeline of this cluster.
    Restored,
    OtherCluster,
    /// The outcome has no timeline. Version 0.2.0 records none for a schedule that writes to a
    /// directory, and feature level 1 has no field for it.
    Unrecorded,
}

pub(super) fn history(
    outcome: &SnapshotScheduleStatus,
    timeline: &ScheduleTimeline,
) -> ScheduleHistory {
    if outcome.timeline.is_empty() {
        ScheduleHistory::Unrecorded
    } else if outcome.timeline == timeline.as_str() {
        ScheduleHistory::Continuous
    } else if outcome.is_of_other_cluster(timeline.as_str()) {
        ScheduleHistory::OtherCluster
    } else {
        ScheduleHistory::Restored
    }
}

/// Whether no restore can have followed the attempt that `outcome` describes.
pub(super) fn is_current(outcome: &SnapshotScheduleStatus, timeline: &ScheduleTimeline) -> bool {
    outcome.timeline == timeline.as_str() || (outcome.timeline.is_empty() && timeline.is_first())
}

/// For [`ScheduleHistory::Unrecorded`]: whether the data may have been restored to a time before
/// the schedule's files. `last_saved` and `listed` are the times in the names of the last recorded
/// snapshot and of the files.
pub(super) fn may_have_been_restored(
    timeline: &ScheduleTimeline,
    last_saved: Option<UnixNanos>,
    mut listed: impl Iterator<Item = UnixNanos>,
    now: UnixMillis,
) -> bool {
    !timeline.is_first() && listed.any(|at| Some(at) > last_saved && at.to_millis() <= now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_and_a_recovery_change_the_timeline() {
        let current = ScheduleTimeline::from_stored("c/1/1");
        for (recorded, want) in [
            (current.clone(), ScheduleHistory::Continuous),
            (
                ScheduleTimeline::from_stored("c/0/1"),
                ScheduleHistory::Restored,
            ),
            (
                ScheduleTimeline::from_stored("c/1"),
                ScheduleHistory::Restored,
            ),
            (
                ScheduleTimeline::from_stored("d/1/1"),
                ScheduleHistory::OtherCluster,
            ),
            (ScheduleTimeline::default(), ScheduleHistory::Unrecorded),
        ] {
            let outcome = SnapshotScheduleStatus {
                timeline: recorded.as_str().to_owned(),
                ..SnapshotScheduleStatus::default()
            };
            assert_eq!(history(&outcome, &current), want, "{outcome:?}");
        }
    }

    #[test]
    fn a_file_newer_than_the_last_recorded_snapshot_indicates_a_restore() {
        for (timeline, last_saved, newest, want) in [
            ("c/0", Some(1), 2, false),
            ("c/1", Some(1), 2, true),
            ("c/0/1", Some(1), 2, true),
            ("c/1", Some(2), 2, false),
            ("c/1", None, 2, true),
            ("c/1", Some(1), u64::MAX, false),
        ] {
            let current = ScheduleTimeline::from_stored(timeline);
            let last_saved = last_saved.map(UnixNanos);
            let listed = [1, newest].into_iter().map(UnixNanos);
            let found = may_have_been_restored(&current, last_saved, listed, UnixMillis(5));
            assert_eq!(found, want, "{timeline} {last_saved:?} {newest}");
        }
    }
}
