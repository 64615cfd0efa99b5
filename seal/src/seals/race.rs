//! Calls several seals concurrently, so that one hung seal does not block a request.
//!
//! Every attempt has its own deadline, and is cancel safe.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{HsmError, unavailable};

/// How long to wait for a seal before also trying the next one.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long to wait for the remaining seals once one has returned a sufficient result.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// A call to one seal.
pub(super) type SealAttempt<'a, T> = BoxFuture<'a, Result<T, HsmError>>;

/// When [`GRACE_PERIOD`] begins.
#[derive(Clone, Copy)]
pub(super) enum GraceStart {
    /// When a seal has returned a sufficient result.
    AfterSuccess,
    /// With the attempts, because the caller needs none of them to succeed.
    Immediately,
}

/// Returns the first success among `attempts`, which are paired with their seals' names and are
/// started in order.
pub(super) async fn first_success<T>(
    attempts: Vec<(&str, SealAttempt<'_, T>)>,
) -> Result<T, HsmError> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        if let Some((name, attempt)) = waiting.next() {
            running.push(async move { (name, attempt.await) });
        }
        match timeout(HEDGE_DELAY, running.next()).await {
            Ok(Some((_, Ok(value)))) => return Ok(value),
            Ok(Some((name, Err(error)))) => failures.push((name, error)),
            Ok(None) => return Err(combine_errors(&failures)),
            Err(_elapsed) => {}
        }
    }
}

/// Returns the outcomes of all `attempts`, in order. From `grace_start` on, the remaining attempts
/// have [`GRACE_PERIOD`] to finish before they count as `Timeout`.
pub(super) async fn collect_outcomes<T>(
    attempts: Vec<SealAttempt<'_, T>>,
    grace_start: GraceStart,
    is_sufficient: impl Fn(&T) -> bool,
) -> Vec<Result<T, HsmError>> {
    let mut outcomes = Vec::new();
    let mut running = FuturesUnordered::new();
    for (index, attempt) in attempts.into_iter().enumerate() {
        outcomes.push(Err(HsmError::Timeout));
        running.push(attempt.map(move |outcome| (index, outcome)));
    }

    let mut deadline = match grace_start {
        GraceStart::AfterSuccess => None,
        GraceStart::Immediately => Some(Instant::now() + GRACE_PERIOD),
    };
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, running.next()).await.unwrap_or(None),
            None => running.next().await,
        };
        let Some((index, outcome)) = next else {
            return outcomes;
        };
        if outcome.as_ref().is_ok_and(&is_sufficient) {
            deadline.get_or_insert_with(|| Instant::now() + GRACE_PERIOD);
        }
        if let Some(entry) = outcomes.get_mut(index) {
            *entry = outcome;
        }
    }
}

/// Combines the errors of several seals. A value counts as damaged only if all seals reject it,
/// because an unavailable seal might decrypt it.
pub(super) fn combine_errors(failures: &[(&str, HsmError)]) -> HsmError {
    match failures {
        [(_, single)] => single.clone(),
        several
            if several
                .iter()
                .all(|(_, error)| *error == HsmError::Rejected) =>
        {
            HsmError::Rejected
        }
        several => unavailable(describe_failures(several)),
    }
}

/// Formats the errors of several seals for operators.
pub(super) fn describe_failures(failures: &[(&str, HsmError)]) -> String {
    let messages = failures
        .iter()
        .map(|(name, error)| format!("seal `{name}`: {error}"));
    messages.collect::<Vec<_>>().join("; ")
}
