//! Snapshots of the cluster in memory. A file is its stored entries as JSON.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use strongroom_api::ports::{OpenedSnapshot, SnapshotEntries, SnapshotError, VersionedValue};

use super::{Cluster, TestBarrier, TestWrap};

/// Small, so that listings and skips cross batches.
const BATCH_ENTRIES: usize = 2;

type FileEntry = (Vec<u8>, u64, Vec<u8>);

struct TestEntries(BTreeMap<Bytes, VersionedValue>);

impl SnapshotEntries for TestEntries {
    fn entries_from(&self, key: &[u8]) -> io::Result<Vec<(Bytes, VersionedValue)>> {
        let batch = self.0.range(Bytes::copy_from_slice(key)..);
        let batch = batch.map(|(key, value)| (key.clone(), value.clone()));
        Ok(batch.take(BATCH_ENTRIES).collect())
    }
}

/// The cluster's current state as a file.
pub(crate) fn save(cluster: &Cluster) -> String {
    let state = cluster.state.lock().unwrap();
    let entries = state.map.iter();
    let entries = entries.map(|(key, (index, value))| (key.clone(), *index, value.to_vec()));
    serde_json::to_string(&entries.collect::<Vec<FileEntry>>()).unwrap()
}

pub(super) fn open(cluster: &Arc<Cluster>, file: &[u8]) -> Result<OpenedSnapshot, SnapshotError> {
    let entries: Vec<FileEntry> = serde_json::from_slice(file)
        .map_err(|_| SnapshotError::BadSnapshot("it is not a snapshot".to_owned()))?;
    let index = entries.iter().map(|(_, index, _)| *index).max();
    let entries = entries.into_iter().map(|(key, mod_index, value)| {
        let value = value.into();
        (key.into(), VersionedValue { mod_index, value })
    });
    Ok(OpenedSnapshot {
        entries: Arc::new(TestEntries(entries.collect())),
        barrier: Arc::new(TestBarrier(Arc::clone(cluster))),
        seal_wrap: Arc::new(TestWrap(Arc::clone(cluster))),
        index: index.unwrap_or_default(),
        time: strongroom_kit::time::rfc3339(cluster.clock.load(Ordering::SeqCst)),
        warnings: Vec::new(),
    })
}
