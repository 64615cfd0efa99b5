//! An in-memory cluster: the ports of the API, implemented on maps, with fault injection.
//!
//! The ciphers here hide nothing; they bind a value to its path, which is what the API relies on.

pub(crate) mod dr;
pub(crate) mod lab;
mod seal_report;
pub(crate) mod snapshot_file;
pub(crate) mod wait;
pub(crate) mod watch;

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::ControlFlow,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use serde_json::{Map, Value};
use strongroom_api::{
    ApiConnection, HttpSettings, Service,
    autopilot::AutopilotConfig,
    core::{ClusterIdentity, Core},
    initial_writes,
    ports::{
        AutopilotServer, AutopilotState, AutopilotUpgrade, Barrier, BarrierError, BarrierKeyStatus,
        BodyStream, ChallengeRequest, ClusterError, ClusterKeys, ClusterMember, Committed,
        FolderChild, ForwardError, IdempotencyRecord, InitError, InitRequest, InitResult,
        JoinAnswerRequest, JoinChallenge, JoinError, JoinGrant, JoinRequest, KeyVisitor, KeyWatch,
        KeysInUse, LeaderStatus, LocalNode, MetricsFormat, MonitorFormat, NewShares, NodeCluster,
        NodeDiagnostics, NodeHealth, NodeKeyManagement, NodeLifecycle, NodeRole, NodeShares,
        NodeSnapshots, NodeVitals, PeerChange, Precondition, SealKeyStatus, SealStatus, SealWrap,
        ShamirConfig, ShareDigests, SnapshotError, Store, StoreError, StoredBatch, UnsealCheck,
        VersionedValue,
        replication::{DrReplication, DrRole},
    },
    request_id::RequestId,
    restore::{RestoreOptions, SnapshotReport},
    storage::StorageError,
};
use tokio::sync::Notify;
use tokio::sync::mpsc;
use tracing::Level;
use zeroize::Zeroizing;

pub(crate) const CLUSTER_ID: &str = "5c1e7c0a-0000-4000-8000-000000000001";
pub(crate) const NOW_MS: u64 = 1_795_455_635_000;

/// A fault that is injected into one commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The commit succeeds.
    None,
    /// The write is applied, its outcome is lost.
    AppliedButUnknown,
    /// The write is not applied, its outcome is lost.
    LostAndUnknown,
    /// The node has lost leadership; nothing is written.
    NotLeader,
    /// There is no quorum; nothing is written.
    NoQuorum,
    Busy,
    NoRoom,
    TooLarge,
    /// The call panics.
    Panic,
    /// The commit waits for [`Cluster::resume_commit`].
    Held,
}

#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) map: BTreeMap<Vec<u8>, (u64, Bytes)>,
    pub(crate) index: u64,
    /// By request id.
    outcomes: HashMap<[u8; 16], IdempotencyRecord>,
    /// The response of each remembered batch, by log index.
    responses: BTreeMap<u64, Bytes>,
    /// Batches applied, repetitions not counted.
    pub(crate) applied: usize,
    /// Deleted keys, which scans step over as in RocksDB before a compaction, with the log index of
    /// the deletion.
    tombstones: BTreeMap<Vec<u8>, u64>,
    /// Keys and tombstones that scans have stepped over.
    pub(crate) scanned: Arc<AtomicUsize>,
}

impl State {
    /// Counts a scan under `prefix` that began at `from`, and has stopped at `until` or at the end.
    fn count_scan(&self, prefix: &[u8], from: &[u8], until: Option<&[u8]>, keys: usize) {
        let tombstones = self
            .tombstones
            .range(from.to_vec()..)
            .take_while(|(key, _)| {
                key.starts_with(prefix) && until.is_none_or(|until| key.as_slice() < until)
            });
        self.scanned
            .fetch_add(keys + tombstones.count(), Ordering::SeqCst);
    }
}

/// Shared by all nodes: one state, as if replication took no time.
pub(crate) struct Cluster {
    pub(crate) state: Mutex<State>,
    pub(crate) leader: Mutex<Option<usize>>,
    /// A node that still takes itself for the leader, and its state.
    deposed: Mutex<Option<(usize, State)>>,
    /// Nodes whose state is stale until they request a read index.
    behind: Mutex<HashMap<usize, State>>,
    /// Milliseconds since the Unix epoch, on all nodes.
    pub(crate) clock: AtomicU64,
    /// The number of prefix scans.
    pub(crate) walks: AtomicUsize,
    /// Calls of [`Store::confirm_leader`].
    pub(crate) confirmed: AtomicUsize,
    pub(crate) commit_faults: Mutex<VecDeque<Fault>>,
    /// The first-seen index of each batch that has reached the leader.
    pub(crate) first_seen_indexes: Mutex<Vec<u64>>,
    /// Notified when a commit with [`Fault::Held`] starts to wait.
    pub(crate) held: Notify,
    pub(crate) resume_commit: Notify,
    /// This many forwarded requests will be executed, and their responses lost.
    pub(crate) lost_responses: AtomicUsize,
    /// The active barrier key term.
    pub(crate) term: AtomicU32,
    pub(crate) seal_key: AtomicU32,
    pub(crate) keys_in_use: Mutex<KeysInUse>,
    /// Key terms that no longer decrypt.
    pub(crate) retired: Mutex<Vec<u32>>,
    /// Values that the barrier has decrypted, on all nodes.
    pub(crate) values_decrypted: AtomicUsize,
    pub(crate) hsm_unavailable: AtomicBool,
    /// Unwrapping a path that ends like this fails with this error.
    pub(crate) failing_unwrap: Mutex<Option<(&'static str, BarrierError)>>,
    pub(crate) unwraps: AtomicUsize,
    /// The next unwrapping waits for this.
    pub(crate) slow_unwrap: Mutex<Option<Arc<Notify>>>,
    pub(crate) wraps: AtomicUsize,
    /// Calls of [`NodeShares::is_recovery_key`] and [`ShareDigests::current_key_digest`].
    pub(crate) key_checks: AtomicUsize,
    /// This stored key is rewritten just before a follower's next commit.
    pub(crate) conflicting_key: Mutex<Option<Vec<u8>>>,
    /// Reading this stored key fails as a commit would, like a read that consumes a token use.
    pub(crate) key_read_as_write: Mutex<Option<Vec<u8>>>,
    /// Keys that a node has released, in order.
    pub(crate) released: Mutex<Vec<Vec<u8>>>,
    /// Keys that are stored with empty values right after the next prefix scan.
    pub(crate) concurrent_keys: Mutex<Vec<Vec<u8>>>,
    /// This node finds no stored value until it has requested a read index.
    pub(crate) lags: Mutex<Option<(usize, Arc<AtomicBool>)>>,
    /// Whole requests that followers have sent to the leader.
    pub(crate) forwards: AtomicUsize,
    /// The membership changes and key rotations that nodes have executed, in order.
    pub(crate) changes: Mutex<Vec<String>>,
    /// The executing node and the file size of each restore.
    pub(crate) restored: Mutex<Vec<(usize, usize)>>,
    /// The number of share sets generated after initialization.
    sets: AtomicUsize,
    /// Calls of [`Store::get`].
    pub(crate) value_reads: AtomicUsize,
    /// Unlimited unless a test sets it.
    pub(crate) max_entry_size: AtomicUsize,
    pub(crate) dr: dr::TestDr,
    /// See [`Cluster::set_short_timeout`].
    short_timeout: AtomicBool,
    nodes: Mutex<Vec<Weak<TestNode>>>,
}

/// The stored key of the current share set after a rekey: its number, size and threshold.
const RECOVERY_KEY: &[u8] = b"core/recovery-key";

impl Cluster {
    /// Simulates an initialization without recovery shares.
    pub(crate) fn clear_recovery_shares(&self) {
        let none = Bytes::from_static(&[0, 0, 0]);
        let mut state = self.state.lock().unwrap();
        state.map.insert(RECOVERY_KEY.to_vec(), (0, none));
    }

