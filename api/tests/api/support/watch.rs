//! The watch of the store in memory. It compares states, so it also sees what a test changes directly.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use strongroom_api::ports::{KeyChange, StoreError, Watch};

use super::Cluster;

/// So many changes between two calls lose a watch.
pub(crate) const MAX_CHANGES: usize = 50;

type Rows = BTreeMap<Vec<u8>, (u64, Bytes)>;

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
        self.cluster.seen_by(self.id, |state| {
            let rows = state.map.range(self.prefix.clone()..);
            let rows = rows.take_while(|(key, _)| key.starts_with(&self.prefix));
            rows.map(|(key, row)| (key.clone(), row.clone())).collect()
        })
    }
}

impl Watch for TestWatch {
    fn changes(&self) -> Result<Option<Vec<KeyChange>>, StoreError> {
        let (now, mut seen) = (self.rows(), self.seen.lock().unwrap());
        let written = now.keys().filter(|key| seen.get(*key) != now.get(*key));
        let deleted = seen.keys().filter(|key| !now.contains_key(*key));
        let changes = written.chain(deleted);
        let changes = changes.map(|key| (key.clone(), now.contains_key(key)));
        let changes: Vec<_> = changes.collect();
        if changes.len() >= MAX_CHANGES {
            return Ok(None);
        }
        *seen = now;
        Ok(Some(changes))
    }
}
