//! What a job has written and may read again.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use strongroom_kit::{
    Failure, IdentityLookup, Lease, ReadWriteSet, StorageView, StorageWrite, StoredValue,
    ZeroizingVec, feature, password,
};

#[derive(Default)]
pub(super) struct ConversionRows(Mutex<ConversionRowsState>);

#[derive(Default)]
struct ConversionRowsState {
    values: BTreeMap<String, ZeroizingVec>,
    /// What the current attempt has replaced, in order.
    undo_log: Vec<(String, Option<ZeroizingVec>)>,
    /// Writes that have not been handed to the job.
    unsent: Vec<StorageWrite>,
    /// Whether writes can be read again.
    cache_writes: bool,
}

impl ConversionRows {
    fn state(&self) -> MutexGuard<'_, ConversionRowsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says whether the following writes stay in memory.
    pub(super) fn set_cache_writes(&self, cache_writes: bool) {
        self.state().cache_writes = cache_writes;
    }

    pub(super) fn apply(&self, changes: ReadWriteSet) {
        let mut state = self.state();
        for write in changes.writes {
            let previous = match write.value.as_ref().filter(|_| state.cache_writes) {
                Some(value) => state.values.insert(write.path.clone(), value.clone()),
                None => state.values.remove(&write.path),
            };
            if state.cache_writes || previous.is_some() {
                state.undo_log.push((write.path.clone(), previous));
            }
            state.unsent.push(write);
        }
    }

    pub(super) fn take_unsent(&self) -> Vec<StorageWrite> {
        std::mem::take(&mut self.state().unsent)
    }

    pub(super) fn end_attempt(&self, succeeded: bool) {
        let mut state = self.state();
        let undo = std::mem::take(&mut state.undo_log);
        for (path, previous) in undo.into_iter().rev().filter(|_| !succeeded) {
            match previous {
                Some(value) => state.values.insert(path, value),
                None => state.values.remove(&path),
            };
        }
    }
}

#[async_trait]
impl StorageView for ConversionRows {
    async fn get(&self, path: &str, _wrapped: bool) -> Result<Option<StoredValue>, Failure> {
        let value = self.state().values.get(path).cloned();
        Ok(value.map(|value| StoredValue {
            value,
            written_at: 1,
        }))
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let prefix = match folder {
            "" => String::new(),
            folder => format!("{folder}/"),
        };
        let state = self.state();
        let range = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        let paths = state.values.range::<str, _>(range);
        let suffixes = paths.map_while(|(path, _)| path.strip_prefix(&prefix));
        let names = suffixes.filter_map(|rest| rest.split_inclusive('/').next());
        let mut names: Vec<_> = names.map(str::to_owned).collect();
        names.dedup();
        Ok(names)
    }

    /// A setting may name any password policy, as it did in the source. No password is generated here.
    async fn password_policy(&self, _name: &str) -> Result<Option<String>, Failure> {
        Ok(Some(password::DEFAULT_POLICY.to_owned()))
    }

    fn feature_level(&self) -> u32 {
        feature::MAX_LEVEL
    }

    /// Engines key their caches by the log index of a write, and there is none here.
    fn may_cache_secrets(&self) -> bool {
        false
    }

    async fn commit(&self, changes: ReadWriteSet, _lease: Option<&Lease>) -> Result<(), Failure> {
        self.apply(changes);
        Ok(())
    }
}

#[async_trait]
impl IdentityLookup for ConversionRows {
    async fn fill(&self, _entity_id: &str, _template: &str) -> Result<Option<String>, Failure> {
        Ok(None)
    }
}