    fn recovery_key(&self) -> [u8; 3] {
        let state = self.state.lock().unwrap();
        match state.map.get(RECOVERY_KEY) {
            Some((_, row)) => row.as_ref().try_into().unwrap(),
            None => [0, 5, 3],
        }
    }

    /// `count` unsealed nodes, of which the first leads; and the root token.
    pub(crate) async fn start(count: usize) -> (Arc<Self>, Vec<Arc<TestNode>>, String) {
        let cluster = Arc::new(Self {
            state: Mutex::default(),
            leader: Mutex::new(Some(0)),
            deposed: Mutex::default(),
            behind: Mutex::default(),
            clock: AtomicU64::new(NOW_MS),
            walks: AtomicUsize::new(0),
            confirmed: AtomicUsize::new(0),
            commit_faults: Mutex::default(),
            first_seen_indexes: Mutex::default(),
            held: Notify::new(),
            resume_commit: Notify::new(),
            lost_responses: AtomicUsize::new(0),
            term: AtomicU32::new(1),
            seal_key: AtomicU32::new(1),
            keys_in_use: Mutex::new(KeysInUse {
                term: 1,
                seal_key: 1,
                since: 0,
                restores: 0,
            }),
            retired: Mutex::default(),
            values_decrypted: AtomicUsize::new(0),
            hsm_unavailable: AtomicBool::new(false),
            failing_unwrap: Mutex::default(),
            unwraps: AtomicUsize::new(0),
            slow_unwrap: Mutex::default(),
            wraps: AtomicUsize::new(0),
            key_checks: AtomicUsize::new(0),
            conflicting_key: Mutex::default(),
            key_read_as_write: Mutex::default(),
            released: Mutex::default(),
            concurrent_keys: Mutex::default(),
            lags: Mutex::default(),
            forwards: AtomicUsize::new(0),
            changes: Mutex::default(),
            restored: Mutex::default(),
            sets: AtomicUsize::new(0),
            value_reads: AtomicUsize::new(0),
            max_entry_size: AtomicUsize::new(usize::MAX),
            dr: dr::TestDr::default(),
            short_timeout: AtomicBool::new(false),
            nodes: Mutex::default(),
        });
        let wrap = TestWrap(Arc::clone(&cluster));
        let (batch, token) =
            initial_writes(&TestBarrier(Arc::clone(&cluster)), &wrap, NOW_MS, None)
                .await
                .unwrap();
        cluster.apply(batch).unwrap();
        let nodes: Vec<_> = (0..count).map(|id| TestNode::new(&cluster, id)).collect();
        *cluster.nodes.lock().unwrap() = nodes.iter().map(Arc::downgrade).collect();
        (cluster, nodes, token.to_string())
    }

    /// Makes requests time out after a second. Only for requests that must time out: on a busy
    /// machine, any other may too.
    pub(crate) fn set_short_timeout(&self, short_timeout: bool) {
        self.short_timeout.store(short_timeout, Ordering::SeqCst);
    }

    /// The current listener settings of all nodes.
    pub(crate) fn settings(&self) -> HttpSettings {
        let mut settings = settings();
        if self.short_timeout.load(Ordering::SeqCst) {
            settings.max_request_duration = Duration::from_secs(1);
        }
        settings
    }

    pub(crate) fn set_leader(&self, leader: Option<usize>) {
        // A leader never lags.
        if let Some(leader) = leader {
            self.behind.lock().unwrap().remove(&leader);
        }
        *self.leader.lock().unwrap() = leader;
    }

    /// Elects node `next`. The old leader notices when it needs a quorum. Until then it has the
    /// current state without the keys that start with `lacks`.
    pub(crate) fn depose(&self, next: usize, lacks: &[u8]) {
        self.behind.lock().unwrap().remove(&next);
        let mut leader = self.leader.lock().unwrap();
        let mut state = self.state.lock().unwrap().clone();
        state.map.retain(|key, _| !key.starts_with(lacks));
        *self.deposed.lock().unwrap() = leader.replace(next).map(|old| (old, state));
    }

    /// Later commands reach node `id` only when it requests a read index.
    pub(crate) fn fall_behind(&self, id: usize) {
        let state = self.state.lock().unwrap().clone();
        self.behind.lock().unwrap().insert(id, state);
    }

    /// Sets the barrier key term and the seal key version, at a new log index.
    pub(crate) fn new_keys(&self, term: u32, seal_key: u32) {
        let mut state = self.state.lock().unwrap();
        state.index += 1;
        self.term.store(term, Ordering::SeqCst);
        self.seal_key.store(seal_key, Ordering::SeqCst);
        *self.keys_in_use.lock().unwrap() = KeysInUse {
            term,
            seal_key,
            since: state.index,
            restores: 0,
        };
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.load(Ordering::SeqCst)
    }

    /// Advances the clock of all nodes.
    pub(crate) fn advance_secs(&self, seconds: u64) {
        self.clock.fetch_add(seconds * 1000, Ordering::SeqCst);
    }

    /// Whether node `id` takes itself for the leader without being it.
    fn is_deposed(&self, id: usize) -> bool {
        let deposed = self.deposed.lock().unwrap();
        deposed.as_ref().is_some_and(|(old, _)| *old == id)
    }

    /// Lets node `id` learn of a newer leader. Returns whether it was deposed.
    fn learn_of_new_leader(&self, id: usize) -> bool {
        let mut deposed = self.deposed.lock().unwrap();
        deposed.take_if(|(old, _)| *old == id).is_some()
    }

    /// Calls `inspect` with the state of node `id`.
    fn with_state_of<T>(&self, id: usize, inspect: impl FnOnce(&State) -> T) -> T {
        if let Some((old, state)) = &*self.deposed.lock().unwrap()
            && *old == id
        {
            return inspect(state);
        }
        match self.behind.lock().unwrap().get(&id) {
            Some(state) => inspect(state),
            None => inspect(&self.state.lock().unwrap()),
        }
    }

