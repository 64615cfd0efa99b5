//! Settles debts: revokes the secrets of leases that have ended.
//!
//! Invariants
//! - A debt stays until its engine says that nothing is left, or an operator that it does not matter.
//! - What cannot be revoked holds up no other revocation: it is tried again by itself, each time later.

use std::{pin::pin, time::Instant};

use futures_util::{StreamExt as _, stream};
use metrics::{counter, describe_counter};
use strongroom_kit::Failure;

use super::{
    core::Core,
    engine_call::{self, EngineCall},
    leases::{
        DUE_REVOCATIONS_FOLDER, PENDING_REVOCATIONS_FOLDER, PendingRevocation,
        PendingRevocationScan, REVOCATION_RETRY_TAG, RevocationClock, UNREADABLE_RETRY_MS,
        lease_name,
        pending::{PAGE_SIZE, read},
        to_json,
    },
    token::{self, EXPIRY_FOLDER},
};
use crate::{
    message::error::ApiError,
    ports::{Precondition, RequestId, Timer},
    storage::{Batch, FolderCursor, Layer, Storage, StorageError},
};

/// Debts of one mount that are settled at a time.
const CONCURRENT_REVOCATIONS: usize = 8;
/// Times that a settlement is decided anew because something of the mount has changed.
const MAX_ATTEMPTS: usize = 8;
/// Seconds until the second attempt; then twice as many each time, up to [`MAX_BACKOFF_SECS`].
const INITIAL_BACKOFF_SECS: u64 = 10;
const MAX_BACKOFF_SECS: u64 = 600;
/// Longest error text that is kept, characters.
const MAX_ERROR_CHARS: usize = 240;
const ERRORS_METRIC: &str = "vault.expire.lease_expiration.error";

static REVOKE_TIMER: Timer = Timer::new(
    "vault.expire.revoke",
    "Time that a secrets engine takes to revoke the secret of a lease, in milliseconds",
);

/// How it went with a debt.
#[derive(Debug)]
pub(crate) enum RevocationOutcome {
    /// Nothing is left.
    Revoked,
    /// The other system refuses this one.
    Rejected(Failure),
    /// It answers nobody.
    Unreachable(Failure),
}

/// Tries to settle the debt at this place, and writes down how that went.
pub(crate) async fn attempt_revocation(
    core: &Core,
    queue_path: &str,
    now_ms: u64,
    deadline: Instant,
) -> Result<RevocationOutcome, ApiError> {
    let storage = core.storage();
    // Not a failed attempt, and no reason to forget the debt by force.
    let mounts = core.mounts().current(storage).await?;
    mounts.import.1.require_unpaused()?;
    for _ in 0..MAX_ATTEMPTS {
        let stored = match read(storage, queue_path).await {
            Err(error @ StorageError::Malformed(_)) => {
                tracing::warn!(%error, "failed to read a pending revocation; it will be retried");
                let mut batch = Batch::default();
                schedule_retry(queue_path, now_ms + UNREADABLE_RETRY_MS, &mut batch);
                commit(storage, batch, deadline).await?;
                return Ok(RevocationOutcome::Rejected(error.into()));
            }
            stored => stored?,
        };
        let Some((revocation, mod_index)) = stored else {
            let mut batch = Batch::default();
            batch.delete(format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}"));
            commit(storage, batch, deadline).await?;
            return Ok(RevocationOutcome::Revoked);
        };
        let (mut batch, result) = match revoke_in_engine(core, &revocation, now_ms, deadline).await
        {
            Ok(batch) => (batch, RevocationOutcome::Revoked),
            // Not the other system's doing: here and now nothing can be settled.
            Err(
                error @ (Failure::NotLeader
                | Failure::NoLeader
                | Failure::Sealed
                | Failure::OutcomeUnknown),
            ) => return Err(error),
            Err(Failure::Overtaken) => continue,
            Err(error @ Failure::Away(_)) => {
                (Batch::default(), RevocationOutcome::Unreachable(error))
            }
            Err(error) => (Batch::default(), RevocationOutcome::Rejected(error)),
        };
        batch.check(
            format!("{PENDING_REVOCATIONS_FOLDER}/{queue_path}"),
            Precondition::ModIndex(mod_index),
        );
        let namespace = core
            .mounts()
            .cached()
            .namespace_of(&revocation.id)
            .metric_label();
        match &result {
            RevocationOutcome::Revoked => delete_pending(queue_path, &mut batch),
            RevocationOutcome::Rejected(_) | RevocationOutcome::Unreachable(_) => {
                record_failure(queue_path, revocation, &result, now_ms, &mut batch)?;
            }
        }
        match commit(storage, batch, deadline).await {
            // Something of the mount has changed, or somebody else has settled it.
            Err(ApiError::Overtaken) => continue,
            committed => committed?,
        }
        let outcome_label = match &result {
            RevocationOutcome::Revoked => "done",
            RevocationOutcome::Rejected(_) => "refused",
            RevocationOutcome::Unreachable(_) => "away",
        };
        counter!("strongroom.leases_taken_back_total", "outcome" => outcome_label).increment(1);
        let has_failed = !matches!(result, RevocationOutcome::Revoked);
        describe_counter!(
            ERRORS_METRIC,
            "Failed attempts to revoke the secret of a lease"
        );
        counter!(ERRORS_METRIC, "namespace" => namespace).increment(has_failed.into());
        return Ok(result);
    }
    Err(ApiError::Overtaken)
}

