//! What a leader knows of the other clusters from its connections. It is in memory only.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use strongroom_backup::timeline::TimelineId;
use strongroom_base::clock;
use strongroom_core::ports::replication::DrSealProtection;
use strongroom_dr::{Stream, VersionedFence};
use strongroom_kit::time::UnixMillis;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::{
    verification_state::VerificationState,
    wire::{Ack, Addresses, HEARTBEAT, TimelinePoint, VerificationReport},
};

/// How long a secondary's request counts as current: several of its retries.
const RECENT: Duration = Duration::from_secs(10);

pub(super) fn wall_time() -> UnixMillis {
    UnixMillis(clock::now_ms())
}

/// This node's connections to other clusters, and its fence.
#[derive(Default)]
pub(crate) struct Links {
    /// The replication state has changed.
    pub(super) changed: Notify,
    /// Held while the leader is asked for the status, which anybody may request.
    pub(super) status_request: tokio::sync::Mutex<()>,
    pub(super) fence: NodeFence,
    /// By the fingerprint of the secondary's certificate.
    secondaries: Mutex<HashMap<String, LinkToSecondary>>,
    primary: Mutex<LinkToPrimary>,
}

/// This node's fence.
#[derive(Default)]
pub(super) struct NodeFence {
    pub(super) current: watch::Sender<VersionedFence>,
    /// Reads the stored fence into `current`.
    pub(super) load_once: OnceLock<()>,
    /// When this node, while fenced, first saw that its cluster has a replication CA and a leader.
    pub(super) waiting_since: OnceLock<Instant>,
}

/// A primary's view of one secondary.
#[derive(Clone, Default)]
pub(super) struct LinkToSecondary {
    pub(super) node: Addresses,
    /// What it last reported, even if it was refused for that.
    pub(super) seal: DrSealProtection,
    /// Cancelled when the last session has ended, or to end it.
    pub(super) session: Option<CancellationToken>,
    /// When its last message came; 0: never.
    pub(super) last_message_at: UnixMillis,
    /// When it last asked to replicate; 0: never.
    pub(super) last_request_at: UnixMillis,
    /// When it last reported that it has been promoted; 0: never.
    pub(super) promotion_reported_at: UnixMillis,
    /// The timeline that `confirmed` and `full_copy_index` belong to.
    pub(super) timeline: TimelineId,
    /// It has all changes through this index; 0: unknown.
    pub(super) confirmed: u64,
    /// The index of the last full copy that it was sent.
    pub(super) full_copy_index: u64,
    pub(super) backlog: Option<Backlog>,
    /// Its clock minus this node's. The network delay lowers it, so the lag is never understated.
    pub(super) clock_offset_ms: i64,
    /// What it last reported.
    pub(super) verification: VerificationReport,
    /// An operator has requested a verification that it has not begun yet.
    pub(super) wants_verification: bool,
}

/// The changes that a secondary has not confirmed.
#[derive(Clone, Copy)]
pub(super) struct Backlog {
    /// They follow this log index.
    pub(super) after_index: u64,
    /// The time of the oldest one.
    pub(super) since: UnixMillis,
}

impl LinkToSecondary {
    pub(super) fn is_connected(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| !session.is_cancelled())
    }

    /// Whether it is known to be a secondary still.
    pub(super) fn is_following(&self, now: UnixMillis) -> bool {
        let is_recent = |time| now.saturating_duration_since(time) < RECENT;
        let is_streaming = self.is_connected() && is_recent(self.last_message_at);
        (is_streaming || is_recent(self.last_request_at)) && !self.is_promoted(now)
    }

    /// Whether it has recently reported that it has been promoted.
    pub(super) fn is_promoted(&self, now: UnixMillis) -> bool {
        now.saturating_duration_since(self.promotion_reported_at) < RECENT
    }

    pub(super) fn acknowledge(&mut self, ack: Ack, now: UnixMillis) {
        self.last_message_at = now;
        self.clock_offset_ms = match ack.time_ms {
            0 => 0,
            theirs => theirs.wrapping_sub(now.0).cast_signed(),
        };
        self.confirmed = self.confirmed.max(ack.index);
        self.verification = ack.verification.unwrap_or_default();
        self.wants_verification &= !self.verification.is_verifying;
    }

    /// Forgets the indexes of any other timeline.
    pub(super) fn set_timeline(&mut self, timeline: &TimelineId) {
        if self.timeline != *timeline {
            self.timeline.clone_from(timeline);
            (self.confirmed, self.full_copy_index) = (0, 0);
        }
    }
}