    pub(crate) fn fail_next_commits(&self, faults: &[Fault]) {
        self.commit_faults.lock().unwrap().extend(faults);
    }

    pub(crate) fn applied(&self) -> usize {
        self.state.lock().unwrap().applied
    }

    /// Every stored byte, keys and values.
    pub(crate) fn stored(&self) -> Vec<(Vec<u8>, Bytes)> {
        let state = self.state.lock().unwrap();
        let entries = state.map.iter();
        entries
            .map(|(key, (_, value))| (key.clone(), value.clone()))
            .collect()
    }

    fn write_concurrent_keys(&self, state: &mut State) {
        for key in self.concurrent_keys.lock().unwrap().drain(..) {
            state.map.insert(key, (state.index, Bytes::new()));
        }
    }

    pub(crate) fn apply(&self, batch: StoredBatch) -> Result<Committed, StoreError> {
        let mut state = self.state.lock().unwrap();
        match state.outcomes.get(&batch.request_id).cloned() {
            Some(IdempotencyRecord::Applied { index, answer }) => {
                let first = Some(answer);
                return Ok(Committed { index, first });
            }
            Some(IdempotencyRecord::CheckFailed) => return Err(StoreError::CheckFailed),
            None => {}
        }
        state.index += 1;
        let index = state.index;
        let holds = batch.checks.iter().all(|(key, expect)| {
            let found = match key.as_slice() {
                KEYRING => Some(self.keys_in_use.lock().unwrap().since),
                _ => state.map.get(key).map(|(index, _)| *index),
            };
            match expect {
                Precondition::Absent => found.is_none(),
                Precondition::ModIndex(wanted) => found == Some(*wanted),
            }
        });
        if batch.request_id != [0; 16] {
            let (outcome, response) = if holds {
                let answer = batch.answer.clone();
                (IdempotencyRecord::Applied { index, answer }, batch.answer)
            } else {
                (IdempotencyRecord::CheckFailed, Bytes::new())
            };
            state.outcomes.insert(batch.request_id, outcome);
            state.responses.insert(index, response);
        }
        if !holds {
            return Err(StoreError::CheckFailed);
        }
        state.applied += 1;
        for (key, value) in batch.puts {
            state.map.insert(key, (index, value));
        }
        for key in batch.deletes {
            state.map.remove(&key);
            state.tombstones.insert(key, index);
        }
        Ok(Committed { index, first: None })
    }
}

/// The stored key of the keyring.
const KEYRING: &[u8] = b"core/keyring";

/// The store of node `id`. `store/contract.rs` keeps it in line with the one on Raft.
pub(crate) struct TestStore {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) id: usize,
}

#[async_trait]
impl Store for TestStore {
    fn release(&self, key: &[u8]) {
        self.cluster.released.lock().unwrap().push(key.to_vec());
    }

    fn watch(&self, prefix: &[u8]) -> Result<Box<dyn KeyWatch>, StoreError> {
        let watch = watch::TestWatch::new(&self.cluster, self.id, prefix);
        Ok(Box::new(watch))
    }

    async fn linearize(&self, deadline: Instant) -> Result<(), StoreError> {
        self.cluster.learn_of_new_leader(self.id);
        self.cluster.behind.lock().unwrap().remove(&self.id);
        while self.cluster.leader.lock().unwrap().is_none() {
            if Instant::now() >= deadline {
                return Err(StoreError::NoQuorum);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if let Some((_, lags)) = &*self.cluster.lags.lock().unwrap() {
            lags.store(false, Ordering::SeqCst);
        }
        self.cluster.dr.linearize();
        Ok(())
    }

    async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        while self.cluster.state.lock().unwrap().index < index {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        true
    }

    async fn get(&self, key: &[u8]) -> Result<Option<VersionedValue>, StoreError> {
        if let Some((node, lags)) = &*self.cluster.lags.lock().unwrap()
            && *node == self.id
            && lags.load(Ordering::SeqCst)
        {
            return Ok(None);
        }
        let counted = self.cluster.key_read_as_write.lock().unwrap().as_deref() == Some(key);
        if counted {
            if *self.cluster.leader.lock().unwrap() != Some(self.id) {
                return Err(StoreError::NotLeader);
            }
            match self.cluster.commit_faults.lock().unwrap().pop_front() {
                Some(Fault::NoQuorum) => return Err(StoreError::NoQuorum),
                Some(Fault::LostAndUnknown) => return Err(StoreError::Unknown),
                _ => {}
            }
        }
        self.cluster.value_reads.fetch_add(1, Ordering::SeqCst);
        let versioned = |(mod_index, value): &(u64, Bytes)| VersionedValue {
            mod_index: *mod_index,
            value: value.clone(),
        };
        let cluster = &self.cluster;
        Ok(cluster.with_state_of(self.id, |state| state.map.get(key).map(versioned)))
    }

    async fn keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.cluster.walks.fetch_add(1, Ordering::SeqCst);
        let after = after.filter(|after| *after >= prefix);
        let from = after.map_or_else(|| prefix.to_vec(), |after| [after, &[0]].concat());
        let found = self.cluster.with_state_of(self.id, |state| {
            let keys = state.map.range(from.clone()..).map(|(key, _)| key);
            let keys = keys.take_while(|key| key.starts_with(prefix)).take(limit);
            let keys: Vec<_> = keys.map(|key| Bytes::copy_from_slice(key)).collect();
            let until = keys.last().filter(|_| keys.len() == limit);
            state.count_scan(prefix, &from, until.map(|key| &key[..]), keys.len());
            keys
        });
        self.cluster
            .write_concurrent_keys(&mut self.cluster.state.lock().unwrap());
        Ok(found)
    }

    async fn walk(&self, prefix: &[u8], mut visit: KeyVisitor) -> Result<(), StoreError> {
        self.cluster.walks.fetch_add(1, Ordering::SeqCst);
        self.cluster.with_state_of(self.id, |state| {
            let (mut past, mut visited) = (Vec::new(), 0);
            let from = state.map.range(prefix.to_vec()..).map(|(key, _)| key);
            for key in from.take_while(|key| key.starts_with(prefix)) {
                if *key <= past {
                    continue;
                }
                visited += 1;
                match visit(key) {
                    ControlFlow::Continue(next) => past = next.unwrap_or_default(),
                    ControlFlow::Break(()) => {
                        return state.count_scan(prefix, prefix, Some(key), visited);
                    }
                }
            }
            state.count_scan(prefix, prefix, None, visited);
        });
        self.cluster
            .write_concurrent_keys(&mut self.cluster.state.lock().unwrap());
        Ok(())
    }

    async fn outcome(&self, request_id: [u8; 16]) -> Result<Option<IdempotencyRecord>, StoreError> {
        let found = |state: &State| state.outcomes.get(&request_id).cloned();
        Ok(self.cluster.with_state_of(self.id, found))
    }

    async fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        Ok(self.cluster.with_state_of(self.id, |state| {
            let found = state.responses.range(index.saturating_add(1)..).take(limit);
            found
                .map(|(index, response)| (*index, response.clone()))
                .collect()
        }))
    }

