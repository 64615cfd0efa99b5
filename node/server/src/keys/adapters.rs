//! The traits of `api` implemented on the types of `raft` and `seal`.
//!
//! `commit_anywhere` also works on a follower, which forwards the command. A value `is_partial` if
//! only some of the seals have wrapped it. `direct_refusal` says why direct seal wrap cannot be
//! used.

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;
use strongroom_base::errors::format_chain;
use strongroom_core::ports::{
    Barrier, BarrierError, BarrierKeyStatus, Committed, FolderChild, IdempotencyRecord, KeyChange,
    KeyVisitor, KeyWatch, KeysInUse, PageLimit, Precondition, SealWrap, Store, StoreError,
    StoredBatch, StoredEntry, Timer, VersionedValue, replication::DrRole,
};
use strongroom_raft::{
    Applied, ApplyOutcome, Command, Op, ProposeError, Raft, ReadError, StateError,
};
use strongroom_seal::{
    barrier::{self, core_key},
    hsm::HsmError,
    wrap::{self, SealWrapper},
};
use zeroize::Zeroizing;

use super::{
    NodeKeys,
    bundle::KEYRING,
    encryption_counter::{self, EncryptionCounter},
};

static GET_TIMER: Timer = Timer::new(
    "vault.raft_storage.get",
    "Time to read a value from this node's database, in milliseconds",
);
static LIST_TIMER: Timer = Timer::new(
    "vault.raft_storage.list",
    "Time to scan a range of keys in this node's database, in milliseconds",
);
static PUT_TIMER: Timer = Timer::new(
    "vault.raft_storage.put",
    "Time to commit a transaction, once for each value written, in milliseconds",
);
static DELETE_TIMER: Timer = Timer::new(
    "vault.raft_storage.delete",
    "Time to commit a transaction, once for each value deleted, in milliseconds",
);

/// Implements [`Store`] on the Raft node. It serves one core: once a restore has replaced that
/// core's data, its reads and commits fail with `Superseded`.
pub(crate) struct StorePort {
    raft: Raft,
    state: Arc<strongroom_raft::RaftState>,
    /// The restore count of the data that this store serves. See
    /// [`strongroom_raft::RaftState::restores`].
    restores: u64,
    encryption_counter: Arc<EncryptionCounter>,
}

impl StorePort {
    pub(crate) fn new(
        raft: Raft,
        restores: u64,
        encryption_counter: Arc<EncryptionCounter>,
    ) -> Self {
        Self {
            state: raft.state(),
            raft,
            restores,
            encryption_counter,
        }
    }

    /// Replicates `batch` with `propose`. In `lost_puts`, the command also reports the values that
    /// this node encrypted for commands that were never applied.
    async fn propose(
        &self,
        batch: StoredBatch,
        propose: impl AsyncFnOnce(Command) -> Result<Applied, ProposeError>,
    ) -> Result<Committed, StoreError> {
        // `answer` is the encrypted response that is stored for retries of the request.
        let values = batch.puts.len() + usize::from(!batch.answer.is_empty());
        let puts = batch.puts.len();
        let deletes = batch.deletes.len();
        let started = Instant::now();
        let in_flight = self.encryption_counter.count_for_command(values);
        let command = Command {
            restores: self.restores,
            lost_puts: in_flight.lost_puts,
            ..to_command(batch)
        };
        let applied = propose(command).await;

        let elapsed = started.elapsed();
        PUT_TIMER.record(elapsed, puts);
        DELETE_TIMER.record(elapsed, deletes);

        let committed = to_committed(applied.map_err(propose_error)?);
        // `first` is set if the request ID had already been applied, so that this command wrote
        // nothing.
        if matches!(committed, Ok(Committed { first: None, .. })) {
            in_flight.mark_applied();
        } else {
            in_flight.mark_not_applied();
        }
        committed
    }
}

/// Implements [`KeyWatch`] on Raft's watch of a key prefix.
struct WatchPort(strongroom_raft::PrefixWatch);

