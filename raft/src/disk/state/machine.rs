//! openraft's state machine trait on [`RaftState`].
//!
//! Invariants
//! - An entry is applied only once it is durable in the local log, although openraft may learn
//!   earlier that other nodes have committed it. Otherwise a flushed state could be ahead of the
//!   log after a crash, and the node would have to refuse to start or, worse, would serve older
//!   data than it had served before.
//! - A command's outcome is sent only after its batch is visible to readers.
//! - Nothing follows a restore's commit in its batch: the next entries may empty the column family
//!   that was live, and readers learn of the restore only after the batch is written.
//! - A state that waits for a repair is *detached* (`replace.rs`): entries are reported to openraft
//!   as applied but stay in the log, and their proposers get no outcome.

use std::{
    io,
    panic::AssertUnwindSafe,
    sync::{Arc, mpsc},
};

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend,
    storage::{EntryResponder, RaftStateMachine},
};

use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::{
    DigestPoint, RaftState,
    apply::{ApplyView as _, BatchChanges},
    commit::DbView,
    snapshot::{self, OpenraftSnapshot, RaftSnapshotMeta, SnapshotDir, StateSnapshotBuilder},
};
use crate::{
    disk::{
        keys,
        log::{LogStore, MAX_READ_BYTES},
    },
    process::{
        metrics::{count_as_f64, instruments, seconds},
        runtime::Instant,
    },
    types::{
        LogId, StoredMembership, TypeConfig,
        command::{Applied, ApplyOutcome, Command, EncodedCommand},
        payload_size,
    },
};

/// Maximum entries and bytes applied in one batch; bounds how long the first proposer waits for its
/// outcome.
const MAX_BATCH_ENTRIES: usize = 512;
const MAX_BATCH_BYTES: usize = 2 << 20;

type Responder = openraft::storage::ApplyResponder<TypeConfig>;

/// How far [`StateMachine::apply_entries`] got.
#[derive(PartialEq, Eq)]
enum ApplyBatchProgress {
    Complete,
    /// Damage halted the state before the last entry was applied.
    Halted,
}

/// The only code that applies log entries to the state. openraft owns one; a repair uses another
/// for [`StateMachine::catch_up`].
pub(crate) struct StateMachine {
    state: Arc<RaftState>,
    log: LogStore,
    /// Damage halts applying until a repair, instead of failing the call, which would stop the
    /// node.
    tolerates_damage: bool,
    /// Dropping it signals that openraft no longer uses the stores.
    _in_use: Option<TaskTrackerToken>,
}

impl StateMachine {
    pub(crate) fn new(state: Arc<RaftState>, log: LogStore) -> Self {
        Self {
            state,
            log,
            tolerates_damage: false,
            _in_use: None,
        }
    }

    /// Holds a token of `users` until openraft drops this value, so that shutdown can wait for
    /// that.
    pub(crate) fn with_task_tracker(mut self, users: &TaskTracker) -> Self {
        self._in_use = Some(users.token());
        self
    }

    /// Makes damage halt the state instead of stopping the node. For a node that can repair its
    /// state.
    pub(crate) fn tolerating_damage(mut self) -> Self {
        self.tolerates_damage = true;
        self
    }

    /// Applies the entries that a detached state lacks, and attaches it again. Does nothing while
    /// applying is paused by a repair or halted by damage.
    pub(crate) async fn catch_up(&self) -> io::Result<()> {
        loop {
            let mut detached = self.state.apply_gate.detached_through.lock().await;
            let Some(last) = *detached else {
                return Ok(());
            };
            if !self.state.accepts_entries() {
                return Ok(());
            }

            let applied = self.state.position.borrow().applied;
            let next = applied.map_or(0, |id| id.index + 1);
            if next > last {
                *detached = None;
                return Ok(());
            }

            let entries = match self.log.read(next..last + 1, MAX_READ_BYTES).await {
                Ok(entries)
                    if entries
                        .first()
                        .is_some_and(|first| first.log_id.index == next) =>
                {
                    entries
                }
                Ok(_) => return Err(io::Error::other(format!("log entry {next} is missing"))),
                // A damaged entry cannot be applied, so a repair must copy another node's state.
                Err(error) => return self.halt_on_damage(error),
            };

            let batch = entries.into_iter().map(|entry| (entry, None));
            self.apply_entries(batch.collect()).await?;
            drop(detached);
            tokio::task::yield_now().await;
        }
    }

    /// Halts the state if `error` indicates damage and damage is tolerated. Otherwise returns the
    /// error.
    fn halt_on_damage(&self, error: io::Error) -> io::Result<()> {
        let generation = self.state.generation().map_err(io::Error::other)?;
        if !self.tolerates_damage || !generation.health.mark_if_damage(&error) {
            return Err(error);
        }
        generation.health.halt_apply();
        tracing::error!(%error, "no log entries are applied until the state is repaired");
        Ok(())
    }