    fn max_entry_size(&self) -> usize {
        self.cluster.max_entry_size.load(Ordering::SeqCst)
    }

    async fn commit(&self, batch: StoredBatch, deadline: Instant) -> Result<Committed, StoreError> {
        let checks = batch.checks.iter().map(|(key, _)| key.len());
        let puts = batch
            .puts
            .iter()
            .map(|(key, value)| key.len() + value.len());
        let deletes = batch.deletes.iter().map(Vec::len);
        let len = batch.answer.len() + checks.chain(puts).chain(deletes).sum::<usize>();
        let max = self.max_entry_size();
        if len > max {
            return Err(StoreError::TooLarge { len, max });
        }
        self.commit_maintenance(batch, deadline).await
    }

    async fn commit_maintenance(
        &self,
        batch: StoredBatch,
        _deadline: Instant,
    ) -> Result<Committed, StoreError> {
        // Other tasks run during replication.
        tokio::task::yield_now().await;
        let deposed = self.cluster.learn_of_new_leader(self.id);
        if deposed || *self.cluster.leader.lock().unwrap() != Some(self.id) {
            return Err(StoreError::NotLeader);
        }
        self.cluster
            .first_seen_indexes
            .lock()
            .unwrap()
            .push(batch.seen_at);
        let fault = self.cluster.commit_faults.lock().unwrap().pop_front();
        match fault {
            None | Some(Fault::None) => self.cluster.apply(batch),
            Some(Fault::AppliedButUnknown) => {
                let _ = self.cluster.apply(batch);
                Err(StoreError::Unknown)
            }
            Some(Fault::LostAndUnknown) => Err(StoreError::Unknown),
            Some(Fault::NotLeader) => Err(StoreError::NotLeader),
            Some(Fault::NoQuorum) => Err(StoreError::NoQuorum),
            Some(Fault::Busy) => Err(StoreError::Busy),
            Some(Fault::NoRoom) => Err(StoreError::NoRoom),
            Some(Fault::TooLarge) => Err(StoreError::TooLarge { len: 9, max: 8 }),
            Some(Fault::Panic) => panic!("ordered by the test"),
            Some(Fault::Held) => {
                self.cluster.held.notify_one();
                self.cluster.resume_commit.notified().await;
                self.cluster.apply(batch)
            }
        }
    }

    async fn commit_anywhere(
        &self,
        batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        let Some(leader) = *self.cluster.leader.lock().unwrap() else {
            return Err(StoreError::NoQuorum);
        };
        if let Some(key) = self.cluster.conflicting_key.lock().unwrap().take() {
            let mut state = self.cluster.state.lock().unwrap();
            state.index += 1;
            let index = state.index;
            state.map.get_mut(&key).unwrap().0 = index;
        }
        let theirs = Self {
            cluster: Arc::clone(&self.cluster),
            id: leader,
        };
        theirs.commit(batch, deadline).await
    }

    fn applied(&self) -> u64 {
        self.cluster.with_state_of(self.id, |state| state.index)
    }

    fn committed(&self) -> u64 {
        self.applied()
    }

    fn leading_term(&self) -> Option<u64> {
        let leads = *self.cluster.leader.lock().unwrap() == Some(self.id);
        (leads || self.cluster.is_deposed(self.id)).then_some(1)
    }

    async fn confirm_leader(&self, term: u64, _deadline: Instant) -> Result<(), StoreError> {
        self.cluster.confirmed.fetch_add(1, Ordering::SeqCst);
        let deposed = self.cluster.learn_of_new_leader(self.id);
        if deposed || self.leading_term() != Some(term) {
            return Err(StoreError::NotLeader);
        }
        Ok(())
    }
}

/// Encrypts with the cluster's active key term.
pub(crate) struct TestBarrier(pub(crate) Arc<Cluster>);

#[async_trait]
impl Barrier for TestBarrier {
    fn key(&self, path: &str) -> Result<Vec<u8>, BarrierError> {
        if path.split('/').any(str::is_empty) {
            return Err(BarrierError::Path("a segment is empty"));
        }
        if path.len() > 4096 {
            return Err(BarrierError::Path("longer than 4096 bytes"));
        }
        Ok(path.as_bytes().to_vec())
    }

    fn prefix(&self, folder: &str) -> Result<Vec<u8>, BarrierError> {
        if folder.is_empty() {
            return Ok(Vec::new());
        }
        let mut prefix = self.key(folder)?;
        prefix.push(b'/');
        Ok(prefix)
    }

    fn child(&self, folder: &str, stored_key: &[u8]) -> Result<FolderChild, BarrierError> {
        let mut prefix = self.prefix(folder)?;
        let rest = stored_key
            .strip_prefix(prefix.as_slice())
            .ok_or(BarrierError::Damaged)?;
        let rest = String::from_utf8(rest.to_vec()).map_err(|_| BarrierError::Damaged)?;
        let (name, is_folder) = match rest.split_once('/') {
            Some((name, _)) => (name, true),
            None => (rest.as_str(), false),
        };
        prefix.extend_from_slice(name.as_bytes());
        prefix.extend_from_slice(b"/\xff");
        Ok(FolderChild {
            name: name.to_owned(),
            is_folder,
            skip_to: prefix,
        })
    }

