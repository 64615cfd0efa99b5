//! Snapshots on a schedule: the leader writes them to a directory of its machine, or to a bucket.
//!
//! In: schedules and outcomes kept behind the barrier, the clock. Out: files, old ones removed, outcomes.
//!
//! Invariants
//! - A file has its name only when it is whole and synced: written aside, then renamed.
//! - Only files that a schedule's own names fit are counted or removed, and only after a new one is in place.
//! - A failure is recorded and tried again later, sooner than the schedule says; it stops nothing else.
//! - Each attempt is a task of its own. They take turns only while they hold a checkpoint.
//! - A bucket schedule that was restored from another cluster fails until it is written again: that cluster may still use the bucket.

use std::{
    collections::HashMap,
    fs,
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_api::{
    snapshot_auto,
    snapshot_auto::{Outcome, Schedule},
};
use tokio::{
    runtime::Handle,
    sync::Mutex,
    task::{AbortHandle, JoinSet},
};

use crate::{
    clock,
    server::{
        process::{chain, files},
        shared::{Running, Shared},
        unsealed::{auto_bucket, retained, save::Snapshot},
    },
};

/// How often schedules are looked at.
const LOOK: Duration = Duration::from_secs(1);
/// For recording an outcome.
pub(super) const STEP: Duration = Duration::from_secs(30);
pub(super) const ENDING: &str = ".snap";
const ASIDE: &str = ".snap.part";

/// Takes snapshots whenever one is due and this node leads. Runs as long as the node.
pub(crate) async fn run(shared: Arc<Shared>, running: Arc<Running>) {
    metrics::describe_gauge!(
        "strongroom.snapshot_schedules_failing",
        "Snapshot schedules whose last attempt failed"
    );
    let failing = metrics::gauge!("strongroom.snapshot_schedules_failing");
    let turn = Arc::new(Mutex::new(()));
    let mut tasks = JoinSet::new();
    let mut active: HashMap<String, (Schedule, AbortHandle)> = HashMap::new();
    loop {
        tokio::time::sleep(LOOK).await;
        while let Some(ended) = tasks.try_join_next() {
            if let Err(Ok(panic)) = ended.map_err(tokio::task::JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            }
        }
        // Before the outcomes are read, so that those of finished attempts are among them.
        active.retain(|_, (_, task)| !task.is_finished());
        let leads = running.raft.watch().borrow().is_ready_leader;
        let schedules = match running.core().filter(|_| leads) {
            Some(core) => snapshot_auto::schedules(&core).await,
            None => Ok(Vec::new()),
        };
        let schedules = match schedules {
            Ok(schedules) => schedules,
            Err(error) => {
                tracing::warn!(error = %chain(&error), "the snapshot schedules could not be read");
                continue;
            }
        };
        let failed = schedules
            .iter()
            .filter(|(_, _, outcome)| outcome.consecutive_errors > 0);
        failing.set(f64::from(u32::try_from(failed.count()).unwrap_or(u32::MAX)));
        // An upload ends with its schedule, and with this node's leadership.
        for (name, (started, task)) in &active {
            let is_current = schedules
                .iter()
                .any(|(other, schedule, _)| other == name && schedule == started);
            if !is_current && !started.location.is_empty() {
                task.abort();
            }
        }
        for (name, schedule, outcome) in schedules {
            if active.contains_key(&name) || clock::now_ms() < outcome.next_ms(&schedule) {
                continue;
            }
            let job = Job {
                shared: Arc::clone(&shared),
                running: Arc::clone(&running),
                turn: Arc::clone(&turn),
                name: name.clone(),
                schedule: schedule.clone(),
            };
            active.insert(name, (schedule, tasks.spawn(job.run(outcome))));
        }
    }
}

/// One attempt of one schedule.
struct Job {
    shared: Arc<Shared>,
    running: Arc<Running>,
    /// Held with a checkpoint.
    turn: Arc<Mutex<()>>,
    name: String,
    schedule: Schedule,
}

impl Job {
    async fn run(self, before: Outcome) {
        if let Err(error) = Box::pin(self.attempt_and_record(before)).await {
            tracing::warn!(%error, "the outcome of a snapshot could not be recorded");
        }
    }

    async fn attempt_and_record(&self, mut before: Outcome) -> Result<(), String> {
        let timeline = self.timeline();
        if !self.schedule.location.is_empty()
            && before.timeline != timeline
            && !is_of_other_cluster(&before.timeline, &timeline)
        {
            if !before.timeline.is_empty() {
                before.restored_ms = Some(clock::now_ms());
            }
            before.timeline.clone_from(&timeline);
            // First, so that every snapshot of the schedule contains it.
            Box::pin(self.record(&before, &timeline)).await?;
        }
        let outcome = Box::pin(attempt(self, before)).await;
        Box::pin(self.record(&outcome, &timeline)).await
    }

    /// Changes with every restore.
    fn timeline(&self) -> String {
        let restores = self.running.raft.state().restores();
        format!("{}/{restores}", hex::encode(self.running.cluster_id))
    }

    /// Does nothing if the schedule was changed, deleted or restored since the attempt began.
    async fn record(&self, outcome: &Outcome, timeline: &str) -> Result<(), String> {
        let core = self.running.core().ok_or("the node is sealed")?;
        let schedules = snapshot_auto::schedules(&core)
            .await
            .map_err(|error| chain(&error))?;
        let is_current = schedules
            .iter()
            .any(|(name, schedule, _)| *name == self.name && *schedule == self.schedule);
        if !is_current || self.timeline() != timeline {
            return Ok(());
        }
        let recorded = snapshot_auto::record(&core, &self.name, outcome, Instant::now() + STEP);
        recorded.await.map_err(|error| chain(&error))
    }
}

fn is_of_other_cluster(recorded: &str, own: &str) -> bool {
    !recorded.is_empty() && recorded.split('/').next() != own.split('/').next()
}

async fn attempt(job: &Job, before: Outcome) -> Outcome {
    let (shared, running, schedule) = (&job.shared, &job.running, &job.schedule);
    let name = job.name.as_str();
    let started = clock::now_ms();
    let taken = if schedule.location.is_empty() {
        let _turn = job.turn.lock().await;
        let path = take(shared, running, schedule).await;
        path.map(|path| format!("file://{}", path.display()))
    } else if is_of_other_cluster(&before.timeline, &job.timeline()) {
        Err("the schedule was restored from another cluster, which may still write the same files; \
             write the schedule again, with another path_prefix if that cluster is running"
            .to_owned())
    } else {
        let spare_before_ms = before.restored_ms.unwrap_or_default();
        Box::pin(auto_bucket::take(
            shared,
            running,
            &job.turn,
            schedule,
            spare_before_ms,
        ))
        .await
    };
    let outcome = Outcome {
        last_start_ms: started,
        last_end_ms: clock::now_ms(),
        node: shared.config.storage.node_id.clone(),
        ..before
    };
    match taken {
        Ok(url) => {
            let file = url.strip_prefix("file://").unwrap_or(&url);
            tracing::info!(schedule = name, %file, "saved a scheduled snapshot");
            Outcome {
                last_error: String::new(),
                last_url: url,
                consecutive_errors: 0,
                ..outcome
            }
        }
        Err(why) => {
            tracing::error!(schedule = name, %why, "a scheduled snapshot failed");
            Outcome {
                last_error: why,
                consecutive_errors: outcome.consecutive_errors.saturating_add(1),
                ..outcome
            }
        }
    }
}

/// Saves a snapshot in the schedule's directory, and applies its retention.
pub(crate) async fn take(
    shared: &Shared,
    running: &Running,
    schedule: &Schedule,
) -> Result<PathBuf, String> {
    let _writing = running
        .retained
        .begin_writing(running.raft.state().applied());
    let snapshot = Snapshot::take(shared, running)
        .await
        .map_err(|error| chain(&error))?;
    let (schedule, runtime) = (schedule.clone(), Handle::current());
    let dir = schedule.path_prefix.clone();
    let storage = &shared.config.storage;
    let (data, reserve) = (storage.path.clone(), storage.disk_reserve);
    let written = tokio::task::spawn_blocking(move || {
        if fs::metadata(&schedule.path_prefix)?.dev() == fs::metadata(&data)?.dev() {
            let room = strongroom_raft::room_above_reserve(&data, reserve)?;
            check_room(room, snapshot.meta().size)?;
        }
        retained::remember(&data, &schedule)?;
        keep(&snapshot, &schedule, &runtime)
    });
    written
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| format!("{dir}: {error}"))
}

