//! Distinguishes a request that failed because this node's HSM is unavailable from other failures
//! with status 503.
//!
//! Engines pass errors on as a [`Failure`], which has no variant for that; a new one would break
//! released code that matches on it. So the cause is recorded beside the error, in the task that
//! serves the request. Outside a request nothing is recorded.

use std::cell::Cell;

use strongroom_kit::Failure;

#[derive(Default)]
struct HsmOutageState {
    has_failed: Cell<bool>,
    is_retry_forbidden: Cell<bool>,
    was_rerouted: Cell<bool>,
}

tokio::task_local! {
    static OUTAGE_STATE: HsmOutageState;
}

/// Runs one HTTP request, with all its attempts on this node.
pub(crate) fn scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
    OUTAGE_STATE.scope(HsmOutageState::default(), request)
}

/// Records that a call to this node's HSM has failed, and returns the error for it.
pub(crate) fn record_failure(reason: String) -> Failure {
    let _ = OUTAGE_STATE.try_with(|state| state.has_failed.set(true));
    Failure::Unavailable(reason)
}

/// Whether the HSM has caused `error`, and the request may be executed again. True once for each
/// failure.
pub(crate) fn take_retryable_failure(error: &Failure) -> bool {
    let take = |state: &HsmOutageState| state.has_failed.take() && !state.is_retry_forbidden.get();
    matches!(error, Failure::Unavailable(_)) && OUTAGE_STATE.try_with(take).unwrap_or(false)
}

/// Records that the request may have had an effect which its ID does not deduplicate, such as a
/// change to an external system.
pub(crate) fn forbid_retry() {
    let _ = OUTAGE_STATE.try_with(|state| state.is_retry_forbidden.set(true));
}

/// Records that the request is to be executed again because of the HSM.
pub(crate) fn mark_rerouted() {
    let _ = OUTAGE_STATE.try_with(|state| state.was_rerouted.set(true));
}

/// Whether [`mark_rerouted`] was called for this request.
pub(crate) fn was_rerouted() -> bool {
    OUTAGE_STATE
        .try_with(|state| state.was_rerouted.get())
        .unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_hsm_failure_without_effects_is_retryable() {
        assert!(
            !take_retryable_failure(&record_failure(String::new())),
            "a failure outside a request is not retryable"
        );
        scope(async {
            assert!(!take_retryable_failure(
                &Failure::Unavailable(String::new())
            ));
            let failure = record_failure(String::new());
            assert!(!take_retryable_failure(&Failure::OutcomeUnknown));
            assert!(take_retryable_failure(&failure));
            assert!(!take_retryable_failure(&failure));
            forbid_retry();
            assert!(!take_retryable_failure(&record_failure(String::new())));
        })
        .await;
    }
}
