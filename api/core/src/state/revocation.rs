//! Executes pending revocations: revokes the secrets of leases that have expired or were revoked.
//!
//! Invariants
//! - A pending revocation remains until its engine reports success, an operator forces its removal,
//!   its mount no longer exists, or it keeps failing after `remove_irrevocable_lease_after`.
//! - A rejected revocation blocks no others, and is retried with exponential backoff. An
//!   unreachable external system delays only the revocations in its own *queue*; there is one for
//!   each mount and external system.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream};
use metrics::{counter, describe_counter};
use strongroom_kit::{Failure, backoff::backoff_delay, time::UnixMillis};
use strongroom_responses::events::SystemEvent;

use super::{
    core::Core,
    engine_call::{self, EngineCall},
    leases::{
        DUE_REVOCATIONS_FOLDER, PENDING_REVOCATIONS_FOLDER, PendingRevocation,
        PendingRevocationScan, REVOCATION_RETRY_TAG, RevocationClock, UNREADABLE_RETRY_DELAY,
        lease_name,
        pending::{PAGE_SIZE, read},
        to_json,
    },
    plugins::leases::discard_secret,
    token::{self, EXPIRY_FOLDER},
};
use crate::{
    message::error::ApiError,
    ports::{Precondition, RequestId, Timer},
    storage::{Batch, FolderCursor, Layer, Storage, StorageError},
};

/// The number of revocations of one queue (a mount and external system) that run concurrently.
const CONCURRENT_REVOCATIONS: usize = 8;
/// The maximum number of attempts at a revocation while concurrent changes to the mount's data
/// interfere.
const MAX_ATTEMPTS: usize = 8;
/// The delay before the second attempt. It doubles with each attempt, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// The maximum length of the stored error message.
const MAX_ERROR_CHARS: usize = 240;
/// The number of failures before `remove_irrevocable_lease_after` applies. Time alone proves
/// nothing: the cluster may have been stopped, or the lease imported.
const MIN_ATTEMPTS_BEFORE_DISCARD: u32 = 6;
const ERRORS_METRIC: &str = "vault.expire.lease_expiration.error";

static REVOKE_TIMER: Timer = Timer::new(
    "vault.expire.revoke",
    "Time that a secrets engine takes to revoke the secret of a lease, in milliseconds",
);

/// The result of an attempt at a pending revocation.
#[derive(Debug)]
pub(crate) enum RevocationOutcome {
    /// The secret is revoked, or there was nothing to revoke.
    Revoked,
    /// This revocation failed, but others in the same queue may succeed.
    Rejected(Failure),
    /// The external system is unreachable, so the others in the same queue would fail too.
    Unreachable(Failure),
}