    fn encrypt(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, BarrierError> {
        let term = self.0.term.load(Ordering::SeqCst);
        let mut sealed = vec![b'B', u8::try_from(term).unwrap()];
        sealed.extend_from_slice(&self.hmac("path", path.as_bytes()));
        sealed.extend(plaintext.iter().map(|byte| byte ^ 0x5a));
        Ok(sealed)
    }

    fn decrypt(&self, path: &str, stored: &[u8]) -> Result<Zeroizing<Vec<u8>>, BarrierError> {
        if let Some(term) = self
            .term(stored)
            .filter(|term| self.0.retired.lock().unwrap().contains(term))
        {
            return Err(BarrierError::UnknownTerm(term));
        }
        self.0.values_decrypted.fetch_add(1, Ordering::SeqCst);
        let hidden = stored
            .strip_prefix(b"B")
            .and_then(|rest| rest.get(1..))
            .and_then(|rest| rest.strip_prefix(&self.hmac("path", path.as_bytes())))
            .ok_or(BarrierError::Damaged)?;
        Ok(Zeroizing::new(
            hidden.iter().map(|byte| byte ^ 0x5a).collect(),
        ))
    }

    fn hmac(&self, purpose: &'static str, data: &[u8]) -> [u8; 32] {
        let mut digest = [0; 32];
        for (turn, part) in digest.chunks_mut(8).enumerate() {
            let mut hasher = DefaultHasher::new();
            (turn, purpose, data).hash(&mut hasher);
            part.copy_from_slice(&hasher.finish().to_be_bytes());
        }
        digest
    }

    fn path(&self, stored_key: &[u8]) -> Result<Option<String>, BarrierError> {
        let path = String::from_utf8(stored_key.to_vec());
        path.map(Some).map_err(|_| BarrierError::Damaged)
    }

    fn term(&self, ciphertext: &[u8]) -> Option<u32> {
        let rest = ciphertext.strip_prefix(b"B")?;
        rest.first().map(|term| u32::from(*term))
    }

    fn condition(&self) -> Option<(Vec<u8>, Precondition)> {
        Some((
            KEYRING.to_vec(),
            Precondition::ModIndex(self.keys_in_use().since),
        ))
    }

    fn dr_role(&self) -> DrRole {
        self.0.dr.role()
    }

    async fn catch_up(&self) -> Result<(), BarrierError> {
        self.0.dr.catch_up();
        Ok(())
    }

    fn keys_in_use(&self) -> KeysInUse {
        *self.0.keys_in_use.lock().unwrap()
    }

    fn status(&self) -> BarrierKeyStatus {
        BarrierKeyStatus {
            term: 1,
            install_time_ms: NOW_MS,
            encryptions: 7,
            puts: 7,
            warning: None,
        }
    }
}

pub(crate) struct TestWrap(pub(crate) Arc<Cluster>);

impl TestWrap {
    fn hsm(&self) -> Result<(), BarrierError> {
        if self.0.hsm_unavailable.load(Ordering::SeqCst) {
            return Err(BarrierError::HsmUnavailable(
                "no token in the slot".to_owned(),
            ));
        }
        Ok(())
    }
}

#[async_trait]
#[expect(clippy::disallowed_methods, reason = "one fake cipher uses another")]
impl SealWrap for TestWrap {
    async fn wrap(&self, _path: &str, barrier_ciphertext: &[u8]) -> Result<Vec<u8>, BarrierError> {
        self.hsm()?;
        // No two envelopes are the same.
        let count = self.0.wraps.fetch_add(1, Ordering::SeqCst);
        let key = self.0.seal_key.load(Ordering::SeqCst);
        let mut envelope = format!("W{key}{count:07}").into_bytes();
        envelope.extend_from_slice(barrier_ciphertext);
        Ok(envelope)
    }

    async fn unwrap(&self, path: &str, envelope: &[u8]) -> Result<Bytes, BarrierError> {
        self.hsm()?;
        let failing = self.0.failing_unwrap.lock().unwrap().clone();
        if let Some((_, error)) = failing.filter(|(end, _)| path.ends_with(end)) {
            return Err(error);
        }
        self.0.unwraps.fetch_add(1, Ordering::SeqCst);
        let slow = self.0.slow_unwrap.lock().unwrap().take();
        if let Some(slow) = slow {
            slow.notified().await;
        }
        let inside = envelope.strip_prefix(b"W").and_then(|rest| rest.get(8..));
        Ok(Bytes::copy_from_slice(inside.ok_or(BarrierError::Damaged)?))
    }

    async fn hsm_seal(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError> {
        let mut sealed = self.wrap(path, barrier_ciphertext).await?;
        sealed[0] = b'H';
        Ok(sealed)
    }

    async fn hsm_open(&self, path: &str, sealed: &[u8]) -> Result<Bytes, BarrierError> {
        let rest = sealed.strip_prefix(b"H").ok_or(BarrierError::Damaged)?;
        self.unwrap(path, &[b"W", rest].concat()).await
    }

    async fn wrap_direct(&self, path: &str, ciphertext: &[u8]) -> Result<Vec<u8>, BarrierError> {
        let slow = self.0.slow_unwrap.lock().unwrap().take();
        if let Some(slow) = slow {
            slow.notified().await;
        }
        let mut wrapped = self.wrap(path, ciphertext).await?;
        wrapped[0] = b'D';
        Ok(wrapped)
    }

    async fn unwrap_direct(&self, path: &str, stored: &[u8]) -> Result<Bytes, BarrierError> {
        let rest = stored.strip_prefix(b"D").ok_or(BarrierError::Damaged)?;
        self.unwrap(path, &[b"W", rest].concat()).await
    }

    async fn verify(
        &self,
        path: &str,
        stored: &[u8],
    ) -> Result<Result<Bytes, String>, BarrierError> {
        let envelope = [b"W", &stored[1..]].concat();
        match self.unwrap(path, &envelope).await {
            Err(BarrierError::Damaged) => Ok(Err("the seal rejects them".to_owned())),
            outcome => outcome.map(Ok),
        }
    }

    fn is_direct(&self, stored: &[u8]) -> bool {
        stored.starts_with(b"D")
    }

    fn direct_refusal(&self) -> Option<String> {
        None
    }

    fn wrapped_by(&self, stored: &[u8]) -> Option<u32> {
        match stored {
            [b'W' | b'H' | b'D', version, ..] => char::from(*version).to_digit(10),
            _ => None,
        }
    }
}

/// `remove_irrevocable_lease_after` of all nodes.
pub(crate) const IRREVOCABLE_LEASE_REMOVAL: Duration = Duration::from_secs(1000 * 86_400);

/// One node. Tests set its status through the flags.
pub(crate) struct TestNode {
    cluster: Arc<Cluster>,
    id: usize,
    core: Arc<Core>,
    pub(crate) sealed: AtomicBool,
    pub(crate) initialized: AtomicBool,
    pub(crate) leaving: AtomicBool,
    pub(crate) is_partitioned: AtomicBool,
    /// It reports itself as the only member.
    pub(crate) alone: AtomicBool,
    /// Lets a test write to the next `sys/monitor` stream, which otherwise ends after one line.
    pub(crate) log: Mutex<Option<mpsc::Receiver<Bytes>>>,
    levels: Mutex<[(&'static str, Level); 2]>,
}

impl TestNode {
    fn new(cluster: &Arc<Cluster>, id: usize) -> Arc<Self> {
        let store = TestStore {
            cluster: Arc::clone(cluster),
            id,
        };
        let identity = ClusterIdentity {
            name: "test".to_owned(),
            id: CLUSTER_ID.to_owned(),
        };
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            id,
            core: Arc::new(
                Core::new(
                    Arc::new(store),
                    Arc::new(TestBarrier(Arc::clone(cluster))),
                    Arc::new(TestWrap(Arc::clone(cluster))),
                    identity,
                )
                .with_irrevocable_lease_removal(Some(IRREVOCABLE_LEASE_REMOVAL)),
            ),
            sealed: AtomicBool::new(false),
            initialized: AtomicBool::new(true),
            leaving: AtomicBool::new(false),
            is_partitioned: AtomicBool::new(false),
            alone: AtomicBool::new(false),
            log: Mutex::default(),
            levels: Mutex::new([("api", Level::INFO), ("raft", Level::INFO)]),
        })
    }

    /// Sends one request to the node's client port.
    pub(crate) async fn send(self: &Arc<Self>, request: Request<Bytes>) -> TestResponse {
        let service = Service::client_api(self.port(), self.cluster.settings());
        TestResponse::fetch(&service, request).await
    }