impl KeyWatch for WatchPort {
    fn changes(&self) -> Result<Option<Vec<KeyChange>>, StoreError> {
        self.0.changes().map_err(state_error)
    }
}

#[async_trait]
impl Store for StorePort {
    async fn linearize(&self, deadline: Instant) -> Result<(), StoreError> {
        let index = self.raft.read_index(deadline).await.map_err(read_error)?;
        self.raft
            .wait_applied(index, deadline)
            .await
            .map_err(read_error)
    }

    async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        self.raft.wait_applied(index, deadline).await.is_ok()
    }

    async fn get(&self, key: &[u8]) -> Result<Option<VersionedValue>, StoreError> {
        let _timing = GET_TIMER.start();
        let entry = self.raft.get_at(self.restores, key).await;
        let entry = entry.map_err(state_error)?;
        Ok(entry.map(|(mod_index, value)| VersionedValue { mod_index, value }))
    }

    async fn keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let keys = self.raft.keys_at(self.restores, prefix, after, limit).await;
        keys.map_err(state_error)
    }

    async fn entries(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        PageLimit { values, bytes }: PageLimit,
    ) -> Result<Vec<StoredEntry>, StoreError> {
        let page = self
            .raft
            .entries_at(self.restores, prefix, after, values, bytes);
        let entry = |(key, mod_index, value)| (key, VersionedValue { mod_index, value });
        Ok(page
            .await
            .map_err(state_error)?
            .into_iter()
            .map(entry)
            .collect())
    }

    async fn walk(&self, prefix: &[u8], visit: KeyVisitor) -> Result<(), StoreError> {
        let _timing = LIST_TIMER.start();
        let walked = self.raft.walk_at(self.restores, prefix, visit).await;
        walked.map_err(state_error)
    }

    async fn outcome(&self, request_id: [u8; 16]) -> Result<Option<IdempotencyRecord>, StoreError> {
        let record = self.raft.outcome(request_id).await.map_err(state_error)?;
        // Checked after the read, as in `mod_index`: a stored response is encrypted with the keys
        // of the data that it belongs to.
        if self.state.restores() != self.restores {
            return Err(StoreError::Superseded);
        }
        Ok(record.and_then(|record| match record.outcome {
            ApplyOutcome::Applied => Some(IdempotencyRecord::Applied {
                index: record.index,
                answer: record.first_answer.unwrap_or_default(),
            }),
            ApplyOutcome::CheckFailed { .. } => Some(IdempotencyRecord::CheckFailed),
            // Neither outcome is final: another copy of the command may still be applied, or may
            // have been.
            ApplyOutcome::Superseded | ApplyOutcome::Expired => None,
        }))
    }

    async fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        self.raft
            .responses_after(index, limit)
            .await
            .map_err(state_error)
    }

    async fn commit(&self, batch: StoredBatch, deadline: Instant) -> Result<Committed, StoreError> {
        let propose = async |command| self.raft.propose(command, deadline).await;
        self.propose(batch, propose).await
    }

    async fn commit_maintenance(
        &self,
        batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        let propose = async |command| self.raft.propose_maintenance(command, deadline).await;
        self.propose(batch, propose).await
    }

    fn max_entry_size(&self) -> usize {
        self.raft.max_entry_size()
    }

    async fn commit_anywhere(
        &self,
        batch: StoredBatch,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        let propose = async |command| self.raft.propose_or_forward(command, deadline).await;
        self.propose(batch, propose).await
    }

    /// Evicts the value from the cache of `raft`, because the API caches it.
    fn release(&self, key: &[u8]) {
        self.state.release(key);
    }

    async fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StoreError> {
        let index = self.raft.mod_index(key).await.map_err(state_error)?;
        // Checked after the read: if there has been no restore, the index belongs to this store's
        // data.
        if self.state.restores() == self.restores {
            Ok(index)
        } else {
            Err(StoreError::Superseded)
        }
    }

    fn watch(&self, prefix: &[u8]) -> Result<Box<dyn KeyWatch>, StoreError> {
        let watch = self.state.watch(self.restores, prefix);
        Ok(Box::new(WatchPort(watch.map_err(state_error)?)))
    }

    fn applied(&self) -> u64 {
        self.state.applied()
    }

    fn committed(&self) -> u64 {
        self.raft.committed()
    }

    fn leading_term(&self) -> Option<u64> {
        let role = self.raft.role();
        role.is_ready_leader.then_some(role.term)
    }

    async fn confirm_leader(&self, term: u64, deadline: Instant) -> Result<(), StoreError> {
        match self.raft.has_led_since(term, deadline).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(StoreError::NotLeader),
            Err(error) => Err(read_error(error)),
        }
    }

    fn timeline(&self) -> String {
        hex::encode(self.state.timeline())
    }

    fn last_restore(&self) -> String {
        let id = self.state.last_restore();
        id.map(hex::encode).unwrap_or_default()
    }
}