/// Attempts the pending revocation at `queue_path`, and stores the outcome.
pub(crate) async fn attempt_revocation(
    core: &Core,
    queue_path: &str,
    now_ms: u64,
    deadline: Instant,
) -> Result<RevocationOutcome, ApiError> {
    let storage = core.storage();
    // Nothing is revoked while an import or a paused restore is not activated. That does not count
    // as a failed attempt, and must not let a forced revocation drop the record.
    let mounts = core.mounts().current(storage).await?;
    mounts.import_state().require_external_changes_allowed()?;

    // The lease data of a success that left nothing to write. A conflict, as with a rewrap, must
    // not repeat it: an engine may take the missing credential for one that is not visible yet.
    let mut revoked_data = None;
    for _ in 0..MAX_ATTEMPTS {
        let stored = match read(storage, queue_path).await {
            Err(error @ StorageError::Malformed(_)) => {
                return postpone_unreadable(storage, queue_path, error, now_ms, deadline).await;
            }
            stored => stored?,
        };
        let Some((revocation, mod_index)) = stored else {
            let mut batch = Batch::default();
            batch.delete(format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}"));
            commit(storage, batch, deadline).await?;
            return Ok(RevocationOutcome::Revoked);
        };

        let is_overdue = core
            .irrevocable_lease_removal()
            .is_some_and(|delay| revocation.pending_since + delay < UnixMillis(now_ms));
        let attempt = if revoked_data.as_ref() == Some(&revocation.internal) {
            Ok(Batch::default())
        } else {
            revoke_in_engine(core, &revocation, now_ms, deadline).await
        };
        if attempt.as_ref().is_ok_and(|batch| !batch.has_changes()) {
            revoked_data = Some(revocation.internal.clone());
        }
        let (mut batch, result) = match attempt {
            Ok(batch) => (batch, RevocationOutcome::Revoked),
            // This cluster, not the external system, is unavailable, so no outcome can be recorded
            // now.
            Err(
                error @ (Failure::NotLeader
                | Failure::NoLeader
                | Failure::Sealed
                | Failure::OutcomeUnknown),
            ) => return Err(error),
            Err(Failure::Overtaken) => continue,
            // An overdue revocation gets its own backoff. Otherwise the queue of a system that is
            // gone would get only one attempt a minute.
            Err(error @ Failure::Away(_)) if !is_overdue => {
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
            RevocationOutcome::Revoked => {
                let lease_id = mounts.namespace_of(&revocation.id).lease_id(&revocation.id);
                batch.report([SystemEvent::LeaseRevoked { lease_id }]);
                delete_pending(queue_path, &mut batch);
            }
            // A fault of this node, such as an HSM outage, does not show that the lease is
            // irrevocable.
            RevocationOutcome::Rejected(error)
                if is_overdue
                    && !matches!(error, Failure::Unavailable(_) | Failure::Overloaded(_))
                    && revocation.attempts >= MIN_ATTEMPTS_BEFORE_DISCARD =>
            {
                Box::pin(announce_discard(core, &revocation, now_ms, deadline)).await?;
                discard_secret(&mounts, &revocation, &mut batch);
                delete_pending(queue_path, &mut batch);
            }
            RevocationOutcome::Rejected(_) | RevocationOutcome::Unreachable(_) => {
                record_failure(queue_path, revocation, &result, now_ms, &mut batch)?;
            }
        }

        match commit(storage, batch, deadline).await {
            // The mount's data has changed, or another task has completed the revocation.
            Err(ApiError::Overtaken) => continue,
            committed => committed?,
        }

        record_metrics(&result, namespace);
        return Ok(result);
    }
    Err(ApiError::Overtaken)
}

async fn postpone_unreadable(
    storage: &Storage,
    queue_path: &str,
    error: StorageError,
    now_ms: u64,
    deadline: Instant,
) -> Result<RevocationOutcome, ApiError> {
    tracing::warn!(%error, "failed to read a pending revocation; it will be retried");
    let mut batch = Batch::default();
    schedule_retry(
        queue_path,
        UnixMillis(now_ms) + UNREADABLE_RETRY_DELAY,
        &mut batch,
    );
    commit(storage, batch, deadline).await?;
    Ok(RevocationOutcome::Rejected(error.into()))
}

/// Audits the lease's ID, which the server log must not contain, as a forced revocation.
async fn announce_discard(
    core: &Core,
    revocation: &PendingRevocation,
    now_ms: u64,
    deadline: Instant,
) -> Result<(), ApiError> {
    let path = format!("sys/leases/revoke-force/{}", revocation.id);
    core.audit_event(&path, now_ms, deadline).await?;
    tracing::warn!(
        mount_uuid = revocation.mount.as_str(),
        "discarding a lease because of remove_irrevocable_lease_after; its secret may stay valid"
    );
    Ok(())
}

fn record_metrics(outcome: &RevocationOutcome, namespace: String) {
    let outcome_label = match outcome {
        RevocationOutcome::Revoked => "done",
        RevocationOutcome::Rejected(_) => "refused",
        RevocationOutcome::Unreachable(_) => "away",
    };
    counter!("strongroom.leases_taken_back_total", "outcome" => outcome_label).increment(1);

    let has_failed = !matches!(outcome, RevocationOutcome::Revoked);
    describe_counter!(
        ERRORS_METRIC,
        "Failed attempts to revoke the secret of a lease"
    );
    counter!(ERRORS_METRIC, "namespace" => namespace).increment(has_failed.into());
}

async fn revoke_in_engine(
    core: &Core,
    revocation: &PendingRevocation,
    now_ms: u64,
    deadline: Instant,
) -> Result<Batch, Failure> {
    let mounts = core.mount_table().await?;
    // A mount that is being removed can and must still revoke its secrets.
    let Some(mount) = mounts.find_by_uuid(&revocation.mount) else {
        tracing::warn!("cannot revoke the secret of a lease, because its mount has been removed");
        return Ok(Batch::default());
    };
    let _timing = REVOKE_TIMER.start();
    if mount.plugin().is_some() {
        let revoking = core.plugins()?.revoke_secret((&mounts, mount), revocation);
        return Box::pin(revoking).await;
    }
    let internal = revocation.internal.clone().into();
    let call = EngineCall::Revoke(&internal);
    let (_, batch) = engine_call::run(core, (&*mounts, &**mount), call, now_ms, deadline).await?;
    Ok(batch)
}

fn delete_pending(queue_path: &str, batch: &mut Batch) {
    batch.delete(format!("{PENDING_REVOCATIONS_FOLDER}/{queue_path}"));
    batch.delete(format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}"));
}

/// Marks a pending revocation as not due until `due_at`.
fn schedule_retry(queue_path: &str, due_at: UnixMillis, batch: &mut Batch) {
    let retry_path = format!(
        "{EXPIRY_FOLDER}/{}/{REVOCATION_RETRY_TAG}{}",
        token::expiry_bucket(due_at.0),
        lease_name(queue_path)
    );
    batch.put(retry_path, queue_path.as_bytes().to_vec(), Layer::Barrier);
    batch.delete(format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}"));
}

/// Stores the error of a failed attempt. A rejected revocation is retried after a backoff. If the
/// external system is unreachable, the revocation stays due and runs as soon as the system
/// responds.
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
        let delay = backoff_delay(INITIAL_BACKOFF, MAX_BACKOFF, revocation.attempts);
        schedule_retry(queue_path, UnixMillis(now_ms) + delay, batch);
    }

    revocation.attempts = revocation.attempts.saturating_add(1);
    revocation.error = error.to_string().chars().take(MAX_ERROR_CHARS).collect();

    // An internal error is stored only as "internal error", so its cause must be logged. Other
    // errors are stored with their text, which may name secrets and must stay out of the log.
    tracing::warn!(
        attempts = revocation.attempts,
        details = internal_cause(error),
        "failed to revoke the secret of a lease; it will be retried"
    );
    batch.put(
        format!("{PENDING_REVOCATIONS_FOLDER}/{queue_path}"),
        to_json(&revocation)?,
        Layer::Barrier,
    );
    Ok(())
}

