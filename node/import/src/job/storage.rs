//! The in-memory storage that a job's engine reads and writes. It also collects all writes, which
//! the job sends to the server if the atomic conversion of their object succeeds.
//!
//! It has no entities, so `fill`, which expands an identity template, returns nothing.

use std::{collections::BTreeMap, ops::Bound};

use async_trait::async_trait;
use parking_lot::Mutex;
use strongroom_kit::{
    Failure, IdentityLookup, Lease, ReadWriteSet, StorageView, StorageWrite, StoredValue,
    ZeroizingVec, password,
};

/// Whether a write stays in memory, where later transactions can read it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WriteMode {
    Cached,
    #[default]
    Uncached,
}

pub(super) struct ConversionStorage {
    state: Mutex<ConversionStorageState>,
    feature_level: u32,
}

#[derive(Default)]
struct ConversionStorageState {
    /// The cached values, by path.
    cached_values: BTreeMap<String, ZeroizingVec>,
    /// The paths and previous values that the current conversion has replaced, in order.
    undo_log: Vec<(String, Option<ZeroizingVec>)>,
    /// Writes that the job has not collected with `take_unsent_writes` yet.
    unsent_writes: Vec<StorageWrite>,
    write_mode: WriteMode,
}

impl ConversionStorage {
    pub(super) fn new(feature_level: u32) -> Self {
        Self {
            state: Mutex::default(),
            feature_level,
        }
    }

    /// Sets whether the following writes are cached.
    pub(super) fn set_write_mode(&self, write_mode: WriteMode) {
        self.state.lock().write_mode = write_mode;
    }

    /// Commits a transaction: queues its writes for the job, and caches them if the write mode says
    /// so.
    pub(super) fn apply(&self, changes: ReadWriteSet) {
        let mut state = self.state.lock();
        let is_cached = state.write_mode == WriteMode::Cached;
        for write in changes.writes {
            let previous = match &write.value {
                Some(value) if is_cached => state
                    .cached_values
                    .insert(write.path.clone(), value.clone()),
                Some(_) | None => state.cached_values.remove(&write.path),
            };
            if is_cached || previous.is_some() {
                state.undo_log.push((write.path.clone(), previous));
            }
            state.unsent_writes.push(write);
        }
    }

    pub(super) fn take_unsent_writes(&self) -> Vec<StorageWrite> {
        std::mem::take(&mut self.state.lock().unsent_writes)
    }

    /// Clears the undo log. If the conversion failed, rolls back its cached writes.
    pub(super) fn commit_or_roll_back(&self, succeeded: bool) {
        let mut state = self.state.lock();
        let undo = std::mem::take(&mut state.undo_log);
        if succeeded {
            return;
        }
        for (path, previous) in undo.into_iter().rev() {
            match previous {
                Some(value) => state.cached_values.insert(path, value),
                None => state.cached_values.remove(&path),
            };
        }
    }
}

#[async_trait]
impl StorageView for ConversionStorage {
    async fn get(&self, path: &str, _wrapped: bool) -> Result<Option<StoredValue>, Failure> {
        let value = self.state.lock().cached_values.get(path).cloned();
        Ok(value.map(|value| StoredValue {
            value,
            // The `mod_index`. Any value will do, because no commit checks it.
            written_at: 1,
        }))
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let prefix = match folder {
            "" => String::new(),
            folder => format!("{folder}/"),
        };
        let state = self.state.lock();
        let range = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        let paths = state.cached_values.range::<str, _>(range);
        let suffixes = paths.map_while(|(path, _)| path.strip_prefix(&prefix));
        let names = suffixes.filter_map(|rest| rest.split_inclusive('/').next());
        let mut names: Vec<_> = names.map(str::to_owned).collect();
        names.dedup();
        Ok(names)
    }

    /// Returns the default policy for any name, because a setting may name any password policy, as
    /// it did in the source. A conversion generates no password.
    async fn password_policy(&self, _name: &str) -> Result<Option<String>, Failure> {
        Ok(Some(password::DEFAULT_POLICY.to_owned()))
    }

    fn feature_level(&self) -> u32 {
        self.feature_level
    }

    /// Engines key their caches by the log index of a write, and a conversion has no log.
    fn may_cache_secrets(&self) -> bool {
        false
    }

    async fn commit(&self, changes: ReadWriteSet, _lease: Option<&Lease>) -> Result<(), Failure> {
        self.apply(changes);
        Ok(())
    }
}

#[async_trait]
impl IdentityLookup for ConversionStorage {
    async fn fill(&self, _entity_id: &str, _template: &str) -> Result<Option<String>, Failure> {
        Ok(None)
    }
}
