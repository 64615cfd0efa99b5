//! Decides when this node takes a snapshot, and how much of the log before it is kept.
//!
//! In: the applied index, the size of the log, the members' progress. Out: snapshots, a purged log,
//! freed disk space, and freed memory when a write load has ended.
//!
//! Invariants
//! - Only entries covered by a snapshot on this disk are purged (openraft checks that as well).
//! - A responsive member that lags does not lose the log that it still needs, within
//!   [`MAX_RETAINED_LOG_BYTES`]. Otherwise a member that has just received a snapshot would need
//!   the next one, forever.
//! - The same holds for a consumer of the change stream (`disk/state/change_stream.rs`), within the
//!   same bound and while the disk has enough free space.
//! - A failure to take a snapshot (a full disk) does not stop the node; the snapshot is retried.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::process::tick::next_tick;
use crate::{
    disk::{
        log::LogStore,
        state::{
            RaftState, snapshot,
            snapshot::{increment, set_duration_us, set_gauge},
        },
    },
    health::vitals::{FreeSpace, RaftVitals},
    net::cluster::ClusterHandle,
    process::{
        IS_SIMULATED, now_ms,
        runtime::{Instant, random},
    },
    types::{
        elapsed_since,
        error::error_chain,
        ids::{LogIndex, RaftId},
    },
};

/// Maximum bytes of log kept for lagging members.
const MAX_RETAINED_LOG_BYTES: u64 = 1 << 30;
/// Stands for `None` in [`crate::Raft::hold_changes`]: no consumer of the change stream needs log
/// entries to be kept.
pub(crate) const NO_LOG_HOLD: u64 = u64::MAX;
/// Stands for [`crate::Raft::hold_all_changes`].
pub(crate) const WHOLE_LOG_HOLD: u64 = u64::MAX - 1;
/// No log is kept for a member that has not responded for this many election timeouts. It catches
/// up by snapshot if necessary.
const UNREACHABLE_ELECTION_TIMEOUTS: u32 = 5;
/// Minimum time between two snapshots that the size of the log triggers.
const MIN_SNAPSHOT_GAP: Duration = Duration::from_secs(5);
/// Delay before a failed snapshot is retried.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(15);
/// Maximum time between two checks whether a member still needs the log before the same snapshot.
const MAX_PURGE_INTERVAL: Duration = Duration::from_secs(5);

/// A write load has ended when the memtables have grown by less than [`QUIET_GROWTH_BYTES`] in this
/// time.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
const QUIET_GROWTH_BYTES: u64 = 64 << 10;
/// Minimum size of the memtables for a flush after a load. Smaller files would cause compactions
/// too often.
const MIN_FLUSH_BYTES: u64 = 4 << 20;

/// When a node takes a snapshot, and how much log it keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// Number of entries applied since the last snapshot that triggers another one.
    pub threshold: u64,
    /// How often `threshold` is checked. Each node waits between once and twice this long, at
    /// random, so that they do not all take a snapshot at once.
    pub interval: Duration,
    /// Entries kept in the log before a snapshot, for members that were briefly unavailable.
    pub trailing_logs: u64,
    /// Maximum bytes of those trailing entries.
    pub trailing_bytes: u64,
    /// Bytes of log since the last snapshot that trigger another one, regardless of `threshold` and
    /// `interval`.
    pub log_bytes: u64,
}

impl SnapshotOptions {
    /// Vault's threshold and interval. More trailing log than Vault's 10,000 entries: at 20,000
    /// writes a second those are gone in half a second, less than a restart takes.
    pub const DEFAULT: Self = Self {
        threshold: 8192,
        interval: Duration::from_secs(120),
        trailing_logs: 100_000,
        trailing_bytes: 128 << 20,
        log_bytes: 256 << 20,
    };
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The inputs to the snapshot and purge decisions.
#[derive(Clone, Copy, Debug, Default)]
struct CompactionInputs {
    applied: u64,
    /// Index of the newest snapshot.
    snapshot_index: Option<u64>,
    /// Index of the last purged entry; 0: none.
    purged: u64,
    /// Bytes of log after the snapshot.
    bytes_since_snapshot: u64,
    /// The lowest index after which there are at most `trailing_bytes`.
    trailing_bytes_index: u64,
    /// A member or the change stream still needs the entries after this index; `None`: none are
    /// needed.
    needed_after: Option<u64>,
    /// The lowest index after which there are at most [`MAX_RETAINED_LOG_BYTES`] bytes.
    max_retained_bytes_index: u64,
}

impl CompactionInputs {
    /// Whether a snapshot is due now. The entry threshold applies only if `interval_elapsed`.
    fn is_snapshot_due(&self, options: &SnapshotOptions, interval_elapsed: bool) -> bool {
        let new_entries = self
            .applied
            .saturating_sub(self.snapshot_index.unwrap_or(0));
        new_entries > 0
            && (self.bytes_since_snapshot >= options.log_bytes
                || (interval_elapsed && new_entries >= options.threshold))
    }