/// Converts the outcome of a command. `first` is the stored response of the original request, if
/// the command was a retry.
pub(crate) fn to_committed(applied: Applied) -> Result<Committed, StoreError> {
    match applied.outcome {
        ApplyOutcome::Applied => Ok(Committed {
            index: applied.index,
            first: applied.first_answer,
        }),
        ApplyOutcome::CheckFailed { .. } => Err(StoreError::CheckFailed),
        ApplyOutcome::Superseded => Err(StoreError::Superseded),
        // This copy of the command wrote nothing. An earlier copy may have, but too long ago for
        // its outcome to be known.
        ApplyOutcome::Expired => Err(StoreError::Unknown),
    }
}

/// Converts a batch to a Raft command: checks, then puts, then deletes. Its restore count is 0, as
/// for data that was never restored.
pub(crate) fn to_command(batch: StoredBatch) -> Command {
    let checks = batch.checks.into_iter().map(|(key, expect)| Op::Check {
        key: key.into(),
        expect: match expect {
            Precondition::Absent => strongroom_raft::KeyPrecondition::Absent,
            Precondition::ModIndex(index) => strongroom_raft::KeyPrecondition::ModIndex(index),
        },
    });
    let puts = batch.puts.into_iter().map(|(key, value)| Op::Put {
        key: key.into(),
        value,
    });
    let deletes = batch
        .deletes
        .into_iter()
        .map(|key| Op::Delete { key: key.into() });
    Command {
        request_id: batch.request_id,
        // A log index that precedes every copy of this request.
        seen_at: batch.seen_at,
        answer: batch.answer,
        ops: checks.chain(puts).chain(deletes).collect(),
        ..Command::default()
    }
}

pub(crate) fn propose_error(error: ProposeError) -> StoreError {
    match error {
        ProposeError::NotLeader { .. } => StoreError::NotLeader,
        ProposeError::NoQuorum => StoreError::NoQuorum,
        ProposeError::Busy => StoreError::Busy,
        ProposeError::NoRoom => StoreError::NoRoom,
        ProposeError::TooLarge { len, max } => StoreError::TooLarge { len, max },
        ProposeError::Unknown => StoreError::Unknown,
        error @ ProposeError::Fatal(_) => StoreError::Fatal(format_chain(&error)),
    }
}

fn read_error(error: ReadError) -> StoreError {
    match error {
        ReadError::NoQuorum => StoreError::NoQuorum,
        error @ ReadError::Fatal(_) => StoreError::Fatal(format_chain(&error)),
    }
}

pub(crate) fn state_error(error: StateError) -> StoreError {
    match error {
        StateError::Superseded => StoreError::Superseded,
        error @ (StateError::Closed | StateError::Read(_)) => {
            StoreError::Fatal(format_chain(&error))
        }
    }
}

/// Implements [`Barrier`] on the seal crate's barrier, with the count of values that the whole
/// cluster has encrypted.
pub struct BarrierPort {
    inner: Arc<barrier::Barrier>,
    encryption_counter: Arc<EncryptionCounter>,
    /// `None` if the keys are fixed, as while a cluster is being created.
    keys: Option<Arc<NodeKeys>>,
}

