//! What the API needs from the rest of the node, as traits; `node` implements them on its own types.
//!
//! In: opaque stored keys and bytes, plaintext, HTTP requests to forward. Out: outcomes told apart by what the
//! caller does next.
//!
//! Invariants
//! - Nothing here names `raft` or `seal`: this crate depends on neither.
//! - A [`Store`] sees only ciphertext and encrypted names; a [`Barrier`] never does I/O.

use std::{
    fmt,
    ops::ControlFlow,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Empty, StreamBody, combinators::UnsyncBoxBody};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
pub use strongroom_kit::Failure as KmsError;
use tracing::Level;
use zeroize::Zeroizing;

use crate::{
    autopilot::AutopilotConfig, core::Core, request_id::RequestId, storage::StorageError,
    upgrade::FeatureLevels,
};

/// A stored value with the log index of the command that last wrote it.
///
/// The pair (stored key, `mod_index`) names one immutable value, so anything derived from it may be cached under that
/// pair without ever being invalidated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// Raft log index of the write.
    pub mod_index: u64,
    /// Barrier ciphertext, or a seal-wrap envelope around it.
    pub value: Bytes,
}

/// What a stored key must look like for a batch to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// No value is stored under the key.
    Absent,
    /// The value was last written at this log index.
    ModIndex(u64),
}

/// All-or-nothing change of the key space: one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredBatch {
    /// Names the request; the same id is applied at most once, however often it is sent.
    pub request_id: [u8; 16],
    /// A log index that was committed when the request was first seen. The batch is refused so far behind it that an earlier copy may
    /// be forgotten.
    pub seen_at: u64,
    /// Conditions; any that fails rejects the whole batch.
    pub checks: Vec<(Vec<u8>, Expect)>,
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
pub enum Remembered<Answer = Bytes> {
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

impl<Answer> fmt::Debug for Remembered<Answer> {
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
    #[error("the disk of the leader is nearly full; it takes no writes until there is room")]
    NoRoom,
    /// Nothing was written: the batch is larger than an entry may be.
    #[error("put failed due to value being too large; got {len} bytes, max: {max} bytes")]
    TooLarge {
        /// Encoded size, bytes.
        len: usize,
        /// Limit, bytes.
        max: usize,
    },
    /// Nothing was written: a condition of the batch did not hold.
    #[error("a condition of the write did not hold")]
    CheckFailed,
    /// Nothing was written or read: a restore has replaced all data, and with it the keys that this store was opened by.
    #[error("the data have just been replaced by a restore")]
    Superseded,
    /// The write may or may not be applied later.
    #[error("the outcome of the write is unknown")]
    Unknown,
    /// The node cannot go on; details are in its log.
    #[error("storage failed: {0}")]
    Fatal(String),
}

/// Looks at a stored key and says what comes next: the following one, the first that sorts after the given bytes, or nothing more.
pub type Visit = Box<dyn FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>> + Send>;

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
    async fn get(&self, key: &[u8]) -> Result<Option<Versioned>, StoreError>;

    /// Up to `limit` keys that start with `prefix` and sort strictly after `after`, in byte order.
    async fn keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError>;

    /// Shows `visit` the keys that start with `prefix`, in byte order and all as of one moment, on a thread that may wait for the disk.
    /// It goes on until `visit` ends it, also when nobody waits for it any more.
    async fn walk(&self, prefix: &[u8], visit: Visit) -> Result<(), StoreError>;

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
    async fn outcome(&self, request_id: [u8; 16]) -> Result<Option<Remembered>, StoreError>;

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

/// A key of the HSM's that the cluster has, or had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealKeyStatus {
    /// Name of the seal that has it.
    pub seal: String,
    /// What wrapped values name it by.
    pub version: u32,
    /// Its label in the HSM.
    pub label: String,
    /// Its id there, in hex.
    pub id: String,
    /// `prepared`, `active` or `decrypt-only`.
    pub state: &'static str,
    /// Whether this software has made it.
    pub is_generated: bool,
}

/// Every key of the cluster, for its operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterKeys {
    /// Those of the HSM.
    pub seal: Vec<SealKeyStatus>,
    /// Terms of the barrier's, ascending, and when each was installed, milliseconds since the Unix epoch. The last one is active.
    pub barrier: Vec<(u32, u64)>,
    /// Nodes that still need an older key of the HSM's to unseal themselves.
    pub behind: Vec<String>,
    /// When the break-glass key last got the cluster a new seal key, milliseconds since the Unix epoch.
    pub break_glass_used_ms: Option<u64>,
    /// Why a new seal key has not taken over yet, or why it is not known that every member is configured for the active one.
    pub waits_for: Option<String>,
}

