//! Decides which snapshots a schedule may delete, in a directory or in a bucket. Does no I/O.
//!
//! Invariants
//! - A file is deleted only if it is the schedule's own, and `retain` of its own files are newer.
//! - The snapshot that was saved last is never deleted, nor is one with a later state.
//! - Age is the position in the Raft log, not the time in a name, which is only as good as the
//!   leader's clock.

use strongroom_backup::snapshot::archive::Meta;

use crate::backup::names::TIME_DIGITS;

/// A file that is named like the schedule's snapshots.
#[derive(Clone, Debug)]
pub(super) struct SnapshotFile {
    pub(super) name: String,
    /// The time in its name, in nanoseconds since the Unix epoch.
    pub(super) named_at: u64,
    pub(super) content: Content,
}

/// What the start of a file shows.
#[derive(Clone, Debug)]
pub(super) enum Content {
    Snapshot(Origin),
    /// A snapshot of Vault or OpenBao, a link or a directory.
    Foreign,
    /// With the reason.
    Unreadable(String),
}

/// Who wrote a snapshot, and of which state.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    cluster_id: String,
    /// Raft term and log index.
    position: (u64, u64),
    /// Empty if the snapshot was saved manually, or below feature level 3. So is `timeline`.
    schedule: String,
    timeline: String,
}

impl From<Meta> for Origin {
    fn from(meta: Meta) -> Self {
        Self {
            cluster_id: meta.strongroom.cluster_id,
            position: (meta.term, meta.index),
            schedule: meta.strongroom.schedule,
            timeline: meta.strongroom.schedule_timeline,
        }
    }
}

/// The schedule that applies its retention.
#[derive(Clone, Debug, Default)]
pub(super) struct Retention {
    pub(super) cluster_id: String,
    pub(super) schedule: String,
    pub(super) timeline: String,
    pub(super) retain: u32,
    /// When the schedule noticed a restore, unless it has been written with
    /// `delete_earlier_timelines` since.
    pub(super) restored_ms: Option<u64>,
    /// Whether another schedule may write files with the same names.
    pub(super) is_location_shared: bool,
    pub(super) now_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    Own,
    /// The schedule's own, from before a restore.
    History,
    /// Of another cluster, schedule or product.
    Foreign,
    /// Of this schedule, or of another one with the same location.
    Ambiguous,
    Unknown,
}

impl Retention {
    pub(super) fn ownership(&self, file: &SnapshotFile) -> Ownership {
        let origin = match &file.content {
            Content::Unreadable(_) => return Ownership::Unknown,
            Content::Foreign => return Ownership::Foreign,
            Content::Snapshot(origin) => origin,
        };
        if origin.cluster_id != self.cluster_id {
            Ownership::Foreign
        } else if origin.schedule.is_empty() {
            self.ownership_by_name(file)
        } else if origin.schedule != self.schedule {
            Ownership::Foreign
        } else if self.restored_ms.is_some() && origin.timeline != self.timeline {
            Ownership::History
        } else {
            Ownership::Own
        }
    }

    fn ownership_by_name(&self, file: &SnapshotFile) -> Ownership {
        let named_ms = file.named_at / 1_000_000;
        // A time in the future does not show on which side of the restore the file was written.
        let may_predate = |restored_ms| !(restored_ms..=self.now_ms).contains(&named_ms);
        if file.named_at.to_string().len() != TIME_DIGITS {
            Ownership::Foreign
        } else if self.is_location_shared {
            Ownership::Ambiguous
        } else if self.restored_ms.is_some_and(may_predate) {
            Ownership::History
        } else {
            Ownership::Own
        }
    }

    /// The names of the files that may be deleted after `newest` was saved, oldest first. None if
    /// it is not among `files`.
    pub(super) fn superseded<'f>(&self, files: &'f [SnapshotFile], newest: &str) -> Vec<&'f str> {
        let saved = files.iter().find(|file| file.name == newest);
        let Some(latest) = saved.and_then(SnapshotFile::position) else {
            return Vec::new();
        };
        let mut older: Vec<_> = files
            .iter()
            .filter(|file| file.name != newest && file.position() <= Some(latest))
            .filter(|file| self.ownership(file) == Ownership::Own)
            .collect();
        older.sort_by_key(|file| (file.position(), file.named_at));
        let kept = usize::try_from(self.retain.saturating_sub(1)).unwrap_or(usize::MAX);
        older.truncate(older.len().saturating_sub(kept));
        older.into_iter().map(|file| file.name.as_str()).collect()
    }
}

