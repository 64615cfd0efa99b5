//! The storage paths of what the leader remembers about a backup's destination, and which writes of
//! the settings clear them. `node/server/src/backup/` defines the records.

use crate::storage::Batch;

const AUTHORSHIP_FOLDER: &str = "core/backup/authorship";
const VOLUMES_FOLDER: &str = "core/backup/volume";

/// The files to which one `retain` setting applies.
#[derive(Clone, Copy, Debug)]
pub enum BackupSeries<'a> {
    /// The chains of the continuous backup.
    Chains,
    /// The snapshots of the schedule with this name.
    Schedule(&'a str),
}

impl BackupSeries<'_> {
    /// The record of which files this cluster has written, as opposed to a copy of it.
    #[must_use]
    pub fn authorship_path(self) -> String {
        self.path_in(AUTHORSHIP_FOLDER)
    }

    /// The record of the file system that holds the directory.
    #[must_use]
    pub fn volume_path(self) -> String {
        self.path_in(VOLUMES_FOLDER)
    }

    fn path_in(self, folder: &str) -> String {
        match self {
            Self::Chains => format!("{folder}/chains"),
            Self::Schedule(name) => format!("{folder}/schedule-{name}"),
        }
    }

    /// Accepts the directory's present file system. This is for a write of settings that are new or
    /// failing: a tool that writes them regularly must not disable the check of the next snapshot.
    pub(super) fn forget_volume(self, batch: &mut Batch) {
        batch.delete(self.volume_path());
    }

    /// Makes the files that may belong to a copy of the cluster subject to retention.
    pub(super) fn forget_copies(self, batch: &mut Batch) {
        batch.delete(self.authorship_path());
    }
}
