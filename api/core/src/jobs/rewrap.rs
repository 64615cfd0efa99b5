//! The leader's steps of a [rewrap](crate::state::rewrap).

use std::time::Instant;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::StreamExt as _;

use crate::{
    ports::{KeysInUse, RequestId, StoreError},
    state::rewrap::{PATH, RewrapProgress, last_partial_wrap_index, status, unreadable},
    storage::{Batch, ReencryptOutcome, Storage, StorageError},
};

/// Keys that a step looks at.
const KEYS_PER_SCAN: usize = 256;
/// Values that a command writes.
const VALUES_PER_COMMAND: usize = 64;
/// Keys after which the place is written down though nothing had to be written.
const KEYS_PER_CHECKPOINT: u64 = 16 * KEYS_PER_SCAN as u64;
/// How often values that others have just written may thwart a command, before each has one of its own.
const MAX_BATCH_CONFLICTS: u32 = 3;
/// How often one by itself is tried.
const MAX_SINGLE_VALUE_ATTEMPTS: usize = 16;

/// Takes the walk one bounded step further. `false`: there is nothing to do. Only the leader can.
///
/// # Errors
/// The next step goes on, whoever leads then.
pub async fn step(storage: &Storage, now_ms: u64, deadline: Instant) -> Result<bool, StorageError> {
    let status = status(storage).await?;
    if !status.is_running {
        let last = status.progress.unwrap_or_default();
        if !unreadable::is_worth_retrying(storage, &last).await? {
            return Ok(false);
        }
    }
    let mut conflicts = 0;
    loop {
        match try_step(storage, now_ms, deadline, conflicts >= MAX_BATCH_CONFLICTS).await {
            Err(StorageError::Store(StoreError::CheckFailed))
                if conflicts <= MAX_BATCH_CONFLICTS =>
            {
                conflicts += 1;
            }
            outcome => return outcome.map(|()| true),
        }
    }
}

/// `apart`: each value in a command of its own.
async fn try_step(
    storage: &Storage,
    now_ms: u64,
    deadline: Instant,
    one_per_command: bool,
) -> Result<(), StorageError> {
    let in_use = storage.barrier().keys_in_use();
    let was_secondary = storage.barrier().dr_role().is_secondary();
    let (progress, expect) = RewrapProgress::load(storage).await?;
    let partial = last_partial_wrap_index(storage).await?;
    let resumable = progress.filter(|progress| progress.is_for(&in_use) && !progress.done);
    let mut progress = resumable.unwrap_or_else(|| RewrapProgress::new(&in_use, partial, now_ms));
    let keys = progress.keys();
    // Written in this very command.
    let progress_key = storage.stored_key(PATH)?;
    let (mut batch, mut bytes, mut values) = (Batch::default(), 0, 0);
    let (processed_before, max_bytes) = (progress.processed, storage.max_batch_bytes());
    // A slow HSM must leave time to write down how far the step has come.
    let (started_at, budget) = (
        Instant::now(),
        deadline.saturating_duration_since(Instant::now()) / 2,
    );
    'step: while values < VALUES_PER_COMMAND
        && progress.processed - processed_before < KEYS_PER_CHECKPOINT
    {
        let after = BASE64.decode(&progress.after);
        let after = after.map_err(|_| StorageError::Malformed("rewrap"))?;
        let after = Some(after.as_slice()).filter(|after| !after.is_empty());
        let page = storage.keys_after("", after, KEYS_PER_SCAN).await?;
        if page.is_empty() {
            progress.done = true;
            progress.ended_ms = now_ms;
            break;
        }
        let mut page = storage.read_ahead(page).boxed();
        while let Some((key, read)) = page.next().await {
            if *key == *progress_key {
                progress.after = BASE64.encode(&key);
                continue;
            }
            let examined = match storage.reencrypt_prefetched(&key, read, &keys).await {
                Ok(Some(examined))
                    if one_per_command || examined.command_bytes() > max_bytes / 2 =>
                {
                    rewrap_single_value(storage, &key, &keys, examined, deadline).await
                }
                examined => examined,
            };
            progress.after = BASE64.encode(&key);
            progress.processed += 1;
            match examined {
                Ok(Some(examined)) => {
                    progress.count_value(&examined);
                    bytes += examined.command_bytes();
                    if let Some(renewed) = examined.reencrypted {
                        values += 1;
                        batch.put_reencrypted(renewed);
                    }
                }
                // Deleted a moment ago.
                Ok(None) => {}
                Err(error) => {
                    progress
                        .count_failure(storage, &key, error, deadline)
                        .await?
                }
            }
            if values >= VALUES_PER_COMMAND || bytes > max_bytes || started_at.elapsed() > budget {
                break 'step;
            }
        }
    }
    progress.kept_terms |= was_secondary || storage.barrier().dr_role().is_secondary();
    progress.put(expect, &mut batch)?;
    storage
        .commit_maintenance(batch, &RequestId::random(), deadline)
        .await?;
    if progress.done {
        tracing::info!(
            values = progress.processed,
            renewed = progress.succeeded,
            unreadable = progress.failed,
            "the rewrap has finished"
        );
    }
    Ok(())
}

/// Writes what was `looked` at in a command of its own, and looks again if somebody else has written there meanwhile.
async fn rewrap_single_value(
    storage: &Storage,
    key: &[u8],
    keys: &KeysInUse,
    mut examined: ReencryptOutcome,
    deadline: Instant,
) -> Result<Option<ReencryptOutcome>, StorageError> {
    for _ in 0..MAX_SINGLE_VALUE_ATTEMPTS {
        let Some(renewed) = examined.reencrypted.take() else {
            return Ok(Some(examined));
        };
        let mut batch = Batch::default();
        batch.put_reencrypted(renewed);
        match storage
            .commit_maintenance(batch, &RequestId::random(), deadline)
            .await
        {
            Ok(_) => {
                examined.is_written = true;
                return Ok(Some(examined));
            }
            Err(StorageError::Store(StoreError::CheckFailed)) => {}
            Err(error) => return Err(error),
        }
        match storage.reencrypt(key, keys).await? {
            Some(newer) => examined = newer,
            None => return Ok(None),
        }
    }
    Err(StoreError::CheckFailed.into())
}
