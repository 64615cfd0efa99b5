//! Replaces a damaged state by an intact copy, without openraft, which only installs snapshots that
//! are ahead of its commit index.
//!
//! While the state cannot follow the log it is *detached*: [`StateMachine`](super::StateMachine)
//! reports committed entries as applied and leaves them in the log. So the node continues to vote
//! and to acknowledge entries. Afterwards they are applied from the log.
//!
//! Invariants
//! - The log is purged only up to a snapshot of the state, so it holds every entry that a detached
//!   state lacks.
//! - While Raft runs, the replacement's last index is neither below one that readers have seen, nor
//!   above the last entry that is committed and durable on this node.
//! - The damaged database (*generation*) is removed only after its replacement is live: a verified
//!   snapshot, or an empty state if the log was never purged.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio::sync::Mutex;

use super::{
    RaftState,
    directories::{generation_dir, list_generations},
    generation::StateGeneration,
    snapshot::{
        self, LocalSnapshots, RaftSnapshotMeta, ReceivedSnapshot, SnapshotDir, remove_dir,
        run_blocking_io,
    },
    stored::StatePosition,
};
use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{SNAPSHOT_DIR, STATE_DIR},
        rocks,
    },
    types::{
        LogId,
        damage::{Damage, DamageKind},
        error::OpenError,
    },
};

/// Number of the empty generation that stands in for one that did not open. `CURRENT` never names
/// it.
const PLACEHOLDER_GENERATION: u64 = 0;

/// Controls whether the entries that openraft has committed are applied to the state.
#[derive(Debug, Default)]
pub(super) struct ApplyGate {
    /// Locked while the state is changed. `Some`: the state is detached, and this is the last entry
    /// that was reported as applied.
    pub(super) detached_through: Arc<Mutex<Option<u64>>>,
    paused: AtomicBool,
}

/// No entry is applied until this is dropped and
/// [`StateMachine::catch_up`](super::StateMachine::catch_up) has run.
pub(crate) struct ApplyPauseGuard(Arc<RaftState>);

impl Drop for ApplyPauseGuard {
    fn drop(&mut self) {
        self.0.apply_gate.paused.store(false, Ordering::SeqCst);
    }
}

impl RaftState {
    /// Makes apply wait, as a stalled RocksDB would, until the result is dropped.
    #[cfg(test)]
    pub(crate) async fn block_apply(&self) -> tokio::sync::OwnedMutexGuard<Option<u64>> {
        Arc::clone(&self.apply_gate.detached_through)
            .lock_owned()
            .await
    }

    /// Stops applying entries, so that a peer's state can get ahead of this one.
    pub(crate) fn pause_apply(self: &Arc<Self>) -> ApplyPauseGuard {
        self.apply_gate.paused.store(true, Ordering::SeqCst);
        ApplyPauseGuard(Arc::clone(self))
    }

    pub(super) fn accepts_entries(&self) -> bool {
        !self.apply_gate.paused.load(Ordering::SeqCst) && !self.is_apply_halted()
    }

    /// Index of the last entry that is committed and durable here, applied or not.
    pub(crate) async fn durable_committed_index(&self) -> u64 {
        let detached = self.apply_gate.detached_through.lock().await;
        detached.unwrap_or_else(|| self.applied())
    }