fn keep(snapshot: &Snapshot, schedule: &Schedule, runtime: &Handle) -> io::Result<PathBuf> {
    let dir = Path::new(&schedule.path_prefix);
    clear_aside(dir, &schedule.file_prefix)?;
    let there = listed(dir, &schedule.file_prefix)?;
    check_space(schedule, &there, snapshot.meta().size)?;
    let stem = format!("{}-{}000000", schedule.file_prefix, clock::now_ms());
    let (aside, path) = (
        dir.join(format!("{stem}{ASIDE}")),
        dir.join(format!("{stem}{ENDING}")),
    );
    let written = write(snapshot, &aside, runtime).and_then(|()| fs::rename(&aside, &path));
    if let Err(error) = written {
        // If it stays, its name says what it is, and the next attempt removes it.
        let _ = fs::remove_file(&aside);
        return Err(error);
    }
    files::sync_dir(dir)?;
    let mut all = listed(dir, &schedule.file_prefix)?;
    all.sort_by_key(|file| std::cmp::Reverse(file.at));
    let retain = usize::try_from(schedule.retain).unwrap_or(usize::MAX);
    for old in all.into_iter().skip(retain) {
        fs::remove_file(old.path)?;
    }
    Ok(path)
}

fn write(snapshot: &Snapshot, path: &Path, runtime: &Handle) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let out = io::BufWriter::with_capacity(256 << 10, file);
    let file: File = snapshot
        .write(out, runtime)?
        .into_inner()
        .map_err(io::IntoInnerError::into_error)?;
    file.sync_all()
}

