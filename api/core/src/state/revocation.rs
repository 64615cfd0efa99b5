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
    errand::{self, Errand},
    leases::{
        AGAIN, Clock, DEBTS, DUE, Debt, Pending, UNREADABLE_RETRY_MS, json, name,
        pending::{STEP, read},
    },
    token::{self, EXPIRY},
};
use crate::{
    message::error::ApiError,
    ports::{Expect, RequestId, Timer},
    storage::{Batch, Cursor, Layer, Storage, StorageError},
};

/// Debts of one mount that are settled at a time.
const TOGETHER: usize = 8;
/// Times that a settlement is decided anew because something of the mount has changed.
const ATTEMPTS: usize = 8;
/// Seconds until the second attempt; then twice as many each time, up to [`LONGEST`].
const FIRST: u64 = 10;
const LONGEST: u64 = 600;
/// Longest error text that is kept, characters.
const MAX_ERROR: usize = 240;
const ERRORS: &str = "vault.expire.lease_expiration.error";

static REVOKE: Timer = Timer::new(
    "vault.expire.revoke",
    "Time that a secrets engine takes to revoke the secret of a lease, in milliseconds",
);

/// How it went with a debt.
#[derive(Debug)]
pub(crate) enum Settled {
    /// Nothing is left.
    Yes,
    /// The other system refuses this one.
    Refused(Failure),
    /// It answers nobody.
    Away(Failure),
}

/// Tries to settle the debt at this place, and writes down how that went.
pub(crate) async fn settle(
    core: &Core,
    place: &str,
    now_ms: u64,
    deadline: Instant,
) -> Result<Settled, ApiError> {
    let storage = core.storage();
    // Not a failed attempt, and no reason to forget the debt by force.
    let mounts = core.mounts().current(storage).await?;
    mounts.import.1.require_unpaused()?;
    for _ in 0..ATTEMPTS {
        let found = match read(storage, place).await {
            Err(error @ StorageError::Malformed(_)) => {
                tracing::warn!(%error, "failed to read a pending revocation; it will be retried");
                let mut batch = Batch::default();
                retry_at(place, now_ms + UNREADABLE_RETRY_MS, &mut batch);
                commit(storage, batch, deadline).await?;
                return Ok(Settled::Refused(error.into()));
            }
            found => found?,
        };
        let Some((debt, mod_index)) = found else {
            let mut batch = Batch::default();
            batch.delete(format!("{DUE}/{place}"));
            commit(storage, batch, deadline).await?;
            return Ok(Settled::Yes);
        };
        let (mut batch, settled) = match revoke(core, &debt, now_ms, deadline).await {
            Ok(batch) => (batch, Settled::Yes),
            // Not the other system's doing: here and now nothing can be settled.
            Err(
                error @ (Failure::NotLeader
                | Failure::NoLeader
                | Failure::Sealed
                | Failure::OutcomeUnknown),
            ) => return Err(error),
            Err(Failure::Overtaken) => continue,
            Err(error @ Failure::Away(_)) => (Batch::default(), Settled::Away(error)),
            Err(error) => (Batch::default(), Settled::Refused(error)),
        };
        batch.check(format!("{DEBTS}/{place}"), Expect::ModIndex(mod_index));
        let namespace = core.mounts().known().namespace_of(&debt.id).metric_label();
        match &settled {
            Settled::Yes => forget(place, &mut batch),
            Settled::Refused(_) | Settled::Away(_) => {
                postpone(place, debt, &settled, now_ms, &mut batch)?;
            }
        }
        match commit(storage, batch, deadline).await {
            // Something of the mount has changed, or somebody else has settled it.
            Err(ApiError::Overtaken) => continue,
            committed => committed?,
        }
        let outcome = match &settled {
            Settled::Yes => "done",
            Settled::Refused(_) => "refused",
            Settled::Away(_) => "away",
        };
        counter!("strongroom.leases_taken_back_total", "outcome" => outcome).increment(1);
        let has_failed = !matches!(settled, Settled::Yes);
        describe_counter!(ERRORS, "Failed attempts to revoke the secret of a lease");
        counter!(ERRORS, "namespace" => namespace).increment(has_failed.into());
        return Ok(settled);
    }
    Err(ApiError::Overtaken)
}

async fn revoke(
    core: &Core,
    debt: &Debt,
    now_ms: u64,
    deadline: Instant,
) -> Result<Batch, Failure> {
    let mounts = core.mounts().current(core.storage()).await?;
    // One that is being removed can still do it, and has to.
    let Some(mount) = mounts.with_uuid(&debt.mount) else {
        tracing::warn!("cannot revoke the secret of a lease, because its mount has been removed");
        return Ok(Batch::default());
    };
    let _timing = REVOKE.start();
    let internal = debt.internal.clone().into();
    let errand = Errand::TakeBack(&internal);
    let (_, batch) = errand::run(core, (&*mounts, &**mount), errand, now_ms, deadline).await?;
    Ok(batch)
}

fn forget(place: &str, batch: &mut Batch) {
    batch.delete(format!("{DEBTS}/{place}"));
    batch.delete(format!("{DUE}/{place}"));
}

/// Takes a debt out of its queue until `due_ms`.
fn retry_at(place: &str, due_ms: u64, batch: &mut Batch) {
    let again = format!("{EXPIRY}/{}/{AGAIN}{}", token::bucket(due_ms), name(place));
    batch.put(again, place.as_bytes().to_vec(), Layer::Barrier);
    batch.delete(format!("{DUE}/{place}"));
}

