//! Asks several seals, so that one that hangs blocks no request.
//!
//! Every attempt has a deadline of its own, and may be dropped.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{HsmError, unavailable};

/// How long a seal is waited for before the next one is asked as well.
const HEAD_START: Duration = Duration::from_millis(500);
/// How long the others are waited for once one has done what is needed.
const GRACE: Duration = Duration::from_secs(2);

/// What one seal is asked.
pub(super) type Attempt<'a, T> = BoxFuture<'a, Result<T, HsmError>>;

/// The first success of `attempts`, which are by the names of their seals and are begun in their order.
pub(super) async fn first<T>(attempts: Vec<(&str, Attempt<'_, T>)>) -> Result<T, HsmError> {
    let (mut waiting, mut running) = (attempts.into_iter(), FuturesUnordered::new());
    let mut failures = Vec::new();
    loop {
        if let Some((name, attempt)) = waiting.next() {
            running.push(async move { (name, attempt.await) });
        }
        match timeout(HEAD_START, running.next()).await {
            Ok(Some((_, Ok(done)))) => return Ok(done),
            Ok(Some((name, Err(error)))) => failures.push((name, error)),
            Ok(None) => return Err(together(&failures)),
            Err(_slow) => {}
        }
    }
}

/// The outcomes of all `attempts`, in their order. Once one `suffices`, or from the start if none `is_needed`, the rest have [`GRACE`].
pub(super) async fn all<T>(
    attempts: Vec<Attempt<'_, T>>,
    is_needed: bool,
    suffices: impl Fn(&T) -> bool,
) -> Vec<Result<T, HsmError>> {
    let (mut outcomes, mut running) = (Vec::new(), FuturesUnordered::new());
    for (at, attempt) in attempts.into_iter().enumerate() {
        outcomes.push(Err(HsmError::Timeout));
        running.push(attempt.map(move |outcome| (at, outcome)));
    }
    let mut until = (!is_needed).then(|| Instant::now() + GRACE);
    loop {
        let next = match until {
            Some(until) => timeout_at(until, running.next()).await.unwrap_or(None),
            None => running.next().await,
        };
        let Some((at, outcome)) = next else {
            return outcomes;
        };
        if outcome.as_ref().is_ok_and(&suffices) {
            until.get_or_insert_with(|| Instant::now() + GRACE);
        }
        if let Some(place) = outcomes.get_mut(at) {
            *place = outcome;
        }
    }
}

/// One error for those of several seals. A value is damaged only if all say so: one that is away might open it.
pub(super) fn together(failures: &[(&str, HsmError)]) -> HsmError {
    match failures {
        [(_, only)] => only.clone(),
        all if all.iter().all(|(_, error)| *error == HsmError::Rejected) => HsmError::Rejected,
        all => unavailable(named(all)),
    }
}

/// For people.
pub(super) fn named(failures: &[(&str, HsmError)]) -> String {
    let each = failures
        .iter()
        .map(|(name, error)| format!("seal `{name}`: {error}"));
    each.collect::<Vec<_>>().join("; ")
}