    /// The last entry to purge.
    fn purge_upto(&self, options: &SnapshotOptions) -> Option<u64> {
        let snapshot = self.snapshot_index?;
        let by_count = snapshot.saturating_sub(options.trailing_logs);
        let target = by_count.max(self.trailing_bytes_index).min(snapshot);
        let upto = match self.needed_after {
            Some(needed) => target.min(needed.max(self.max_retained_bytes_index)),
            None => target,
        };
        (upto > self.purged).then_some(upto)
    }
}

/// Takes snapshots and purges the log until cancelled. `change_stream_hold` is the index set by
/// [`crate::Raft::hold_changes`].
pub(crate) async fn run(
    cluster: ClusterHandle,
    vitals: Arc<RaftVitals>,
    state: Arc<RaftState>,
    log: LogStore,
    change_stream_hold: Arc<AtomicU64>,
    options: SnapshotOptions,
) {
    let mut task = CompactionTask {
        next_threshold_check: Instant::now() + with_jitter(options.interval),
        no_snapshot_before: Instant::now(),
        purged_for_snapshot: None,
        next_purge_check: Instant::now(),
        memtable_sample: MemtableSample::now(0),
        cluster,
        vitals,
        state,
        log,
        change_stream_hold,
        options,
    };

    let tick = (options.interval / 2).clamp(Duration::from_millis(20), Duration::from_millis(500));
    loop {
        next_tick(tick).await;
        task.tick().await;
    }
}

/// A random duration between once and twice `interval`.
fn with_jitter(interval: Duration) -> Duration {
    interval
        + interval
            .mul_f64(f64::from(u32::try_from(random() >> 32).unwrap_or(0)) / f64::from(u32::MAX))
}

/// The size of the memtables at one time.
#[derive(Clone, Copy)]
struct MemtableSample {
    taken_at: Instant,
    bytes: u64,
}

impl MemtableSample {
    fn now(bytes: u64) -> Self {
        Self {
            taken_at: Instant::now(),
            bytes,
        }
    }

    /// Whether little was written since this sample, which was taken [`QUIET_PERIOD`] ago.
    fn is_quiet(self, current_bytes: u64) -> bool {
        current_bytes.abs_diff(self.bytes) < QUIET_GROWTH_BYTES
    }

    /// Whether the memtables are quiet, and large enough to be flushed.
    fn should_flush(self, current_bytes: u64) -> bool {
        current_bytes >= MIN_FLUSH_BYTES && self.is_quiet(current_bytes)
    }
}

struct CompactionTask {
    cluster: ClusterHandle,
    vitals: Arc<RaftVitals>,
    state: Arc<RaftState>,
    log: LogStore,
    /// See [`crate::Raft::hold_changes`].
    change_stream_hold: Arc<AtomicU64>,
    options: SnapshotOptions,
    next_threshold_check: Instant,
    no_snapshot_before: Instant,
    /// Index of the snapshot for which the log was last purged.
    purged_for_snapshot: Option<u64>,
    /// When to check again whether more can be purged for the same snapshot.
    next_purge_check: Instant,
    memtable_sample: MemtableSample,
}

impl CompactionTask {
    async fn tick(&mut self) {
        let now = Instant::now();
        let interval_elapsed = now >= self.next_threshold_check;
        if interval_elapsed {
            self.next_threshold_check = now + with_jitter(self.options.interval);
        }
        if now >= self.no_snapshot_before
            && self.state.may_replace_snapshot()
            && self
                .inputs()
                .is_snapshot_due(&self.options, interval_elapsed)
        {
            self.take_snapshot().await;
        }

        self.purge().await;
        let has_free_space = self.vitals.free_space() == FreeSpace::Sufficient;
        if let Err(error) = self.log.remove_purged_files(has_free_space).await {
            tracing::warn!(
                error = %error_chain(&error),
                "failed to reclaim the disk space of purged log entries"
            );
        }

        // After a flush that finds the disk full, RocksDB refuses writes. The simulation skips
        // this, because it does not control RocksDB's threads.
        if has_free_space
            && !IS_SIMULATED
            && self.memtable_sample.taken_at.elapsed() >= QUIET_PERIOD
        {
            self.release_memory().await;
        }
    }