impl BarrierPort {
    /// Creates a barrier with fixed keys.
    pub fn new(inner: barrier::Barrier, encryption_counter: Arc<EncryptionCounter>) -> Self {
        Self {
            inner: Arc::new(inner),
            encryption_counter,
            keys: None,
        }
    }

    /// Creates a barrier that uses the node's current keyring, also after a rotation.
    pub(crate) fn with_node_keys(
        keys: Arc<NodeKeys>,
        encryption_counter: Arc<EncryptionCounter>,
    ) -> Self {
        Self {
            inner: Arc::clone(&keys.barrier),
            encryption_counter,
            keys: Some(keys),
        }
    }

    /// The cluster's count of encrypted values, from which the number of encryptions with the
    /// active barrier key is computed. It is 0 on a DR secondary, whose own count would overstate
    /// that number: it includes the values that its primary has encrypted, and more.
    fn cluster_encryption_count(&self) -> u64 {
        if self.dr_role().is_secondary() {
            return 0;
        }
        self.encryption_counter.total()
    }
}

#[async_trait]
impl Barrier for BarrierPort {
    fn key(&self, path: &str) -> Result<Vec<u8>, BarrierError> {
        self.inner.key(path).map_err(barrier_error)
    }

    fn prefix(&self, folder: &str) -> Result<Vec<u8>, BarrierError> {
        self.inner.prefix(folder).map_err(barrier_error)
    }

    fn child(&self, folder: &str, stored_key: &[u8]) -> Result<FolderChild, BarrierError> {
        let child = self
            .inner
            .child(folder, stored_key)
            .map_err(barrier_error)?;
        Ok(FolderChild {
            name: child.name,
            is_folder: child.is_folder,
            skip_to: child.skip_to,
        })
    }

    fn encrypt(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, BarrierError> {
        let puts = self.cluster_encryption_count();
        #[expect(clippy::disallowed_methods, reason = "implements the port")]
        let ciphertext = self.inner.encrypt(path, plaintext, puts);
        let ciphertext = ciphertext.map_err(barrier_error)?;
        let encryptions = self.inner.active_key().encryptions(puts);
        self.encryption_counter
            .record_encryption(encryptions.saturating_add(1));
        Ok(ciphertext)
    }

    #[expect(clippy::disallowed_methods, reason = "implements the port")]
    fn decrypt(&self, path: &str, stored: &[u8]) -> Result<Zeroizing<Vec<u8>>, BarrierError> {
        self.inner.decrypt(path, stored).map_err(barrier_error)
    }

    fn hmac(&self, purpose: &'static str, data: &[u8]) -> [u8; 32] {
        self.inner.hmac(purpose, data)
    }

    fn status(&self) -> BarrierKeyStatus {
        let active = self.inner.active_key();
        let puts = self.encryption_counter.total();
        let encryptions = active.encryptions(self.cluster_encryption_count());
        BarrierKeyStatus {
            term: active.term,
            install_time_ms: active.install_time_ms,
            encryptions,
            puts,
            warning: encryption_counter::exhaustion_warning(encryptions),
        }
    }

    /// The precondition of every write: the stored keyring is still the one in use. `since` is the
    /// log index at which that one was written.
    fn condition(&self) -> Option<(Vec<u8>, Precondition)> {
        let keys = self.keys.as_ref()?;
        Some((
            core_key(KEYRING),
            Precondition::ModIndex(keys.in_use().since),
        ))
    }

    fn path(&self, stored_key: &[u8]) -> Result<Option<String>, BarrierError> {
        self.inner.path(stored_key).map_err(barrier_error)
    }

    fn term(&self, ciphertext: &[u8]) -> Option<u32> {
        barrier::term_of(ciphertext)
    }

    fn dr_role(&self) -> DrRole {
        let keys = self.keys.as_ref();
        keys.map_or_else(DrRole::default, |keys| keys.dr_role())
    }

    fn keys_in_use(&self) -> KeysInUse {
        let keys = self.keys.as_ref();
        keys.map_or_else(KeysInUse::default, |keys| keys.in_use())
    }

    async fn catch_up(&self) -> Result<(), BarrierError> {
        match &self.keys {
            Some(keys) => keys.catch_up().await,
            None => Ok(()),
        }
    }
}

fn barrier_error(error: barrier::BarrierError) -> BarrierError {
    match error {
        barrier::BarrierError::Path(reason) => BarrierError::Path(reason),
        barrier::BarrierError::Damaged => BarrierError::Damaged,
        barrier::BarrierError::UnknownTerm(term) => BarrierError::UnknownTerm(term),
        barrier::BarrierError::Exhausted => BarrierError::Exhausted,
        barrier::BarrierError::EncryptionFailed => BarrierError::EncryptionFailed,
    }
}

/// Implements [`SealWrap`] on the seal crate's [`SealWrapper`].
pub struct SealWrapPort(Arc<SealWrapper>);

impl SealWrapPort {
    pub fn new(inner: Arc<SealWrapper>) -> Self {
        Self(inner)
    }
}

#[async_trait]
#[expect(clippy::disallowed_methods, reason = "implements the port")]
impl SealWrap for SealWrapPort {
    async fn wrap(&self, path: &str, barrier_ciphertext: &[u8]) -> Result<Vec<u8>, BarrierError> {
        self.0
            .wrap(path, barrier_ciphertext)
            .await
            .map_err(hsm_error)
    }

