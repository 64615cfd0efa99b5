//! What a job has written and may read again.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use strongroom_kit::{
    Failure, Gathered, Identities, Lease, Rows, Stored, Text, Write, feature, password,
};

#[derive(Default)]
pub(super) struct MemoryRows(Mutex<State>);

#[derive(Default)]
struct State {
    values: BTreeMap<String, Text>,
    /// What the current attempt has replaced, in order.
    undo: Vec<(String, Option<Text>)>,
    /// Writes that have not been handed to the job.
    unsent: Vec<Write>,
    /// Whether writes can be read again.
    keeps: bool,
}

impl MemoryRows {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says whether the following writes stay in memory.
    pub(super) fn keep(&self, keeps: bool) {
        self.state().keeps = keeps;
    }

    pub(super) fn apply(&self, gathered: Gathered) {
        let mut state = self.state();
        for write in gathered.writes {
            let before = match write.value.as_ref().filter(|_| state.keeps) {
                Some(value) => state.values.insert(write.path.clone(), value.clone()),
                None => state.values.remove(&write.path),
            };
            if state.keeps || before.is_some() {
                state.undo.push((write.path.clone(), before));
            }
            state.unsent.push(write);
        }
    }

    pub(super) fn take_unsent(&self) -> Vec<Write> {
        std::mem::take(&mut self.state().unsent)
    }

    pub(super) fn end_attempt(&self, succeeded: bool) {
        let mut state = self.state();
        let undo = std::mem::take(&mut state.undo);
        for (path, before) in undo.into_iter().rev().filter(|_| !succeeded) {
            match before {
                Some(value) => state.values.insert(path, value),
                None => state.values.remove(&path),
            };
        }
    }
}

#[async_trait]
impl Rows for MemoryRows {
    async fn get(&self, path: &str, _wrapped: bool) -> Result<Option<Stored>, Failure> {
        let value = self.state().values.get(path).cloned();
        Ok(value.map(|value| Stored {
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
        let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        let paths = state.values.range::<str, _>(from);
        let below = paths.map_while(|(path, _)| path.strip_prefix(&prefix));
        let names = below.filter_map(|rest| rest.split_inclusive('/').next());
        let mut names: Vec<_> = names.map(str::to_owned).collect();
        names.dedup();
        Ok(names)
    }

    /// A setting may name any password policy, as it did in the source. No password is generated here.
    async fn password_policy(&self, _name: &str) -> Result<Option<String>, Failure> {
        Ok(Some(password::USUAL.to_owned()))
    }

    fn feature_level(&self) -> u32 {
        feature::MAX_LEVEL
    }

    /// Engines key their caches by the log index of a write, and there is none here.
    fn may_cache_secrets(&self) -> bool {
        false
    }

    async fn commit(&self, gathered: Gathered, _lease: Option<&Lease>) -> Result<(), Failure> {
        self.apply(gathered);
        Ok(())
    }
}

#[async_trait]
impl Identities for MemoryRows {
    async fn fill(&self, _entity_id: &str, _template: &str) -> Result<Option<String>, Failure> {
        Ok(None)
    }
}
