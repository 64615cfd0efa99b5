//! The change stream's types: what commands did to the key space, in a form that can be replayed
//! elsewhere.
//!
//! Invariant: keys and values never appear in `Debug`.

use std::fmt;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::types::epoch::Epoch;

/// What a command did to one key.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyEffect {
    /// `value` was stored under `key`.
    Put {
        /// Opaque key.
        key: Bytes,
        /// Opaque value.
        value: Bytes,
    },
    /// `key` was removed, or was already absent.
    Delete {
        /// Opaque key.
        key: Bytes,
    },
}

impl fmt::Debug for KeyEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value } => write!(f, "Put({}B, {}B)", key.len(), value.len()),
            Self::Delete { key } => write!(f, "Delete({}B)", key.len()),
        }
    }
}

/// One command that took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedChange {
    /// The command's log index.
    pub index: u64,
    /// The proposer's clock in milliseconds since the Unix epoch; 0 if unknown. Not monotonic.
    pub time_ms: u64,
    /// The command's effects in order; never empty.
    pub effects: Vec<KeyEffect>,
}

/// All changes in `(after, through]`; see [`crate::Raft::changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeStreamBatch {
    /// In log order. May be empty although `through` has advanced.
    pub changes: Vec<AppliedChange>,
    /// The last log index that is covered.
    pub through: u64,
    /// Term of the entry at `through`.
    pub term: u64,
    /// The [timeline](crate::RaftState::timeline) at `after` and at `through`. A consumer must
    /// compare it with the timeline of the data that it already has.
    pub timeline: [u8; 16],
    /// An upper bound on the value that [`crate::RaftState::put_count`] had at `through`.
    pub put_count: u64,
}

/// Why the stream cannot be continued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// The entries are purged, or this node has no record of which of them took effect, or the
    /// index is ahead of this node.
    #[error("this node does not have the changes after that log index")]
    Unavailable,
    /// The next entry begins another timeline.
    #[error("a restore or a quorum recovery follows that log index")]
    Forked,
    /// A disk error or damaged data, or the node is shutting down.
    #[error("reading the changes failed: {0}")]
    Failed(String),
}

/// Derives the ID of a timeline. `last_restore_id` is all zeroes before the first restore. Backups
/// store the result, so the derivation must not change.
pub(crate) fn timeline_id(
    cluster_id: &[u8; 16],
    last_restore_id: &[u8; 16],
    term: u64,
) -> [u8; 16] {
    let mut hash = Sha256::new_with_prefix(b"strongroom timeline");
    hash.update(cluster_id);
    hash.update(last_restore_id);
    hash.update(Epoch::from_term(term).0.to_be_bytes());
    let hash: [u8; 32] = hash.finalize().into();
    hash.first_chunk().copied().unwrap_or_default()
}