/// Why the barrier did not give a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// The path cannot be stored (empty segment, too long, control characters).
    #[error("the path is not valid: {0}")]
    Path(&'static str),
    /// The bytes do not authenticate under their key and path, or are no barrier value at all.
    #[error("a stored value is damaged or was moved from another path")]
    Damaged,
    /// The value names a key term that the keyring does not hold.
    #[error("the keyring holds no key of term {0}")]
    UnknownTerm(u32),
    /// The active key has encrypted as many values as it may; rotate it.
    #[error("the active barrier key is exhausted")]
    Exhausted,
    /// The cipher refused to encrypt; nothing stored is at fault.
    #[error("encrypting a value failed")]
    EncryptionFailed,
    /// The HSM is needed and does not answer.
    #[error("the HSM is not available: {0}")]
    HsmUnavailable(String),
}

/// One child of a folder, decoded from a stored key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// Plain name of the segment directly under the folder.
    pub name: String,
    /// Whether the stored key lies deeper, so that the child is a folder.
    pub is_folder: bool,
    /// Whatever lies below the child, when it is a folder, does not sort after this.
    pub skip_to: Vec<u8>,
}

/// Facts about the active barrier key (`sys/key-status`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    /// Term of the active key.
    pub term: u32,
    /// When it was installed, milliseconds since the Unix epoch.
    pub install_time_ms: u64,
    /// Values encrypted under it in the whole cluster, as far as this node knows.
    pub encryptions: u64,
    /// The same under all keys that there ever were.
    pub puts: u64,
    /// For the operator, when it will soon have encrypted as many as it may.
    pub warning: Option<String>,
}

/// What new values are encrypted by, and since when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeysInUse {
    /// Term of the barrier's key.
    pub term: u32,
    /// Version of the HSM key that wraps.
    pub seal_key: u32,
    /// Whatever was written at a higher log index was encrypted by these keys, or by newer ones.
    pub since: u64,
    /// How often a restore has replaced all data, and with them their log indexes.
    pub restores: u64,
}

/// The software layer: AES-256-GCM bound to the path, names encrypted. Does no I/O and never blocks, but for
/// [`Barrier::catch_up`].
///
/// Paths are `/`-separated, no leading or trailing slash, no empty segment. A folder is a path with no trailing
/// slash, or `""` for the top.
#[async_trait]
pub trait Barrier: Send + Sync + 'static {
    /// The stored key of `path`: every segment encrypted deterministically.
    fn key(&self, path: &str) -> Result<Vec<u8>, BarrierError>;
    /// The prefix shared by the stored keys of everything below `folder`.
    fn prefix(&self, folder: &str) -> Result<Vec<u8>, BarrierError>;
    /// Decodes the child of `folder` that `stored_key` is, or lies under.
    fn child(&self, folder: &str, stored_key: &[u8]) -> Result<Child, BarrierError>;
    /// Encrypts `plaintext` for `path`.
    fn encrypt(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, BarrierError>;
    /// Decrypts what [`Barrier::encrypt`] gave for the same `path`.
    fn decrypt(&self, path: &str, stored: &[u8]) -> Result<Zeroizing<Vec<u8>>, BarrierError>;
    /// HMAC-SHA256 under a key of the keyring kept for `purpose`; for salting identifiers.
    fn hmac(&self, purpose: &'static str, data: &[u8]) -> [u8; 32];
    /// Facts about the active key.
    fn status(&self) -> KeyStatus;
    /// The path of a stored key, as [`Barrier::key`] gave it; `None`: it has none, being readable without keys.
    fn path(&self, stored_key: &[u8]) -> Result<Option<String>, BarrierError>;
    /// Term of the key that `ciphertext` says it was encrypted by; `None`: it is no ciphertext of the barrier's.
    fn term(&self, ciphertext: &[u8]) -> Option<u32>;
    /// What values are encrypted by from now on.
    fn keys_in_use(&self) -> KeysInUse;
    /// What a command must find that writes values encrypted from now on: the keys that they are encrypted by. If others have
    /// replaced them, it writes nothing and is decided again. So nothing is ever stored under an old key.
    fn condition(&self) -> Option<(Vec<u8>, Expect)> {
        None
    }
    /// Returns once this node works by the newest keys in its state; at once if it does. For who meets a value of a term that
    /// is not known here, or whose command has found other keys.
    ///
    /// # Errors
    /// `HsmUnavailable`: there are newer ones, and they could not be opened within a few seconds.
    async fn catch_up(&self) -> Result<(), BarrierError> {
        Ok(())
    }
}

/// The HSM-backed layer on top of barrier ciphertext.
#[async_trait]
pub trait SealWrap: Send + Sync + 'static {
    /// Wraps barrier ciphertext, bound to `path`, under a data key that the HSM has wrapped.
    async fn wrap(&self, path: &str, barrier_ciphertext: &[u8]) -> Result<Vec<u8>, BarrierError>;
    /// Gives back the barrier ciphertext of an envelope that [`SealWrap::wrap`] made for the same `path`; anything else
    /// is `Damaged`.
    async fn unwrap(&self, path: &str, envelope: &[u8]) -> Result<Bytes, BarrierError>;
    /// Has the HSM itself encrypt barrier ciphertext, bound to `path`; for short values.
    async fn hsm_seal(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError>;
    /// Gives back the barrier ciphertext of what [`SealWrap::hsm_seal`] made for the same `path`; anything else is
    /// `Damaged`.
    async fn hsm_open(&self, path: &str, sealed: &[u8]) -> Result<Bytes, BarrierError>;
    /// Version of the HSM key that `stored` says it was wrapped by; `None`: it is not wrapped. Does not ask the HSM.
    fn wrapped_by(&self, stored: &[u8]) -> Option<u32>;
    /// Whether `stored` was wrapped while one of several seals was away. Does not ask the HSM.
    fn is_partial(&self, _stored: &[u8]) -> bool {
        false
    }
    /// Whether this node has no key that opens `stored`, as opposed to an HSM that is unavailable. Does not ask the HSM.
    fn lacks_key_for(&self, _stored: &[u8]) -> bool {
        false
    }
}

/// What came of having the HSM open the cluster's keys again on a node that is unsealed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsealTrial {
    /// Why they did not open; `None`: the node could unseal itself again.
    pub why: Option<String>,
    /// Since when it has been so, milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// When it was tried last, the same.
    pub tried_ms: u64,
    /// Each seal, if there are several.
    pub seals: Vec<SealTrial>,
}

