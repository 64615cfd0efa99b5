//! Finds the directories of the continuous backup and of the snapshot schedules to which this node
//! could not write as the leader. Every node does this, so that a missing mount shows before an
//! election.
//!
//! Invariants
//! - Nothing is created in a directory: it may be one in which files cannot be deleted.
//! - A file system that hangs holds one thread, however often it is examined.

use std::{io, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rustix::fs::{Access, access};
use strongroom_core::{
    backup::{self, BackupSeries},
    core::Core,
    destination::StorageType,
    snapshot_auto,
    storage::StorageError,
};
use tokio::{sync::Mutex, task::spawn_blocking, time::timeout};

use super::{state::Snapshots, volume};
use crate::process::jittered;

/// The manual states this interval.
const INTERVAL: Duration = Duration::from_secs(10);
/// Applies to reading the settings, and again to the directories. `sys/check` waits for both.
const STEP_TIMEOUT: Duration = Duration::from_millis(1500);

/// The name of a snapshot schedule, or `None` for the continuous backup, and its directory.
type Directory = (Option<String>, String);

pub(crate) struct BackupDirectories {
    snapshots: Arc<Snapshots>,
    problems: ArcSwap<Vec<String>>,
    /// Held by the examination that is in flight, which may outlast its caller.
    turn: Arc<Mutex<()>>,
}

impl BackupDirectories {
    pub(crate) fn new(snapshots: Arc<Snapshots>) -> Arc<Self> {
        Arc::new(Self {
            snapshots,
            problems: ArcSwap::default(),
            turn: Arc::default(),
        })
    }

    /// Each directory that was unwritable when it was last examined, with the cause.
    pub(crate) fn problems(&self) -> Vec<String> {
        self.problems.load().to_vec()
    }

    /// Keeps the result current. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.examine().await;
            tokio::time::sleep(jittered(INTERVAL)).await;
        }
    }

    /// Examines all directories now. If the settings cannot be read, the last result stands.
    pub(crate) async fn examine(&self) {
        let Some(core) = self.snapshots.serving.core() else {
            return;
        };
        let Ok(Ok(directories)) = timeout(STEP_TIMEOUT, Box::pin(configured(&core))).await else {
            return;
        };
        let deadline = tokio::time::Instant::now() + STEP_TIMEOUT;
        let mut problems = Vec::new();
        for directory in directories {
            let path = directory.1.clone();
            let snapshots = Arc::clone(&self.snapshots);
            let outcome = tokio::time::timeout_at(deadline, async {
                let turn = Arc::clone(&self.turn).lock_owned().await;
                tokio::spawn(async move {
                    let _turn = turn;
                    Box::pin(require_writable(&snapshots, directory)).await
                })
                .await?
            });
            match outcome.await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => problems.push(format!("{path}: {error}")),
                Err(_) => {
                    problems.push(format!(
                        "{path}: it, or another directory, does not respond"
                    ));
                    break;
                }
            }
        }
        let problems = Arc::new(problems);
        let previous = self.problems.swap(Arc::clone(&problems));
        for problem in problems.iter().filter(|it| !previous.contains(it)) {
            tracing::warn!("this node could not write backups as the leader: {problem}");
        }
    }
}

async fn configured(core: &Core) -> Result<Vec<Directory>, StorageError> {
    let mut directories = Vec::new();
    if let Some(config) = backup::config(core).await?
        && config.destination.storage_type == StorageType::Local
    {
        directories.push((None, config.destination.path_prefix.clone()));
    }
    for (name, schedule, _) in snapshot_auto::schedules(core).await? {
        if schedule.location.is_empty() {
            directories.push((Some(name), schedule.directory().to_owned()));
        }
    }
    Ok(directories)
}

async fn require_writable(snapshots: &Snapshots, (schedule, path): Directory) -> io::Result<()> {
    let directory = path.clone();
    let has_files = spawn_blocking(move || {
        access(&directory, Access::WRITE_OK | Access::EXEC_OK)?;
        io::Result::Ok(std::fs::read_dir(&directory)?.next().is_some())
    });
    let has_files = has_files.await??;
    let series = schedule
        .as_deref()
        .map_or(BackupSeries::Chains, BackupSeries::Schedule);
    volume::check_mounted(snapshots, series, &path, has_files)
        .await
        .map(drop)
}