/// A secondary's view of its primary.
#[derive(Clone, Default)]
pub(super) struct LinkToPrimary {
    pub(super) node: Addresses,
    pub(super) is_connected: bool,
    pub(super) is_demoted: bool,
    /// As of its last message.
    pub(super) is_fenced: bool,
    /// As [`LinkToSecondary::last_message_at`].
    pub(super) last_message_at: UnixMillis,
    /// Since when this cluster has been waiting for changes or keys. `None`: it is storing some.
    pub(super) waiting_since_ms: Option<u64>,
    /// The rows so far of a full copy in progress.
    pub(super) copied_rows: Option<u64>,
    /// As of the last changes that were stored. An idle primary sends empty ones.
    pub(super) freshness: Option<CopyFreshness>,
    /// The last session was refused, because this cluster has writes that the primary has lost.
    pub(super) is_ahead: bool,
    pub(super) error: String,
    pub(super) verification: VerificationState,
}

/// How current a secondary's copy is, by the secondary's own clock.
#[derive(Clone, Copy)]
pub(super) struct CopyFreshness {
    /// The copy has all changes through this time.
    complete_through: UnixMillis,
    stored_at: UnixMillis,
}

impl CopyFreshness {
    /// For `clock_offset_ms`, see [`LinkToSecondary::clock_offset_ms`].
    pub(super) fn new(point: &TimelinePoint, clock_offset_ms: i64, stored_at: UnixMillis) -> Self {
        let time = UnixMillis(point.time_ms.saturating_add_signed(clock_offset_ms));
        Self {
            complete_through: time.min(stored_at),
            stored_at,
        }
    }

    /// Between two messages, the last measurement holds.
    pub(super) fn lag(self, now: UnixMillis) -> Duration {
        let is_current = now <= self.stored_at + HEARTBEAT;
        let measured_at = if is_current { self.stored_at } else { now };
        measured_at.saturating_duration_since(self.complete_through)
    }
}

impl LinkToPrimary {
    pub(super) fn stream(&self) -> Stream {
        Stream {
            is_connected: self.is_connected,
            is_stalled: !self.error.is_empty() || self.copied_rows.is_some(),
            is_ahead: self.is_ahead,
            is_different: self.verification.needs_full_copy,
            will_end: self.is_demoted,
            stored_through_ms: self.freshness.map(|it| it.complete_through.0),
            waiting_since_ms: self.waiting_since_ms,
        }
    }
}

impl Links {
    pub(super) fn secondaries(&self) -> MutexGuard<'_, HashMap<String, LinkToSecondary>> {
        self.secondaries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes what is known of the secondary with this certificate.
    pub(super) fn secondary<T>(
        &self,
        certificate: &str,
        change: impl FnOnce(&mut LinkToSecondary) -> T,
    ) -> T {
        change(
            self.secondaries()
                .entry(certificate.to_owned())
                .or_default(),
        )
    }

    pub(super) fn primary(&self) -> MutexGuard<'_, LinkToPrimary> {
        self.primary.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIMARY_TIME: UnixMillis = UnixMillis(1_800_000_000_000);

    #[test]
    fn clock_skew_neither_adds_to_the_lag_nor_hides_it() {
        let skew = Duration::from_secs(3600);
        let delay = Duration::from_secs(7);
        let point = TimelinePoint {
            time_ms: PRIMARY_TIME.0,
            ..TimelinePoint::default()
        };
        for own_time in [PRIMARY_TIME - skew, PRIMARY_TIME, PRIMARY_TIME + skew] {
            let mut link = LinkToSecondary::default();
            let ack = Ack {
                time_ms: own_time.0,
                ..Ack::default()
            };
            link.acknowledge(ack, PRIMARY_TIME);
            let stored_at = own_time + delay;
            let freshness = CopyFreshness::new(&point, link.clock_offset_ms, stored_at);
            assert_eq!(freshness.lag(stored_at + HEARTBEAT), delay);
            assert_eq!(freshness.lag(stored_at + delay), 2 * delay);

            link.acknowledge(Ack::default(), PRIMARY_TIME);
            assert_eq!(link.clock_offset_ms, 0, "version 0.2.0 sends no time");
        }
    }
}