    /// Flushes the memtables and evicts log entries from memory if a write load has ended.
    async fn release_memory(&mut self) {
        let state = Arc::clone(&self.state);
        let previous = self.memtable_sample;
        let flushed = snapshot::run_blocking_io(move || {
            state.check_background_errors();
            let memtable_bytes = state.database_size().memory;
            if previous.should_flush(memtable_bytes) {
                state.begin_flush()?;
            }
            Ok(memtable_bytes)
        });
        let memtable_bytes = flushed.await.unwrap_or_else(|error| {
            tracing::warn!(error = %error_chain(&error), "flushing the state after a load failed");
            0
        });
        if previous.is_quiet(memtable_bytes) {
            self.log.release_memory();
        }
        self.memtable_sample = MemtableSample::now(memtable_bytes);
    }

    fn inputs(&self) -> CompactionInputs {
        let snapshot = self.state.snapshots.newest().map(|newest| newest.index());
        CompactionInputs {
            applied: self.state.applied(),
            snapshot_index: snapshot,
            purged: self.log.last_purged().map_or(0, |id| id.index),
            bytes_since_snapshot: self.log.bytes_after(snapshot.unwrap_or(0)),
            trailing_bytes_index: self.log.purge_index_for_size(self.options.trailing_bytes),
            needed_after: self
                .slowest_member_index()
                .into_iter()
                .chain(self.change_consumer_index())
                .min(),
            max_retained_bytes_index: self.log.purge_index_for_size(MAX_RETAINED_LOG_BYTES),
        }
    }

    /// The index after which the change stream's consumer needs the log, if none of those entries
    /// is purged yet and the disk has enough free space.
    fn change_consumer_index(&self) -> Option<u64> {
        let purged = self.log.last_purged().map_or(0, |id| id.index);
        let after = match self.change_stream_hold.load(Ordering::Relaxed) {
            WHOLE_LOG_HOLD => purged,
            after => after,
        };
        let can_continue = (purged..NO_LOG_HOLD).contains(&after);
        if can_continue && self.vitals.free_space() == FreeSpace::Sufficient {
            Some(after)
        } else {
            None
        }
    }

    /// The lowest matched index among the members that can still catch up from the log.
    fn slowest_member_index(&self) -> Option<u64> {
        let purged = self.log.last_purged().map_or(0, |id| id.index);
        let own_id = self.cluster.raft_id;
        let unreachable_after = self.cluster.timing.election_max * UNREACHABLE_ELECTION_TIMEOUTS;
        let links = self.cluster.links.as_ref()?;

        self.cluster.metrics(|metrics| {
            let matched = metrics.replication.as_ref()?;
            let acked = metrics.heartbeat.as_ref()?;
            let needed_by_member = |(id, matched): (&u64, &Option<crate::types::LogId>)| {
                if let Some(LogIndex(snapshot_index)) = links.snapshots_in_flight(RaftId(*id)) {
                    return Some(snapshot_index);
                }
                let last_ack = acked.get(id).copied().flatten();
                if *id == own_id
                    || last_ack.is_none_or(|last_ack| elapsed_since(&last_ack) > unreachable_after)
                {
                    return None;
                }
                let matched = matched.map_or(0, |id| id.index);
                // A member that is behind the purge point needs a snapshot anyway, and continues
                // after that.
                (matched >= purged).then_some(matched)
            };
            matched.iter().filter_map(needed_by_member).min()
        })
    }

    async fn take_snapshot(&mut self) {
        let started = Instant::now();
        let counters = &self.state.counters;
        self.no_snapshot_before = started + MIN_SNAPSHOT_GAP;

        let state = Arc::clone(&self.state);
        match snapshot::run_blocking_io(move || snapshot::build(&state)).await {
            Ok(built) => {
                increment(&counters.built, 1);
                set_gauge(&counters.last_built_ms, now_ms());
                set_gauge(&counters.last_bytes, built.size_bytes());
                set_duration_us(&counters.last_build_us, started.elapsed());
                tracing::info!(
                    index = built.index(),
                    bytes = built.size_bytes(),
                    took = ?started.elapsed(),
                    "took a snapshot"
                );
                // An error means that Raft has stopped, which is reported to its owner elsewhere.
                drop(self.cluster.openraft_handle.trigger().snapshot().await);
            }
            Err(error) => {
                increment(&counters.build_failures, 1);
                self.no_snapshot_before = started + SNAPSHOT_RETRY_DELAY;
                self.next_threshold_check = self.next_threshold_check.min(self.no_snapshot_before);
                tracing::warn!(
                    error = %error_chain(&error),
                    "taking a snapshot failed; the log grows until a snapshot succeeds"
                );
            }
        }
    }

