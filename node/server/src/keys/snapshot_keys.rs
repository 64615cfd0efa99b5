//! Collects a snapshot's unseal keys on a running node, after a restore was refused for lack of them.
//!
//! Invariant: the node goes on working by the cluster's current unseal keys until a restore is committed.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use strongroom_seal::{config::SealConfig, hsm::Hsm, shares};
use zeroize::Zeroizing;

use super::attempt::Attempt;

/// How long after the refusal the node accepts them.
const ACCEPTED_FOR: Duration = Duration::from_secs(3600);

/// See the module's description.
#[derive(Default)]
pub(crate) struct SnapshotUnsealKeys(Mutex<Option<Awaited>>);

struct Awaited {
    config: SealConfig,
    since: Instant,
    attempt: Attempt,
}

/// What a share has led to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Incomplete,
    Accepted,
    /// Enough shares were given, and they do not open the snapshot.
    Invalid,
}

impl SnapshotUnsealKeys {
    /// Accepts the unseal keys of `config` from now on. Shares that were given for it already are kept.
    pub(crate) fn request(&self, config: &SealConfig) {
        let mut awaited = self.awaited();
        let same = awaited.take().filter(|known| known.config == *config);
        *awaited = Some(Awaited {
            config: config.clone(),
            since: Instant::now(),
            attempt: same.map(|same| same.attempt).unwrap_or_default(),
        });
    }

    /// The number of shares that were given and that are needed; `None`: none are awaited.
    pub(crate) fn progress(&self) -> Option<(usize, u8)> {
        let awaited = self.awaited();
        let awaited = awaited.as_ref()?;
        Some((awaited.attempt.given(), awaited.config.recovery().threshold))
    }

    /// Takes a share, and passes the complete key to `hsm`. `None`: none are awaited.
    pub(crate) fn add(&self, hsm: &Hsm, share: &Zeroizing<Vec<u8>>) -> Option<Progress> {
        let mut guard = self.awaited();
        let awaited = guard.as_mut()?;
        let threshold = awaited.config.recovery().threshold;
        let Some(given) = awaited.attempt.add(share.clone(), threshold) else {
            return Some(Progress::Incomplete);
        };
        let key = shares::combine(&given, threshold);
        if !key.is_ok_and(|key| hsm.take_snapshot_key(&awaited.config, key)) {
            return Some(Progress::Invalid);
        }
        *guard = None;
        Some(Progress::Accepted)
    }

    /// Forgets the shares that were given. `None`: none are awaited.
    pub(crate) fn reset(&self) -> Option<Progress> {
        self.awaited().as_mut()?.attempt = Attempt::default();
        Some(Progress::Incomplete)
    }

    /// Stops accepting shares.
    pub(crate) fn cancel(&self) {
        *self.awaited() = None;
    }

    fn awaited(&self) -> MutexGuard<'_, Option<Awaited>> {
        let mut awaited = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        awaited.take_if(|awaited| awaited.since.elapsed() > ACCEPTED_FOR);
        awaited
    }
}
