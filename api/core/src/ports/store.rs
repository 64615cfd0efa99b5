//! The replicated key space. A [`Store`] sees only ciphertext and encrypted names.

use std::{fmt, ops::ControlFlow, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;

/// A stored value with the log index of the command that last wrote it.
///
/// The pair (stored key, `mod_index`) names one immutable value, so anything derived from it may be cached under that
/// pair without ever being invalidated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionedValue {
    /// Raft log index of the write.
    pub mod_index: u64,
    /// Barrier ciphertext, or a seal-wrap envelope around it.
    pub value: Bytes,
}

/// What a stored key must look like for a batch to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// No value is stored under the key.
    Absent,
    /// The value was last written at this log index.
    ModIndex(u64),
}

/// All-or-nothing change of the key space: one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredBatch {
    /// Names the request; the same id is applied at most once, however often it is sent. All zeros names no request: it is applied each time.
    pub request_id: [u8; 16],
    /// A log index that was committed when the request was first seen. The batch is refused so far behind it that an earlier copy may
    /// be forgotten.
    pub seen_at: u64,
    /// Conditions; any that fails rejects the whole batch.
    pub checks: Vec<(Vec<u8>, Precondition)>,
    /// Keys and their new values.
    pub puts: Vec<(Vec<u8>, Bytes)>,
    /// Keys to remove; removing an absent key is not an error.
    pub deletes: Vec<Vec<u8>>,
    /// What the request is answered with, as ciphertext; empty: nothing. It is remembered as long as the id, if the batch is applied.
    pub answer: Bytes,
}

/// A batch that was applied, now or earlier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Log index at which it was.
    pub index: u64,
    /// `Some`: it was applied before, under the same request id. This is the answer that came with it then.
    pub first: Option<Bytes>,
}

/// What came of a request that was seen before. `Answer` is ciphertext in the store and plaintext above it.
#[derive(Clone, PartialEq, Eq)]
pub enum IdempotencyRecord<Answer = Bytes> {
    /// Its batch was applied.
    Applied {
        /// Log index at which it was.
        index: u64,
        /// The answer that came with it.
        answer: Answer,
    },
    /// A condition of its batch did not hold.
    CheckFailed,
}

impl<Answer> fmt::Debug for IdempotencyRecord<Answer> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied { index, .. } => write!(f, "Applied({index})"),
            Self::CheckFailed => f.write_str("CheckFailed"),
        }
    }
}

/// Why the store did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Nothing was written; the leader (if known) should be asked instead.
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
        "put failed due to value being too large; got {len} bytes, max: {max} bytes (the storage stanza's max_entry_size)"
    )]
    TooLarge {
        /// Encoded size, bytes.
        len: usize,
        /// Limit, bytes.
        max: usize,
    },
    /// Nothing was written: a condition of the batch did not hold.
    #[error("a precondition of the write failed")]
    CheckFailed,
    /// Nothing was written or read: a restore has replaced all data, and with it the keys that this store was opened by.
    #[error("the data has just been replaced by a snapshot restore")]
    Superseded,
    /// Nothing was written: only replication changes that value here.
    #[error("the cluster has become a DR secondary and accepts no writes")]
    Secondary,
    /// The write may or may not be applied later.
    #[error("the outcome of the write is unknown")]
    Unknown,
    /// The node cannot go on; details are in its log.
    #[error("storage failed: {0}")]
    Fatal(String),
}

/// Looks at a stored key and says what comes next: the following one, the first that sorts after the given bytes, or nothing more.
pub type KeyVisitor = Box<dyn FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>> + Send>;

/// A key that was written or deleted, and whether it exists afterwards.
pub type KeyChange = (Vec<u8>, bool);

/// Records changes to stored keys until it is dropped; see [`Store::watch`].
pub trait KeyWatch: Send + Sync {
    /// The keys that this node has written or deleted since the last call. `None`: changes were lost,
    /// because there were too many or the node's state was replaced.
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

    /// Shows `visit` the keys that start with `prefix`, in byte order and all as of one moment, on a thread that may wait for the disk.
    /// It goes on until `visit` ends it, also when nobody waits for it any more.
    async fn walk(&self, prefix: &[u8], visitor: KeyVisitor) -> Result<(), StoreError>;

    /// Replicates and applies `batch`, unless its request id shows that this was done before. Only the leader can.
    async fn commit(&self, batch: StoredBatch, deadline: Instant) -> Result<Committed, StoreError>;

    /// As [`Store::commit`], whatever [`Store::max_entry_size`] is: for the server's own work, which must not stall.
    async fn commit_maintenance(
        &self,
        batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        self.commit(batch, deadline).await
    }

    /// The largest encoded batch that [`Store::commit`] takes, bytes.
    fn max_entry_size(&self) -> usize {
        usize::MAX
    }

    /// What came of the batch with this request id, as far as this node has applied; `None`: it knows of none. On a leader that means
    /// that there is none, or that it is in flight on this very node.
    async fn outcome(&self, request_id: [u8; 16]) -> Result<Option<IdempotencyRecord>, StoreError>;

    /// The log indexes and answers of up to `limit` remembered batches after `index`, in order. An answer may be empty.
    async fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let _ = (index, limit);
        Ok(Vec::new())
    }

    /// Log index of the last write of `key`, without reading its value.
    async fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StoreError> {
        Ok(self.get(key).await?.map(|stored| stored.mod_index))
    }

    /// A hint: the caller keeps the value under `key` in memory itself, and will ask only for [`Store::mod_index`].
    fn release(&self, key: &[u8]);

    /// As [`Store::commit`], on any node: one that does not lead has the leader commit the batch.
    async fn commit_anywhere(
        &self,
        batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError>;

    /// Starts to record changes to the keys that start with `prefix`. A walk that starts later sees all earlier changes.
    /// The default watch always reports lost changes, so each page of a list walks its folder.
    fn watch(&self, prefix: &[u8]) -> Result<Box<dyn KeyWatch>, StoreError> {
        let _ = prefix;
        Ok(Box::new(NoopKeyWatch))
    }

    /// Log index this node has applied. Asked for with every request: cheap.
    fn applied(&self) -> u64;

    /// Log index up to which this node knows entries to be committed: what is sent from now on comes behind it. Cheap.
    fn committed(&self) -> u64;

    /// The term in which this node leads as far as it knows; `None`: it does not. Cheap.
    fn leading_term(&self) -> Option<u64>;

    /// Returns if no other node has led since this one began to lead in `term`: whatever was decided on this node's state before the
    /// call is then as good as decided on linearized state.
    ///
    /// # Errors
    /// `NotLeader` when another node has led, or may have; `NoQuorum` when nobody can tell before `deadline`.
    async fn confirm_leader(&self, term: u64, deadline: Instant) -> Result<(), StoreError>;
}