    /// Builds a [`request`] and sends it. The future does not borrow the strings.
    pub(crate) fn call<'a>(
        self: &'a Arc<Self>,
        method: &str,
        path: &str,
        token: &str,
        body: &str,
    ) -> impl Future<Output = TestResponse> + use<'a> {
        self.send(request(method, path, token, body))
    }

    pub(crate) fn port(self: &Arc<Self>) -> Arc<dyn LocalNode> {
        Arc::clone(self) as Arc<dyn LocalNode>
    }
}

/// A small body limit, and a timeout that suffices on a slow machine.
pub(crate) fn settings() -> HttpSettings {
    HttpSettings {
        max_request_size: 64 << 10,
        max_request_duration: Duration::from_secs(60),
        has_console: true,
        ..HttpSettings::default()
    }
}

#[async_trait]
impl LocalNode for TestNode {
    fn core(&self) -> Option<Arc<Core>> {
        let serves = self.initialized.load(Ordering::SeqCst) && !self.sealed.load(Ordering::SeqCst);
        serves.then(|| Arc::clone(&self.core))
    }

    fn dr(&self) -> Option<&dyn DrReplication> {
        Some(&self.cluster.dr)
    }

    fn role(&self) -> NodeRole {
        if self.cluster.is_deposed(self.id) {
            return NodeRole::Leader;
        }
        match *self.cluster.leader.lock().unwrap() {
            Some(leader) if leader == self.id => NodeRole::Leader,
            Some(leader) => NodeRole::Follower {
                leader_api_addr: format!("https://10.0.0.{leader}:8200"),
            },
            None => NodeRole::NoLeader,
        }
    }

    fn seal_status(&self) -> SealStatus {
        let initialized = self.initialized.load(Ordering::SeqCst);
        let open = self.core().is_some();
        SealStatus {
            seal_type: "pkcs11".to_owned(),
            initialized,
            sealed: !open,
            t: 3,
            n: 5,
            progress: 0,
            nonce: String::new(),
            version: "0.1.0".to_owned(),
            build_date: "2026-11-23T00:00:00Z".to_owned(),
            migration: false,
            cluster_name: open.then(|| "test".to_owned()),
            cluster_id: open.then(|| CLUSTER_ID.to_owned()),
            recovery_seal: true,
            recovery_seal_type: "shamir".to_owned(),
            storage_type: "raft".to_owned(),
            opens_without_hsm: false,
            fips_mode: false,
            fips_module: None,
            removed_from_cluster: false,
            warnings: Vec::new(),
        }
    }

    async fn forward(
        &self,
        request: Request<Bytes>,
        deadline: Instant,
    ) -> Result<Response<Bytes>, ForwardError> {
        self.cluster.forwards.fetch_add(1, Ordering::SeqCst);
        let leader = loop {
            if let Some(leader) = *self.cluster.leader.lock().unwrap() {
                break leader;
            }
            if Instant::now() >= deadline {
                return Err(ForwardError::NoLeader);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        let node = self.cluster.nodes.lock().unwrap()[leader]
            .upgrade()
            .unwrap();
        let service = Service::follower_api(node, self.cluster.settings());
        let response = TestResponse::fetch(&service, request).await;
        let lost = &self.cluster.lost_responses;
        if lost.load(Ordering::SeqCst) > 0 {
            lost.fetch_sub(1, Ordering::SeqCst);
            return Err(ForwardError::Unknown("connection reset".to_owned()));
        }
        Ok(response.into_http())
    }

    async fn core_soon(&self, _until: Instant) -> Option<Arc<Core>> {
        self.core()
    }

    async fn forward_stream(
        &self,
        request: Request<BodyStream>,
        until: Instant,
    ) -> Result<Response<Bytes>, ForwardError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        self.forward(Request::from_parts(head, body), until).await
    }

    fn now_ms(&self) -> u64 {
        self.cluster.now_ms()
    }
}

#[async_trait]
impl NodeCluster for TestNode {
    fn members(&self) -> (Vec<ClusterMember>, u64) {
        let member = |id: usize| ClusterMember {
            name: format!("n{id}"),
            hostname: "vm".to_owned(),
            api_addr: format!("https://10.0.0.{id}:8200"),
            cluster_addr: format!("10.0.0.{id}:8201"),
            version: "0.1.0".to_owned(),
            leader: id == 0,
            voter: true,
            upgrade_version: "0.1.0".to_owned(),
            redundancy_zone: String::new(),
            last_echo: None,
        };
        let count = if self.alone.load(Ordering::SeqCst) {
            1
        } else {
            2
        };
        ((0..count).map(member).collect(), 4)
    }

    async fn ask_member(
        &self,
        name: &str,
        request: Request<Bytes>,
        _deadline: Instant,
    ) -> Result<Response<Bytes>, ForwardError> {
        let nodes = self.cluster.nodes.lock().unwrap().clone();
        let mut nodes = nodes.into_iter().filter_map(|node| node.upgrade());
        let node = nodes.find(|node| format!("n{}", node.id) == name);
        let node = node.ok_or_else(|| ForwardError::NotSent(format!("{name} is not running")))?;
        let service = Service::follower_api(node, self.cluster.settings());
        Ok(TestResponse::fetch(&service, request).await.into_http())
    }

    async fn step_down(&self, to: Option<String>, _deadline: Instant) -> Result<(), ClusterError> {
        let next = match to.as_deref() {
            None => (self.id + 1) % 2,
            Some("n0") => 0,
            Some("n1") => 1,
            Some(name) => return Err(ClusterError::Refused(format!("no node named `{name}`"))),
        };
        *self.cluster.leader.lock().unwrap() = Some(next);
        Ok(())
    }

    /// As in the server, a leader transfers leadership before it is removed or demoted.
    async fn change_peer(
        &self,
        change: PeerChange,
        name: &str,
        _deadline: Instant,
    ) -> Result<(), ClusterError> {
        let own = format!("n{}", self.id);
        if name == own && change != PeerChange::Promote {
            *self.cluster.leader.lock().unwrap() = Some((self.id + 1) % 2);
            return Err(ClusterError::NotLeader);
        }
        let mut changes = self.cluster.changes.lock().unwrap();
        changes.push(format!("{own}: {change:?} {name}"));
        Ok(())
    }

    fn autopilot(&self) -> Option<AutopilotState> {
        if self.role() != NodeRole::Leader {
            return None;
        }
        let server = |id: usize| AutopilotServer {
            name: format!("n{id}"),
            cluster_addr: format!("10.0.0.{id}:8201"),
            version: "0.1.0".to_owned(),
            upgrade_version: "0.1.0".to_owned(),
            alive: true,
            healthy: true,
            leader: id == self.id,
            voter: true,
            last_contact: Duration::from_micros(5_041_773 * (id as u64)),
            last_term: 3,
            last_index: 78,
            stable_since: "2026-11-23T17:40:35.162Z".to_owned(),
            ..AutopilotServer::default()
        };
        Some(AutopilotState {
            servers: vec![server(0), server(1)],
            failure_tolerance: 0,
            upgrade: AutopilotUpgrade {
                status: "idle".to_owned(),
                ..AutopilotUpgrade::default()
            },
        })
    }

