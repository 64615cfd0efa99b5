//! The lock and the due time of one credential. Every method only buffers its writes.

use std::sync::Arc;

use strongroom_kit::{Cx, Failure, lease::EXTERNAL_CALL_TIMEOUT, weak_map::WeakMap};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{
    due_index,
    records::{CredentialKind, RotationTiming, UnfinishedRotation, can_store_records},
    rotator::Rotator,
    schedule::RotationSchedule,
};

/// By mount accessor and key. Only the leader rotates, so the locks are in memory.
static LOCKS: WeakMap<(String, String), Mutex<()>> = WeakMap::empty();

/// Excludes other rotations of a credential until it is dropped.
pub struct RotationLock {
    _guard: OwnedMutexGuard<()>,
}

/// One credential of a mount.
#[derive(Clone, Copy)]
pub struct RotatedCredential<'a> {
    pub(super) rotator: &'a dyn Rotator,
    pub(super) name: &'a str,
}

impl<'a> RotatedCredential<'a> {
    /// `name` is any text, and empty for a mount's only root credential.
    #[must_use]
    pub const fn new(rotator: &'a dyn Rotator, name: &'a str) -> Self {
        Self { rotator, name }
    }

    fn key(self) -> String {
        self.rotator.kind().encode(self.name)
    }

    fn mutex(self, cx: Cx<'_>) -> Arc<Mutex<()>> {
        LOCKS.get_or_default((cx.request.mount.accessor.to_owned(), self.key()))
    }

    /// Waits until no rotation of the credential is in flight.
    pub async fn lock(self, cx: Cx<'_>) -> Result<RotationLock, Failure> {
        match tokio::time::timeout(EXTERNAL_CALL_TIMEOUT, self.mutex(cx).lock_owned()).await {
            Ok(guard) => Ok(RotationLock { _guard: guard }),
            Err(_) => Err(Failure::Away(
                "another rotation of this credential is still in progress".to_owned(),
            )),
        }
    }

    /// `None` if a rotation is in flight.
    #[must_use]
    pub fn try_lock(self, cx: Cx<'_>) -> Option<RotationLock> {
        let guard = self.mutex(cx).try_lock_owned().ok()?;
        Some(RotationLock { _guard: guard })
    }

    /// The credential's timing, or the default if it has none.
    pub async fn timing(self, cx: Cx<'_>) -> Result<RotationTiming, Failure> {
        Ok(self
            .rotator
            .load_timing(cx, self.name)
            .await?
            .unwrap_or_default())
    }

    /// Replaces the timing, and moves the entry in the due index.
    pub async fn set_timing(self, cx: Cx<'_>, timing: &RotationTiming) -> Result<(), Failure> {
        if let Some(due) = self.timing(cx).await?.due {
            due_index::remove(cx, due, &self.key());
        }
        if let Some(due) = timing.due {
            self.add_to_index(cx, due);
        }
        self.rotator.store_timing(cx, self.name, timing).await
    }

    /// Indexes a new credential whose own record contains its timing.
    pub fn add_to_index(self, cx: Cx<'_>, due: u64) {
        // Older nodes take every entry for a static role's.
        if self.rotator.kind() == CredentialKind::StaticRole || can_store_records(cx) {
            due_index::add(cx, due, &self.key());
        }
    }

    /// Changes the schedule. That postpones no unfinished rotation, and writing the same schedule
    /// again postpones nothing.
    pub async fn set_schedule(self, cx: Cx<'_>, schedule: RotationSchedule) -> Result<(), Failure> {
        let old = self.timing(cx).await?;
        let has_new_times = schedule.period != old.schedule.period
            || schedule.cron != old.schedule.cron
            || schedule.is_disabled != old.schedule.is_disabled;
        let mut timing = RotationTiming { schedule, ..old };
        if has_new_times {
            timing.due = timing.scheduled_due(cx.now())?;
            match self.unfinished(cx).await?.zip(old.due) {
                Some((unfinished, due))
                    if unfinished.is_uncertain || timing.schedule.is_active() =>
                {
                    timing.advance_to(due)
                }
                Some(_) | None => self.set_unfinished(cx, None)?,
            }
        }
        self.set_timing(cx, &timing).await
    }

    /// Makes the credential due at `time`, unless it is due earlier.
    pub async fn advance_to(self, cx: Cx<'_>, time: u64) -> Result<(), Failure> {
        let mut timing = self.timing(cx).await?;
        timing.advance_to(time);
        self.set_timing(cx, &timing).await
    }

    /// Has the periodic task finish a change that may have taken effect, such as an imported one.
    pub async fn resume_soon(self, cx: Cx<'_>) -> Result<(), Failure> {
        self.resume_at(cx, cx.now()).await
    }

    pub(super) async fn resume_at(self, cx: Cx<'_>, time: u64) -> Result<(), Failure> {
        let mut unfinished = self.unfinished(cx).await?.unwrap_or_default();
        unfinished.is_uncertain = true;
        self.set_unfinished(cx, Some(&unfinished))?;
        self.advance_to(cx, time).await
    }

    /// Gives up an unfinished rotation, because an operator has supplied another secret.
    pub async fn abandon(self, cx: Cx<'_>) -> Result<(), Failure> {
        if self.unfinished(cx).await?.is_none() {
            return Ok(());
        }
        self.set_unfinished(cx, None)?;
        let mut timing = self.timing(cx).await?;
        timing.due = timing.scheduled_due(cx.now())?;
        self.set_timing(cx, &timing).await
    }

    /// Removes all that the scheduler stores. Call it before deleting the credential's record.
    pub async fn forget(self, cx: Cx<'_>) -> Result<(), Failure> {
        self.set_unfinished(cx, None)?;
        self.set_timing(cx, &RotationTiming::default()).await
    }

    /// Whether a rotation is in flight or waits for a retry.
    pub async fn has_unfinished_rotation(self, cx: Cx<'_>) -> Result<bool, Failure> {
        Ok(self.unfinished(cx).await?.is_some())
    }

    pub(super) async fn unfinished(
        self,
        cx: Cx<'_>,
    ) -> Result<Option<UnfinishedRotation>, Failure> {
        cx.store.get(&self.key()).await
    }

    pub(super) fn set_unfinished(
        self,
        cx: Cx<'_>,
        unfinished: Option<&UnfinishedRotation>,
    ) -> Result<(), Failure> {
        match unfinished {
            Some(unfinished) if can_store_records(cx) => cx.store.put(&self.key(), unfinished)?,
            Some(_) | None => cx.store.remove::<UnfinishedRotation>(&self.key()),
        }
        Ok(())
    }
}
