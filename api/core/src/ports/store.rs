//! The replicated key space. A [`Store`] sees only what is written to disk: ciphertext under
//! encrypted names, apart from the few plaintext records that a node reads before it is unsealed.

use std::{fmt, ops::ControlFlow, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;

/// A stored value with the log index of the command that last wrote it.
///
/// The pair (stored key, `mod_index`) names one immutable value, so anything derived from it may be
/// cached under that pair without ever being invalidated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionedValue {
    /// Raft log index of the write.
    pub mod_index: u64,
    /// Barrier ciphertext, or a seal-wrap envelope around it.
    pub value: Bytes,
}

/// A stored key and its value.
pub type StoredEntry = (Bytes, VersionedValue);

/// The size of a page of [`Store::entries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimit {
    /// The maximum number of values.
    pub values: usize,
    /// The maximum size of the keys and values together. The first entry may exceed it.
    pub bytes: usize,
}

/// The state that a stored key must have for a batch to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// No value is stored under the key.
    Absent,
    /// The value was last written at this log index.
    ModIndex(u64),
}

/// An atomic change of the key space, stored as one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredBatch {
    /// The idempotency key: a batch with this ID is applied at most once, however often it is sent.
    /// A batch whose ID is all zeros is applied every time.
    pub request_id: [u8; 16],
    /// A log index, not a time: the commit index when the request was first seen. The batch is
    /// rejected if it arrives so long after this index that the idempotency record of an earlier
    /// attempt may have been dropped.
    pub seen_at: u64,
    /// The preconditions. If any fails, the whole batch is rejected.
    pub checks: Vec<(Vec<u8>, Precondition)>,
    /// Keys and their new values.
    pub puts: Vec<(Vec<u8>, Bytes)>,
    /// Keys to remove, after all `puts` are applied. Removing an absent key is not an error.
    pub deletes: Vec<Vec<u8>>,
    /// The encrypted response to the request, or empty for none. If the batch is applied, the
    /// response is retained for as long as the request ID.
    pub answer: Bytes,
}

/// A batch that was applied, now or earlier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The log index at which the batch was applied.
    pub index: u64,
    /// The original response, if a batch with the same request ID was applied earlier. `None` if
    /// this batch was the first.
    pub first: Option<Bytes>,
}

/// The recorded outcome of an earlier request. `Response` is ciphertext in the store, and plaintext
/// in the layers above.
#[derive(Clone, PartialEq, Eq)]
pub enum IdempotencyRecord<Response = Bytes> {
    /// The request's batch was applied.
    Applied {
        /// The log index at which the batch was applied.
        index: u64,
        /// The response that was stored with the batch.
        answer: Response,
    },
    /// A precondition of the request's batch failed.
    CheckFailed,
}

impl<Response> fmt::Debug for IdempotencyRecord<Response> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied { index, .. } => write!(f, "Applied({index})"),
            Self::CheckFailed => f.write_str("CheckFailed"),
        }
    }
}

/// Why a store operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Nothing was written: the request should go to the leader, if one is known.
    #[error("this node is not the leader")]
    NotLeader,
    /// Nothing was written or read: there is no leader, or it cannot reach a quorum.
    #[error("the cluster has no leader with a quorum")]
    NoQuorum,
    /// Nothing was written: too much is in flight; try again later.
    #[error("the server is busy")]
    Busy,
    /// Nothing was written: the leader's disk is nearly full.
    #[error("the disk of the leader is nearly full; writes are rejected until space is freed")]
    NoRoom,
    /// Nothing was written: the batch is larger than an entry may be.
    #[error(
        "put failed due to value being too large; got {len} bytes, max: {max} bytes \
         (the storage stanza's max_entry_size)"
    )]
    TooLarge {
        /// The encoded size, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// Nothing was written: a precondition of the batch failed.
    #[error("a precondition of the write failed")]
    CheckFailed,
    /// Nothing was written or read: a restore has replaced all data, including the keyring that
    /// this store was opened with.
    #[error("the data has just been replaced by a snapshot restore")]
    Superseded,
    /// Nothing was written: on a DR secondary, only replication may change that value.
    #[error("the cluster has become a DR secondary and accepts no writes")]
    Secondary,
    /// The outcome is unknown: the write may or may not be applied later.
    #[error("the outcome of the write is unknown")]
    Unknown,
    /// The node cannot continue. The details are in its log.
    #[error("storage failed: {0}")]
    Fatal(String),
}

/// Receives a stored key and steers the walk: `Continue(None)` goes to the next key,
/// `Continue(Some(bytes))` skips to the first key that sorts after `bytes`, and `Break` stops.
pub type KeyVisitor = Box<dyn FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>> + Send>;

/// A key that was written or deleted, and whether it exists afterwards.
pub type KeyChange = (Vec<u8>, bool);

/// Records changes to stored keys until it is dropped; see [`Store::watch`].
pub trait KeyWatch: Send + Sync {
    /// The keys that this node has written or deleted since the last call. `None`: changes were
    /// lost, because there were too many or the node's state was replaced.
    fn changes(&self) -> Result<Option<Vec<KeyChange>>, StoreError>;
}

