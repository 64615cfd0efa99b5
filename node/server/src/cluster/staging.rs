//! Takes a snapshot through the log, chunk by chunk, and commits it; one restore at a time.

use std::{
    fs::File,
    io::{self, Seek as _},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_backup::snapshot::archive::{self, ArchiveError, Whole};
use strongroom_core::ports::SnapshotError;
use strongroom_raft::{Command, Op, Outcome, ProposeError, Raft, RestoreEnd, RestoreStep, RowSum};
use strongroom_seal::barrier::core_key;
use tokio::sync::mpsc;

use super::{
    candidate::Candidate,
    snapshot_error::{archive_error, bad, lost, spool_error, unavailable},
};
use crate::keys::{bundle::KEYRING, snapshot_keys::SnapshotUnsealKeys};

/// Bytes of rows in one log entry, about; and chunks read ahead.
const CHUNK: usize = 512 << 10;
const AHEAD: usize = 2;
/// For one step through the log, with all repetitions.
pub(crate) const STEP: Duration = Duration::from_secs(60);
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
pub(crate) type Id = [u8; 16];

/// Which restore this node carries out: one at a time.
#[derive(Default)]
pub(crate) struct Restorer {
    current: Mutex<Option<Id>>,
    /// Apart from `current`, so that a drill never holds up a restore.
    verification: Mutex<Option<Id>>,
    /// Held while this node proves that it opens a snapshot's keys.
    pub(crate) proofs: tokio::sync::Mutex<()>,
    pub(crate) unseal_keys: SnapshotUnsealKeys,
}

/// Held while a restore is carried out.
pub(crate) struct Turn {
    restorer: Arc<Restorer>,
    verify_only: bool,
    pub(crate) id: Id,
}

impl Restorer {
    pub(crate) fn turn(self: &Arc<Self>, verify_only: bool) -> Result<Turn, SnapshotError> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| unavailable(error.to_string()))?;
        let mut current = self.slot(verify_only);
        if current.is_some() {
            let what = if verify_only {
                "verification"
            } else {
                "restore"
            };
            return Err(unavailable(format!("another {what} is running")));
        }
        *current = Some(id);
        let restorer = Arc::clone(self);
        Ok(Turn {
            restorer,
            verify_only,
            id,
        })
    }

    pub(crate) fn lock(&self) -> std::sync::MutexGuard<'_, Option<Id>> {
        self.slot(false)
    }

    fn slot(&self, verify_only: bool) -> std::sync::MutexGuard<'_, Option<Id>> {
        let slot = if verify_only {
            &self.verification
        } else {
            &self.current
        };
        slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.restorer.slot(self.verify_only) = None;
    }
}

/// Stages the rows and makes them the data of a new cluster.
pub(crate) async fn commit(
    raft: &Raft,
    id: Id,
    candidate: &Candidate,
    keyring: &[u8],
) -> Result<(), SnapshotError> {
    let steps = async {
        stage(raft, id, candidate).await?;
        let is_applied = finish(raft, id, candidate, keyring, Vec::new(), || Ok(())).await?;
        is_applied.then_some(()).ok_or_else(lost)
    };
    or_abort(raft, id, steps).await
}

/// Runs the `steps` of restore `id`. After a failure nothing of it is left, or whoever leads next clears up.
pub(crate) async fn or_abort(
    raft: &Raft,
    id: Id,
    steps: impl Future<Output = Result<(), SnapshotError>>,
) -> Result<(), SnapshotError> {
    let before = raft.state().restores();
    let Err(error) = steps.await else {
        return Ok(());
    };
    let end = raft.end_restore(id, before, Instant::now() + STEP).await;
    match (end, error) {
        (RestoreEnd::Committed, _) => Ok(()),
        (RestoreEnd::Aborted, SnapshotError::Unknown) => Err(lost()),
        (RestoreEnd::Aborted | RestoreEnd::Unknown, error) => Err(error),
    }
}

/// Takes all rows through the log. Nothing of them is visible yet.
pub(crate) async fn stage(raft: &Raft, id: Id, candidate: &Candidate) -> Result<(), SnapshotError> {
    one_step(raft, RestoreStep::Begin { id }, Vec::new(), || Ok(())).await?;
    tracing::info!("staging the rows of the snapshot");
    if stage_chunks(raft, id, candidate).await? != candidate.whole.rows {
        return Err(unavailable("the spooled snapshot has changed".to_owned()));
    }
    Ok(())
}

