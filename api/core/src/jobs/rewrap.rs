//! The leader's steps of a [rewrap](crate::state::rewrap).

use std::time::Instant;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::StreamExt as _;

use crate::{
    ports::{KeysInUse, RequestId, StoreError},
    state::rewrap::{PATH, Progress, last_partial, status, unreadable},
    storage::{Batch, Looked, Storage, StorageError},
};

/// Keys that a step looks at.
const LOOKED_AT: usize = 256;
/// Values that a command writes.
const TOGETHER: usize = 64;
/// Keys after which the place is written down though nothing had to be written.
const NOTED_EVERY: u64 = 16 * LOOKED_AT as u64;
/// How often values that others have just written may thwart a command, before each has one of its own.
const THWARTED: u32 = 3;
/// How often one by itself is tried.
const ALONE: usize = 16;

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
    let mut thwarted = 0;
    loop {
        match one_step(storage, now_ms, deadline, thwarted >= THWARTED).await {
            Err(StorageError::Store(StoreError::CheckFailed)) if thwarted <= THWARTED => {
                thwarted += 1;
            }
            outcome => return outcome.map(|()| true),
        }
    }
}

/// `apart`: each value in a command of its own.
async fn one_step(
    storage: &Storage,
    now_ms: u64,
    deadline: Instant,
    apart: bool,
) -> Result<(), StorageError> {
    let in_use = storage.barrier().keys_in_use();
    let was_secondary = storage.barrier().dr_role().is_secondary();
    let (progress, expect) = Progress::load(storage).await?;
    let partial = last_partial(storage).await?;
    let known = progress.filter(|progress| progress.is_for(&in_use) && !progress.done);
    let mut progress = known.unwrap_or_else(|| Progress::new(&in_use, partial, now_ms));
    let keys = progress.keys();
    // Written in this very command.
    let own = storage.stored_key(PATH)?;
    let (mut batch, mut bytes, mut values) = (Batch::default(), 0, 0);
    let (from, max_bytes) = (progress.processed, storage.batch_bytes());
    // A slow HSM must leave time to write down how far the step has come.
    let (began, budget) = (
        Instant::now(),
        deadline.saturating_duration_since(Instant::now()) / 2,
    );
    'step: while values < TOGETHER && progress.processed - from < NOTED_EVERY {
        let after = BASE64.decode(&progress.after);
        let after = after.map_err(|_| StorageError::Malformed("rewrap"))?;
        let after = Some(after.as_slice()).filter(|after| !after.is_empty());
        let found = storage.keys_after("", after, LOOKED_AT).await?;
        if found.is_empty() {
            progress.done = true;
            progress.ended_ms = now_ms;
            break;
        }
        let mut found = storage.read_ahead(found).boxed();
        while let Some((key, read)) = found.next().await {
            if *key == *own {
                progress.after = BASE64.encode(&key);
                continue;
            }
            let looked = match storage.renew_read(&key, read, &keys).await {
                Ok(Some(looked)) if apart || looked.size() > max_bytes / 2 => {
                    renew_alone(storage, &key, &keys, looked, deadline).await
                }
                looked => looked,
            };
            progress.after = BASE64.encode(&key);
            progress.processed += 1;
            match looked {
                Ok(Some(looked)) => {
                    progress.count(&looked);
                    bytes += looked.size();
                    if let Some(renewed) = looked.renewed {
                        values += 1;
                        batch.put_renewed(renewed);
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
            if values >= TOGETHER || bytes > max_bytes || began.elapsed() > budget {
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
async fn renew_alone(
    storage: &Storage,
    key: &[u8],
    keys: &KeysInUse,
    mut looked: Looked,
    deadline: Instant,
) -> Result<Option<Looked>, StorageError> {
    for _ in 0..ALONE {
        let Some(renewed) = looked.renewed.take() else {
            return Ok(Some(looked));
        };
        let mut batch = Batch::default();
        batch.put_renewed(renewed);
        match storage
            .commit_maintenance(batch, &RequestId::random(), deadline)
            .await
        {
            Ok(_) => {
                looked.is_written = true;
                return Ok(Some(looked));
            }
            Err(StorageError::Store(StoreError::CheckFailed)) => {}
            Err(error) => return Err(error),
        }
        match storage.renew(key, keys).await? {
            Some(newer) => looked = newer,
            None => return Ok(None),
        }
    }
    Err(StoreError::CheckFailed.into())
}
