//! What a leader knows of the other clusters from its connections. It is in memory only.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
    time::Instant,
};

use strongroom_base::clock;
use strongroom_core::ports::replication::DrSealProtection;
use strongroom_dr::{Stream, VersionedFence};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::{
    error::SECONDARY_AHEAD,
    verification_state::VerificationState,
    wire::{Ack, Addresses, Point, VerificationReport},
};

/// How long a secondary's request counts as current: several of its retries.
const RECENT_MS: u64 = 10_000;

/// This node's connections to other clusters, and its fence.
#[derive(Default)]
pub(crate) struct Links {
    /// The replication state has changed.
    pub(super) changed: Notify,
    /// Held while the leader is asked for the status, which anybody may request.
    pub(super) status_request: tokio::sync::Mutex<()>,
    pub(super) fence: NodeFence,
    /// By the fingerprint of the secondary's certificate.
    secondaries: Mutex<HashMap<String, Downlink>>,
    primary: Mutex<Uplink>,
}

/// This node's fence.
#[derive(Default)]
pub(super) struct NodeFence {
    pub(super) current: watch::Sender<VersionedFence>,
    /// When this node, while fenced, first saw that its cluster has a replication CA and a leader.
    pub(super) waiting_since: OnceLock<Instant>,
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
    /// When it last asked to replicate, as `heard_ms`.
    pub(super) requested_ms: u64,
    /// When it last called as a primary, as `heard_ms`.
    pub(super) promoted_ms: u64,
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

    /// Whether it is known to be a secondary still.
    pub(super) fn is_following(&self, now_ms: u64) -> bool {
        let is_recent = |ms: u64| now_ms.saturating_sub(ms) < RECENT_MS;
        let is_streaming = self.is_connected() && is_recent(self.heard_ms);
        (is_streaming || is_recent(self.requested_ms)) && !self.is_promoted(now_ms)
    }

    /// Whether it has recently called as a primary.
    pub(super) fn is_promoted(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.promoted_ms) < RECENT_MS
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

impl Uplink {
    pub(super) fn stream(&self) -> Stream {
        let reached = self.reached.as_ref();
        Stream {
            is_connected: self.is_connected,
            is_stalled: !self.error.is_empty() || self.copied_rows.is_some(),
            // The error outlasts the refusal until the first changes after a full copy.
            is_ahead: self.error.contains(SECONDARY_AHEAD)
                && !self.is_connected
                && self.copied_rows.is_none(),
            is_different: self.verification.needs_full_copy,
            will_end: self.is_demoted,
            stored_through_ms: reached.map(|(point, at_ms)| point.time_ms.min(*at_ms)),
            waiting_since_ms: self.waiting_since_ms,
        }
    }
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
