//! Continuous backup: starts and stops the leader's writer, sets the log hold on every node, and
//! publishes the metrics and the health.
//!
//! Invariant: this loop never waits for a destination or the seal.
//!
//! The *writer* is the task that uploads chains. A configuration `is_own` unless it was restored
//! from another cluster.

mod attempts;
pub(crate) mod final_upload;
mod maintainer;
pub(crate) mod needs;
pub(crate) mod state;
mod tail;
mod writer;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use strongroom_backup::timeline::TimelineId;
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    backup::{self, Config},
    core::Core,
    storage::StorageError,
};
use strongroom_kit::{
    Feature,
    time::{UnixMillis, saturating_millis},
};
use strongroom_raft::{AppliedChange, KeyEffect, LogIndex, Raft, next_tick};
use tokio::task::JoinSet;
use tracing::Instrument as _;

use self::state::{AtomicLogIndex, ContinuousBackup};
use crate::{
    handles::{NodeClusterHandle, ServingHandle},
    log_hold::ChangeStreamConsumer,
    process::options::cluster_uuid,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
const FLUSH_POLL: Duration = Duration::from_millis(20);
/// How much of the log is read to find the oldest change that is not in the backup.
const PEEK_BYTES: usize = 64 << 10;

/// The writer's progress, which [`run`] reads. An index of 0 means that there is none.
#[derive(Default)]
struct WriterProgress {
    /// The last index in the current chain.
    uploaded: AtomicLogIndex,
    /// The next chain starts at this index or later.
    next_base: AtomicLogIndex,
    errors: AtomicU64,
}

/// Asks the writer to check its chain and upload the changes applied so far. Waits up to `attempts`
/// times, but only once for a failing backup. Only on the leader.
///
/// Returns whether the backup has those changes, or none is configured.
pub(crate) async fn flush(backup: &ContinuousBackup, attempts: usize) -> bool {
    backup.flush.requests.fetch_add(1, Ordering::Relaxed);
    flush_again(backup, attempts).await
}

/// Like [`flush`], but does not repeat the last one's check of the chain, which can be slow.
pub(crate) async fn flush_again(backup: &ContinuousBackup, attempts: usize) -> bool {
    let Some(core) = backup.serving.core() else {
        return false;
    };
    match backup::config_version(&core).await {
        Ok(Some(_)) => drop(core),
        Ok(None) => return true,
        Err(_) => return false,
    }
    let state = &backup.flush;
    state.reached.set(LogIndex::ZERO);
    for _ in 0..attempts {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        state.wanted.set(backup.cluster.applied());
        while Instant::now() < deadline {
            tokio::time::sleep(FLUSH_POLL).await;
            if !state.is_awaited() {
                return true;
            }
        }
        let health = backup.health.load();
        if health.as_ref().is_some_and(|health| health.is_failing) {
            break;
        }
    }
    tracing::warn!("the continuous backup may lack the last changes");
    false
}

/// A running writer. Dropping it stops the writer.
struct ActiveWriter {
    config_version: u64,
    timeline: TimelineId,
    progress: Arc<WriterProgress>,
    task: JoinSet<()>,
    lag: Option<BackupLag>,
}

/// The oldest change that is not in the backup.
#[derive(Clone, Copy)]
struct BackupLag {
    /// The last index in the backup when the change was first seen.
    uploaded_through: LogIndex,
    changed_at: UnixMillis,
}

/// Runs as long as the node.
pub(crate) async fn run(backup: Arc<ContinuousBackup>) {
    metrics::describe_gauge!(
        "strongroom.backup.enabled",
        "1 on the leader if continuous backup is configured and the cluster is not paused"
    );
    metrics::describe_gauge!(
        "strongroom.backup.age_seconds",
        "Age of the oldest change that is not in the backup yet"
    );
    metrics::describe_gauge!(
        "strongroom.backup.failing",
        "1 on the leader if the last backup attempt failed"
    );
    metrics::describe_counter!(
        "strongroom.backup.gaps_total",
        "Times that the log lacked changes that the backup needed, or a chain was found damaged"
    );
    metrics::counter!("strongroom.backup.gaps_total").increment(0);

    let mut active: Option<ActiveWriter> = None;
    let mut was_unreadable = false;
    loop {
        let reconciled = Box::pin(reconcile(&backup, &mut active)).await;
        if let Err(error) = &reconciled
            && !was_unreadable
        {
            tracing::warn!(error = %format_chain(error), "the backup configuration could not be read");
        }
        was_unreadable = reconciled.is_err();

        let leads = backup.cluster.raft.watch().borrow().is_ready_leader;
        let mut failing = leads && was_unreadable;
        let mut age = Duration::ZERO;
        if let Some(active) = &mut active {
            if let Some(Err(error)) = active.task.try_join_next()
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
            failing |= active.progress.errors.load(Ordering::Relaxed) > 0;
            age = Box::pin(active.age(&backup.serving)).await;
        }
        if active.is_none() {
            backup.inventory.store(None);
        }

        let health = backup::Health {
            age_ms: active.is_some().then_some(saturating_millis(age)),
            is_failing: failing,
        };
        backup.health.store(leads.then(|| Arc::new(health)));
        metrics::gauge!("strongroom.backup.enabled").set(f64::from(u8::from(active.is_some())));
        metrics::gauge!("strongroom.backup.failing").set(f64::from(u8::from(failing)));
        metrics::gauge!("strongroom.backup.age_seconds").set(age.as_secs_f64());
        next_tick(POLL_INTERVAL).await;
    }
}

/// Makes Raft add a timestamp to each command, if the feature `level` allows that.
pub(crate) fn stamp_commands(raft: &Raft, level: u32) {
    let is_allowed = Feature::ContinuousBackup.require(level).is_ok();
    let now: fn() -> u64 = clock::now_ms;
    raft.set_command_clock(is_allowed.then_some(now));
}

/// Starts or stops the writer to match the configuration and this node's role, and sets the log
/// hold.
async fn reconcile(
    backup: &Arc<ContinuousBackup>,
    active: &mut Option<ActiveWriter>,
) -> Result<(), StorageError> {
    let leads = backup.cluster.raft.watch().borrow().is_ready_leader;
    let timeline = TimelineId::of(&backup.cluster.raft.state());
    drop(active.take_if(|active| !leads || active.timeline != timeline));
    let Some(core) = backup.serving.core() else {
        // A restore may have lowered the feature level.
        backup.cluster.raft.set_command_clock(None);
        return Ok(());
    };

    stamp_commands(&backup.cluster.raft, core.storage().feature_level());
    let is_paused = strongroom_core::restore_plan::is_paused(&core).await?;
    let (Some(version), false) = (backup::config_version(&core).await?, is_paused) else {
        *active = None;
        backup
            .log_hold
            .set(&backup.cluster.raft, ChangeStreamConsumer::Backup, None);
        return Ok(());
    };
    drop(active.take_if(|active| active.config_version != version));

    let recorded = recorded_index(&backup.cluster.raft, &core).await?;
    let next_base = active
        .as_ref()
        .map(|active| active.progress.next_base.get());
    let held = [recorded, next_base.unwrap_or_default()];
    let held = held
        .into_iter()
        .filter(|index| *index > LogIndex::ZERO)
        .min();
    backup
        .log_hold
        .set(&backup.cluster.raft, ChangeStreamConsumer::Backup, held);

    if leads
        && active.is_none()
        && let Some(config) = Box::pin(backup::config(&core)).await?
    {
        let status = backup::status(&core).await?;
        let progress = Arc::new(WriterProgress::default());
        progress.uploaded.set(recorded);
        let writer = writer::ChainWriter::new(
            Arc::clone(backup),
            config,
            version,
            timeline.clone(),
            status,
            Arc::clone(&progress),
        );
        backup.inventory.store(None);
        let mut task = JoinSet::new();
        task.spawn(Box::pin(writer.run()).in_current_span());
        *active = Some(ActiveWriter {
            config_version: version,
            timeline,
            progress,
            task,
            lag: None,
        });
    }
    Ok(())
}

/// Returns the log index through which the backup of this timeline has all changes, according to
/// the backup's status in the replicated state.
async fn recorded_index(raft: &Raft, core: &Core) -> Result<LogIndex, StorageError> {
    let status = Box::pin(backup::status(core)).await?;
    let is_current = status.timeline == TimelineId::of(&raft.state()).as_str();
    Ok(LogIndex(if is_current { status.last_index } else { 0 }))
}

fn is_own(cluster: &NodeClusterHandle, config: &Config) -> bool {
    config.cluster_id == cluster_uuid(&cluster.id)
}

/// The first change that affects a key other than that of the backup's status.
fn first_data_change<'c>(
    changes: &'c [AppliedChange],
    status_key: &[u8],
) -> Option<&'c AppliedChange> {
    changes.iter().find(|change| {
        change.effects.iter().any(|effect| {
            let (KeyEffect::Put { key, .. } | KeyEffect::Delete { key }) = effect;
            key.as_ref() != status_key
        })
    })
}

impl ActiveWriter {
    /// The age of the oldest change that is not in the backup.
    async fn age(&mut self, serving: &ServingHandle) -> Duration {
        let uploaded = self.progress.uploaded.get();
        let now = clock::now();
        if self.lag.is_none_or(|lag| lag.uploaded_through != uploaded) {
            let key = serving
                .core()
                .and_then(|core| backup::status_key(&core).ok());
            let changed_at = match (serving.raft.changes(uploaded.0, PEEK_BYTES).await, key) {
                (Ok(found), Some(key)) if uploaded > LogIndex::ZERO => {
                    first_data_change(&found.changes, &key).map(|change| match change.time_ms {
                        0 => now,
                        ms => UnixMillis(ms),
                    })
                }
                _ => Some(now),
            };
            self.lag = changed_at.map(|changed_at| BackupLag {
                uploaded_through: uploaded,
                changed_at,
            });
        }
        self.lag.as_mut().map_or(Duration::ZERO, |lag| {
            // Otherwise the age would stay 0 after the clock was set back.
            lag.changed_at = now.min(lag.changed_at);
            now.saturating_duration_since(lag.changed_at)
        })
    }
}
