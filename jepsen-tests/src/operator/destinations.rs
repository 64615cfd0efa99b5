//! The directories of the continuous backup and of the snapshot schedule, and their settings.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use crate::backup;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BackupKind {
    Continuous,
    Scheduled,
}

impl BackupKind {
    pub(super) fn config_path(self) -> &'static str {
        match self {
            Self::Continuous => backup::CONFIG,
            Self::Scheduled => "sys/storage/raft/snapshot-auto/config/regular",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Retention {
    pub(super) retain: usize,
    pub(super) delete_earlier_timelines: bool,
}

impl Retention {
    /// In force between procedures, so that the checks know which files must exist.
    pub(super) const ALL: Self = Self {
        retain: 1000,
        delete_earlier_timelines: false,
    };
    pub(super) const NEWEST: Self = Self {
        retain: 1,
        delete_earlier_timelines: true,
    };
}

pub(super) struct Destinations {
    parent: PathBuf,
    pub(super) enabled: BTreeSet<BackupKind>,
    /// The files of earlier timelines, until the operator has them deleted.
    pub(super) protected: BTreeSet<PathBuf>,
}

impl Destinations {
    pub(super) fn new(parent: &Path) -> Self {
        Self {
            parent: parent.to_owned(),
            enabled: BTreeSet::new(),
            protected: BTreeSet::new(),
        }
    }

    pub(super) fn dir(&self, kind: BackupKind) -> PathBuf {
        self.parent.join(match kind {
            BackupKind::Continuous => "continuous",
            BackupKind::Scheduled => "scheduled",
        })
    }

    /// Prepares for a write of the configuration.
    pub(super) fn prepare(&mut self, kind: BackupKind, retention: Retention) {
        let dir = self.dir(kind);
        if self.enabled.insert(kind) {
            fs::create_dir(&dir).expect("backup directory");
        }
        if retention.delete_earlier_timelines {
            self.protected.retain(|file| !file.starts_with(&dir));
        }
    }

    /// The body of the configuration. A schedule runs often only while its retention is awaited.
    pub(super) fn config(&self, kind: BackupKind, retention: Retention) -> Value {
        let mut body = json!({
            "storage_type": "local",
            "path_prefix": self.dir(kind),
            "interval": "1s",
            "retain": retention.retain,
            "delete_earlier_timelines": retention.delete_earlier_timelines,
        });
        if kind == BackupKind::Scheduled {
            body["file_prefix"] = "cluster".into();
            if retention == Retention::ALL {
                body["interval"] = "20s".into();
            }
        } else {
            // No clock step then makes a chain long enough to be kept beyond `retain`.
            body["base_interval"] = "168h".into();
        }
        body
    }

    /// The scheduled snapshots, or the base snapshots of the chains.
    pub(super) fn snapshots(&self, kind: BackupKind) -> BTreeSet<PathBuf> {
        self.list(kind, &["snap"])
    }

    /// The complete files of both kinds.
    pub(super) fn files(&self) -> BTreeSet<PathBuf> {
        let list = |kind: &BackupKind| self.list(*kind, &["snap", "changes"]);
        self.enabled.iter().flat_map(list).collect()
    }

    fn list(&self, kind: BackupKind, extensions: &[&str]) -> BTreeSet<PathBuf> {
        let entries = fs::read_dir(self.dir(kind)).into_iter().flatten();
        let paths = entries.map(|entry| entry.expect("directory entry").path());
        let is_wanted = |path: &PathBuf| {
            let extension = path.extension().and_then(|it| it.to_str());
            extensions.contains(&extension.unwrap_or_default())
        };
        paths.filter(is_wanted).collect()
    }
}
