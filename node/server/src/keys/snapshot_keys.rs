//! Collects a snapshot's unseal keys on a running node, after a restore was rejected because they
//! were missing.
//!
//! Invariant: the node keeps using the cluster's current unseal keys until a restore is committed.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use strongroom_seal::{config::SealConfig, hsm::Hsm, shares};
use zeroize::Zeroizing;

use super::unseal_attempt::UnsealAttempt;

/// How long after the rejected restore the node accepts the snapshot's unseal keys.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(3600);

/// The shares collected so far for a snapshot, if the node is waiting for any.
#[derive(Default)]
pub(crate) struct SnapshotUnsealKeys(Mutex<Option<SnapshotUnsealAttempt>>);

struct SnapshotUnsealAttempt {
    config: SealConfig,
    requested_at: Instant,
    attempt: UnsealAttempt,
}

/// The result of adding a share.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotUnsealProgress {
    Incomplete,
    Accepted,
    /// The threshold was reached, but the shares do not decrypt the snapshot.
    Invalid,
}

/// How many shares operators have provided, and how many are needed.
pub(crate) struct ShareProgress {
    pub(crate) provided: usize,
    pub(crate) threshold: u8,
}

impl SnapshotUnsealKeys {
    /// Starts accepting the unseal keys of `config`. Shares that were already provided for it are
    /// kept.
    pub(crate) fn start_collecting(&self, config: &SealConfig) {
        let mut pending = self.lock_pending();
        let previous = pending.take().filter(|existing| existing.config == *config);
        *pending = Some(SnapshotUnsealAttempt {
            config: config.clone(),
            requested_at: Instant::now(),
            attempt: previous
                .map(|previous| previous.attempt)
                .unwrap_or_default(),
        });
    }

    /// Returns `None` if no shares are expected.
    pub(crate) fn progress(&self) -> Option<ShareProgress> {
        let pending = self.lock_pending();
        let pending = pending.as_ref()?;
        Some(ShareProgress {
            provided: pending.attempt.share_count(),
            threshold: pending.config.recovery().threshold,
        })
    }

    /// Adds a share, and passes the key to `hsm` when it is complete. Returns `None` if no shares
    /// are expected.
    pub(crate) fn add_share(
        &self,
        hsm: &Hsm,
        share: &Zeroizing<Vec<u8>>,
    ) -> Option<SnapshotUnsealProgress> {
        let mut guard = self.lock_pending();
        let pending = guard.as_mut()?;
        let threshold = pending.config.recovery().threshold;
        let Some(all_shares) = pending.attempt.add_share(share.clone(), threshold) else {
            return Some(SnapshotUnsealProgress::Incomplete);
        };
        let key = shares::combine(&all_shares, threshold);
        if !key.is_ok_and(|key| hsm.set_snapshot_unseal_key(&pending.config, key)) {
            return Some(SnapshotUnsealProgress::Invalid);
        }
        *guard = None;
        Some(SnapshotUnsealProgress::Accepted)
    }

    /// Discards the shares provided so far. Returns `None` if no shares are expected.
    pub(crate) fn reset(&self) -> Option<SnapshotUnsealProgress> {
        self.lock_pending().as_mut()?.attempt = UnsealAttempt::default();
        Some(SnapshotUnsealProgress::Incomplete)
    }

    /// Stops accepting shares.
    pub(crate) fn cancel(&self) {
        *self.lock_pending() = None;
    }

    fn lock_pending(&self) -> MutexGuard<'_, Option<SnapshotUnsealAttempt>> {
        let mut pending = self.0.lock();
        pending.take_if(|pending| pending.requested_at.elapsed() > COLLECTION_TIMEOUT);
        pending
    }
}