impl SnapshotFile {
    pub(super) fn is_of_other_cluster(&self, own: &str) -> bool {
        matches!(&self.content, Content::Snapshot(origin) if origin.cluster_id != own)
    }

    fn position(&self) -> Option<(u64, u64)> {
        match &self.content {
            Content::Snapshot(origin) => Some(origin.position),
            Content::Foreign | Content::Unreadable(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_700_000_000_000;

    /// `ms` is relative to [`START_MS`].
    fn file(name: &str, ms: u64, content: Content) -> SnapshotFile {
        SnapshotFile {
            name: name.to_owned(),
            named_at: (START_MS + ms) * 1_000_000,
            content,
        }
    }

    /// `owner` is `CLUSTER SCHEDULE TIMELINE`, or only the cluster.
    fn snapshot(owner: &str, index: u64) -> Content {
        let mut words = owner.split(' ').map(str::to_owned);
        Content::Snapshot(Origin {
            cluster_id: words.next().unwrap(),
            position: (1, index),
            schedule: words.next().unwrap_or_default(),
            timeline: words.next().unwrap_or_default(),
        })
    }

    fn retention(retain: u32) -> Retention {
        Retention {
            cluster_id: "c".to_owned(),
            schedule: "s".to_owned(),
            timeline: "now".to_owned(),
            retain,
            now_ms: START_MS + 100,
            ..Retention::default()
        }
    }

    #[test]
    fn ownership_needs_evidence() {
        use Ownership::{Ambiguous, Foreign, History, Own, Unknown};
        let restored = Retention {
            restored_ms: Some(START_MS + 50),
            ..retention(1)
        };
        let shared = Retention {
            is_location_shared: true,
            ..retention(1)
        };
        for (ms, content, want) in [
            (10, snapshot("c s now", 1), [Own, Own, Own]),
            (60, snapshot("c s before", 1), [Own, History, Own]),
            (60, snapshot("c other now", 1), [Foreign; 3]),
            (60, snapshot("d s now", 1), [Foreign; 3]),
            (60, snapshot("d", 1), [Foreign; 3]),
            (49, snapshot("c", 1), [Own, History, Ambiguous]),
            (50, snapshot("c", 1), [Own, Own, Ambiguous]),
            (101, snapshot("c", 1), [Own, History, Ambiguous]),
            (60, Content::Foreign, [Foreign; 3]),
            (60, Content::Unreadable(String::new()), [Unknown; 3]),
        ] {
            let file = file("a", ms, content);
            let found = [&retention(1), &restored, &shared].map(|it| it.ownership(&file));
            assert_eq!(found, want, "{file:?}");
        }
        let named_by_date = SnapshotFile {
            named_at: 20_260_131,
            ..file("a", 0, snapshot("c", 1))
        };
        assert_eq!(retention(1).ownership(&named_by_date), Foreign);
    }

    #[test]
    fn only_own_files_with_an_earlier_state_are_superseded() {
        let files = [
            file("new", 50, snapshot("c s now", 9)),
            file("clock ahead", 9000, snapshot("c s now", 3)),
            file("clock behind", 1, snapshot("c s now", 7)),
            file("unstamped", 20, snapshot("c", 2)),
            file("later state", 10, snapshot("c s now", 10)),
            file("other cluster", 40, snapshot("d s now", 8)),
            file("unreadable", 45, Content::Unreadable(String::new())),
        ];
        let oldest_first = ["unstamped", "clock ahead", "clock behind"];
        for (retain, deleted) in [(1, 3), (2, 2), (3, 1), (4, 0), (u32::MAX, 0)] {
            let found = retention(retain).superseded(&files, "new");
            assert_eq!(found, oldest_first[..deleted], "retain {retain}");
        }
        for unproven in ["missing", "unreadable"] {
            assert!(retention(1).superseded(&files, unproven).is_empty());
        }
    }
}