    async fn unwrap(&self, path: &str, envelope: &[u8]) -> Result<Bytes, BarrierError> {
        self.0.unwrap(path, envelope).await.map_err(hsm_error)
    }

    /// Has the HSM encrypt a short value itself, without a shared data key. `hsm_open` decrypts it.
    async fn hsm_seal(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError> {
        let sealed = self.0.hsm_seal(path, barrier_ciphertext).await;
        sealed.map_err(hsm_error)
    }

    async fn hsm_open(&self, path: &str, sealed: &[u8]) -> Result<Bytes, BarrierError> {
        self.0.hsm_open(path, sealed).await.map_err(hsm_error)
    }

    async fn wrap_direct(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError> {
        let wrapped = self.0.wrap_direct(path, barrier_ciphertext).await;
        wrapped.map_err(hsm_error)
    }

    async fn unwrap_direct(&self, path: &str, stored: &[u8]) -> Result<Bytes, BarrierError> {
        self.0.unwrap_direct(path, stored).await.map_err(hsm_error)
    }

    fn waiting_for_all_seals(&self) -> Option<Arc<dyn SealWrap>> {
        Some(Arc::new(Self(Arc::new(self.0.waiting_for_all_seals()))))
    }

    fn background_concurrency(&self) -> usize {
        self.0.background_concurrency()
    }

    async fn verify(
        &self,
        path: &str,
        stored: &[u8],
    ) -> Result<Result<Bytes, String>, BarrierError> {
        Ok(
            match self.0.verify(path, stored).await.map_err(hsm_error)? {
                Ok(ciphertext) => Ok(Bytes::copy_from_slice(&ciphertext)),
                Err(failure) => Err(failure.to_string()),
            },
        )
    }

    fn is_direct(&self, stored: &[u8]) -> bool {
        wrap::is_direct(stored)
    }

    fn direct_refusal(&self) -> Option<String> {
        self.0.direct_refusal()
    }

    fn wrapped_by(&self, stored: &[u8]) -> Option<u32> {
        wrap::wrapped_by(stored)
    }

    fn is_partial(&self, stored: &[u8]) -> bool {
        wrap::is_partial(stored)
    }

    fn lacks_key_for(&self, stored: &[u8]) -> bool {
        self.0.lacks_key_for(stored)
    }
}

pub(crate) fn hsm_error(error: HsmError) -> BarrierError {
    if error == HsmError::Rejected {
        BarrierError::Damaged
    } else if let HsmError::Unavailable { why: reason } = error {
        // Both errors' messages have the same prefix, so only the reason is passed on.
        BarrierError::HsmUnavailable(reason)
    } else {
        BarrierError::HsmUnavailable(format_chain(&error))
    }
}

#[cfg(test)]
mod tests;
