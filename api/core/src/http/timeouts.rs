//! How long a request waits for a leader.

use std::time::{Duration, Instant};

/// Longest time a request waits while there is no leader; more than a normal failover takes.
pub(super) const MAX_LEADER_WAIT: Duration = Duration::from_secs(15);
/// Interval at which a waiting request polls for a leader.
pub(super) const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time until which a request waits for a leader.
pub(super) fn leader_wait_deadline(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable_time(now, deadline).min(MAX_LEADER_WAIT)
}

/// A time early enough before `deadline` to still send a response.
pub(super) fn deadline_with_margin(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable_time(now, deadline)
}

/// The time until `deadline`, less a margin for sending the response.
pub(super) fn usable_time(now: Instant, deadline: Instant) -> Duration {
    let remaining = deadline.saturating_duration_since(now);
    remaining - remaining / 8
}
