//! The leader's steps of a [rewrap](crate::state::rewrap), which re-encrypts stored values with the
//! current keys.
//!
//! A partial wrap is a value that was written while one of several seals was unavailable, so that
//! this seal cannot decrypt it.

use std::time::{Duration, Instant};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use strongroom_kit::time::UnixMillis;

use super::backoff::RetryBackoff;
use crate::{
    ports::{KeysInUse, PageLimit, Precondition, StoreError},
    state::rewrap::{PATH, RewrapProgress, begin, last_partial_wrap_index, status, unreadable},
    storage::{Batch, ReencryptOutcome, RequiredSeals, Storage, StorageError},
};

/// Maximum number of values that a command writes.
const VALUES_PER_COMMAND: usize = 64;
/// Number of keys after which the scan's position is stored even if no value had to be written.
const KEYS_PER_CHECKPOINT: u64 = 4096;
/// Number of conflicts with concurrent writes after which each value gets a command of its own.
const MAX_BATCH_CONFLICTS: u32 = 3;
/// Maximum number of attempts to write a single value.
const MAX_SINGLE_VALUE_ATTEMPTS: usize = 16;
/// How long after a rewrap all values are scanned again, if its failures cannot be retried one by
/// one.
const FULL_RETRY_DELAY: Duration = Duration::from_secs(3600);

/// Retries the values that the last rewrap could not re-encrypt, with backoff.
#[derive(Default)]
pub struct RewrapRetries {
    backoff: RetryBackoff,
}

impl RewrapRetries {
    /// If a retry is due at `now`, tries the failed values, and starts another rewrap if one
    /// succeeds. Returns whether it has started one. Only the leader can call this.
    ///
    /// # Errors
    /// Storage cannot be read or written.
    pub async fn step(
        &mut self,
        storage: &Storage,
        now: Instant,
        now_ms: u64,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        self.step_boxed(storage, now, now_ms, deadline).await
    }

    /// Boxed here, so that the crates that await it do not compile it again.
    #[inline(never)]
    fn step_boxed<'a>(
        &'a mut self,
        storage: &'a Storage,
        now: Instant,
        now_ms: u64,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<bool, StorageError>> {
        Box::pin(self.step_inner(storage, now, now_ms, deadline))
    }

    async fn step_inner(
        &mut self,
        storage: &Storage,
        now: Instant,
        now_ms: u64,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        let status = status(storage).await?;
        if status.is_complete {
            self.backoff = RetryBackoff::default();
        }
        if status.is_complete || status.is_running || !self.backoff.is_due(now) {
            return Ok(false);
        }
        let last = status.progress.unwrap_or_default();

        let started_at = Instant::now();
        let storage = &storage.waiting_for_all_seals();
        let may_succeed = may_succeed(storage, &last, now_ms, deadline).await;
        self.backoff.record_failure(now + started_at.elapsed());
        if !may_succeed? {
            return Ok(false);
        }
        let Some(batch) = begin(storage, now_ms).await? else {
            return Ok(false);
        };
        storage.commit_reencrypted(batch, deadline).await?;
        Ok(true)
    }
}

/// Whether another rewrap may complete a value that the `last` one could not.
async fn may_succeed(
    storage: &Storage,
    last: &RewrapProgress,
    now_ms: u64,
    deadline: Instant,
) -> Result<bool, StorageError> {
    let is_full_retry_due =
        Duration::from_millis(now_ms.saturating_sub(last.ended_ms)) >= FULL_RETRY_DELAY;
    let keys = last.keys();
    for failure in unreadable::list_recorded(storage, last).await? {
        let key = failure.stored_key()?;
        let outcome = match storage.reencrypt(&key, &keys).await {
            Ok(Some(outcome)) => rewrap_single_value(storage, &key, &keys, outcome, deadline).await,
            outcome => outcome,
        };
        if outcome.is_ok() {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            return Ok(is_full_retry_due);
        }
    }
    Ok(is_full_retry_due && last.failed > unreadable::MAX_RECORDED)
}

/// Advances the rewrap by one bounded step. Returns `false` if there is nothing to do. Only the
/// leader can call this.
///
/// # Errors
/// After any error the next step continues, on whichever node leads then.
pub async fn step(storage: &Storage, now_ms: u64, deadline: Instant) -> Result<bool, StorageError> {
    let status = status(storage).await?;
    if !status.is_running {
        let last = status.progress.unwrap_or_default();
        if !unreadable::is_worth_retrying(storage, &last).await? {
            return Ok(false);
        }
    }
    let storage = &storage.waiting_for_all_seals();
    let mut conflicts = 0;
    loop {
        let one_per_command = conflicts >= MAX_BATCH_CONFLICTS;
        match try_step(storage, now_ms, deadline, one_per_command).await {
            Err(StorageError::Store(StoreError::CheckFailed))
                if conflicts <= MAX_BATCH_CONFLICTS =>
            {
                conflicts += 1;
            }
            outcome => return outcome.map(|()| true),
        }
    }
}

