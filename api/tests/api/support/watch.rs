//! The watch of the store in memory. It compares states, so it also sees what a test changes
//! directly.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use strongroom_api::ports::{KeyChange, KeyWatch, StoreError};

use super::Cluster;

/// So many changes between two calls lose a watch.
pub(crate) const MAX_CHANGES: usize = 50;

/// The log index of the last change of each key, and its value unless it was deleted.
type Rows = BTreeMap<Vec<u8>, (u64, Option<Bytes>)>;

pub(super) struct TestWatch {
    cluster: Arc<Cluster>,
    id: usize,
    prefix: Vec<u8>,
    seen: Mutex<Rows>,
}

impl TestWatch {
    pub(super) fn new(cluster: &Arc<Cluster>, id: usize, prefix: &[u8]) -> Self {
        let mut watch = Self {
            cluster: Arc::clone(cluster),
            id,
            prefix: prefix.to_vec(),
            seen: Mutex::default(),
        };
        watch.seen = Mutex::new(watch.rows());
        watch
    }

    fn rows(&self) -> Rows {
        self.cluster.with_state_of(self.id, |state| {
            let is_watched = |key: &[u8]| key.starts_with(&self.prefix);
            let deleted = state.tombstones.range(self.prefix.clone()..);
            let deleted = deleted.take_while(|(key, _)| is_watched(key));
            let mut rows: Rows = deleted
                .map(|(key, index)| (key.clone(), (*index, None)))
                .collect();
            let stored = state.map.range(self.prefix.clone()..);
            let stored = stored.take_while(|(key, _)| is_watched(key));
            rows.extend(
                stored.map(|(key, (index, value))| (key.clone(), (*index, Some(value.clone())))),
            );
            rows
        })
    }
}

impl KeyWatch for TestWatch {
    fn changes(&self) -> Result<Option<Vec<KeyChange>>, StoreError> {
        let (now, mut seen) = (self.rows(), self.seen.lock().unwrap());
        let written = now.keys().filter(|key| seen.get(*key) != now.get(*key));
        let deleted = seen.keys().filter(|key| !now.contains_key(*key));
        let changes = written.chain(deleted);
        let exists = |key| now.get(key).is_some_and(|(_, value)| value.is_some());
        let changes = changes.map(|key| (key.clone(), exists(key)));
        let changes: Vec<_> = changes.collect();
        if changes.len() >= MAX_CHANGES {
            return Ok(None);
        }
        *seen = now;
        Ok(Some(changes))
    }
}