/// What came of having one of several seals open its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealTrial {
    /// As in the configuration.
    pub name: String,
    /// Why it did not; `None`: it did.
    pub why: Option<String>,
    /// Since when it has been so, milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// What part this node plays in the cluster now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// Takes writes; it has applied the first entry of its own term.
    Leader,
    /// Another node is the leader.
    Follower {
        /// The leader's `api_addr`, e.g. `https://10.0.0.2:8200`.
        leader_api_addr: String,
    },
    /// Nobody is known to lead.
    NoLeader,
}

/// Body of `GET sys/seal-status` (field names are Vault's).
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[allow(missing_docs)]
pub struct SealStatus {
    #[serde(rename = "type")]
    pub seal_type: String,
    pub initialized: bool,
    pub sealed: bool,
    /// Shares that are needed: of the unseal key if operators unseal the node, else of the recovery key.
    pub t: u32,
    /// Shares that were given out.
    pub n: u32,
    /// Unseal keys that were given so far.
    pub progress: u32,
    pub nonce: String,
    pub version: String,
    pub build_date: String,
    pub migration: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    pub recovery_seal: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub recovery_seal_type: String,
    pub storage_type: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed_from_cluster: bool,
    /// Of several seals, one besides that of `type` is no HSM, and opens everything by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub opens_without_hsm: bool,
    /// Why the node is sealed or its HSM is not well, for a person to read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// How a node is, as it says itself. What is a time is of the last minute: the median, and what one in a hundred was slower than.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Vitals {
    /// Its `node_id`.
    pub name: String,
    /// The program's.
    pub version: String,
    /// RFC 3339 time.
    pub started: String,
    /// Whether it serves.
    pub unsealed: bool,
    /// Whether it leads.
    pub leads: bool,
    /// Log index up to which it has applied.
    pub applied_index: u64,
    /// What its process takes.
    pub memory_bytes: u64,
    /// Requests of clients that it has answered in the last minute.
    pub requests: u64,
    /// Those of them with a status from 500 on.
    pub errors: u64,
    /// What protects its keys.
    pub hsm: HsmVitals,
    /// Where its data are.
    pub disk: DiskVitals,
}

/// What a node says of its HSM.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct HsmVitals {
    /// Whether the node could unseal itself now.
    pub available: bool,
    /// The same in words, and why not.
    pub state: String,
    /// Names of those of several seals that did not answer at the last trial.
    pub seals_away: Vec<String>,
    /// Calls in the last minute.
    pub calls: u64,
    /// Those of them that the HSM did not answer as it should.
    pub failed: u64,
    /// Milliseconds that a call takes.
    pub call_ms: Option<f64>,
    /// Milliseconds that the slowest hundredth takes at least.
    pub slow_call_ms: Option<f64>,
}

/// What a node says of its disk.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct DiskVitals {
    /// Room that is left.
    pub free_bytes: u64,
    /// All there is.
    pub size_bytes: u64,
    /// Milliseconds that it takes to have a write on the disk for good.
    pub sync_ms: Option<f64>,
    /// Milliseconds that the slowest hundredth takes at least.
    pub slow_sync_ms: Option<f64>,
}

/// Body of `GET sys/leader` (field names are Vault's).
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[allow(missing_docs)]
pub struct LeaderStatus {
    pub ha_enabled: bool,
    pub is_self: bool,
    /// RFC 3339 time this node became leader; only on the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_time: Option<String>,
    pub leader_address: String,
    pub leader_cluster_address: String,
    pub performance_standby: bool,
    pub performance_standby_last_remote_wal: u64,
    pub raft_committed_index: u64,
    pub raft_applied_index: u64,
}

