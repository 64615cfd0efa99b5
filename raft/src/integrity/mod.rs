//! Detects, contains and repairs damage to this node's copy of the data.
//!
//! In: damage that any reader of the disk has marked (`disk/state/generation_health.rs`); periodic
//! *scrubs*, which verify all checksums; comparisons of *digests*, hashes of the state, with the
//! other members. Out: the node's health, and a state, snapshot and log that are intact again.
//!
//! Invariants
//! - A damaged node keeps its vote, and every log entry that no snapshot covers.
//! - A state is replaced only by a copy whose checksums are verified, and snapshot and log only by
//!   a new snapshot of a state that was just scrubbed. So a needless repair loses nothing.

mod check;
mod compare;
mod repair;
mod report;
mod scrub;
mod throttle;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use self::check::IntegrityChecks;
pub(crate) use self::compare::VerifyScope;
pub use self::{
    report::{ClusterVerification, IntegrityStats, MemberVerification, VerifyStatus},
    scrub::{ScrubOptions, VerifySpeed},
};
use crate::{
    disk::state::{RaftState, snapshot::run_blocking_io},
    health::vitals::RaftVitals,
    net::{SnapshotReceiver, cluster::ClusterHandle},
    process::{IS_SIMULATED, runtime::Instant, tasks::TaskSupervisor, tick::next_tick},
    types::{
        command::{Applied, Command},
        damage::{Damage, is_damage_detection_enabled},
        error::{ProposeError, error_chain},
    },
    writes::CommandProposer,
};

/// Election timeouts for which an empty command is retried: enough for a leader change.
const PROPOSE_ELECTION_TIMEOUTS: u32 = 10;

/// Owns the tasks that detect and repair damage on this node, and the state that they share.
pub(crate) struct IntegrityMonitor {
    cluster: ClusterHandle,
    state: Arc<RaftState>,
    vitals: Arc<RaftVitals>,
    writes: Arc<CommandProposer>,
    snapshot_receiver: SnapshotReceiver,
    tasks: TaskSupervisor,
    /// Cancels the work on blocking threads.
    stop: CancellationToken,
    options: watch::Sender<ScrubOptions>,
    stats: Mutex<IntegrityStats>,
    /// Notified when [`IntegrityStats::digest_mismatches`] rises.
    pub(crate) digest_mismatch: Notify,
    checks: IntegrityChecks,
    /// When this node last took part in a comparison.
    last_comparison_at: Mutex<Option<Instant>>,
    /// The voters of the last majority whose digest differed from this node's.
    majority_voters: Mutex<Vec<u64>>,
    /// The damage that [`IntegrityMonitor::record_damage`] has handled, and that may now be
    /// repaired.
    recorded_damage: watch::Sender<Option<Damage>>,
}

impl IntegrityMonitor {
    /// Starts the background tasks.
    pub(crate) fn start(
        snapshot_receiver: SnapshotReceiver,
        vitals: Arc<RaftVitals>,
        writes: Arc<CommandProposer>,
        tasks: &TaskSupervisor,
    ) -> Arc<Self> {
        let rebuilt = snapshot_receiver.state.counters.state_rebuilds();
        let integrity = Arc::new(Self {
            cluster: snapshot_receiver.cluster.clone(),
            state: Arc::clone(&snapshot_receiver.state),
            vitals,
            writes,
            snapshot_receiver,
            tasks: tasks.clone(),
            stop: tasks.closing.child_token(),
            options: watch::Sender::default(),
            stats: Mutex::new(IntegrityStats {
                damage_found: rebuilt,
                repairs: rebuilt,
                ..IntegrityStats::default()
            }),
            digest_mismatch: Notify::new(),
            checks: IntegrityChecks::default(),
            last_comparison_at: Mutex::default(),
            majority_voters: Mutex::default(),
            recorded_damage: watch::Sender::default(),
        });

        if !is_damage_detection_enabled() {
            return integrity;
        }
        tasks.spawn_critical("damage monitor", Arc::clone(&integrity).monitor_damage());
        tasks.spawn_critical("repair", Arc::clone(&integrity).run_repair_loop());
        // These tasks sleep on blocking threads, which the simulation does not have.
        if !IS_SIMULATED {
            tasks.spawn_critical("scrub", Arc::clone(&integrity).scrub_periodically());
            tasks.spawn_critical(
                "damage recheck",
                Arc::clone(&integrity).rescrub_damaged_state(),
            );
            let compare = Arc::clone(&integrity).compare_periodically();
            tasks.spawn_critical("digest comparison", compare);
        }
        integrity
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        self.state.damage().or_else(|| self.cluster.log.damage())
    }

    pub(crate) fn set_options(&self, options: ScrubOptions) {
        self.options.send_replace(options);
    }

    pub(crate) fn stats(&self) -> IntegrityStats {
        *self.stats.lock()
    }

    /// Polls for damage, and reports it to [`RaftVitals`], which affects leadership, to the server
    /// log and to the disk.
    async fn monitor_damage(self: Arc<Self>) {
        // Cancel the blocking work when this task is dropped: a runtime that is dropped without a
        // shutdown waits for its blocking threads.
        let _stop = self.stop.clone().drop_guard();
        loop {
            let damage = self.damage();
            self.vitals.set_damaged(damage.is_some());
            let recorded = self.recorded_damage.borrow().clone();
            if damage != recorded {
                if let Some(damage) = &damage {
                    self.stats.lock().damage_found += u64::from(recorded.is_none());
                    self.record_damage(damage).await;
                } else {
                    self.stats.lock().repairs += 1;
                    tracing::info!("the damage is repaired");
                }
                self.recorded_damage.send_replace(damage);
            }
            next_tick(self.cluster.timing.heartbeat).await;
        }
    }

    /// Logs `damage`. If it is in the state, also stops compaction and records it on disk for the
    /// next start.
    async fn record_damage(&self, damage: &Damage) {
        tracing::error!(
            kind = damage.kind.as_str(),
            "{damage}. This node is unhealthy until it has repaired itself; check its disk"
        );
        let state = Arc::clone(&self.state);
        if let Err(error) = run_blocking_io(move || state.record_damage()).await {
            tracing::warn!(
                error = %error_chain(&error),
                "failed to record the damage; after a restart it must be detected again"
            );
        }
    }

    /// Appends a command that changes nothing, and that every version understands. Its `seen_at` is
    /// the commit index before the first attempt.
    async fn propose_empty_command(&self, request_id: [u8; 16]) -> Result<Applied, ProposeError> {
        let timing = self.cluster.timing;
        let deadline = Instant::now() + timing.election_max * PROPOSE_ELECTION_TIMEOUTS;
        let committed = self.cluster.metrics(|metrics| metrics.local_committed);
        let command = Command {
            request_id,
            seen_at: committed.map_or(0, |id| id.index),
            restores: self.state.restores(),
            ..Command::default()
        };
        loop {
            match self
                .writes
                .propose_or_forward(command.clone(), deadline)
                .await
            {
                Err(_) if Instant::now() + timing.heartbeat < deadline => {
                    sleep(timing.heartbeat).await;
                }
                outcome => return outcome,
            }
        }
    }

    fn election_timeouts(&self, count: u32) -> Duration {
        self.cluster.timing.election_max * count
    }
}
