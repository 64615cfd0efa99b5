//! A snapshot that the node has opened for reading, beside the live data.

use std::{io, sync::Arc};

use bytes::Bytes;

use super::{Barrier, SealWrap, VersionedValue};

/// The stored keys and values of a snapshot. Both are ciphertext.
pub trait SnapshotEntries: Send + Sync + 'static {
    /// Some consecutive entries in byte order, beginning with the first whose key is not less than
    /// `key`. Empty only if there is no such entry. May block on disk I/O.
    fn entries_from(&self, key: &[u8]) -> io::Result<Vec<(Bytes, VersionedValue)>>;
}

/// An authenticated snapshot, with the keys that decrypt it. Dropping it frees its disk space.
pub struct OpenedSnapshot {
    /// Its data.
    pub entries: Arc<dyn SnapshotEntries>,
    /// A barrier with the snapshot's own keyring, which still has the barrier keys that the cluster
    /// has removed since.
    pub barrier: Arc<dyn Barrier>,
    /// Seal wrap with the snapshot's seal keys.
    pub seal_wrap: Arc<dyn SealWrap>,
    /// The log index of its state.
    pub index: u64,
    /// The time of its state, in RFC 3339 format.
    pub time: String,
    /// What an operator should know before using it.
    pub warnings: Vec<String>,
}
