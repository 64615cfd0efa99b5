//! Snapshots on a schedule: the leader writes them to a directory of its machine, or to a bucket.
//!
//! Starts a [`ScheduleJob`] for each schedule that is due, that an operator has asked to run, or
//! whose last snapshot the [`ScheduleMonitor`] finds lost or outdated.
//!
//! Invariants
//! - A failed snapshot is retried sooner than the schedule says. If only its retention failed, only
//!   that is retried.
//! - Each attempt is a task of its own. They run concurrently, except that only one at a time holds
//!   a RocksDB checkpoint.
//!
//! A schedule's `location` is the ID of its bucket location, and empty for a directory.

mod files;
mod history;
mod job;
mod keys;
mod monitor;
mod write;

use std::{
    collections::HashMap,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_backup::timeline::{ScheduleTimeline, TimelineCounts};
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    snapshot_auto::{self, SnapshotSchedule, SnapshotScheduleStatus},
    snapshot_runs::{self, ScheduleHealth},
    storage::StorageError,
};
use strongroom_kit::time::UnixMillis;
use strongroom_raft::next_tick;
use tokio::{
    sync::Mutex,
    task::{AbortHandle, JoinSet},
};
use tracing::Instrument as _;

pub(super) use self::files::HEADER_BYTES;
pub(crate) use self::{files::destination_of, monitor::ScheduleMonitor};
use self::{
    files::directory_of,
    job::{ScheduleJob, ScheduleTask},
    monitor::Replacements,
};
use super::{names::unused_name, state::Snapshots};
use crate::handles::{NodeClusterHandle, ServingHandle};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The limit for committing the status of a schedule or a backup.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The last job that this node started for a schedule.
struct LastJob {
    schedule: SnapshotSchedule,
    task: AbortHandle,
    started: Instant,
}

/// Takes snapshots whenever one is due and this node leads. Runs as long as the node.
pub(crate) async fn run(monitor: Arc<ScheduleMonitor>) {
    let snapshots = &monitor.snapshots;
    metrics::describe_gauge!(
        "strongroom.snapshot_schedules_failing",
        "Snapshot schedules whose last attempt failed, or that have no usable snapshot"
    );
    metrics::describe_gauge!(
        "strongroom.snapshot_schedules",
        "Snapshot schedules that this node runs"
    );
    let configured = metrics::gauge!("strongroom.snapshot_schedules");
    let failing = metrics::gauge!("strongroom.snapshot_schedules_failing");
    let checkpoint_lock = Arc::new(Mutex::new(()));
    let mut tasks = JoinSet::new();
    let mut jobs: HashMap<String, LastJob> = HashMap::new();
    loop {
        next_tick(POLL_INTERVAL).await;
        while let Some(ended) = tasks.try_join_next() {
            if let Err(Ok(panic)) = ended.map_err(tokio::task::JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            }
        }

        // Collected before the outcomes are read, so that a job that counts as finished has
        // recorded its outcome by then.
        let unfinished = jobs.iter().filter(|(_, job)| !job.task.is_finished());
        let unfinished: Vec<_> = unfinished.map(|(name, _)| name.clone()).collect();
        let timeline = timeline(&snapshots.cluster);
        let (schedules, unreadable) = match schedules_to_run(&snapshots.serving).await {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(error = %format_chain(&error), "the snapshot schedules could not be read");
                continue;
            }
        };
        monitor.retain(|name| schedules.iter().any(|(other, _, _)| other == name));
        let count = u32::try_from(schedules.len() + unreadable).unwrap_or(u32::MAX);
        configured.set(f64::from(count));

        jobs.retain(|name, job| {
            let is_current = schedules
                .iter()
                .any(|(other, schedule, _)| other == name && *schedule == job.schedule);
            // Abort an upload if its schedule was changed or deleted, or this node no longer leads.
            if !is_current && !job.schedule.location.is_empty() {
                job.task.abort();
            }
            is_current || unfinished.contains(name)
        });

        let mut failed = unreadable;
        for (name, schedule, outcome) in schedules {
            let needs = Box::pin(ScheduleNeeds::read(&monitor, &name, &outcome)).await;
            let has_snapshot = needs.as_ref().is_ok_and(|needs| !needs.lacks_snapshot);
            failed += usize::from(outcome.consecutive_errors > 0 || !has_snapshot);
            if unfinished.contains(&name) {
                continue;
            }
            let needs = needs.unwrap_or_default();
            let since_last = jobs.get(&name).map(|job| job.started.elapsed());
            let work = due(&schedule, &outcome, &timeline, clock::now(), since_last);
            let Some(work) = needs.work(work, &mut monitor.watch(&name).replacements.lock()) else {
                continue;
            };
            let job = ScheduleJob {
                snapshots: Arc::clone(snapshots),
                checkpoint_lock: Arc::clone(&checkpoint_lock),
                watched: monitor.watch(&name),
                request_index: needs.request_index,
                name: name.clone(),
                schedule: schedule.clone(),
                timeline: timeline.clone(),
                outcome,
            };
            let started = LastJob {
                schedule,
                task: tasks.spawn(Box::pin(job.run(work)).in_current_span()),
                started: Instant::now(),
            };
            jobs.insert(name, started);
        }
        failing.set(f64::from(u32::try_from(failed).unwrap_or(u32::MAX)));
    }
}

/// What a schedule needs apart from its regular snapshots.
#[derive(Default)]
struct ScheduleNeeds {
    request_index: Option<u64>,
    /// Set to the cluster's keys if the last snapshot must be replaced.
    replacement: Option<monitor::LiveKeys>,
    lacks_snapshot: bool,
}

