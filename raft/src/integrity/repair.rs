//! Repairs damage: the state from a healthy member, the local snapshot and the log from this node's
//! own state.
//!
//! Invariant: without a healthy source nothing is changed, and the node continues with the data
//! that it can read.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{IntegrityMonitor, VerifySpeed};
use crate::{
    disk::state::{
        AfterDamageCleared, StateMachine,
        snapshot::{self, run_blocking_io},
    },
    health::fetch_health,
    types::{damage::DamageKind, error::error_chain},
};

/// Longest pause between two failed attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Election timeouts for which a damaged leader waits for another node to become the leader, before
/// its repair pauses apply.
const TRANSFER_ELECTION_TIMEOUTS: u32 = 3;
/// Election timeouts for each step of a local repair.
const STEP_ELECTION_TIMEOUTS: u32 = 10;

/// Election timeouts before the checksums of a damaged state are verified again. The pause doubles
/// up to [`MAX_RECHECK_DELAY`].
const FIRST_RECHECK_ELECTION_TIMEOUTS: u32 = 5;
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(3600);

/// Why damage was not repaired.
#[derive(Debug, thiserror::Error)]
enum RepairError {
    /// Nothing was tried, so the retry needs no backoff.
    #[error("no other member is reachable, healthy and of a version that can send its state")]
    NoSource,
    /// Copying the state from member `node` failed.
    #[error("node {node}")]
    Copy {
        node: u64,
        #[source]
        source: io::Error,
    },
    /// Rebuilding the snapshot or purging the log failed.
    #[error(transparent)]
    Local(io::Error),
}

/// A member that the state could be copied from. Candidates are tried in their sort order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RepairCandidate {
    is_learner: bool,
    is_leader: bool,
    id: u64,
}

impl IntegrityMonitor {
    pub(super) async fn run_repair_loop(self: Arc<Self>) {
        let initial_delay = self.cluster.timing.election_min;
        let mut delay = initial_delay;
        let mut last_logged = String::new();
        let mut recorded = self.recorded_damage.subscribe();
        loop {
            let Some(kind) = recorded
                .borrow_and_update()
                .as_ref()
                .map(|damage| damage.kind)
            else {
                delay = initial_delay;
                last_logged = String::new();
                // This cannot fail: the sender is a field of `self`.
                drop(recorded.changed().await);
                continue;
            };

            let repaired = match kind {
                DamageKind::State | DamageKind::Diverged => self.repair_state(kind).await,
                DamageKind::Snapshot | DamageKind::Log => {
                    self.repair_locally().await.map_err(RepairError::Local)
                }
            };

            let wait = match &repaired {
                Ok(()) => initial_delay,
                Err(RepairError::NoSource) => self.election_timeouts(1),
                Err(RepairError::Copy { .. } | RepairError::Local(_)) => {
                    self.stats.lock().repair_failures += 1;
                    delay = (delay * 2).min(MAX_RETRY_DELAY);
                    delay
                }
            };

            // A failure that repeats is logged once.
            if let Err(reason) = repaired.map_err(|error| error_chain(&error))
                && reason != last_logged
            {
                tracing::error!("the damage cannot be repaired now; retrying: {reason}");
                last_logged = reason;
            }

            // A change of the damage ends the wait early.
            drop(timeout(wait, recorded.changed()).await);
        }
    }

    async fn repair_state(&self, kind: DamageKind) -> Result<(), RepairError> {
        let sources = self.repair_sources(kind).await;
        if sources.is_empty() {
            return Err(RepairError::NoSource);
        }

        // Wait for a successor. If no node takes over, the cluster accepts no writes during the
        // repair.
        let transferred = self.wait_until(TRANSFER_ELECTION_TIMEOUTS, "a new leader", || {
            !self.cluster.is_leading()
        });
        drop(transferred.await);

        let mut failure = RepairError::NoSource;
        for source in sources {
            // A snapshot from the leader may have repaired it.
            if self.state.damage().is_none() {
                return Ok(());
            }

            let durable_committed = self.state.durable_committed_index().await;
            let local_snapshot = self.state.snapshots.newest();
            if local_snapshot
                .is_some_and(|local_snapshot| local_snapshot.index() >= durable_committed)
            {
                // Append an entry: the copy must be newer than the local snapshot. A failure is
                // ignored, since the source may already have applied later entries.
                drop(self.propose_empty_command([0; 16]).await);
            }

            tracing::warn!(
                node = source,
                "replacing the state with a copy from another member"
            );
            let repaired = self.snapshot_receiver.repair_from(source).await;
            let machine = StateMachine::new(Arc::clone(&self.state), self.cluster.log.clone());
            if let Err(error) = machine.tolerating_damage().catch_up().await {
                self.tasks
                    .fail(format!("applying the log failed: {}", error_chain(&error)));
            }

            match repaired {
                Ok(()) => return Ok(()),
                Err(error) => {
                    failure = RepairError::Copy {
                        node: source,
                        source: error,
                    }
                }
            }
        }
        Err(failure)
    }