    async fn apply_stream<S>(&self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(item) = entries.next().await {
            let item = item?;
            bytes += payload_size(&item.0.payload);
            batch.push(item);
            if batch.len() >= MAX_BATCH_ENTRIES || bytes >= MAX_BATCH_BYTES {
                self.apply_batch(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        self.apply_batch(batch).await
    }

    async fn apply_batch(&self, batch: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let Some((last, _)) = batch.last() else {
            return Ok(());
        };
        let last = last.log_id.index;
        self.log.wait_durable(last).await?;
        let mut detached = self.state.apply_gate.detached_through.lock().await;
        let is_attached = detached.is_none() && self.state.accepts_entries();
        if !is_attached || self.apply_entries(batch).await? == ApplyBatchProgress::Halted {
            *detached = Some(last);
        }
        Ok(())
    }

    async fn apply_entries(
        &self,
        batch: Vec<EntryResponder<TypeConfig>>,
    ) -> io::Result<ApplyBatchProgress> {
        let mut entries = batch.into_iter().peekable();
        while entries.peek().is_some() {
            match self.apply_until_restore_or_digest(&mut entries) {
                Ok(Some(digest_request)) => self.state.pause_for_digest(digest_request).await,
                Ok(None) => {}
                Err(error) => {
                    return self
                        .halt_on_damage(error)
                        .map(|()| ApplyBatchProgress::Halted);
                }
            }
        }
        Ok(ApplyBatchProgress::Complete)
    }

    /// Takes the request for a digest of the state after this entry, if there is one.
    fn take_digest_request(
        &self,
        payload: &crate::types::RaftPayload,
    ) -> Option<mpsc::Sender<DigestPoint>> {
        let EntryPayload::Normal(encoded) = payload else {
            return None;
        };
        let request_id = Command::decode(encoded).ok()?.request_id;
        self.state.digest_requests.remove(&request_id)
    }

    /// Applies `entries` atomically, up to a restore's commit or an entry after which a hash of the
    /// state (`digest.rs`) is requested. Returns that request.
    fn apply_until_restore_or_digest(
        &self,
        entries: &mut impl ExactSizeIterator<Item = EntryResponder<TypeConfig>>,
    ) -> io::Result<Option<mpsc::Sender<DigestPoint>>> {
        let mut digest_request = None;
        let has_digest_requests = !self.state.digest_requests.is_empty();
        let started_at = Instant::now();
        let mut applied_entries = 0;
        let view = DbView(self.state.generation().map_err(io::Error::other)?);
        let mut changes = BatchChanges::with_capacity(
            entries.len(),
            keys::live_family_after(view.restore_count()),
        );
        let mut replies: Vec<(Responder, Applied)> = Vec::new();

        for (entry, responder) in entries {
            if has_digest_requests {
                digest_request = self.take_digest_request(&entry.payload);
            }
            let applied = apply_entry(&view, &mut changes, entry.log_id, entry.payload)?;
            replies.extend(responder.map(|responder| (responder, applied)));
            applied_entries += 1;
            if changes.has_restore() || digest_request.is_some() {
                break;
            }
        }

        let purged = self.log.last_purged().map_or(0, |id| id.index);
        self.state.commit(&changes, purged)?;
        instruments().apply.record(seconds(started_at.elapsed()));
        instruments()
            .apply_entries
            .record(count_as_f64(applied_entries));

        for (responder, applied) in replies {
            responder.send(applied);
        }
        Ok(digest_request)
    }
}

fn apply_entry(
    view: &DbView,
    changes: &mut BatchChanges,
    id: LogId,
    payload: crate::types::RaftPayload,
) -> io::Result<Applied> {
    changes.set_applied(id);
    let no_op_result = Applied {
        index: id.index,
        outcome: ApplyOutcome::Applied,
        first_answer: None,
    };
    match payload {
        EntryPayload::Blank => Ok(no_op_result),
        EntryPayload::Membership(membership) => {
            changes.membership = Some(StoredMembership::new(Some(id), membership));
            Ok(no_op_result)
        }
        EntryPayload::Normal(encoded) => apply_command(view, changes, id.index, &encoded),
    }
}

fn apply_command(
    view: &DbView,
    changes: &mut BatchChanges,
    index: u64,
    encoded: &EncodedCommand,
) -> io::Result<Applied> {
    let command = Command::decode(encoded)
        .map_err(|error| io::Error::other(format!("log entry {index}: {error}")))?;
    let applied = changes.apply(view, index, command)?;
    // A duplicate request gets the index of its original.
    if !applied.is_applied() || applied.index != index {
        changes.no_effect_indexes.push(index);
    }
    Ok(applied)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotDir;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.state.position.borrow();
        Ok((position.applied, position.membership.clone()))
    }

    /// Converts a panic to an error, which stops the node. Otherwise openraft would notice that its
    /// worker has died only at the next entry.
    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        AssertUnwindSafe(self.apply_stream(entries))
            .catch_unwind()
            .await
            .unwrap_or_else(|_panic| Err(io::Error::other("applying log entries panicked")))
    }

    /// openraft sets `force` when it starts without a snapshot. Otherwise this crate has built the
    /// snapshot itself before asking openraft for one, and it is only returned here: a failure
    /// while building (a full disk) must not reach openraft, which would stop the node.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<StateSnapshotBuilder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        self.state
            .snapshots
            .newest()
            .map(StateSnapshotBuilder::Ready)
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        StateSnapshotBuilder::Build(Arc::clone(&self.state))
    }

    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        snapshot: SnapshotDir,
    ) -> io::Result<()> {
        let mut detached = self.state.apply_gate.detached_through.lock().await;
        snapshot::install(&self.state, &self.log, meta, snapshot).await?;
        *detached = None;
        Ok(())
    }

    /// Never returns a snapshot that ends before the log's purge point: its receiver could not
    /// catch up from the log afterwards.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<OpenraftSnapshot>> {
        let newest = self.state.snapshots.newest();
        let purged = self.log.last_purged();
        Ok(newest
            .filter(|snapshot| snapshot.meta.last_log_id >= purged)
            .map(snapshot::to_openraft_snapshot))
    }
}

/// openraft's handle.
pub(crate) type OpenraftHandle = openraft::Raft<TypeConfig, StateMachine>;