async fn revoke_in_engine(
    core: &Core,
    revocation: &PendingRevocation,
    now_ms: u64,
    deadline: Instant,
) -> Result<Batch, Failure> {
    let mounts = core.mounts().current(core.storage()).await?;
    // One that is being removed can still do it, and has to.
    let Some(mount) = mounts.find_by_uuid(&revocation.mount) else {
        tracing::warn!("cannot revoke the secret of a lease, because its mount has been removed");
        return Ok(Batch::default());
    };
    let _timing = REVOKE_TIMER.start();
    let internal = revocation.internal.clone().into();
    let call = EngineCall::Revoke(&internal);
    let (_, batch) = engine_call::run(core, (&*mounts, &**mount), call, now_ms, deadline).await?;
    Ok(batch)
}

fn delete_pending(queue_path: &str, batch: &mut Batch) {
    batch.delete(format!("{PENDING_REVOCATIONS_FOLDER}/{queue_path}"));
    batch.delete(format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}"));
}

/// Takes a debt out of its queue until `due_ms`.
fn schedule_retry(queue_path: &str, due_ms: u64, batch: &mut Batch) {
    let retry_path = format!(
        "{EXPIRY_FOLDER}/{}/{REVOCATION_RETRY_TAG}{}",
        token::expiry_bucket(due_ms),
        lease_name(queue_path)
    );
    batch.put(retry_path, queue_path.as_bytes().to_vec(), Layer::Barrier);
    batch.delete(format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}"));
}

/// Writes down what was said. Refused, it is tried again later; if the system is away, as soon as that answers.
fn record_failure(
    queue_path: &str,
    mut revocation: PendingRevocation,
    outcome: &RevocationOutcome,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let (RevocationOutcome::Rejected(error) | RevocationOutcome::Unreachable(error)) = outcome
    else {
        return Ok(());
    };
    if let RevocationOutcome::Rejected(_) = outcome {
        let backoff_secs = INITIAL_BACKOFF_SECS
            .saturating_mul(1 << revocation.attempts.min(16))
            .min(MAX_BACKOFF_SECS);
        schedule_retry(queue_path, now_ms + backoff_secs * 1000, batch);
    }
    revocation.attempts = revocation.attempts.saturating_add(1);
    revocation.error = error.to_string().chars().take(MAX_ERROR_CHARS).collect();
    tracing::warn!(
        attempts = revocation.attempts,
        "failed to revoke the secret of a lease; it will be retried"
    );
    batch.put(
        format!("{PENDING_REVOCATIONS_FOLDER}/{queue_path}"),
        to_json(&revocation)?,
        Layer::Barrier,
    );
    Ok(())
}

async fn commit(storage: &Storage, batch: Batch, deadline: Instant) -> Result<(), ApiError> {
    if batch.has_changes() {
        storage
            .commit_maintenance(batch, &RequestId::random(), deadline)
            .await?;
    }
    Ok(())
}

