//! One attempt to rotate a credential: save the plan, change the other system, commit the outcome.

use std::time::Duration;

use metrics::{Counter, counter, describe_counter};
use strongroom_kit::{
    Cx, Failure, backoff::backoff_delay, lease::EXTERNAL_CALL_TIMEOUT, store::Rotated,
};
use tokio::time::timeout;

use super::{
    credential::{RotatedCredential, RotationLock},
    records::{CredentialKind, RotationTiming, UnfinishedRotation},
    rotator::{ChangeError, CredentialChange},
};

const ROTATIONS_METRIC: &str = "strongroom.rotations_total";
/// Seconds after which an interrupted rotation is resumed, for example by a new leader. One that is
/// still in flight holds its lock, and is skipped.
const RESUME_DELAY_SECONDS: u64 = 2;
/// The delay of the first [`QUICK_RETRIES`] retries. It then doubles up to [`MAX_RETRY_DELAY`].
const RETRY_DELAY: Duration = Duration::from_secs(10);
const QUICK_RETRIES: u32 = 6;
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// How often an outcome is written if other requests keep changing its records.
const MAX_COMMIT_ATTEMPTS: usize = 8;

pub(super) fn rotation_counter(kind: CredentialKind, outcome: &'static str) -> Counter {
    describe_counter!(
        ROTATIONS_METRIC,
        "Attempts to rotate a credential in another system"
    );
    counter!(ROTATIONS_METRIC, "kind" => kind.label(), "outcome" => outcome)
}

/// Whether the cause is the credential or its system, and not this cluster, as a write conflict or
/// lost leadership would be.
pub(super) fn concerns_credential(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Away(_)
            | Failure::Refused(_)
            | Failure::BadRequest(_)
            | Failure::NotFound
            | Failure::Internal(_)
    )
}

pub(super) fn timed_out() -> Failure {
    Failure::Away("the external system did not respond in time".to_owned())
}

/// What follows a failure that has changed nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RotationRetry {
    Automatic,
    /// The client gets the error, and decides.
    ByClient,
}

impl RotatedCredential<'_> {
    /// Rotates the credential now, regardless of its schedule. What the request has buffered is
    /// committed together with the planned change. Only for endpoints that run on the leader.
    pub async fn rotate(self, cx: Cx<'_>) -> Result<(), Failure> {
        let lock = self.lock(cx).await?;
        self.rotate_locked(cx, &lock).await
    }

    /// Like [`RotatedCredential::rotate`], for a caller that holds the lock.
    pub async fn rotate_locked(self, cx: Cx<'_>, _lock: &RotationLock) -> Result<(), Failure> {
        let retry = match self.rotator.kind() {
            CredentialKind::StaticRole => RotationRetry::Automatic,
            CredentialKind::LibraryAccount | CredentialKind::Root => RotationRetry::ByClient,
        };
        self.attempt(cx, retry).await
    }

    pub(super) async fn attempt(self, cx: Cx<'_>, retry: RotationRetry) -> Result<(), Failure> {
        let result = match Box::pin(SavedRotation::save(self, cx, retry)).await {
            Ok(saved) => Box::pin(saved.apply_and_commit(cx)).await,
            Err(failure) => {
                if retry == RotationRetry::Automatic && concerns_credential(&failure) {
                    self.postpone(cx, &failure).await?;
                }
                Err(failure)
            }
        };
        match &result {
            Ok(()) => rotation_counter(self.rotator.kind(), "success").increment(1),
            Err(failure) if concerns_credential(failure) => {
                rotation_counter(self.rotator.kind(), "failure").increment(1);
            }
            Err(_) => {}
        }
        result
    }

    /// Commits a failure from before any change, without what `cx` has buffered.
    pub(super) async fn postpone(self, cx: Cx<'_>, failure: &Failure) -> Result<(), Failure> {
        let store = &cx.store.independent();
        let cx = Cx { store, ..cx };
        let unfinished = self.unfinished(cx).await?.unwrap_or_default();
        // The system refuses the mount's own login, and quick retries could lock its account.
        let risks_lockout = self.rotator.kind() == CredentialKind::Root
            && matches!(failure, Failure::Refused(_))
            && !unfinished.is_uncertain;
        let min_delay = if risks_lockout {
            MAX_RETRY_DELAY
        } else {
            RETRY_DELAY
        };
        self.schedule_retry(cx, unfinished, &failure.to_string(), min_delay)
            .await?;
        store.commit_now().await
    }

    async fn schedule_retry(
        self,
        cx: Cx<'_>,
        mut unfinished: UnfinishedRotation,
        cause: &str,
        min_delay: Duration,
    ) -> Result<(), Failure> {
        let mut timing = self.timing(cx).await?;
        // The credential does not exist, or its rotation was abandoned.
        if timing.due.is_none() {
            return Ok(());
        }
        unfinished.add_failure(cause, cx.request.now_ms);
        let doublings = unfinished.failures.saturating_sub(QUICK_RETRIES);
        let delay = backoff_delay(min_delay, MAX_RETRY_DELAY, doublings);
        timing.due = Some(cx.now() + delay.as_secs());
        self.set_unfinished(cx, Some(&unfinished))?;
        self.set_timing(cx, &timing).await
    }
}