/// One node in `sys/ha-status` and `sys/storage/raft/configuration`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The operator's `node_id`.
    pub name: String,
    /// Host name the node reported.
    pub hostname: String,
    /// `api_addr`.
    pub api_addr: String,
    /// `host:port` of the cluster port.
    pub cluster_addr: String,
    /// Software version.
    pub version: String,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether its vote counts.
    pub voter: bool,
    /// The version it counts as when nodes of a new version take over.
    pub upgrade_version: String,
    /// Empty: in none.
    pub redundancy_zone: String,
    /// RFC 3339 time the leader last heard from it; only known on the leader, never for itself.
    pub last_echo: Option<String>,
}

/// A change of one member's part in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerChange {
    /// It leaves the cluster.
    Remove,
    /// It may vote again.
    Promote,
    /// It must not vote any more.
    Demote,
}

/// Why leadership or membership was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Nothing changed here: another node leads, and can do it.
    #[error("this node is not the leader")]
    NotLeader,
    /// Nothing changed; the text says the caller what is wrong.
    #[error("{0}")]
    Refused(String),
    /// Nothing changed, or it is not known; another try is right.
    #[error("{0}")]
    Unavailable(String),
    /// Details are for the log.
    #[error("{0}")]
    Failed(String),
}

fn no_feature_levels() -> ClusterError {
    ClusterError::Refused("this node does not manage feature levels".to_owned())
}

/// One member in `autopilot/state`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotServer {
    /// The operator's `node_id`.
    pub name: String,
    /// `host:port` of the cluster port.
    pub cluster_addr: String,
    /// Software version.
    pub version: String,
    /// The version it counts as.
    pub upgrade_version: String,
    /// Empty: in none.
    pub redundancy_zone: String,
    /// Whether it answers.
    pub alive: bool,
    /// Whether it answers and keeps up.
    pub healthy: bool,
    /// Whether it leads.
    pub leader: bool,
    /// Whether its vote counts.
    pub voter: bool,
    /// Whether it is not to vote.
    pub non_voter: bool,
    /// Since it last answered.
    pub last_contact: std::time::Duration,
    /// Term of the last entry on it.
    pub last_term: u64,
    /// Index of the last entry on it.
    pub last_index: u64,
    /// RFC 3339 time since when it has been as healthy, or unhealthy, as it is.
    pub stable_since: String,
}

/// Change of version in `autopilot/state`; lists hold names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotUpgrade {
    /// Vault's word.
    pub status: String,
    /// The newest version there is.
    pub target_version: String,
    /// Voters of that version.
    pub target_voters: Vec<String>,
    /// Others of that version.
    pub target_non_voters: Vec<String>,
    /// Voters of older versions.
    pub other_voters: Vec<String>,
    /// Others of older versions.
    pub other_non_voters: Vec<String>,
}

/// The cluster as the leader's autopilot sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotState {
    /// Every member, the older of two of one name first.
    pub servers: Vec<AutopilotServer>,
    /// Healthy voters that may fail before the cluster stops.
    pub failure_tolerance: usize,
    /// Change of version.
    pub upgrade: AutopilotUpgrade,
}

/// Parameters of `sys/init`, already checked for type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct InitRequest {
    pub secret_shares: Option<u32>,
    pub secret_threshold: Option<u32>,
    pub stored_shares: Option<u32>,
    pub pgp_keys: Option<Vec<String>>,
    pub recovery_shares: Option<u32>,
    pub recovery_threshold: Option<u32>,
    pub recovery_pgp_keys: Option<Vec<String>>,
    pub root_token_pgp_key: Option<String>,
    pub break_glass_shares: Option<u32>,
    pub break_glass_threshold: Option<u32>,
    pub break_glass_pgp_keys: Option<Vec<String>>,
    /// The feature level that the cluster starts at. Defaults to the highest; a lower one lets nodes of an older version join.
    pub feature_level: Option<u32>,
}

/// What `sys/unseal` is asked for.
#[derive(Debug)]
pub enum UnsealStep {
    /// Takes one more share of the unseal key, or, to change the seal, of the key that operators have in shares.
    Share {
        /// It.
        share: Zeroizing<Vec<u8>>,
        /// Whether it is given in order to change the seal.
        migrate: bool,
    },
    /// Forgets the shares that were given so far.
    Reset,
}

/// Why an unseal key was not taken.
#[derive(Debug, thiserror::Error)]
pub enum UnsealError {
    /// The text is for the caller.
    #[error("{0}")]
    Refused(String),
    /// Not now.
    #[error("{0}")]
    Unavailable(String),
}

/// Bytes of the recovery key. Each of several shares has one more.
pub const RECOVERY_KEY_LEN: usize = 32;