    /// Members that report no damage: voters first, with the leader last among them because it is
    /// busier. For a state that differed from the majority's, only voters of that majority, if any
    /// is known.
    async fn repair_sources(&self, kind: DamageKind) -> Vec<u64> {
        let own_id = self.cluster.raft_id;
        let leader = self.cluster.leader();
        let mut others: Vec<RepairCandidate> = self.cluster.metrics(|metrics| {
            let membership = &metrics.membership_config;
            let ids = membership
                .nodes()
                .map(|(id, _)| *id)
                .filter(|id| *id != own_id);
            let is_learner = |id| !membership.voter_ids().any(|voter| voter == id);
            ids.map(|id| RepairCandidate {
                is_learner: is_learner(id),
                is_leader: Some(id) == leader,
                id,
            })
            .collect()
        });
        others.sort_unstable();

        let majority = self.majority_voters.lock().clone();
        let is_in_majority = |other: &RepairCandidate| majority.contains(&other.id);
        if kind == DamageKind::Diverged && others.iter().any(is_in_majority) {
            others.retain(is_in_majority);
        }

        let intact = others.into_iter().map(async |RepairCandidate { id, .. }| {
            let health = fetch_health(&self.cluster, id, self.election_timeouts(1)).await?;
            // A version that reports no feature levels cannot send its state on request.
            (!health.damaged && health.max_level > 0).then_some(id)
        });
        join_all(intact).await.into_iter().flatten().collect()
    }

    /// Replaces the local snapshot by a new one, and purges a damaged log up to it.
    async fn repair_locally(self: &Arc<Self>) -> io::Result<()> {
        // Append an entry: the new snapshot must be past the old one, and the log must continue in
        // a new segment.
        let index = match self.propose_empty_command([0; 16]).await {
            Ok(applied) => applied.index,
            // Continue without the entry if possible: the quorum may depend on a member that is
            // waiting for this repair.
            Err(error) => {
                let applied = self.state.applied();
                let local_snapshot = self.state.snapshots.newest();
                if local_snapshot.is_some_and(|local_snapshot| {
                    local_snapshot.damage().is_some() && local_snapshot.index() >= applied
                }) {
                    return Err(io::Error::other(error));
                }
                applied
            }
        };
        let is_applied = || self.state.applied() >= index;
        self.wait_until(STEP_ELECTION_TIMEOUTS, "an entry to be applied", is_applied)
            .await?;

        // State and snapshot share their table files, so the state is probably damaged too.
        let scrubbed = self.scrub_state().await;
        let kind = self.state.damage().map(|damage| damage.kind);
        if matches!(kind, Some(DamageKind::State | DamageKind::Diverged)) {
            return Ok(());
        }
        scrubbed?;

        let state = Arc::clone(&self.state);
        run_blocking_io(move || snapshot::build(&state)).await?;
        let trigger = self.cluster.openraft_handle.trigger();
        trigger.snapshot().await.map_err(io::Error::other)?;
        if self.cluster.log.damage().is_none() {
            return Ok(());
        }

        let covered = || self.cluster.metrics(|metrics| metrics.snapshot);
        let is_covered = || covered().is_some_and(|id| id.index >= index);
        self.wait_until(STEP_ELECTION_TIMEOUTS, "the new snapshot", is_covered)
            .await?;
        trigger.purge_log(index).await.map_err(io::Error::other)?;
        let is_purged = || self.cluster.log.damage().is_none();
        self.wait_until(STEP_ELECTION_TIMEOUTS, "the log to be purged", is_purged)
            .await
    }

    async fn scrub_state(self: &Arc<Self>) -> io::Result<()> {
        let scrubbed = self.run_throttled(VerifySpeed::Full, |this, throttle| {
            this.check_free_space()?;
            this.state
                .scrub(&mut |read| throttle.consume(read).map(drop))
        });
        scrubbed.await
    }

    /// Verifies the checksums of a damaged state again while no other member can supply a copy: the
    /// read error may have been transient.
    pub(super) async fn rescrub_damaged_state(self: Arc<Self>) {
        let mut recorded = self.recorded_damage.subscribe();
        let mut delay = self.election_timeouts(FIRST_RECHECK_ELECTION_TIMEOUTS);
        loop {
            if timeout(delay, recorded.changed()).await.is_ok() {
                delay = self.election_timeouts(FIRST_RECHECK_ELECTION_TIMEOUTS);
                continue;
            }
            delay = (delay * 2).min(MAX_RECHECK_DELAY);

            let Some(generation) = self.state.damaged_generation() else {
                continue;
            };
            if !self.repair_sources(DamageKind::State).await.is_empty()
                || self.scrub_state().await.is_err()
            {
                continue;
            }

            tracing::warn!("the damaged state has passed a scrub; check the disk");
            let state = Arc::clone(&self.state);
            match run_blocking_io(move || state.clear_damage(generation)).await {
                Ok(AfterDamageCleared::Continue) => {}
                Ok(AfterDamageCleared::Restart) => self.tasks.fail(
                    "a read error has interrupted applying the log; restart the node".to_owned(),
                ),
                Err(error) => {
                    let error = error_chain(&error);
                    tracing::warn!(%error, "failed to remove the damage record");
                }
            }
        }
    }

    async fn wait_until(
        &self,
        timeouts: u32,
        description: &str,
        condition: impl Fn() -> bool,
    ) -> io::Result<()> {
        let waiting = async {
            while !condition() {
                sleep(self.cluster.timing.heartbeat / 5).await;
            }
        };
        let waited = timeout(self.election_timeouts(timeouts), waiting).await;
        waited.map_err(|_| io::Error::other(format!("timed out waiting for {description}")))
    }
}