/// A rotation whose plan is committed.
struct SavedRotation<'a> {
    credential: RotatedCredential<'a>,
    change: Box<dyn CredentialChange>,
    retry: RotationRetry,
    timing_before: RotationTiming,
    unfinished_before: Option<UnfinishedRotation>,
}

impl<'a> SavedRotation<'a> {
    async fn save(
        credential: RotatedCredential<'a>,
        cx: Cx<'_>,
        retry: RotationRetry,
    ) -> Result<Self, Failure> {
        let prepare = credential.rotator.prepare(cx, credential.name);
        let change = timeout(EXTERNAL_CALL_TIMEOUT, prepare).await;
        let change = change.map_err(|_| timed_out())??;
        let timing_before = credential.timing(cx).await?;
        let unfinished_before = credential.unfinished(cx).await?;
        // If the next rotation cannot be scheduled, a success could not be recorded.
        timing_before.schedule.next_after(cx.now())?;
        credential
            .resume_at(cx, cx.now() + RESUME_DELAY_SECONDS)
            .await?;
        cx.store.commit_now().await?;
        Ok(Self {
            credential,
            change,
            retry,
            timing_before,
            unfinished_before,
        })
    }

    async fn apply_and_commit(mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let store = &cx.store.independent();
        let outcome = timeout(EXTERNAL_CALL_TIMEOUT, self.change.apply(Cx { store, ..cx })).await;
        let outcome = outcome.unwrap_or_else(|_| Err(timed_out().into()));

        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let store = &cx.store.independent();
            let cx = Cx { store, ..cx };
            match &outcome {
                Ok(()) => self.record_success(cx).await?,
                Err(error) => self.record_failure(cx, error).await?,
            }
            let committed = match self.credential.rotator.kind() {
                CredentialKind::Root => store.commit_now().await,
                // Clients need the new password now. A promoted site finishes the saved rotation.
                CredentialKind::StaticRole | CredentialKind::LibraryAccount => {
                    store.commit_without_secondary().await
                }
            };
            match committed {
                Err(Failure::Overtaken) => continue,
                committed => committed?,
            }
            return outcome.map_err(
                |(ChangeError::Rejected(failure) | ChangeError::Uncertain(failure))| failure,
            );
        }
        Err(Failure::Overtaken)
    }

    async fn record_success(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let credential = self.credential;
        let mut timing = credential.timing(cx).await?;
        timing.rotated_ms = cx.request.now_ms;
        timing.due = timing.scheduled_due(cx.now())?;
        credential.set_timing(cx, &timing).await?;
        credential.set_unfinished(cx, None)?;
        self.change.record(cx, credential.name).await?;
        let rotated = Rotated::Credential(credential.rotator.kind().label());
        cx.store.report_rotation(rotated, credential.name);
        Ok(())
    }

    async fn record_failure(&mut self, cx: Cx<'_>, error: &ChangeError) -> Result<(), Failure> {
        let credential = self.credential;
        let mut unfinished = self.unfinished_before.clone().unwrap_or_default();
        match error {
            ChangeError::Uncertain(failure) => {
                unfinished.is_uncertain = true;
                let cause = self.change.public_cause(failure);
                return credential
                    .schedule_retry(cx, unfinished, &cause, RETRY_DELAY)
                    .await;
            }
            ChangeError::Rejected(failure) if self.retry == RotationRetry::Automatic => {
                let cause = self.change.public_cause(failure);
                credential
                    .schedule_retry(cx, unfinished, &cause, RETRY_DELAY)
                    .await?;
            }
            ChangeError::Rejected(_) => self.restore_timing(cx).await?,
        }
        self.change.discard(cx, credential.name).await
    }

    /// Leaves the credential as due as it was before this attempt.
    async fn restore_timing(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let credential = self.credential;
        if credential.unfinished(cx).await?.is_none() {
            return Ok(());
        }
        let mut timing = credential.timing(cx).await?;
        timing.due =
            if self.unfinished_before.is_some() || timing.schedule == self.timing_before.schedule {
                self.timing_before.due
            } else {
                timing.scheduled_due(cx.now())?
            };
        credential.set_unfinished(cx, self.unfinished_before.as_ref())?;
        credential.set_timing(cx, &timing).await
    }
}