    async fn purge(&mut self) {
        // A log that was never purged can rebuild the whole state, so it may be the last intact
        // copy.
        if self.state.damage().is_some() && self.log.last_purged().is_none() {
            return;
        }
        let inputs = self.inputs();
        let now = Instant::now();
        if self.purged_for_snapshot == inputs.snapshot_index && now < self.next_purge_check {
            return;
        }
        let Some(upto) = inputs.purge_upto(&self.options) else {
            return;
        };
        self.purged_for_snapshot = inputs.snapshot_index;
        self.next_purge_check = now + self.options.interval.min(MAX_PURGE_INTERVAL);
        // An error means that Raft has stopped, which is reported to its owner elsewhere.
        drop(self.cluster.openraft_handle.trigger().purge_log(upto).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: SnapshotOptions = SnapshotOptions {
        threshold: 100,
        interval: Duration::from_secs(1),
        trailing_logs: 50,
        trailing_bytes: 1000,
        log_bytes: 5000,
    };

    #[test]
    fn a_snapshot_is_due_by_entry_count_at_each_interval_and_by_log_size_at_any_time() {
        let inputs = |applied, snapshot, bytes_since| CompactionInputs {
            applied,
            snapshot_index: snapshot,
            bytes_since_snapshot: bytes_since,
            ..CompactionInputs::default()
        };
        for (inputs, interval_elapsed, want) in [
            (inputs(99, None, 0), true, false),
            (inputs(100, None, 0), true, true),
            (inputs(100, None, 0), false, false),
            (inputs(199, Some(100), 0), true, false),
            (inputs(200, Some(100), 0), true, true),
            (inputs(101, Some(100), 5000), false, true),
            // Nothing was applied since the last snapshot, so a new one would be identical.
            (inputs(100, Some(100), 5000), true, false),
            (inputs(90, Some(100), 0), true, false),
        ] {
            assert_eq!(
                inputs.is_snapshot_due(&OPTIONS, interval_elapsed),
                want,
                "{inputs:?} {interval_elapsed}"
            );
        }
    }

    #[test]
    fn a_purge_keeps_trailing_entries_and_those_that_a_lagging_member_needs() {
        let base = CompactionInputs {
            applied: 1000,
            snapshot_index: Some(900),
            purged: 100,
            ..CompactionInputs::default()
        };
        for (inputs, want) in [
            (base, Some(850)),
            (
                CompactionInputs {
                    snapshot_index: None,
                    ..base
                },
                None,
            ),
            (
                CompactionInputs {
                    snapshot_index: Some(120),
                    ..base
                },
                None,
            ),
            (
                CompactionInputs {
                    purged: 850,
                    ..base
                },
                None,
            ),
            // Large entries: fewer are kept, but none after the snapshot is purged.
            (
                CompactionInputs {
                    trailing_bytes_index: 880,
                    ..base
                },
                Some(880),
            ),
            (
                CompactionInputs {
                    trailing_bytes_index: 950,
                    ..base
                },
                Some(900),
            ),
            // A member is behind.
            (
                CompactionInputs {
                    needed_after: Some(300),
                    ..base
                },
                Some(300),
            ),
            (
                CompactionInputs {
                    needed_after: Some(100),
                    ..base
                },
                None,
            ),
            (
                CompactionInputs {
                    needed_after: Some(950),
                    ..base
                },
                Some(850),
            ),
            // The member needs more than `MAX_RETAINED_LOG_BYTES` of log.
            (
                CompactionInputs {
                    needed_after: Some(300),
                    max_retained_bytes_index: 500,
                    ..base
                },
                Some(500),
            ),
            (
                CompactionInputs {
                    needed_after: Some(300),
                    max_retained_bytes_index: 870,
                    ..base
                },
                Some(850),
            ),
        ] {
            assert_eq!(inputs.purge_upto(&OPTIONS), want, "{inputs:?}");
        }
    }

    #[test]
    fn the_snapshot_interval_is_jittered() {
        let interval = Duration::from_secs(120);
        let waits: Vec<_> = (0..20).map(|_| with_jitter(interval)).collect();
        assert!(
            waits
                .iter()
                .all(|wait| (interval..=interval * 2).contains(wait))
        );
        assert!(waits.windows(2).any(|two| two[0] != two[1]));
    }

    #[test]
    fn only_large_memtables_that_have_stopped_growing_are_flushed() {
        for (before, now, want) in [
            (9 << 20, 9 << 20, true),
            (9 << 20, (9 << 20) + 2048, true),
            (1 << 20, 1 << 20, false),
            (4 << 20, 9 << 20, false),
            (30 << 20, 9 << 20, false),
        ] {
            assert_eq!(
                MemtableSample::now(before).should_flush(now),
                want,
                "{before} {now}"
            );
        }
    }
}
