//! Repairs damage: the state from a healthy member, the kept snapshot and the log from this node's own state.
//!
//! Invariant: without a healthy source nothing is changed, and the node goes on with what it can read.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Integrity, VerifySpeed};
use crate::{
    disk::state::{
        Machine,
        snapshot::{self, blocking},
    },
    health::health_of,
    process::lock,
    types::damage::DamageKind,
};

/// Longest pause between two failed attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Election timeouts for which a damaged leader waits for its successor before it stops applying entries.
const TRANSFER_TIMEOUT: u32 = 3;
/// Election timeouts for each step of a local repair.
const STEP_TIMEOUT: u32 = 10;

/// Election timeouts before a damaged state is scrubbed again. The pause doubles up to [`LONGEST_RECHECK`].
const FIRST_RECHECK: u32 = 5;
const LONGEST_RECHECK: Duration = Duration::from_secs(3600);

enum Failure {
    /// Nothing was tried.
    NoSource,
    Failed(io::Error),
}

impl Integrity {
    pub(super) async fn keep_repaired(self: Arc<Self>) {
        let first_pause = self.cluster.timing.election_min;
        let (mut pause, mut logged) = (first_pause, String::new());
        let mut contained = self.contained.subscribe();
        loop {
            let Some(kind) = contained.borrow_and_update().as_ref().map(|it| it.kind) else {
                (pause, logged) = (first_pause, String::new());
                // Its sender is in `self`.
                drop(contained.changed().await);
                continue;
            };
            let repaired = match kind {
                DamageKind::State | DamageKind::Diverged => self.repair_state(kind).await,
                DamageKind::Snapshot | DamageKind::Log => {
                    self.repair_locally().await.map_err(Failure::Failed)
                }
            };
            let (why, wait) = match repaired {
                Ok(()) => (String::new(), first_pause),
                Err(Failure::NoSource) => {
                    let why = "no other member is reachable, healthy and of a version that can send its state";
                    (why.to_owned(), self.election_timeouts(1))
                }
                Err(Failure::Failed(error)) => {
                    lock(&self.stats).repair_failures += 1;
                    pause = (pause * 2).min(LONGEST_PAUSE);
                    (error.to_string(), pause)
                }
            };
            if !why.is_empty() && why != logged {
                tracing::error!("the damage cannot be repaired now; retrying: {why}");
                logged = why;
            }
            // Other damage need not wait.
            drop(timeout(wait, contained.changed()).await);
        }
    }

    async fn repair_state(&self, kind: DamageKind) -> Result<(), Failure> {
        let sources = self.sources(kind).await;
        if sources.is_empty() {
            return Err(Failure::NoSource);
        }
        // If nobody takes over, the cluster has no writes during the repair.
        let transferred = self.until(TRANSFER_TIMEOUT, "a new leader", || !self.cluster.leads());
        drop(transferred.await);
        let mut failure = Failure::NoSource;
        for source in sources {
            // A snapshot from the leader may have repaired it.
            if self.state.damage().is_none() {
                return Ok(());
            }
            let delivered = self.state.delivered().await;
            let kept = self.state.snapshots.newest();
            if kept.is_some_and(|kept| kept.index() >= delivered) {
                // The replacement must be newer than the kept snapshot. The source may be far enough without this entry.
                drop(self.propose_empty([0; 16]).await);
            }
            tracing::warn!(
                node = source,
                "replacing the state with a copy from another member"
            );
            let repaired = self.snapshots.repair_from(source).await;
            let machine = Machine::new(Arc::clone(&self.state), self.cluster.log.clone());
            if let Err(error) = machine.tolerating_damage().catch_up().await {
                self.tasks.fail(format!("applying the log failed: {error}"));
            }
            match repaired {
                Ok(()) => return Ok(()),
                Err(error) => {
                    failure = Failure::Failed(io::Error::other(format!("node {source}: {error}")));
                }
            }
        }
        Err(failure)
    }