/// How the operators' key is shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharing {
    /// Shares given out.
    pub shares: u8,
    /// How many of them are needed.
    pub threshold: u8,
}

/// A new key for the operators, which counts for nothing yet. Wiped on drop.
pub struct NewShares {
    /// What the shares add up to.
    pub key: Zeroizing<Vec<u8>>,
    /// In Vault's layout (y…, x).
    pub shares: Vec<Zeroizing<Vec<u8>>>,
}

/// What `sys/init` gives out, once. Wiped on drop.
pub struct InitResult {
    /// Shares of the recovery key, or of the unseal key if operators unseal the nodes; in Vault's layout (y…, x).
    pub recovery_keys: Vec<Zeroizing<Vec<u8>>>,
    /// Shares of the break-glass key, if one was asked for.
    pub break_glass_keys: Vec<Zeroizing<Vec<u8>>>,
    /// The root token.
    pub root_token: Zeroizing<String>,
}

/// Why `sys/init` did not initialize.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The node belongs to an initialized cluster.
    #[error("Vault is already initialized")]
    AlreadyInitialized,
    /// Another init is running, or the node is joining a cluster.
    #[error("initialization or a join is in progress")]
    InProgress,
    /// The node at this address makes a cluster at this moment, or tries to. Nothing has changed here.
    #[error(
        "{0} is being initialized at the same time, so nothing was done here: initialize one node only, the others join it"
    )]
    Elsewhere(String),
    /// The node at this address has just started and may belong to a cluster. Nothing has changed here.
    #[error(
        "{0} has just started and does not know yet whether it is in a cluster, so nothing was done here: try again"
    )]
    Undecided(String),
    /// A parameter is wrong; the text is for the caller.
    #[error("{0}")]
    BadRequest(String),
    /// The HSM refused or does not answer; the text is for the caller and holds no secret.
    #[error("{0}")]
    Hsm(String),
    /// Anything else; details are in the log.
    #[error("initialization failed: {0}")]
    Failed(String),
}

/// Parameters of `sys/storage/raft/join` (Vault's names).
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct JoinRequest {
    pub leader_api_addr: String,
    pub leader_ca_cert: String,
    pub leader_client_cert: String,
    pub leader_client_key: String,
    pub leader_tls_servername: String,
    pub retry: bool,
    pub non_voter: bool,
    pub auto_join: String,
}

/// Body of `sys/storage/raft/bootstrap/challenge`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct ChallengeRequest {
    /// The joiner's `node_id`.
    pub server_id: String,
}

/// What the leader answers to a challenge request (under `data`).
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct Challenge {
    /// Base64 of bytes only the cluster's HSM key can open.
    pub challenge: String,
    /// Opaque to the joiner; goes back with the answer.
    pub nonce: String,
    /// The cluster's seal configuration, so that the joiner knows which HSM key to use.
    pub seal_config: serde_json::Value,
}

/// Body of `sys/storage/raft/bootstrap/answer`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct AnswerRequest {
    /// The joiner's `node_id`.
    pub server_id: String,
    /// Base64 proof made from the opened challenge.
    pub answer: String,
    /// As given with the challenge.
    pub nonce: String,
    /// Random, in hex: the grant is proved for this answer alone.
    #[serde(default)]
    pub salt: String,
    /// `host:port` of the joiner's cluster port.
    pub cluster_addr: String,
    /// The joiner's `api_addr`.
    #[serde(default)]
    pub api_addr: String,
    /// The joiner's host name.
    #[serde(default)]
    pub hostname: String,
    /// The joiner's software version.
    #[serde(default)]
    pub version: String,
    /// Whether it shall stay without a vote.
    #[serde(default)]
    pub non_voter: bool,
    /// Never leads while another voter can.
    #[serde(default)]
    pub leader_ineligible: bool,
    /// The version it counts as.
    #[serde(default)]
    pub upgrade_version: String,
    /// Its redundancy zone.
    #[serde(default)]
    pub redundancy_zone: String,
}

/// What a node that proved itself gets (under `data`): nothing in it is plaintext.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct JoinGrant {
    /// The cluster's id.
    pub cluster_id: String,
    /// The joiner's Raft id, never used before.
    pub raft_id: u64,
    /// Seal configuration, HSM-wrapped root key and encrypted keyring, opaque here.
    pub seal_bundle: String,
    /// Base64 proof, made from the challenge, that this is from whoever has given it.
    pub proof: String,
}

/// Why a join, a challenge or an answer was refused.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The text is for the caller.
    #[error("{0}")]
    BadRequest(String),
    /// The proof does not fit: the joiner's HSM does not hold the cluster's key.
    #[error("{0}")]
    Refused(String),
    /// The HSM, or the cluster, does not answer now.
    #[error("{0}")]
    Unavailable(String),
    /// Anything else; the text holds no secret.
    #[error("{0}")]
    Failed(String),
}

