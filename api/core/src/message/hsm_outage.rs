//! Tells a request that failed for want of this node's HSM from other failures with status 503.
//!
//! Engines pass errors on as a [`Failure`], which has no variant for that and cannot get one without breaking its
//! users. So the cause is recorded beside the error, in the task that serves the request. Outside a request nothing is recorded.

use std::cell::Cell;

use strongroom_kit::Failure;

#[derive(Default)]
struct Trace {
    has_failed: Cell<bool>,
    is_unrepeatable: Cell<bool>,
    was_rerouted: Cell<bool>,
}

tokio::task_local! {
    static TRACE: Trace;
}

/// Runs one HTTP request, with all its attempts on this node.
pub(crate) fn scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
    TRACE.scope(Trace::default(), request)
}

/// The error for a call that this node's HSM has not served.
pub(crate) fn error(why: String) -> Failure {
    let _ = TRACE.try_with(|trace| trace.has_failed.set(true));
    Failure::Unavailable(why)
}

/// Whether the HSM has caused `error`, and the request may be executed again. True once for each failure.
pub(crate) fn take_retryable(error: &Failure) -> bool {
    let take = |trace: &Trace| trace.has_failed.take() && !trace.is_unrepeatable.get();
    matches!(error, Failure::Unavailable(_)) && TRACE.try_with(take).unwrap_or(false)
}

/// Records that the request may have had an effect which its ID does not deduplicate, such as one in another system.
pub(crate) fn forbid_retry() {
    let _ = TRACE.try_with(|trace| trace.is_unrepeatable.set(true));
}

/// Records that the request is to be executed again because of the HSM.
pub(crate) fn mark_rerouted() {
    let _ = TRACE.try_with(|trace| trace.was_rerouted.set(true));
}

/// Whether [`mark_rerouted`] was called for this request.
pub(crate) fn was_rerouted() -> bool {
    TRACE
        .try_with(|trace| trace.was_rerouted.get())
        .unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_hsm_failure_without_effects_is_retryable() {
        assert!(!take_retryable(&error(String::new())), "no request");
        scope(async {
            assert!(!take_retryable(&Failure::Unavailable(String::new())));
            let failure = error(String::new());
            assert!(!take_retryable(&Failure::OutcomeUnknown));
            assert!(take_retryable(&failure));
            assert!(!take_retryable(&failure));
            forbid_retry();
            assert!(!take_retryable(&error(String::new())));
        })
        .await;
    }
}