impl ScheduleNeeds {
    async fn read(
        monitor: &Arc<ScheduleMonitor>,
        name: &str,
        outcome: &SnapshotScheduleStatus,
    ) -> io::Result<Self> {
        let request_index = snapshot_runs::requested_at(&*monitor.snapshots.core()?, name).await;
        let mut needs = Self {
            request_index: request_index.map_err(io::Error::other)?,
            replacement: None,
            lacks_snapshot: outcome.last_url.is_empty(),
        };
        // A failed snapshot is retried anyway.
        let has_failed = outcome.consecutive_errors > 0 && !outcome.has_only_retention_failed();
        if needs.lacks_snapshot || has_failed {
            return Ok(needs);
        }
        let keys = monitor.live_keys().await?;
        if let Some(verdict) = monitor.poll(name, &outcome.last_url, &keys) {
            needs.replacement = verdict.needs_replacement.then_some(keys);
            needs.lacks_snapshot = matches!(
                verdict.health,
                ScheduleHealth::Lost(_) | ScheduleHealth::Unreadable(_)
            );
        }
        Ok(needs)
    }

    /// The work to start now, given what is `due` by the clock.
    fn work(&self, due: Option<ScheduleTask>, early: &mut Replacements) -> Option<ScheduleTask> {
        if due == Some(ScheduleTask::Snapshot) || self.request_index.is_some() {
            *early = Replacements::default();
            return Some(ScheduleTask::Snapshot);
        }
        match &self.replacement {
            Some(keys) if early.admit(keys, Instant::now()) => Some(ScheduleTask::Snapshot),
            Some(_) | None => due,
        }
    }
}

/// Returns the current timeline, which changes with every restore and quorum recovery.
pub(crate) fn timeline(cluster: &NodeClusterHandle) -> ScheduleTimeline {
    let state = cluster.raft.state();
    let counts = TimelineCounts {
        restores: state.restores(),
        recoveries: state.recoveries(),
    };
    ScheduleTimeline::new(&cluster.id, counts)
}

/// The schedules if this node leads, and the number of those that cannot be read.
async fn schedules_to_run(
    serving: &ServingHandle,
) -> Result<
    (
        Vec<(String, SnapshotSchedule, SnapshotScheduleStatus)>,
        usize,
    ),
    StorageError,
> {
    let leads = serving.raft.watch().borrow().is_ready_leader;
    match serving.core() {
        Some(core) if leads && !strongroom_core::restore_plan::is_paused(&core).await? => {
            snapshot_auto::schedules_and_unreadable(&core).await
        }
        Some(_) | None => Ok((Vec::new(), 0)),
    }
}

fn due(
    schedule: &SnapshotSchedule,
    outcome: &SnapshotScheduleStatus,
    timeline: &ScheduleTimeline,
    now: UnixMillis,
    since_last_job: Option<Duration>,
) -> Option<ScheduleTask> {
    if outcome.due_ms(schedule, now.0) <= now.0 {
        return Some(ScheduleTask::Snapshot);
    }
    let has_retry_delay_passed =
        since_last_job.is_none_or(|elapsed| elapsed >= outcome.retry_delay());
    let may_retry = has_retry_delay_passed && history::is_current(outcome, timeline);
    (outcome.has_only_retention_failed() && may_retry).then_some(ScheduleTask::Retention)
}

/// Saves one snapshot in the directory of `schedule`, which the caller has built for this call
/// only. Returns the file's name.
pub(crate) async fn save_once(
    snapshots: &Snapshots,
    schedule: &SnapshotSchedule,
) -> io::Result<String> {
    let dir = std::path::Path::new(&schedule.path_prefix);
    let is_used = |name: &str| dir.join(name).exists();
    let name = unused_name(&schedule.file_prefix, clock::now(), is_used);
    let client = snapshots.open_destination(&directory_of(schedule)).await?;
    write::to_directory(snapshots, schedule, &client, &name, None, 0).await?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_after_its_interval_and_a_failed_deletion_sooner() {
        use ScheduleTask::{Retention, Snapshot};
        const DAY: u64 = 86_400;
        const START: u64 = 100 * DAY;
        const NOT_SAVED: &str = "the upload timed out";
        const NOT_DELETED: &str = "s3://b/new was saved, but old could not be deleted";
        let schedule = SnapshotSchedule {
            interval: DAY,
            retain: 3,
            path_prefix: String::new(),
            file_prefix: String::new(),
            local_max_space: 0,
            location: String::new(),
            revision: None,
        };
        for (error, timeline, now, want) in [
            ("", "c/0", START + DAY - 1, None),
            ("", "c/0", START + DAY, Some(Snapshot)),
            ("", "c/0", START - 60, None),
            ("", "c/0", START - 61, Some(Snapshot)),
            (NOT_SAVED, "c/0", START + 29, None),
            (NOT_SAVED, "c/0", START + 30, Some(Snapshot)),
            (NOT_DELETED, "c/0", START + 29, None),
            (NOT_DELETED, "c/0", START + 30, Some(Retention)),
            (NOT_DELETED, "c/1", START + 30, None),
            (NOT_DELETED, "c/0", START + DAY, Some(Snapshot)),
        ] {
            let outcome = SnapshotScheduleStatus {
                last_start_ms: START * 1000,
                last_error: error.to_owned(),
                last_url: "s3://b/new".to_owned(),
                consecutive_errors: u32::from(!error.is_empty()),
                timeline: "c/0".to_owned(),
                ..SnapshotScheduleStatus::default()
            };
            let elapsed = Duration::from_secs(now.saturating_sub(START));
            let current = ScheduleTimeline::from_stored(timeline);
            let found = due(
                &schedule,
                &outcome,
                &current,
                UnixMillis(now * 1000),
                Some(elapsed),
            );
            assert_eq!(found, want, "{error:?} {timeline} {now}");
        }
    }
}