    fn autopilot_changed(&self, config: &AutopilotConfig) {
        let mut changes = self.cluster.changes.lock().unwrap();
        changes.push(format!("n{}: min_quorum {}", self.id, config.min_quorum));
    }

    async fn join_challenge(&self, request: ChallengeRequest) -> Result<JoinChallenge, JoinError> {
        Ok(JoinChallenge {
            challenge: "Y2hhbGxlbmdl".to_owned(),
            nonce: format!("for {}", request.server_id),
            seal_config: Value::Null,
        })
    }

    async fn join_answer(&self, _request: JoinAnswerRequest) -> Result<JoinGrant, JoinError> {
        Err(JoinError::Refused("the proof does not fit".to_owned()))
    }
}

#[async_trait]
impl NodeShares for TestNode {
    /// The shares from `init` are valid until a rekey.
    async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError> {
        TestWrap(Arc::clone(&self.cluster)).hsm()?;
        self.cluster.key_checks.fetch_add(1, Ordering::SeqCst);
        let [set, _, threshold] = self.cluster.recovery_key();
        Ok(shares.len() == usize::from(threshold) && self.add_up_to(shares, &[set]))
    }

    async fn sharing(&self) -> Result<ShamirConfig, StorageError> {
        let [_, shares, threshold] = self.cluster.recovery_key();
        Ok(ShamirConfig { shares, threshold })
    }

    fn new_shares(&self, sharing: ShamirConfig) -> Result<NewShares, StorageError> {
        let set = self.cluster.sets.fetch_add(1, Ordering::SeqCst) + 1;
        let set = u8::try_from(set).unwrap();
        let len = if sharing.shares == 1 { 32 } else { 33 };
        let share = |number: u8| Zeroizing::new(vec![10 * set + number; len]);
        Ok(NewShares {
            key: Zeroizing::new(vec![set]),
            shares: (1..=sharing.shares).map(share).collect(),
        })
    }

    /// Every share is one byte over and over: ten times the number of the set, and its own.
    fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool {
        shares
            .iter()
            .all(|share| share.iter().all(|byte| *byte == share[0]) && share[0] / 10 == key[0])
    }

    async fn recovery_key_rows(
        &self,
        key: &[u8],
        sharing: ShamirConfig,
    ) -> Result<StoredBatch, StorageError> {
        TestWrap(Arc::clone(&self.cluster)).hsm()?;
        let row = vec![key[0], sharing.shares, sharing.threshold];
        Ok(StoredBatch {
            puts: vec![(RECOVERY_KEY.to_vec(), row.into())],
            ..StoredBatch::default()
        })
    }

    async fn rotate_root_key(
        &self,
        _request: &RequestId,
        _deadline: Instant,
    ) -> Result<(), StorageError> {
        let mut changes = self.cluster.changes.lock().unwrap();
        changes.push(format!("n{}: new root key", self.id));
        Ok(())
    }

    fn digests(&self) -> Option<&dyn ShareDigests> {
        Some(self)
    }
}

#[async_trait]
impl ShareDigests for TestNode {
    fn key_digest(&self, key: &[u8]) -> [u8; 32] {
        [key[0]; 32]
    }

    async fn current_key_digest(&self) -> Result<[u8; 32], StorageError> {
        TestWrap(Arc::clone(&self.cluster)).hsm()?;
        self.cluster.key_checks.fetch_add(1, Ordering::SeqCst);
        Ok(self.key_digest(&self.cluster.recovery_key()))
    }

    fn derive_all(&self, shares: &[Zeroizing<Vec<u8>>]) -> Option<NewShares> {
        let set = shares[0][0] / 10;
        let share = |number: u8| Zeroizing::new(vec![10 * set + number; shares[0].len()]);
        Some(NewShares {
            key: Zeroizing::new(vec![set]),
            shares: (1..=9).map(share).collect(),
        })
    }
}

#[async_trait]
impl NodeKeyManagement for TestNode {
    fn value_header(&self, stored: &[u8]) -> strongroom_api::ports::ValueHeader {
        seal_report::header(stored)
    }

    async fn seal_inventory(
        &self,
        _attributes_until: Option<Instant>,
    ) -> Result<strongroom_api::ports::SealInventory, StorageError> {
        Ok(seal_report::inventory(&self.cluster))
    }

    async fn verify_core_keys(
        &self,
    ) -> Result<Vec<strongroom_api::ports::CoreKeyVerification>, StorageError> {
        Ok(Vec::new())
    }

    async fn rotate_barrier_key(
        &self,
        _request: &RequestId,
        _deadline: Instant,
    ) -> Result<(), StorageError> {
        if *self.cluster.leader.lock().unwrap() != Some(self.id) {
            return Err(StoreError::NotLeader.into());
        }
        let mut changes = self.cluster.changes.lock().unwrap();
        changes.push("rotated".to_owned());
        Ok(())
    }

    async fn rotate_seal_key(
        &self,
        _request: &RequestId,
        _deadline: Instant,
    ) -> Result<Option<String>, ClusterError> {
        if *self.cluster.leader.lock().unwrap() != Some(self.id) {
            return Err(ClusterError::NotLeader);
        }
        let mut changes = self.cluster.changes.lock().unwrap();
        changes.push("new seal key".to_owned());
        Ok(Some("it waits for n1".to_owned()))
    }

    async fn rotate_cluster_ca(
        &self,
        _request: &RequestId,
        _deadline: Instant,
    ) -> Result<(), StorageError> {
        let mut changes = self.cluster.changes.lock().unwrap();
        changes.push("new CA".to_owned());
        Ok(())
    }

    async fn keys(&self) -> Result<ClusterKeys, StorageError> {
        let key = |version, state| SealKeyStatus {
            seal: "pkcs11".to_owned(),
            version,
            label: format!("key-{version}"),
            id: String::new(),
            state,
            is_generated: true,
        };
        let newest = self.cluster.seal_key.load(Ordering::SeqCst);
        let terms = 1..=self.cluster.term.load(Ordering::SeqCst);
        Ok(ClusterKeys {
            break_glass_used_ms: None,
            seal: (1..=newest)
                .map(|version| {
                    key(
                        version,
                        if version == newest {
                            "active"
                        } else {
                            "decrypt-only"
                        },
                    )
                })
                .collect(),
            barrier: terms.map(|term| (term, NOW_MS)).collect(),
            ..ClusterKeys::default()
        })
    }
}

#[async_trait]
impl NodeLifecycle for TestNode {
    async fn is_initialized(&self) -> Option<bool> {
        Some(self.initialized.load(Ordering::SeqCst))
    }