/// Why a request could not be forwarded to the leader.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// There was no leader until the deadline; the request was never sent.
    #[error("no leader")]
    NoLeader,
    /// The request was not sent.
    #[error("the leader could not be reached: {0}")]
    NotSent(String),
    /// The request was sent and no answer came: it may have been carried out.
    #[error("the connection to the leader broke after the request was sent: {0}")]
    Unknown(String),
}

/// In which form `sys/metrics` is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsFormat {
    /// As go-metrics writes it.
    Json,
    /// Text format 0.0.4.
    Prometheus,
}

/// Any error, as bodies have it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Bytes of any length on their way, such as a snapshot: a body of HTTP, whatever gives it.
#[derive(Debug)]
pub struct Stream(UnsyncBoxBody<Bytes, BoxError>);

impl Stream {
    /// What `body` gives.
    pub fn new<B>(body: B) -> Self
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self(body.map_err(Into::into).boxed_unsync())
    }

    /// The chunks of `stream`, one after the other.
    pub fn from_stream<E: Into<BoxError>>(
        stream: impl futures_util::Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Self {
        Self::new(StreamBody::new(stream.map_ok(Frame::data)))
    }

    /// Nothing.
    #[must_use]
    pub fn empty() -> Self {
        Self::new(Empty::new())
    }
}

impl Body for Stream {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// Why a snapshot was not taken or not restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// What was sent cannot be restored; the text is for the caller. Nothing has changed.
    #[error("{0}")]
    BadSnapshot(String),
    /// The snapshot's checksums were not sealed by this cluster's HSM key. Nothing has changed.
    #[error(
        "could not verify hash file, possibly the snapshot is using a different autoseal key; use the snapshot-force API to bypass this check"
    )]
    OtherSeal,
    /// Another node leads. Nothing has changed.
    #[error("this node is not the leader")]
    NotLeader,
    /// It cannot be done now; the text says why. Nothing has changed.
    #[error("{0}")]
    Unavailable(String),
    /// The disk would be too full; the text says where. Nothing has changed.
    #[error("{0}")]
    NoRoom(String),
    /// The restore may have been carried out.
    #[error("the outcome of the restore is unknown")]
    Unknown,
}

