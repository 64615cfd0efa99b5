//! Replaces a damaged state by an intact copy, without openraft, which only installs snapshots that are ahead of its commit index.
//!
//! While the state cannot follow the log it is *detached*: [`Machine`](super::Machine) reports committed entries as applied and leaves
//! them in the log. So the node goes on voting and acknowledging entries. Afterwards they are applied from the log.
//!
//! Invariants
//! - The log is purged only behind a snapshot of the state, so it holds every entry that a detached state lacks.
//! - While Raft runs, the replacement is neither behind what readers have seen nor ahead of what is committed and durable here.
//! - The damaged generation is removed only after a verified one is live.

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
    State,
    directories::{generation_dir, generations},
    generation::Generation,
    snapshot::{self, Meta, Received, SnapshotDir, Snapshots, blocking, remove_dir},
    stored::Position,
};
use crate::{
    disk::{
        identity::Identity,
        keys::{SNAPSHOT_DIR, STATE_DIR},
        rocks,
    },
    process::lock,
    types::{
        LogId,
        damage::{Damage, DamageKind},
        error::OpenError,
    },
};

/// Number of the empty generation that stands in for one that did not open. `CURRENT` never names it.
const PLACEHOLDER: u64 = 0;

/// How the state relates to the entries that openraft has committed.
#[derive(Debug, Default)]
pub(super) struct Feed {
    /// Held by whoever changes the state. `Some`: the state is detached, and this is the last entry that was reported as applied.
    pub(super) detached: Arc<Mutex<Option<u64>>>,
    paused: AtomicBool,
}

/// No entry is applied until this is dropped and [`Machine::catch_up`](super::Machine::catch_up) has run.
pub(crate) struct Pause(Arc<State>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.feed.paused.store(false, Ordering::SeqCst);
    }
}

impl State {
    /// Stops applying entries, so that a peer's state can get ahead of this one.
    pub(crate) fn pause(self: &Arc<Self>) -> Pause {
        self.feed.paused.store(true, Ordering::SeqCst);
        Pause(Arc::clone(self))
    }

    pub(super) fn takes_entries(&self) -> bool {
        !self.feed.paused.load(Ordering::SeqCst) && !self.is_halted()
    }

    /// Index of the last entry that is committed and durable here, applied or not.
    pub(crate) async fn delivered(&self) -> u64 {
        let detached = self.feed.detached.lock().await;
        detached.unwrap_or_else(|| self.applied())
    }

    /// Makes a peer's snapshot the state and the kept snapshot.
    pub(crate) async fn replace(
        self: &Arc<Self>,
        meta: Meta,
        received: Received,
    ) -> io::Result<()> {
        let detached = Arc::clone(&self.feed.detached).lock_owned().await;
        let state = Arc::clone(self);
        // The lock goes along: this runs to its end even if the caller is dropped.
        blocking(move || {
            let _building = lock(&state.building);
            let index = meta.last_log_id.map_or(0, |id| id.index);
            let seen = state.applied().max(state.readable());
            let delivered = detached.unwrap_or_else(|| state.applied());
            let kept = state.snapshots.newest();
            if !(seen..=delivered).contains(&index) || kept.is_some_and(|it| it.index() >= index) {
                return Err(io::Error::other("the state has moved past the snapshot"));
            }
            let old = state.generation().map_err(io::Error::other)?.number;
            snapshot::install_now(&state, &meta, SnapshotDir::Received(Box::new(received)))?;
            state.readable.fetch_max(index, Ordering::SeqCst);
            state.remove_unopened(old);
            Ok(())
        })
        .await
    }

    /// A withheld, empty state in place of one that did not open, whose files stay as they are. It reports the position of the kept
    /// snapshot, from which the log is complete.
    pub(crate) fn placeholder(
        data: &Path,
        identity: &Identity,
        reason: &str,
    ) -> Result<Self, OpenError> {
        let dir = data.join(STATE_DIR);
        let read = |source| OpenError::Read {
            path: dir.clone(),
            source,
        };
        let snapshots = Snapshots::open(data.join(SNAPSHOT_DIR), identity).map_err(read)?;
        let meta = snapshots.newest().map(|kept| kept.meta.clone());
        let meta = meta.unwrap_or_default();
        let position = Position {
            applied: meta.last_log_id,
            membership: meta.last_membership,
            ..Position::default()
        };
        let path = generation_dir(&dir, PLACEHOLDER);
        remove_dir(&path).map_err(read)?;
        let db = Arc::new(rocks::open(&path)?);
        let generation = Generation::new(PLACEHOLDER, db, &position).map_err(read)?;
        let damage = Damage::new(DamageKind::State, reason);
        generation.condition.withhold(damage);
        Ok(Self::new(dir, identity, generation, position, snapshots))
    }

    /// Goes back to the kept snapshot, or to an empty state if the log was never `purged`; Raft applies the log from there. Only before
    /// Raft starts, and only with an intact log. Blocks.
    pub(crate) fn rebuild(&self, purged: Option<LogId>) -> io::Result<()> {
        let old = self.generation().map_err(io::Error::other)?.number;
        let kept = self.snapshots.newest();
        let from_snapshot = match kept.filter(|kept| kept.meta.last_log_id >= purged) {
            Some(kept) => snapshot::install_now(self, &kept.meta.clone(), SnapshotDir::Kept(kept)),
            None => Err(io::Error::other("there is no snapshot")),
        };
        match from_snapshot {
            Err(_) if purged.is_none() => snapshot::install_empty(self)?,
            installed => installed?,
        }
        self.readable.store(self.applied(), Ordering::SeqCst);
        self.remove_unopened(old);
        snapshot::add(&self.counters.rebuilt, 1);
        Ok(())
    }

    /// After generation `old` was replaced: if it was the placeholder, removes the generation that it stood in for.
    fn remove_unopened(&self, old: u64) {
        let (PLACEHOLDER, Ok(live)) = (old, self.generation()) else {
            return;
        };
        let removed = generations(&self.dir).and_then(|numbers| {
            let mut unopened = numbers.into_iter().filter(|n| (1..live.number).contains(n));
            unopened.try_for_each(|number| remove_dir(&generation_dir(&self.dir, number)))
        });
        if let Err(error) = removed {
            tracing::warn!(%error, "failed to remove the damaged state; it is removed at the next start");
        }
    }
}