/// A snapshot of a schedule.
pub(super) struct Kept {
    pub(super) path: PathBuf,
    at: u64,
    size: u64,
}

/// Files in `dir` that are named as this schedule's snapshots are.
pub(super) fn listed(dir: &Path, prefix: &str) -> io::Result<Vec<Kept>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let at = entry
            .file_name()
            .to_str()
            .and_then(|name| taken_at(name, prefix, ENDING));
        let Some(at) = at else { continue };
        match entry.metadata() {
            Ok(meta) => found.push(Kept {
                path: entry.path(),
                at,
                size: meta.len(),
            }),
            // Retention has just removed it, here or on a node that shares the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Removes what attempts that were cut off have left.
fn clear_aside(dir: &Path, prefix: &str) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let is_aside = entry
            .file_name()
            .to_str()
            .is_some_and(|name| taken_at(name, prefix, ASIDE).is_some());
        if is_aside {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The time in a snapshot's name, `None` if it is not one of this schedule.
pub(super) fn taken_at(name: &str, prefix: &str, ending: &str) -> Option<u64> {
    let digits = name
        .strip_prefix(prefix)?
        .strip_prefix('-')?
        .strip_suffix(ending)?;
    digits
        .bytes()
        .all(|byte| byte.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

fn check_space(schedule: &Schedule, there: &[Kept], size: u64) -> io::Result<()> {
    let used: u64 = there.iter().map(|file| file.size).sum();
    let limit = schedule.local_max_space;
    if limit > 0 && used.saturating_add(size) > limit {
        return Err(io::Error::other(format!(
            "the snapshot needs about {size} bytes and {used} are already used; local_max_space allows {limit}"
        )));
    }
    Ok(())
}

/// On the disk of the data directory: a snapshot must not take the room that the node itself needs.
pub(super) fn check_room(room: u64, size: u64) -> io::Result<()> {
    if size > room {
        return Err(io::Error::other(format!(
            "the snapshot needs about {size} bytes, but the data directory's disk has only {room} free above its reserve (`disk_reserve`)"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_schedules_own_files_are_its_own() {
        for (name, want) in [
            (
                "auto-1700000000000000000.snap",
                Some(1_700_000_000_000_000_000),
            ),
            ("auto-.snap", None),
            ("auto-1.snap.part", None),
            ("auto-1", None),
            ("auto-x1.snap", None),
            ("auto-+1.snap", None),
            ("auto-daily-1.snap", None),
            ("automatic-1.snap", None),
            ("other-1.snap", None),
        ] {
            assert_eq!(taken_at(name, "auto", ENDING), want, "{name}");
        }
        assert_eq!(taken_at("auto-7.snap.part", "auto", ASIDE), Some(7));
    }

    #[test]
    fn only_another_cluster_id_is_another_cluster() {
        assert!(is_of_other_cluster("aa/1", "bb/1"));
        assert!(!is_of_other_cluster("aa/0", "aa/1"));
        assert!(!is_of_other_cluster("", "aa/1"));
    }

    #[test]
    fn space_is_counted() {
        let schedule = |local_max_space| Schedule {
            interval: 1,
            retain: 1,
            path_prefix: String::new(),
            file_prefix: String::new(),
            local_max_space,
            location: String::new(),
            revision: None,
        };
        let there = [Kept {
            path: PathBuf::new(),
            at: 1,
            size: 60,
        }];
        for (limit, size, fits) in [(0, 1000, true), (100, 40, true), (100, 41, false)] {
            assert_eq!(
                check_space(&schedule(limit), &there, size).is_ok(),
                fits,
                "{limit} {size}"
            );
        }
    }
    #[test]
    fn a_snapshot_leaves_the_reserve_alone() {
        assert!(check_room(10, 10).is_ok());
        let refused = check_room(9, 10).unwrap_err();
        assert!(refused.to_string().contains("disk_reserve"), "{refused}");
    }
}