/// The watch of a store that does not record changes.
struct NoopKeyWatch;

impl KeyWatch for NoopKeyWatch {
    fn changes(&self) -> Result<Option<Vec<KeyChange>>, StoreError> {
        Ok(None)
    }
}

/// The replicated key space: opaque keys, opaque values.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Returns once this node's state holds every write acknowledged before the call.
    ///
    /// # Errors
    /// `NoQuorum` when no leader confirms an index before `deadline`.
    ///
    /// Source: Ongaro's dissertation §6.4 (ReadIndex).
    async fn linearize(&self, deadline: Instant) -> Result<(), StoreError>;

    /// Whether this node has applied `index`, waiting for it until `deadline`.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> bool;

    /// The value stored under `key` on this node.
    async fn get(&self, key: &[u8]) -> Result<Option<VersionedValue>, StoreError>;

    /// Up to `limit` keys that start with `prefix` and sort strictly after `after`, in byte order.
    async fn keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError>;

    /// Like [`Store::keys`], with the values, which are not cached. Only an empty page is the last
    /// one.
    async fn entries(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: PageLimit,
    ) -> Result<Vec<StoredEntry>, StoreError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut keys = self.keys(prefix, after, limit.values).await?;
        while let Some(last) = keys.last().cloned() {
            for key in keys {
                if let Some(stored) = self.get(&key).await? {
                    bytes += key.len() + stored.value.len();
                    if bytes > limit.bytes && !entries.is_empty() {
                        break;
                    }
                    entries.push((key, stored));
                }
            }
            if !entries.is_empty() {
                break;
            }
            // All were deleted after they were listed.
            keys = self.keys(prefix, Some(&last), limit.values).await?;
        }
        Ok(entries)
    }

    /// Calls `visitor` with the keys that start with `prefix`, in byte order and from one
    /// consistent view, on a thread that may block on disk I/O. The walk continues until `visitor`
    /// stops it, even if the future is dropped.
    async fn walk(&self, prefix: &[u8], visitor: KeyVisitor) -> Result<(), StoreError>;

    /// Replicates and applies `batch`, unless a batch with its request ID was applied before. Works
    /// only on the leader.
    async fn commit(&self, batch: StoredBatch, deadline: Instant) -> Result<Committed, StoreError>;

    /// Like [`Store::commit`], but ignores [`Store::max_entry_size`]. For the server's own
    /// maintenance, which must not stall.
    async fn commit_maintenance(
        &self,
        batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        self.commit(batch, deadline).await
    }

    /// The size of the largest encoded batch that [`Store::commit`] accepts, in bytes.
    fn max_entry_size(&self) -> usize {
        usize::MAX
    }

    /// The idempotency record of this request ID in this node's applied state. On a leader, `None`
    /// means that there is no such batch, that it is in flight on this node, or that its record is
    /// too old and was dropped.
    async fn outcome(&self, request_id: [u8; 16]) -> Result<Option<IdempotencyRecord>, StoreError>;

    /// The log indexes and responses of up to `limit` idempotency records after `index`, in order.
    /// A response may be empty.
    async fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let _ = (index, limit);
        Ok(Vec::new())
    }

    /// The log index of the last write of `key`, without reading its value.
    async fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StoreError> {
        Ok(self.get(key).await?.map(|stored| stored.mod_index))
    }

    /// Hints that the store can evict the value under `key` from its cache: the caller caches it,
    /// and will only call [`Store::mod_index`].
    fn release(&self, key: &[u8]);

    /// Like [`Store::commit`], but works on any node: a follower forwards the batch to the leader.
    async fn commit_anywhere(
        &self,
        batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError>;

    /// Starts to record changes to the keys that start with `prefix`. A walk that starts later sees
    /// all earlier changes. The default watch always reports lost changes, so each page of a
    /// paginated list scans its whole folder.
    fn watch(&self, prefix: &[u8]) -> Result<Box<dyn KeyWatch>, StoreError> {
        let _ = prefix;
        Ok(Box::new(NoopKeyWatch))
    }

    /// This node's applied index. Must be cheap: every request calls it.
    fn applied(&self) -> u64;

    /// The commit index as far as this node knows. Anything proposed from now on gets a higher
    /// index. Cheap.
    fn committed(&self) -> u64;

    /// The term in which this node believes that it is the leader, or `None` if it is not the
    /// leader. Cheap.
    fn leading_term(&self) -> Option<u64>;

    /// Confirms that no other node has been the leader since this one took over in `term`.
    /// Decisions based on this node's state before the call are then as valid as those based on
    /// linearized state.
    ///
    /// # Errors
    /// `NotLeader` if another node has been the leader, or may have been; `NoQuorum` if that cannot
    /// be determined before `deadline`.
    async fn confirm_leader(&self, term: u64, deadline: Instant) -> Result<(), StoreError>;

    /// See [`strongroom_kit::StorageView::timeline`].
    fn timeline(&self) -> String {
        String::new()
    }

    /// The ID of the last restore, or empty. Unlike the timeline, a quorum recovery keeps it.
    fn last_restore(&self) -> String {
        String::new()
    }
}