/// Writes down what was said. Refused, it is tried again later; if the system is away, as soon as that answers.
fn postpone(
    place: &str,
    mut debt: Debt,
    settled: &Settled,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let (Settled::Refused(error) | Settled::Away(error)) = settled else {
        return Ok(());
    };
    if let Settled::Refused(_) = settled {
        let pause = FIRST
            .saturating_mul(1 << debt.attempts.min(16))
            .min(LONGEST);
        retry_at(place, now_ms + pause * 1000, batch);
    }
    debt.attempts = debt.attempts.saturating_add(1);
    debt.error = error.to_string().chars().take(MAX_ERROR).collect();
    tracing::warn!(
        attempts = debt.attempts,
        "failed to revoke the secret of a lease; it will be retried"
    );
    batch.put(format!("{DEBTS}/{place}"), json(&debt)?, Layer::Barrier);
    Ok(())
}

async fn commit(storage: &Storage, batch: Batch, deadline: Instant) -> Result<(), ApiError> {
    if batch.changes() {
        storage
            .commit_maintenance(batch, &RequestId::random(), deadline)
            .await?;
    }
    Ok(())
}

/// Settles what is due in a queue, `<mount's UUID>/<other system>`, several at a time. Stops when that system answers nobody: the rest is
/// due as before. `tries`: one of them, whichever, to see whether it answers again.
pub(crate) async fn settle_due(
    core: &Core,
    queue: &str,
    clock: Clock,
    tries: bool,
) -> Result<Settled, ApiError> {
    let (due, mut cursor) = (format!("{DUE}/{queue}"), Cursor::default());
    loop {
        let mut names = cursor.remaining_names(core.storage(), &due, STEP).await?;
        if tries && !names.is_empty() {
            // Not always the same, should it be the only one that does not work.
            let moment = usize::try_from(clock.now_ms()).unwrap_or_default();
            names = vec![names.swap_remove(moment % names.len())];
        }
        if names.is_empty() {
            return Ok(Settled::Yes);
        }
        let places = names.into_iter().map(|name| format!("{queue}/{name}"));
        let outcomes = settle_these(core, places.collect(), clock).await?;
        for (_, outcome) in outcomes {
            if let away @ Settled::Away(_) = outcome {
                return Ok(away);
            }
        }
        if tries {
            return Ok(Settled::Yes);
        }
    }
}

/// How each of them went; the first to find that the system answers nobody is the last that is begun.
async fn settle_these(
    core: &Core,
    places: Vec<String>,
    clock: Clock,
) -> Result<Vec<(String, Settled)>, ApiError> {
    let one = |place: String| async move {
        let settled = settle(core, &place, clock.now_ms(), clock.deadline()).await;
        (place, settled)
    };
    let work = stream::iter(places.into_iter().map(one));
    let mut work = pin!(work.buffer_unordered(TOGETHER).fuse());
    let (mut settled, mut overtaken) = (Vec::new(), Vec::new());
    loop {
        let (place, outcome) = match work.next().await {
            // Those that write to the same place, as certificates to their list, go one by one at the end.
            Some((place, Err(ApiError::Overtaken))) => {
                overtaken.push(place);
                continue;
            }
            Some(done) => done,
            None => match overtaken.pop() {
                Some(place) => one(place).await,
                None => break,
            },
        };
        let outcome = outcome?;
        let is_away = matches!(outcome, Settled::Away(_));
        settled.push((place, outcome));
        if is_away {
            break;
        }
    }
    Ok(settled)
}

/// Settles one debt now.
///
/// # Errors
/// As [`settle_now`].
pub(crate) async fn settle_one(core: &Core, debt: &Debt, clock: Clock) -> Result<(), Failure> {
    match settle_these(core, vec![debt.place()], clock).await?.pop() {
        Some((_, Settled::Refused(error) | Settled::Away(error))) => Err(error),
        Some((_, Settled::Yes)) | None => Ok(()),
    }
}

/// Settles now those of `pending` whose lease ID `is_wanted`. `by_force`: what cannot be revoked is forgotten.
///
/// # Errors
/// What the engine said, if something is left. It is tried again without anybody asking.
pub(crate) async fn settle_now(
    core: &Core,
    mut pending: Pending,
    is_wanted: impl Fn(&str) -> bool + Send + Sync,
    by_force: bool,
    clock: Clock,
) -> Result<(), Failure> {
    let (mut failure, mut away_queue) = (None, None);
    while let Some(mut page) = pending.page(core.storage()).await? {
        page.retain(|debt| is_wanted(&debt.id));
        let mut left: Vec<_> = page.iter().map(Debt::place).collect();
        // By force no system is waited for again and again, but each is tried.
        let queue = page.first().map(|it| format!("{}/{}", it.mount, it.system));
        let mut is_away = queue.is_some() && queue == away_queue;
        if !is_away {
            for (place, settled) in settle_these(core, left.clone(), clock).await? {
                is_away |= matches!(settled, Settled::Away(_));
                match settled {
                    Settled::Yes => left.retain(|other| *other != place),
                    Settled::Refused(error) | Settled::Away(error) => {
                        failure.get_or_insert(error);
                    }
                }
            }
        }
        if is_away {
            away_queue = queue;
        }
        if by_force {
            let mut batch = Batch::default();
            for place in &left {
                forget(place, &mut batch);
            }
            commit(core.storage(), batch, clock.deadline()).await?;
        } else if is_away {
            break;
        }
    }
    failure.filter(|_| !by_force).map_or(Ok(()), Err)
}
