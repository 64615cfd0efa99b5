//! Stages what a restore takes from the current data: kept mounts and settings, renewals, the
//! revocations of batch tokens, and the heads of the audit logs.
//!
//! They are copied while clients still write. The change stream then names the keys that have
//! changed, so only those remain to be copied while writes are paused.
//!
//! Invariant: a restore that keeps something fails if any value cannot be copied. Any other restore
//! only reports that, because it may be the cure for unreadable data.

use std::{
    collections::BTreeSet,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    ports::{BarrierError, SnapshotError},
    restore::RestoreImpact,
    restore_plan::{PresentState, RenewalScan, SnapshotReadError, StagedChange, StagedValue},
    storage::StorageError,
};
use strongroom_raft::{KeyEffect, LogIndex, RaftState};

use super::state::RestoreContext;
use crate::{
    cluster::{
        snapshot_error::{bad_snapshot, retryable_error, unavailable},
        staging::StagedChunks,
    },
    log_hold::ChangeStreamConsumer,
};

/// The number of values that are in memory, and at the HSM, at once.
const CONCURRENT_VALUES: usize = 16;
/// How much of the log is read at once.
const CHANGES_BYTES: usize = 1 << 20;
/// How often a long copy catches up, because Raft holds only a limited amount of log for it.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the staged data up to date with the current data.
pub(super) struct CarryOver<'a> {
    context: &'a RestoreContext,
    pub(super) present: PresentState<'a>,
    impact: &'a mut RestoreImpact,
    pub(super) staged: StagedChunks,
    /// The restore's ID, in hexadecimal.
    restore: String,
    /// The changes through this log index need no more copying.
    through: u64,
}

impl<'a> CarryOver<'a> {
    /// Stages the renewals and the kept values on top of the snapshot in `staged`.
    pub(super) async fn start(
        context: &'a RestoreContext,
        present: PresentState<'a>,
        staged: StagedChunks,
        impact: &'a mut RestoreImpact,
    ) -> Result<Self, SnapshotError> {
        let raft = &context.cluster.raft;
        let through = raft.state().applied();
        let mut carry_over = Self {
            context,
            present,
            impact,
            restore: hex::encode(staged.id),
            staged,
            through,
        };
        carry_over.hold_log(Some(through));
        carry_over.stage_renewals().await?;

        let mut kept_keys = present.kept_keys();
        let mut caught_up_at = Instant::now();
        while let Some(page) = kept_keys.next_page().await.transpose() {
            match page {
                Ok(keys) => carry_over.stage_keys(&keys).await?,
                Err(error) => {
                    carry_over.fail_if_keeping(read_error(error))?;
                    break;
                }
            }
            if caught_up_at.elapsed() >= CATCH_UP_INTERVAL {
                carry_over.catch_up().await?;
                caught_up_at = Instant::now();
            }
        }
        carry_over.catch_up().await?;
        Ok(carry_over)
    }

    async fn stage_renewals(&mut self) -> Result<(), SnapshotError> {
        let PresentState {
            core, source, plan, ..
        } = self.present;
        let raft = &self.context.cluster.raft;
        let mut scan =
            RenewalScan::new(source, Some(core), clock::now_ms(), self.impact).keeping(plan);
        while let Some(rows) = scan.next_rows().await {
            self.staged.put(raft, rows).await?;
        }
        self.staged.flush(raft).await
    }

    /// Copies what has changed up to the time of the call.
    pub(super) async fn catch_up(&mut self) -> Result<(), SnapshotError> {
        let raft = &self.context.cluster.raft;
        let applied = raft.state().applied();
        while self.through < applied {
            let batch = match raft.changes(self.through, CHANGES_BYTES).await {
                Ok(batch) => batch,
                Err(error) => {
                    self.through = applied;
                    return self.fail_if_keeping(read_error(error));
                }
            };
            let effects = batch.changes.into_iter().flat_map(|change| change.effects);
            let keys: BTreeSet<Bytes> = effects
                .map(|(KeyEffect::Put { key, .. } | KeyEffect::Delete { key })| key)
                .collect();
            self.stage_keys(&Vec::from_iter(keys)).await?;
            self.through = batch.through;
            self.hold_log(Some(self.through));
        }
        if !self.present.matches_plan().await.map_err(read_error)? {
            return Err(retryable_error(
                "a kept mount was moved or disabled, or the feature level raised, during the restore",
            ));
        }
        Ok(())
    }