/// Makes the staged rows the data, if `conditions` hold for the data that they replace. `false`: one does not, and the rows stay staged.
/// `may_commit` is asked right before each attempt.
pub(crate) async fn finish(
    raft: &Raft,
    id: Id,
    candidate: &Candidate,
    keyring: &[u8],
    conditions: Vec<Op>,
    may_commit: impl Fn() -> Result<(), SnapshotError>,
) -> Result<bool, SnapshotError> {
    let step = RestoreStep::Commit {
        id,
        rows: candidate.whole.rows.rows,
        checksum: candidate.whole.rows.checksum,
        puts: candidate.whole.meta.strongroom.puts,
    };
    let mut puts = vec![(KEYRING, Bytes::copy_from_slice(keyring))];
    puts.extend(
        candidate
            .core
            .iter()
            .filter(|(name, _)| **name != KEYRING)
            .map(|(name, value)| (*name, value.clone())),
    );
    let mut ops = conditions;
    ops.extend(puts.into_iter().map(|(name, value)| Op::Put {
        key: core_key(name).into(),
        value,
    }));
    one_step(raft, step, ops, may_commit).await
}

async fn stage_chunks(raft: &Raft, id: Id, candidate: &Candidate) -> Result<RowSum, SnapshotError> {
    let (chunks, mut read) = mpsc::channel(AHEAD);
    let file = candidate.file.try_clone().map_err(spool_error)?;
    let reading = tokio::task::spawn_blocking(move || read_chunks(file, &chunks));
    let mut seq = 0;
    while let Some(rows) = read.recv().await {
        let step = RestoreStep::Chunk { id, seq, rows };
        one_step(raft, step, Vec::new(), || Ok(())).await?;
        seq += 1;
    }
    let whole = reading
        .await
        .map_err(|error| unavailable(error.to_string()))?;
    Ok(whole.map_err(archive_error)?.rows)
}

type Rows = Vec<(Bytes, Bytes)>;

fn read_chunks(mut file: File, chunks: &mpsc::Sender<Rows>) -> Result<Whole, ArchiveError> {
    file.rewind().map_err(ArchiveError::Caller)?;
    let gone = || io::Error::other("the restore was aborted");
    let (mut chunk, mut bytes) = (Rows::new(), 0);
    let whole = archive::read(file, |_, row| {
        let more = row.key.len() + row.value.len() + 16;
        if !chunk.is_empty() && bytes + more > CHUNK {
            bytes = 0;
            chunks
                .blocking_send(std::mem::take(&mut chunk))
                .map_err(|_| gone())?;
        }
        bytes += more;
        chunk.push((row.key.into(), row.value.into()));
        Ok(())
    })?;
    if !chunk.is_empty() {
        chunks
            .blocking_send(chunk)
            .map_err(|_| ArchiveError::Caller(gone()))?;
    }
    Ok(whole)
}

/// One command through the log. `Unknown` only for a commit: of every other step nothing can be seen.
/// `false`: a check among `more` has failed.
pub(crate) async fn one_step(
    raft: &Raft,
    step: RestoreStep,
    more: Vec<Op>,
    may_propose: impl Fn() -> Result<(), SnapshotError>,
) -> Result<bool, SnapshotError> {
    let is_commit = matches!(step, RestoreStep::Commit { .. });
    let mut ops = vec![Op::Restore(step)];
    ops.extend(more);
    let command = Command {
        ops,
        ..Command::default()
    };
    let deadline = Instant::now() + STEP;
    loop {
        may_propose()?;
        match raft.propose(command.clone(), deadline).await {
            Ok(applied) if applied.is_applied() => return Ok(true),
            Ok(applied) if matches!(applied.outcome, Outcome::CheckFailed { op: 1.. }) => {
                return Ok(false);
            }
            Ok(_) => return Err(lost()),
            Err(ProposeError::Busy | ProposeError::NoQuorum) if Instant::now() < deadline => {
                tokio::time::sleep(PAUSE).await;
            }
            Err(ProposeError::Unknown) if is_commit => return Err(SnapshotError::Unknown),
            Err(ProposeError::NotLeader { .. } | ProposeError::Unknown) => return Err(lost()),
            Err(error @ ProposeError::TooLarge { .. }) => return Err(bad(error.to_string())),
            Err(
                error @ (ProposeError::Busy
                | ProposeError::NoQuorum
                | ProposeError::NoRoom
                | ProposeError::Fatal(_)),
            ) => {
                return Err(unavailable(format!("nothing was changed: {error}")));
            }
        }
    }
}