    /// Installs a peer's snapshot as both the state and the local snapshot.
    pub(crate) async fn replace_with_snapshot(
        self: &Arc<Self>,
        meta: RaftSnapshotMeta,
        received: ReceivedSnapshot,
    ) -> io::Result<()> {
        let detached = Arc::clone(&self.apply_gate.detached_through)
            .lock_owned()
            .await;
        let state = Arc::clone(self);
        // The lock moves into the closure, which runs to completion even if the caller is
        // cancelled.
        run_blocking_io(move || {
            let _building = state.snapshot_build_lock.lock();
            let index = meta.last_log_id.map_or(0, |id| id.index);
            let visible_index = state.applied().max(state.readable_index());
            let durable_committed = detached.unwrap_or_else(|| state.applied());
            let local_snapshot = state.snapshots.newest();
            if !(visible_index..=durable_committed).contains(&index)
                || local_snapshot.is_some_and(|newest| newest.index() >= index)
            {
                return Err(io::Error::other("the state has moved past the snapshot"));
            }

            let old_generation = state.generation().map_err(io::Error::other)?.number;
            snapshot::install_blocking(&state, &meta, SnapshotDir::Received(Box::new(received)))?;
            state.readable_index.fetch_max(index, Ordering::SeqCst);
            state.remove_unopened_generation(old_generation);
            Ok(())
        })
        .await
    }

    /// Opens an empty state that refuses all reads, in place of one that did not open, whose files
    /// are left unchanged. It reports the local snapshot's last entry as applied, because the log
    /// has all later entries.
    pub(crate) fn open_placeholder(
        data_dir: &Path,
        identity: &RaftIdentity,
        reason: &str,
    ) -> Result<Self, OpenError> {
        let dir = data_dir.join(STATE_DIR);
        let io_error = |source| OpenError::io(&dir, source);

        let snapshots =
            LocalSnapshots::open(data_dir.join(SNAPSHOT_DIR), identity).map_err(io_error)?;
        let meta = snapshots
            .newest()
            .map(|local_snapshot| local_snapshot.meta.clone())
            .unwrap_or_default();
        let position = StatePosition {
            applied: meta.last_log_id,
            membership: meta.last_membership,
            ..StatePosition::default()
        };

        let path = generation_dir(&dir, PLACEHOLDER_GENERATION);
        remove_dir(&path).map_err(io_error)?;
        let db = Arc::new(rocks::open(&path)?);
        let generation =
            StateGeneration::new(PLACEHOLDER_GENERATION, db, &position).map_err(io_error)?;
        let damage = Damage::new(DamageKind::State, reason);
        generation.health.withhold(damage);
        Ok(Self::new(dir, identity, generation, position, snapshots))
    }

    /// Resets the state to the local snapshot, or to an empty state if the log was never `purged`;
    /// Raft applies the log from there. Call it only before Raft starts, and only with an intact
    /// log. Blocks.
    pub(crate) fn rebuild(&self, purged: Option<LogId>) -> io::Result<()> {
        let old_generation = self.generation().map_err(io::Error::other)?.number;
        let local_snapshot = self.snapshots.newest();
        let from_snapshot = match local_snapshot
            .filter(|local_snapshot| local_snapshot.meta.last_log_id >= purged)
        {
            Some(local_snapshot) => snapshot::install_blocking(
                self,
                &local_snapshot.meta.clone(),
                SnapshotDir::Local(local_snapshot),
            ),
            None => Err(io::Error::other("there is no snapshot")),
        };
        match from_snapshot {
            Err(_) if purged.is_none() => snapshot::install_empty(self)?,
            installed => installed?,
        }

        self.readable_index.store(self.applied(), Ordering::SeqCst);
        self.remove_unopened_generation(old_generation);
        snapshot::increment(&self.counters.state_rebuilds, 1);
        Ok(())
    }

    /// Call after `old_generation` was replaced. If it was the placeholder, removes the generation
    /// that it stood in for.
    fn remove_unopened_generation(&self, old_generation: u64) {
        let (PLACEHOLDER_GENERATION, Ok(live)) = (old_generation, self.generation()) else {
            return;
        };
        let removed = list_generations(&self.dir).and_then(|numbers| {
            let mut unopened = numbers.into_iter().filter(|n| (1..live.number).contains(n));
            unopened.try_for_each(|number| remove_dir(&generation_dir(&self.dir, number)))
        });
        if let Err(error) = removed {
            tracing::warn!(
                %error,
                "failed to remove the damaged state; it is removed at the next start"
            );
        }
    }
}