    async fn stage_keys(&mut self, keys: &[Bytes]) -> Result<(), SnapshotError> {
        let raft = &self.context.cluster.raft;
        for keys in keys.chunks(CONCURRENT_VALUES) {
            for change in copy_values(self.present, &self.restore, keys).await {
                match change {
                    Ok(StagedChange {
                        deleted: Some(key), ..
                    }) => self.staged.delete(key)?,
                    Ok(change) => self.staged.put(raft, change.rows).await?,
                    Err(error) => self.fail_if_keeping(error)?,
                }
            }
        }
        // The next keys may be the same, and are compared with what is staged.
        self.staged.flush(raft).await
    }

    fn fail_if_keeping(&mut self, error: SnapshotError) -> Result<(), SnapshotError> {
        if !self.present.plan.is_empty() {
            return Err(error);
        }
        self.impact.add_unknown_renewals();
        Ok(())
    }

    fn hold_log(&self, after: Option<u64>) {
        let raft = &self.context.cluster.raft;
        let log_hold = &self.context.backup.log_hold;
        log_hold.set(raft, ChangeStreamConsumer::Restore, after.map(LogIndex));
    }
}

impl Drop for CarryOver<'_> {
    fn drop(&mut self) {
        self.hold_log(None);
    }
}

/// Checks that every kept value can be copied, and stages nothing.
pub(super) async fn verify(present: PresentState<'_>) -> Result<(), SnapshotError> {
    if present.plan.is_empty() {
        return Ok(());
    }
    let present = PresentState {
        staged: &|_| std::future::ready(Ok(None)).boxed(),
        ..present
    };
    let mut kept_keys = present.kept_keys();
    while let Some(keys) = kept_keys.next_page().await.map_err(read_error)? {
        for keys in keys.chunks(CONCURRENT_VALUES) {
            for change in copy_values(present, "", keys).await {
                change?;
            }
        }
    }
    Ok(())
}

/// See [`PresentState::staged`].
pub(super) fn read_staged(state: Arc<RaftState>, key: Bytes) -> StagedValue {
    let read = tokio::task::spawn_blocking(move || state.get_staged(&key));
    read.map(|joined| joined.map_err(io::Error::other)?).boxed()
}

async fn copy_values(
    present: PresentState<'_>,
    restore: &str,
    keys: &[Bytes],
) -> Vec<Result<StagedChange, SnapshotError>> {
    tokio::task::coop::consume_budget().await;
    let mut copies = Vec::new();
    for key in keys {
        copies.push(async move {
            let copied = present.carry_over_to(restore, key, clock::now_ms()).await;
            copied.map_err(|error| copy_error(present.mount_of(key), &error))
        });
    }
    join_all(copies).await
}

fn copy_error(mount: Option<&str>, error: &SnapshotReadError) -> SnapshotError {
    let message = format!(
        "cannot keep {}: reading a value, or encrypting it with the snapshot's keys, failed: {}; \
         nothing was changed",
        mount.unwrap_or("a setting, lease or token"),
        format_chain(error)
    );
    let is_damaged = matches!(
        error,
        SnapshotReadError::Malformed
            | SnapshotReadError::Storage(
                StorageError::Malformed(_) | StorageError::Barrier(BarrierError::Damaged)
            )
    );
    if is_damaged {
        bad_snapshot(message)
    } else {
        unavailable(message)
    }
}

fn read_error(error: impl std::error::Error + 'static) -> SnapshotError {
    retryable_error(&format!(
        "reading the current data failed: {}",
        format_chain(&error)
    ))
}