/// The node around the API: lifecycle, cluster facts, forwarding.
#[async_trait]
pub trait Node: Send + Sync + 'static {
    /// Everything that works on decrypted data; `None` while the node is sealed or not initialized.
    fn core(&self) -> Option<Arc<Core>>;
    /// The part this node plays now.
    fn role(&self) -> Role;
    /// `sys/seal-status`. Never touches the HSM.
    fn seal_status(&self) -> SealStatus;
    /// Whether there is a cluster, for who makes one if there is none. Waits while the node still reads its data directory; `None` when
    /// that takes too long.
    async fn is_initialized(&self) -> Option<bool>;
    /// `sys/leader`; only asked while unsealed.
    fn leader_status(&self) -> LeaderStatus;
    /// Every member of the cluster and the log index of the configuration.
    fn members(&self) -> (Vec<Member>, u64);
    /// How this node is. Cheap, and never asks the HSM.
    fn vitals(&self) -> Vitals;
    /// The active feature level, and the levels that every member reports now.
    async fn feature_levels(&self) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels())
    }
    /// Raises the feature level if every member supports `level`, and waits for them to record it. Only the leader can.
    async fn raise_feature_level(
        &self,
        _level: u32,
        _deadline: Instant,
    ) -> Result<FeatureLevels, ClusterError> {
        Err(no_feature_levels())
    }
    /// The damage that this node has found in its storage and not repaired yet. Cheap. The text may name files.
    fn storage_damage(&self) -> Option<String> {
        None
    }
    /// Has every member scrub its storage, and compares the digests of their states.
    async fn verify_storage(
        &self,
        _throttle: bool,
        _deadline: Instant,
    ) -> Result<crate::integrity::Verification, ClusterError> {
        let why = "this node cannot verify its storage";
        Err(ClusterError::Refused(why.to_owned()))
    }
    /// Whether this node is new and the cluster, until a pending promotion, cannot lose a voter.
    async fn awaits_promotion(&self) -> bool {
        false
    }
    /// Has the member of this name answer a request itself.
    async fn ask_member(
        &self,
        name: &str,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// Hands leadership to the node of this name, or to the best one, and returns when another node leads.
    async fn step_down(&self, to: Option<String>, deadline: Instant) -> Result<(), ClusterError>;
    /// Changes the part of the member of this name. `NotLeader` as well when it is about this node and another one has
    /// just been made the leader: that one can do it.
    async fn change_peer(
        &self,
        change: PeerChange,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError>;
    /// The leader's view of the members; `None` on another node.
    fn autopilot(&self) -> Option<AutopilotState>;
    /// The operator's settings of autopilot were changed through this node, the leader.
    fn autopilot_changed(&self, config: &AutopilotConfig);
    /// `sys/init`.
    async fn init(&self, request: InitRequest) -> Result<InitResult, InitError>;
    /// Whether `shares`, as many as are needed, add up to the cluster's recovery key. Asks the HSM, once.
    async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError>;
    /// How the recovery key is shared, by this node's state.
    async fn sharing(&self) -> Result<Sharing, StorageError>;
    /// A new key and its shares.
    fn new_shares(&self, sharing: Sharing) -> Result<NewShares, StorageError>;
    /// Whether `shares`, as many as are needed, add up to `key`.
    fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool;
    /// What has to be written, and on which conditions, for `key` to take the place of the cluster's recovery key. Asks the HSM.
    async fn recovery_key_rows(
        &self,
        key: &[u8],
        sharing: Sharing,
    ) -> Result<StoredBatch, StorageError>;
    /// Names of the members that would still ask for earlier unseal keys at their next start. Gives them a few seconds to store the new
    /// ones, and returns well before `deadline`.
    async fn nodes_with_old_unseal_keys(&self, _deadline: Instant) -> Vec<String> {
        Vec::new()
    }
    /// Replaces the root key, by which the keyring is encrypted. Only the leader can.
    async fn rotate_root_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Whether this node, though unsealed, takes unseal keys: they were replaced, and a new seal key needs the new ones.
    fn lacks_unseal_keys(&self) -> bool {
        false
    }
    /// `sys/unseal`. When the last share that is needed was right, returns as soon as the node serves, or after some seconds.
    async fn unseal(&self, _step: UnsealStep) -> Result<(), UnsealError> {
        let why = "this node unseals itself and takes no unseal keys";
        Err(UnsealError::Refused(why.to_owned()))
    }
    /// Replaces the barrier's key; what older ones have encrypted stays readable. Only the leader can. Once for each `request`, however often
    /// it comes. When it returns, this node encrypts by the new one.
    async fn rotate_barrier_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Has another key of the HSM's take over; `Some`: what that waits for. Only the leader can. Once for each `request`, however often it comes.
    async fn rotate_seal_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<Option<String>, ClusterError>;
    /// Has the nodes know one another by another CA, step by step, in the background. Only the leader can. Once for each `request`.
    async fn rotate_cluster_ca(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Every key of the cluster.
    async fn keys(&self) -> Result<ClusterKeys, StorageError>;
    /// Every physical seal key, and whether it may be destroyed. `counts` were read after a linearization.
    async fn physical_keys(
        &self,
        counts: &crate::rewrap::ValueCounts,
        _deadline: Instant,
    ) -> Result<Vec<crate::seal_keys::PhysicalKey>, StorageError> {
        Ok(crate::seal_keys::unchecked(self.keys().await?, counts))
    }
    /// Fails if another member may be able to read the value under this stored key, which this node cannot.
    async fn confirm_unreadable(
        &self,
        _key: &[u8],
        _deadline: Instant,
    ) -> Result<(), ClusterError> {
        let why = "this node cannot ask the other members";
        Err(ClusterError::Refused(why.to_owned()))
    }
    /// Cancels a change of the seal key that has not taken over, and returns warnings. Only the leader can.
    async fn cancel_seal_key_change(&self) -> Result<Vec<String>, ClusterError> {
        let why = "this node cannot cancel a change of the seal key";
        Err(ClusterError::Refused(why.to_owned()))
    }
    /// `sys/storage/raft/join` on the joining node. `true`: joined.
    async fn join(&self, request: JoinRequest) -> Result<bool, JoinError>;
    /// Leader's side of a join, step one.
    async fn join_challenge(&self, request: ChallengeRequest) -> Result<Challenge, JoinError>;
    /// Leader's side of a join, step two.
    async fn join_answer(&self, request: AnswerRequest) -> Result<JoinGrant, JoinError>;
    /// Sends a whole request to the leader and gives back its whole answer.
    async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// This node's metrics; `None`: the configuration turns this form off.
    fn metrics(&self, format: MetricsFormat) -> Option<String>;
    /// As [`Node::core`], waiting, for as long as that is worth it, while there will be one in a moment: the node has just started and
    /// unseals itself, or opens the keys of restored data.
    async fn core_soon(&self, until: Instant) -> Option<Arc<Core>>;
    /// The state as a snapshot file. The caller has made sure that this node's state is recent enough.
    async fn snapshot(&self) -> Result<Stream, SnapshotError>;
    /// Replaces all data by those of a snapshot file. Only the leader can.
    async fn restore(&self, file: Stream, force: bool) -> Result<(), SnapshotError>;
    /// [`Node::restore`] or [`Node::create_cluster`] with more options, and with the result of their checks.
    async fn restore_with(
        &self,
        file: Stream,
        options: crate::restore::RestoreOptions,
    ) -> Result<crate::restore::SnapshotReport, SnapshotError> {
        if options.verify_only {
            let why = "this node cannot verify snapshots";
            return Err(SnapshotError::Unavailable(why.to_owned()));
        } else if options.creates_cluster {
            self.create_cluster(file, options.force).await?;
        } else {
            self.restore(file, options.force).await?;
        }
        Ok(crate::restore::SnapshotReport::default())
    }
    /// Whether this node belongs to no cluster yet, so that one can be made of a snapshot here.
    fn is_empty(&self) -> bool {
        !self.seal_status().initialized
    }
    /// Makes a cluster of a snapshot file. Only a node that belongs to none can.
    async fn create_cluster(&self, file: Stream, force: bool) -> Result<(), SnapshotError>;
    /// As [`Node::forward`] for a body of any length, which can be sent once only. `until` bounds the wait for a leader.
    async fn forward_stream(
        &self,
        request: http::Request<Stream>,
        until: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError>;
    /// Whether this node falls behind the leader and knows it: reads are better answered there.
    fn falls_behind(&self) -> bool {
        false
    }
    /// Set while this node makes a new cluster, different for each attempt: a node that is about to make one asks the others
    /// after it has said so itself.
    fn initializing(&self) -> Option<String> {
        None
    }
    /// Whether this node could unseal itself again now. `None`: it is sealed, or has not tried yet.
    fn unseal_trial(&self) -> Option<UnsealTrial> {
        None
    }
    /// Tries it now. Why this node could not unseal itself; `None`: it could.
    async fn try_unseal(&self) -> Option<String> {
        self.unseal_trial().and_then(|tried| tried.why)
    }
    /// Whether the node is about to stop: `sys/health` says so before anything else changes, so that a load balancer
    /// sends requests elsewhere while this node still serves those it has.
    fn is_leaving(&self) -> bool {
        false
    }
    /// Whether the node leads, or has heard of a leader within a time in which any election ends.
    fn has_leader(&self) -> bool {
        true
    }
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Has the node forget its keys until it is started again. Another one leads from then on.
    async fn seal(&self) -> Result<(), ClusterError>;
    /// What the operator has configured, under Vault's names and without secrets.
    fn configuration(&self) -> Map<String, Value> {
        Map::new()
    }
    /// Parts of the node, and the least severe level that each of them logs.
    fn log_levels(&self) -> Vec<(&'static str, Level)> {
        Vec::new()
    }
    /// Has a part, or all, log from `level` on until the node is started again; `None`: as configured.
    fn set_log_level(
        &self,
        _part: Option<&str>,
        _level: Option<Level>,
    ) -> Result<(), ClusterError> {
        Err(ClusterError::Refused(
            "what this node logs cannot be changed while it runs".to_owned(),
        ))
    }
}

/// Where a managed key is, and what opens its token.
#[derive(Debug)]
pub struct KmsKey {
    /// Name of a `kms_library`.
    pub library: String,
    /// Slot number.
    pub slot: Option<u64>,
    /// Label of the token.
    pub token_label: Option<String>,
    /// The user PIN.
    pub pin: strongroom_kit::Secret,
    /// `CKA_LABEL`.
    pub key_label: String,
    /// `CKA_ID`; empty: any.
    pub key_id: Vec<u8>,
    /// Use read/write sessions throughout.
    pub force_rw_session: bool,
}

/// Type and bits of a managed key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum KmsKeyType {
    /// 2048, 3072 or 4096.
    Rsa(u32),
    /// NIST's curve of 256, 384 or 521.
    Ec(u32),
    /// AES-256.
    Aes,
}

/// What a managed key is recognised by.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KmsPublicKey {
    /// Its type.
    pub key_type: KmsKeyType,
    /// `SubjectPublicKeyInfo`; of an AES key, a fingerprint.
    pub der: Vec<u8>,
}

/// The HSMs in which managed keys are. Errors are 400 where somebody must act, 503 where waiting may do.
#[async_trait]
pub trait Kms: Send + Sync {
    /// Tries a PIN that may be wrong and finds the key; with `generate`, makes one as `wanted` if there is none.
    async fn register(
        &self,
        key: &KmsKey,
        wanted: KmsKeyType,
        generate: bool,
    ) -> Result<KmsPublicKey, KmsError>;

    /// See [`strongroom_kit::managed::Signer::sign`]; only for what [`Kms::register`] has accepted. `public` verifies the signature.
    async fn sign(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        digest: &[u8],
        pss: bool,
    ) -> Result<Vec<u8>, KmsError>;

    /// Encrypts with a registered AES key; `data` is authenticated.
    async fn encrypt(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        plaintext: &[u8],
        data: &[u8],
    ) -> Result<Vec<u8>, KmsError>;

    /// What [`Kms::encrypt`] was given; `None`: it is not authentic.
    async fn decrypt(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        sealed: &[u8],
        data: &[u8],
    ) -> Result<Option<Zeroizing<Vec<u8>>>, KmsError>;
}