/// Re-encrypts the next values, and commits them with the new position. With `one_per_command`,
/// each value gets a command of its own.
async fn try_step(
    storage: &Storage,
    now_ms: u64,
    deadline: Instant,
    one_per_command: bool,
) -> Result<(), StorageError> {
    let was_secondary = storage.barrier().dr_role().is_secondary();
    let (mut progress, precondition) = resume_or_start(storage, now_ms).await?;
    let keys = progress.keys();
    // The progress record is skipped: this step's command writes it anyway.
    let progress_key = storage.stored_key(PATH)?;

    let mut batch = Batch::default();
    let mut bytes = 0;
    let mut values = 0;
    let processed_before = progress.processed;
    let max_bytes = storage.max_batch_bytes();
    // A slow HSM must leave time to commit the step's progress.
    let now = Instant::now();
    let until = now + deadline.saturating_duration_since(now) / 2;

    // A failure of the seals that ends the step after its progress is committed.
    let mut outage = None;

    'step: while values < VALUES_PER_COMMAND
        && progress.processed - processed_before < KEYS_PER_CHECKPOINT
    {
        let after = BASE64.decode(&progress.after);
        let after = after.map_err(|_| StorageError::Malformed("rewrap"))?;
        let after = Some(after.as_slice()).filter(|after| !after.is_empty());
        // No more than fits in the command, because every value may cost an HSM call.
        let limit = PageLimit {
            values: VALUES_PER_COMMAND - values,
            bytes: max_bytes - bytes,
        };
        let page = storage.entries_after("", after, limit).await?;
        if page.is_empty() {
            progress.done = true;
            progress.ended_ms = now_ms;
            break;
        }

        // Half of the time is left for the values that need a second attempt or their own command.
        let now = Instant::now();
        let start_until = now + until.saturating_duration_since(now) / 2;
        let reencrypt = |key: Bytes, stored| {
            async move { storage.reencrypt_entry(&key, stored, &keys).await }.boxed()
        };
        for (key, mut outcome) in storage.map_through_seal(page, start_until, reencrypt).await {
            if *key == *progress_key {
                progress.after = BASE64.encode(&key);
                continue;
            }
            // A seal that has just recovered must not leave a failed value behind.
            if outcome.as_ref().is_err_and(unreadable::is_seal_failure)
                && storage.can_wrap(RequiredSeals::All).await
            {
                outcome = storage.reencrypt(&key, &keys).await;
            }
            let outcome = match outcome {
                Ok(Some(outcome)) if one_per_command || outcome.command_bytes() > max_bytes / 2 => {
                    rewrap_single_value(storage, &key, &keys, outcome, deadline).await
                }
                outcome => outcome,
            };

            match outcome {
                Ok(Some(outcome)) => {
                    progress.count_value(&outcome);
                    bytes += outcome.command_bytes();
                    if let Some(reencrypted) = outcome.reencrypted {
                        values += 1;
                        batch.put_reencrypted(reencrypted);
                    }
                }
                // The value was deleted after it was listed.
                Ok(None) => {}
                Err(error) => match progress.count_failure(storage, &key, error, deadline).await {
                    Err(error)
                        if unreadable::is_seal_failure(&error)
                            && progress.processed > processed_before =>
                    {
                        outage = Some(error);
                        break 'step;
                    }
                    counted => counted?,
                },
            }
            progress.after = BASE64.encode(&key);
            progress.processed += 1;
            if bytes > max_bytes || Instant::now() > until {
                break 'step;
            }
        }
    }

    // On a DR secondary, replicated values keep their barrier key terms.
    progress.kept_terms |= was_secondary || storage.barrier().dr_role().is_secondary();
    commit_step(storage, &progress, precondition, batch, deadline).await?;
    outage.map_or(Ok(()), Err)
}

/// The progress of an unfinished rewrap to the current keys, or else that of a new one.
async fn resume_or_start(
    storage: &Storage,
    now_ms: u64,
) -> Result<(RewrapProgress, Precondition), StorageError> {
    let current_keys = storage.barrier().keys_in_use();
    let (progress, precondition) = RewrapProgress::load(storage).await?;
    let partial_wrap_index = last_partial_wrap_index(storage).await?;
    let resumable = progress.filter(|progress| progress.targets(&current_keys) && !progress.done);
    let progress = resumable.unwrap_or_else(|| {
        RewrapProgress::new(&current_keys, partial_wrap_index, UnixMillis(now_ms))
    });
    Ok((progress, precondition))
}

/// Commits the values in `batch` together with the progress that counts them.
async fn commit_step(
    storage: &Storage,
    progress: &RewrapProgress,
    precondition: Precondition,
    mut batch: Batch,
    deadline: Instant,
) -> Result<(), StorageError> {
    progress.put(precondition, &mut batch)?;
    storage.commit_reencrypted(batch, deadline).await?;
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

/// Writes the value of `outcome` in a command of its own, and re-encrypts it again if a concurrent
/// write has replaced it.
async fn rewrap_single_value(
    storage: &Storage,
    key: &[u8],
    keys: &KeysInUse,
    mut outcome: ReencryptOutcome,
    deadline: Instant,
) -> Result<Option<ReencryptOutcome>, StorageError> {
    for _ in 0..MAX_SINGLE_VALUE_ATTEMPTS {
        let Some(reencrypted) = outcome.reencrypted.take() else {
            return Ok(Some(outcome));
        };
        let mut batch = Batch::default();
        batch.put_reencrypted(reencrypted);
        match storage.commit_reencrypted(batch, deadline).await {
            Ok(_) => {
                outcome.is_committed = true;
                return Ok(Some(outcome));
            }
            Err(StorageError::Store(StoreError::CheckFailed)) => {}
            Err(error) => return Err(error),
        }

        match storage.reencrypt(key, keys).await? {
            Some(newer) => outcome = newer,
            None => return Ok(None),
        }
    }
    Err(StoreError::CheckFailed.into())
}
