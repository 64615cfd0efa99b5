//! What a leader knows of the other clusters from its connections. It is in memory only.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use strongroom_base::clock;
use strongroom_core::ports::replication::DrSealProtection;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{
    verification_state::VerificationState,
    wire::{Ack, Addresses, Point, VerificationReport},
};

/// See the module's description.
#[derive(Default)]
pub(crate) struct Links {
    /// The replication state has changed.
    pub(super) changed: Notify,
    /// Held while the leader is asked for the status, which anybody may request.
    pub(super) asking: tokio::sync::Mutex<()>,
    /// By the fingerprint of the secondary's certificate.
    secondaries: Mutex<HashMap<String, Downlink>>,
    primary: Mutex<Uplink>,
}

/// A primary's view of one secondary.
#[derive(Clone, Default)]
pub(super) struct Downlink {
    pub(super) node: Addresses,
    /// What it last reported, even if it was refused for that.
    pub(super) seal: DrSealProtection,
    /// Cancelled when the last session has ended, or to end it.
    pub(super) session: Option<CancellationToken>,
    /// When its last message came, milliseconds since the Unix epoch; 0: never.
    pub(super) heard_ms: u64,
    /// The timeline that `confirmed` and `copied_at` belong to.
    pub(super) timeline: [u8; 16],
    /// It has all changes through this index; 0: unknown.
    pub(super) confirmed: u64,
    /// The index of the last full copy that it was sent.
    pub(super) copied_at: u64,
    /// What it had confirmed when a later change was first seen, and that change's time.
    pub(super) behind: Option<(u64, u64)>,
    /// What it last reported.
    pub(super) verification: VerificationReport,
    /// An operator has requested a verification that it has not begun yet.
    pub(super) wants_verification: bool,
}

impl Downlink {
    pub(super) fn is_connected(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| !session.is_cancelled())
    }

    pub(super) fn acknowledge(&mut self, ack: Ack) {
        self.heard_ms = clock::now_ms();
        self.confirmed = self.confirmed.max(ack.index);
        self.verification = ack.verification.unwrap_or_default();
        self.wants_verification &= !self.verification.is_verifying;
    }

    /// Forgets the indexes of any other timeline.
    pub(super) fn enter(&mut self, timeline: [u8; 16]) {
        if std::mem::replace(&mut self.timeline, timeline) != timeline {
            (self.confirmed, self.copied_at) = (0, 0);
        }
    }
}

/// A secondary's view of its primary.
#[derive(Clone, Default)]
pub(super) struct Uplink {
    pub(super) node: Addresses,
    pub(super) is_connected: bool,
    pub(super) is_demoted: bool,
    /// As [`Downlink::heard_ms`].
    pub(super) heard_ms: u64,
    /// Since when this cluster has been waiting for changes or keys. `None`: it is storing some.
    pub(super) waiting_since_ms: Option<u64>,
    /// The rows so far of a full copy in progress.
    pub(super) copied_rows: Option<u64>,
    /// The last point that the copy reached, and when. An idle primary's time advances without a
    /// write.
    pub(super) reached: Option<(Point, u64)>,
    pub(super) error: String,
    pub(super) verification: VerificationState,
}

impl Links {
    pub(super) fn secondaries(&self) -> MutexGuard<'_, HashMap<String, Downlink>> {
        self.secondaries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes what is known of the secondary with this certificate.
    pub(super) fn secondary<T>(
        &self,
        certificate: &str,
        change: impl FnOnce(&mut Downlink) -> T,
    ) -> T {
        change(
            self.secondaries()
                .entry(certificate.to_owned())
                .or_default(),
        )
    }

    pub(super) fn primary(&self) -> MutexGuard<'_, Uplink> {
        self.primary.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