/// Settles what is due in a queue, `<mount's UUID>/<other system>`, several at a time. Stops when that system answers nobody: the rest is
/// due as before. `tries`: one of them, whichever, to see whether it answers again.
pub(crate) async fn revoke_due(
    core: &Core,
    queue: &str,
    clock: RevocationClock,
    is_probe: bool,
) -> Result<RevocationOutcome, ApiError> {
    let (due_folder, mut cursor) = (
        format!("{DUE_REVOCATIONS_FOLDER}/{queue}"),
        FolderCursor::default(),
    );
    loop {
        let mut names = cursor
            .remaining_names(core.storage(), &due_folder, PAGE_SIZE)
            .await?;
        if is_probe && !names.is_empty() {
            // Not always the same, should it be the only one that does not work.
            let now_ms = usize::try_from(clock.now_ms()).unwrap_or_default();
            names = vec![names.swap_remove(now_ms % names.len())];
        }
        if names.is_empty() {
            return Ok(RevocationOutcome::Revoked);
        }
        let queue_paths = names.into_iter().map(|name| format!("{queue}/{name}"));
        let outcomes = revoke_concurrently(core, queue_paths.collect(), clock).await?;
        for (_, outcome) in outcomes {
            if let unreachable @ RevocationOutcome::Unreachable(_) = outcome {
                return Ok(unreachable);
            }
        }
        if is_probe {
            return Ok(RevocationOutcome::Revoked);
        }
    }
}

/// How each of them went; the first to find that the system answers nobody is the last that is begun.
async fn revoke_concurrently(
    core: &Core,
    queue_paths: Vec<String>,
    clock: RevocationClock,
) -> Result<Vec<(String, RevocationOutcome)>, ApiError> {
    let attempt = |queue_path: String| async move {
        let results = attempt_revocation(core, &queue_path, clock.now_ms(), clock.deadline()).await;
        (queue_path, results)
    };
    let attempts = stream::iter(queue_paths.into_iter().map(attempt));
    let mut attempts = pin!(attempts.buffer_unordered(CONCURRENT_REVOCATIONS).fuse());
    let (mut results, mut conflicted) = (Vec::new(), Vec::new());
    loop {
        let (queue_path, outcome) = match attempts.next().await {
            // Those that write to the same place, as certificates to their list, go one by one at the end.
            Some((queue_path, Err(ApiError::Overtaken))) => {
                conflicted.push(queue_path);
                continue;
            }
            Some(finished) => finished,
            None => match conflicted.pop() {
                Some(queue_path) => attempt(queue_path).await,
                None => break,
            },
        };
        let outcome = outcome?;
        let is_unreachable = matches!(outcome, RevocationOutcome::Unreachable(_));
        results.push((queue_path, outcome));
        if is_unreachable {
            break;
        }
    }
    Ok(results)
}

/// Settles one debt now.
///
/// # Errors
/// As [`revoke_matching`].
pub(crate) async fn revoke_one(
    core: &Core,
    revocation: &PendingRevocation,
    clock: RevocationClock,
) -> Result<(), Failure> {
    match revoke_concurrently(core, vec![revocation.queue_path()], clock)
        .await?
        .pop()
    {
        Some((_, RevocationOutcome::Rejected(error) | RevocationOutcome::Unreachable(error))) => {
            Err(error)
        }
        Some((_, RevocationOutcome::Revoked)) | None => Ok(()),
    }
}

/// Settles now those of `pending` whose lease ID `is_wanted`. `by_force`: what cannot be revoked is forgotten.
///
/// # Errors
/// What the engine said, if something is left. It is tried again without anybody asking.
pub(crate) async fn revoke_matching(
    core: &Core,
    mut scan: PendingRevocationScan,
    filter: impl Fn(&str) -> bool + Send + Sync,
    force: bool,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let (mut failure, mut unreachable_queue) = (None, None);
    while let Some(mut page) = scan.next_page(core.storage()).await? {
        page.retain(|revocation| filter(&revocation.id));
        let mut remaining: Vec<_> = page.iter().map(PendingRevocation::queue_path).collect();
        // By force no system is waited for again and again, but each is tried.
        let queue = page
            .first()
            .map(|first| format!("{}/{}", first.mount, first.system));
        let mut is_unreachable = queue.is_some() && queue == unreachable_queue;
        if !is_unreachable {
            for (queue_path, outcome) in revoke_concurrently(core, remaining.clone(), clock).await?
            {
                is_unreachable |= matches!(outcome, RevocationOutcome::Unreachable(_));
                match outcome {
                    RevocationOutcome::Revoked => remaining.retain(|other| *other != queue_path),
                    RevocationOutcome::Rejected(error) | RevocationOutcome::Unreachable(error) => {
                        failure.get_or_insert(error);
                    }
                }
            }
        }
        if is_unreachable {
            unreachable_queue = queue;
        }
        if force {
            let mut batch = Batch::default();
            for queue_path in &remaining {
                delete_pending(queue_path, &mut batch);
            }
            commit(core.storage(), batch, clock.deadline()).await?;
        } else if is_unreachable {
            break;
        }
    }
    failure.filter(|_| !force).map_or(Ok(()), Err)
}
