//! Asks several seals, so that one that hangs blocks no request.
//!
//! Every attempt has a deadline of its own, and may be dropped.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{HsmError, unavailable};

/// How long a seal is waited for before the next one is asked as well.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long the others are waited for once one has done what is needed.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// What one seal is asked.
pub(super) type SealAttempt<'a, T> = BoxFuture<'a, Result<T, HsmError>>;

/// The first success of `attempts`, which are by the names of their seals and are begun in their order.
pub(super) async fn first_success<T>(
    attempts: Vec<(&str, SealAttempt<'_, T>)>,
) -> Result<T, HsmError> {
    let (mut waiting, mut running) = (attempts.into_iter(), FuturesUnordered::new());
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

/// The outcomes of all `attempts`, in their order. Once one `suffices`, or from the start if none `is_needed`, the rest have [`GRACE_PERIOD`].
pub(super) async fn collect_outcomes<T>(
    attempts: Vec<SealAttempt<'_, T>>,
    needs_success: bool,
    is_sufficient: impl Fn(&T) -> bool,
) -> Vec<Result<T, HsmError>> {
    let (mut outcomes, mut running) = (Vec::new(), FuturesUnordered::new());
    for (index, attempt) in attempts.into_iter().enumerate() {
        outcomes.push(Err(HsmError::Timeout));
        running.push(attempt.map(move |outcome| (index, outcome)));
    }
    let mut deadline = (!needs_success).then(|| Instant::now() + GRACE_PERIOD);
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

/// One error for those of several seals. A value is damaged only if all say so: one that is away might open it.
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

/// For people.
pub(super) fn describe_failures(failures: &[(&str, HsmError)]) -> String {
    let messages = failures
        .iter()
        .map(|(name, error)| format!("seal `{name}`: {error}"));
    messages.collect::<Vec<_>>().join("; ")
}