    async fn init(&self, request: InitRequest) -> Result<InitResult, InitError> {
        self.initialized.store(true, Ordering::SeqCst);
        let share = |number: u32| Zeroizing::new(vec![u8::try_from(number).unwrap(); 33]);
        Ok(InitResult {
            break_glass_keys: Vec::new(),
            recovery_keys: (1..=request.recovery_shares.unwrap()).map(share).collect(),
            root_token: Zeroizing::new("hvs.aaaaaaaaaaaaaaaaaaaaaaaa".to_owned()),
        })
    }

    async fn join(&self, _request: JoinRequest) -> Result<bool, JoinError> {
        Ok(true)
    }

    async fn seal(&self) -> Result<(), ClusterError> {
        self.sealed.store(true, Ordering::SeqCst);
        Ok(())
    }
}

#[async_trait]
impl NodeSnapshots for TestNode {
    async fn snapshot(&self) -> Result<BodyStream, SnapshotError> {
        Ok(BodyStream::new(format!("the state of node {}", self.id)))
    }

    async fn restore_with(
        &self,
        file: BodyStream,
        options: RestoreOptions,
    ) -> Result<SnapshotReport, SnapshotError> {
        if options.verify_only {
            let why = "this node cannot verify snapshots";
            return Err(SnapshotError::Unavailable(why.to_owned()));
        }
        assert!(!options.creates_cluster || self.is_empty());
        let file = file.collect().await.unwrap().to_bytes();
        let mut restored = self.cluster.restored.lock().unwrap();
        if file.is_empty() {
            return Err(SnapshotError::BadSnapshot("it is empty".to_owned()));
        }
        if !options.force && file.starts_with(b"other seal") {
            return Err(SnapshotError::OtherSeal);
        }
        restored.push((self.id, file.len()));
        Ok(SnapshotReport::default())
    }

    async fn open_snapshot(
        &self,
        file: BodyStream,
    ) -> Result<strongroom_api::ports::OpenedSnapshot, SnapshotError> {
        snapshot_file::open(&self.cluster, &file.collect().await.unwrap().to_bytes())
    }

    fn is_empty(&self) -> bool {
        !self.initialized.load(Ordering::SeqCst)
    }
}

impl NodeHealth for TestNode {
    fn leader_status(&self) -> LeaderStatus {
        let is_self = self.role() == NodeRole::Leader;
        LeaderStatus {
            ha_enabled: true,
            is_self,
            active_time: is_self.then(|| "2026-11-23T17:40:35Z".to_owned()),
            leader_address: "https://10.0.0.0:8200".to_owned(),
            leader_cluster_address: "https://10.0.0.0:8201".to_owned(),
            performance_standby: false,
            performance_standby_last_remote_wal: 0,
            raft_committed_index: 30,
            raft_applied_index: 30,
        }
    }

    fn vitals(&self) -> NodeVitals {
        NodeVitals {
            name: format!("n{}", self.id),
            unsealed: self.core().is_some(),
            ..NodeVitals::default()
        }
    }

    fn unseal_trial(&self) -> Option<UnsealCheck> {
        let is_unavailable = self.cluster.hsm_unavailable.load(Ordering::SeqCst);
        Some(UnsealCheck {
            why: is_unavailable.then(|| "the HSM is away".to_owned()),
            since_ms: NOW_MS,
            tried_ms: NOW_MS + 1000,
            seals: Vec::new(),
        })
    }

    fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }

    fn has_leader(&self) -> bool {
        !self.is_partitioned.load(Ordering::SeqCst)
    }
}

impl NodeDiagnostics for TestNode {
    fn metrics(&self, format: MetricsFormat) -> Option<String> {
        match format {
            MetricsFormat::Json => Some("{}".to_owned()),
            MetricsFormat::Prometheus => Some("metrics\n".to_owned()),
        }
    }

    fn configuration(&self) -> Map<String, Value> {
        let api_addr = format!("https://10.0.0.{}:8200", self.id);
        Map::from_iter([("api_addr".to_owned(), api_addr.into())])
    }

    fn log_levels(&self) -> Vec<(&'static str, Level)> {
        self.levels.lock().unwrap().to_vec()
    }

    fn monitor(
        &self,
        level: Level,
        format: MonitorFormat,
    ) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
        Ok(self.log.lock().unwrap().take().unwrap_or_else(|| {
            let (sender, receiver) = mpsc::channel(1);
            sender
                .try_send(format!("n{} {level} {format:?}\n", self.id).into())
                .unwrap();
            receiver
        }))
    }

    fn set_log_level(&self, part: Option<&str>, level: Option<Level>) -> Result<(), ClusterError> {
        let mut levels = self.levels.lock().unwrap();
        let meant = levels.iter_mut();
        for (_, of_part) in meant.filter(|(name, _)| part.is_none_or(|part| part == *name)) {
            *of_part = level.unwrap_or(Level::INFO);
        }
        Ok(())
    }
}

/// Vault's error for a token that is unknown, expired or revoked.
pub(crate) const INVALID_TOKEN: &str =
    "2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n";

/// Vault's error for a request whose `token` is empty or invalid.
pub(crate) fn token_error_message(token: &str) -> &'static str {
    if token.is_empty() {
        "permission denied"
    } else {
        INVALID_TOKEN
    }
}

/// A connection from this machine.
pub(crate) fn local_connection() -> ApiConnection {
    ApiConnection::new([127, 0, 0, 1].into(), None)
}

/// A response with its whole body.
#[derive(Clone, Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: http::HeaderMap,
    pub(crate) body: Bytes,
}

impl TestResponse {
    pub(crate) async fn fetch(service: &Service, request: Request<Bytes>) -> Self {
        let answer = service
            .handle(request.map(Full::new), &local_connection())
            .await;
        let (head, body) = answer.into_parts();
        Self {
            status: head.status,
            headers: head.headers,
            body: body.collect().await.unwrap().to_bytes(),
        }
    }

    fn into_http(self) -> Response<Bytes> {
        let mut response = Response::new(self.body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }

    pub(crate) fn code(&self) -> u16 {
        self.status.as_u16()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The `errors` of the body.
    pub(crate) fn errors(&self) -> Vec<String> {
        serde_json::from_value(self.json()["errors"].clone()).unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        if self.body.is_empty() {
            return Value::Null;
        }
        serde_json::from_slice(&self.body).unwrap()
    }

    /// The first of `errors`.
    pub(crate) fn error(&self) -> String {
        self.json()["errors"][0]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }
}

/// Adds a client-chosen request ID, so that the request can be retried.
pub(crate) fn repeated(mut request: Request<Bytes>, id: u128) -> Request<Bytes> {
    let id = uuid::Uuid::from_u128(id).to_string().parse().unwrap();
    request.headers_mut().insert("x-strongroom-request-id", id);
    request
}

/// A request as clients send it.
pub(crate) fn request(method: &str, path: &str, token: &str, body: &str) -> Request<Bytes> {
    Request::builder()
        .method(method)
        .uri(format!("/v1/{path}"))
        .header("x-vault-token", token)
        .body(Bytes::copy_from_slice(body.as_bytes()))
        .unwrap()
}