/// The cause of an internal error, which is meant for the log and names no secrets.
fn internal_cause(error: &Failure) -> Option<&str> {
    if let Failure::Internal(cause) = error {
        Some(cause)
    } else {
        None
    }
}

/// The error that a request returns for a failed attempt. [`attempt_revocation`] has logged the
/// cause of an internal error, so it is removed here, or the HTTP layer would log it again.
fn without_logged_cause(error: Failure) -> Failure {
    if internal_cause(&error).is_some() {
        return Failure::Internal("failed to revoke the secret of a lease".to_owned());
    }
    error
}

async fn commit(storage: &Storage, batch: Batch, deadline: Instant) -> Result<(), ApiError> {
    if batch.has_changes() {
        storage
            .commit_maintenance(batch, &RequestId::random(), deadline)
            .await?;
    }
    Ok(())
}

/// Runs the due revocations of a queue, `<mount UUID>/<external system>`, concurrently. Returns
/// `Unreachable` and stops if that system is unreachable; the rest stay due. Otherwise returns
/// `Revoked`, even if some were rejected. With `is_probe`, attempts just one of them to check
/// whether the system responds again.
pub(crate) async fn revoke_due(
    core: &Core,
    queue: &str,
    clock: RevocationClock,
    is_probe: bool,
) -> Result<RevocationOutcome, ApiError> {
    let due_folder = format!("{DUE_REVOCATIONS_FOLDER}/{queue}");
    let mut cursor = FolderCursor::default();
    loop {
        let mut names = cursor
            .next_names_cyclic(core.storage(), &due_folder, PAGE_SIZE)
            .await?;
        if is_probe && !names.is_empty() {
            // Pick one by the clock, so that a single revocation that always fails does not make
            // the system look unreachable forever.
            let now_ms = usize::try_from(clock.now_ms()).unwrap_or_default();
            names = vec![names.swap_remove(now_ms % names.len())];
        }
        if names.is_empty() {
            return Ok(RevocationOutcome::Revoked);
        }

        let queue_paths = names.into_iter().map(|name| format!("{queue}/{name}"));
        let outcomes = revoke_concurrently(core, queue_paths.collect(), clock)
            .await
            .inspect_err(|error| {
                // No request waits for this error, so nothing else would log it.
                if let Some(details) = internal_cause(error) {
                    tracing::warn!(details, "failed to process a pending revocation");
                }
            })?;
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

/// Attempts the revocations and returns their outcomes. Starts no more after one finds the external
/// system unreachable.
async fn revoke_concurrently(
    core: &Core,
    queue_paths: Vec<String>,
    clock: RevocationClock,
) -> Result<Vec<(String, RevocationOutcome)>, ApiError> {
    let attempt = |queue_path: String| async move {
        let _guard = core.revocation_lock(&queue_path).await;
        let result = attempt_revocation(core, &queue_path, clock.now_ms(), clock.deadline()).await;
        (queue_path, result)
    };
    let attempts = stream::iter(queue_paths.into_iter().map(attempt));
    let mut attempts = pin!(attempts.buffer_unordered(CONCURRENT_REVOCATIONS).fuse());

    let mut results = Vec::new();
    let mut conflicted = Vec::new();
    loop {
        let (queue_path, outcome) = match attempts.next().await {
            // Revocations that write the same record, such as the CRL of their certificates,
            // conflict. They run one at a time at the end.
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

/// Executes one pending revocation now.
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
            Err(without_logged_cause(error))
        }
        Some((_, RevocationOutcome::Revoked)) | None => Ok(()),
    }
}

/// What becomes of a pending revocation that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnRevocationFailure {
    Retry,
    /// A forced revocation: the credential may stay valid in its external system.
    Discard,
}

/// Executes the pending revocations in `scan` whose lease ID passes `filter`.
///
/// # Errors
/// The engine's first error, if a revocation remains pending. It is retried in the background.
pub(crate) async fn revoke_matching(
    core: &Core,
    mut scan: PendingRevocationScan,
    filter: impl Fn(&str) -> bool + Send + Sync,
    on_failure: OnRevocationFailure,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let mut failure = None;
    let mut unreachable_queue = None;
    while let Some(mut page) = scan.next_page(core.storage()).await? {
        page.retain(|revocation| filter(&revocation.id));
        let mut remaining: Vec<_> = page.iter().map(PendingRevocation::queue_path).collect();

        // A forced revocation tries every external system. Once one is found unreachable, the
        // remaining pages of its queue are discarded without an attempt.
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

        if on_failure == OnRevocationFailure::Discard {
            let mut batch = Batch::default();
            let mounts = core.mount_table().await?;
            for revocation in &page {
                let queue_path = revocation.queue_path();
                if remaining.contains(&queue_path) {
                    discard_secret(&mounts, revocation, &mut batch);
                    delete_pending(&queue_path, &mut batch);
                }
            }
            commit(core.storage(), batch, clock.deadline()).await?;
        } else if is_unreachable {
            break;
        }
    }

    match failure {
        Some(error) if on_failure == OnRevocationFailure::Retry => Err(without_logged_cause(error)),
        Some(_) | None => Ok(()),
    }
}