    /// Members that report an intact state: voters first, and the leader, which has other work, last among them.
    async fn sources(&self, kind: DamageKind) -> Vec<u64> {
        let (own, leader) = (self.cluster.raft_id, self.cluster.leader());
        let mut others: Vec<(bool, bool, u64)> = self.cluster.metrics(|metrics| {
            let membership = &metrics.membership_config;
            let ids = membership
                .nodes()
                .map(|(id, _)| *id)
                .filter(|id| *id != own);
            let is_learner = |id| !membership.voter_ids().any(|voter| voter == id);
            ids.map(|id| (is_learner(id), Some(id) == leader, id))
                .collect()
        });
        others.sort_unstable();
        let majority = lock(&self.majority).clone();
        if kind == DamageKind::Diverged && others.iter().any(|(.., id)| majority.contains(id)) {
            others.retain(|(.., id)| majority.contains(id));
        }
        let intact = others.into_iter().map(async |(.., id)| {
            let health = health_of(&self.cluster, id, self.election_timeouts(1)).await?;
            // A version that reports no feature levels cannot send its state on request.
            (!health.damaged && health.max_level > 0).then_some(id)
        });
        join_all(intact).await.into_iter().flatten().collect()
    }

    /// Replaces the kept snapshot by a new one, and purges a damaged log behind it.
    async fn repair_locally(self: &Arc<Self>) -> io::Result<()> {
        // The new snapshot must be past the old one, and the log must go on in a new segment.
        let index = match self.propose_empty([0; 16]).await {
            Ok(applied) => applied.index,
            // The quorum may need a member that waits for this very repair.
            Err(error) => {
                let (applied, kept) = (self.state.applied(), self.state.snapshots.newest());
                if kept.is_some_and(|kept| kept.damage().is_some() && kept.index() >= applied) {
                    return Err(io::Error::other(error));
                }
                applied
            }
        };
        let is_applied = || self.state.applied() >= index;
        self.until(STEP_TIMEOUT, "an entry to be applied", is_applied)
            .await?;
        // State and snapshot share their table files, so the state is probably damaged too.
        let scrubbed = self.scrub_state().await;
        let kind = self.state.damage().map(|damage| damage.kind);
        if matches!(kind, Some(DamageKind::State | DamageKind::Diverged)) {
            return Ok(());
        }
        scrubbed?;
        let state = Arc::clone(&self.state);
        blocking(move || snapshot::build(&state)).await?;
        let trigger = self.cluster.core.trigger();
        trigger.snapshot().await.map_err(io::Error::other)?;
        if self.cluster.log.damage().is_none() {
            return Ok(());
        }
        let covered = || self.cluster.metrics(|metrics| metrics.snapshot);
        let is_covered = || covered().is_some_and(|id| id.index >= index);
        self.until(STEP_TIMEOUT, "the new snapshot", is_covered)
            .await?;
        trigger.purge_log(index).await.map_err(io::Error::other)?;
        let is_purged = || self.cluster.log.damage().is_none();
        self.until(STEP_TIMEOUT, "the log to be purged", is_purged)
            .await
    }

    async fn scrub_state(self: &Arc<Self>) -> io::Result<()> {
        let scrubbed = self.run_throttled(VerifySpeed::Full, |this, throttle| {
            this.check_room()?;
            this.state.scrub(&mut |read| throttle.spend(read).map(drop))
        });
        scrubbed.await
    }

    /// Scrubs a damaged state again while no repair succeeds: the read error may have been transient.
    pub(super) async fn recheck_damage(self: Arc<Self>) {
        let mut contained = self.contained.subscribe();
        let mut pause = self.election_timeouts(FIRST_RECHECK);
        loop {
            if timeout(pause, contained.changed()).await.is_ok() {
                pause = self.election_timeouts(FIRST_RECHECK);
                continue;
            }
            pause = (pause * 2).min(LONGEST_RECHECK);
            let Some(generation) = self.state.damaged_generation() else {
                continue;
            };
            if !self.sources(DamageKind::State).await.is_empty()
                || self.scrub_state().await.is_err()
            {
                continue;
            }
            tracing::warn!("the damaged state has passed a scrub; check the disk");
            let state = Arc::clone(&self.state);
            match blocking(move || state.clear_damage(generation)).await {
                Ok(true) => {}
                Ok(false) => self.tasks.fail(
                    "a read error has interrupted applying the log; restart the node".to_owned(),
                ),
                Err(error) => tracing::warn!(%error, "failed to remove the damage record"),
            }
        }
    }

    async fn until(&self, timeouts: u32, what: &str, holds: impl Fn() -> bool) -> io::Result<()> {
        let waiting = async {
            while !holds() {
                sleep(self.cluster.timing.heartbeat / 5).await;
            }
        };
        let waited = timeout(self.election_timeouts(timeouts), waiting).await;
        waited.map_err(|_| io::Error::other(format!("timed out waiting for {what}")))
    }
}
