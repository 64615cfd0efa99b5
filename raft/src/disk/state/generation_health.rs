//! Tracks the known damage of one generation (one RocksDB database) of the state.
//!
//! Invariants
//! - Damage belongs to a generation: it ends when the generation is replaced. A read error is also
//!   cleared if the generation later passes a *scrub*, a verification of all its checksums.
//! - It is recorded in the generation's own directory, so the record and the data are replaced in
//!   one step.
//! - A state that may hold wrong data, because it did not open or has *diverged* from the
//!   majority's, is *withheld*: it is neither read nor written. A failed checksum cannot yield a
//!   wrong value, so a state with only that kind of damage serves what it can read.

use std::{
    fs, io,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use super::{RaftState, directories::generation_dir, stored::without_wal};
use crate::{
    disk::{
        identity::write_atomically,
        keys::{DAMAGED_FILE, DIVERGED_FILE},
        rocks,
    },
    types::damage::{Damage, DamageKind, damage_reason, is_damage_detection_enabled},
};

/// The damage of one generation.
#[derive(Debug, Default)]
pub(crate) struct GenerationHealth {
    damage: Mutex<Option<Damage>>,
    withheld: AtomicBool,
    /// No log entry is applied to it any more.
    apply_halted: AtomicBool,
}

impl GenerationHealth {
    /// The damage on record in generation directory `dir`.
    pub(super) fn load(dir: &Path) -> Self {
        let health = Self::default();
        // The file's existence records the damage; its text is only the reason.
        let reason = |name| {
            let path = dir.join(name);
            if path.exists() && is_damage_detection_enabled() {
                Some(fs::read_to_string(&path).unwrap_or_default())
            } else {
                None
            }
        };
        if let Some(reason) = reason(DIVERGED_FILE) {
            health.withhold(Damage::new(DamageKind::Diverged, reason));
        } else if let Some(reason) = reason(DAMAGED_FILE) {
            health.mark_damaged(reason);
        }
        health
    }

    pub(super) fn damage(&self) -> Option<Damage> {
        self.damage.lock().clone()
    }

    /// Marks the generation as damaged if `error` indicates damage. Returns whether it does.
    pub(super) fn mark_if_damage(&self, error: &io::Error) -> bool {
        let Some(reason) = damage_reason(error) else {
            return false;
        };
        self.mark_damaged(reason);
        true
    }

    fn mark_damaged(&self, reason: String) {
        self.damage
            .lock()
            .get_or_insert_with(|| Damage::new(DamageKind::State, reason));
    }

    /// Stops applying log entries to the generation.
    pub(super) fn halt_apply(&self) {
        self.apply_halted.store(true, Ordering::SeqCst);
        // The damage may have been cleared since it was observed, and only a damaged state is
        // repaired.
        self.mark_damaged("a log entry could not be applied".to_owned());
    }

    /// Stops reading from and applying to the generation.
    pub(crate) fn withhold(&self, damage: Damage) {
        *self.damage.lock() = Some(damage);
        self.withheld.store(true, Ordering::SeqCst);
        self.halt_apply();
    }

    /// Fails if the generation must not be read.
    pub(super) fn check_readable(&self) -> io::Result<()> {
        if !self.withheld.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(io::Error::other(
            "this node's state is damaged and is waiting for repair from another node",
        ))
    }
}

/// What the node must do after [`RaftState::clear_damage`].
pub(crate) enum AfterDamageCleared {
    Continue,
    /// Applying has halted in the middle of a batch, and resumes only after a restart.
    Restart,
}

impl RaftState {
    /// Unrepaired damage to the state or the local snapshot. Cheap.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        let live = self.with_health(GenerationHealth::damage).flatten();
        live.or_else(|| self.snapshots.newest()?.damage())
    }

    /// Whether every read fails until a repair: the state has diverged, or did not open.
    #[must_use]
    pub fn is_withheld(&self) -> bool {
        self.with_health(|health| health.check_readable().is_err()) == Some(true)
    }

    /// Whether log entries are not applied until a repair.
    #[must_use]
    pub fn is_apply_halted(&self) -> bool {
        self.with_health(|health| health.apply_halted.load(Ordering::SeqCst)) == Some(true)
    }

    /// Whether a new snapshot may replace the local one. For a damaged state only if the snapshot
    /// is damaged too: an intact snapshot and the log after it are a second copy of the state.
    pub(crate) fn may_replace_snapshot(&self) -> bool {
        let is_intact = self
            .with_health(GenerationHealth::damage)
            .flatten()
            .is_none();
        let snapshot = self.snapshots.newest();
        is_intact
            || (!self.is_apply_halted()
                && snapshot.is_some_and(|snapshot| snapshot.damage().is_some()))
    }

    /// Checks whether a flush or a compaction has encountered damage. RocksDB reports that only to
    /// the next write. Blocks.
    pub(crate) fn check_background_errors(&self) {
        let Ok(generation) = self.generation() else {
            return;
        };
        let errors = generation
            .db
            .property_int_value("rocksdb.background-errors");
        if matches!(errors, Ok(Some(1..)))
            && let Err(error) = generation
                .db
                .write_opt(rocksdb::WriteBatch::default(), &without_wal())
        {
            generation.health.mark_if_damage(&io::Error::other(error));
        }
    }

    /// Stops compaction of a damaged live generation, and records the damage on disk for the next
    /// start. Blocks.
    pub(crate) fn record_damage(&self) -> io::Result<()> {
        let generation = self.generation().map_err(io::Error::other)?;
        let Some(damage) = generation.health.damage() else {
            return Ok(());
        };
        let name = if damage.kind == DamageKind::Diverged {
            if let Some(snapshot) = self.snapshots.newest() {
                snapshot.mark_damaged("it was taken from a state that has diverged".to_owned());
            }
            DIVERGED_FILE
        } else {
            DAMAGED_FILE
        };
        let compaction_disabled = rocks::set_auto_compaction(&generation.db, false);
        let path = generation_dir(&self.dir, generation.number).join(name);
        write_atomically(&path, damage.reason.as_bytes()).and(compaction_disabled)
    }

    /// The number of the live generation, if it is damaged and can still be read.
    pub(crate) fn damaged_generation(&self) -> Option<u64> {
        let live = self.generation().ok()?;
        live.health.check_readable().ok()?;
        live.health.damage().map(|_| live.number)
    }

    /// Undoes [`RaftState::record_damage`] for generation `number`, which has passed a scrub.
    /// Blocks.
    pub(crate) fn clear_damage(&self, number: u64) -> io::Result<AfterDamageCleared> {
        let generation = self.generation().map_err(io::Error::other)?;
        if self.damaged_generation() != Some(number) {
            return Ok(AfterDamageCleared::Continue);
        }
        match fs::remove_file(generation_dir(&self.dir, number).join(DAMAGED_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        rocks::set_auto_compaction(&generation.db, true)?;
        let mut damage = generation.health.damage.lock();
        if generation.health.apply_halted.load(Ordering::SeqCst) {
            return Ok(AfterDamageCleared::Restart);
        }
        damage.take_if(|damage| damage.kind == DamageKind::State);
        Ok(AfterDamageCleared::Continue)
    }

    fn with_health<T>(&self, read: impl FnOnce(&GenerationHealth) -> T) -> Option<T> {
        let live = self.live.load();
        live.as_ref().map(|live| read(&live.health))
    }
}
