//! How long a request waits for a leader.

use std::time::{Duration, Instant};

/// Longest time a request is held while nobody leads; more than any failover takes.
pub(super) const MAX_LEADER_WAIT: Duration = Duration::from_secs(15);
/// Pause before asking again who leads.
pub(super) const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Until when a request waits for a leader.
pub(super) fn leader_wait_deadline(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable_time(now, deadline).min(MAX_LEADER_WAIT)
}

/// Early enough before `deadline` to answer with what is known by then.
pub(super) fn deadline_with_margin(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable_time(now, deadline)
}

/// The time until `deadline`, less what answering may take.
pub(super) fn usable_time(now: Instant, deadline: Instant) -> Duration {
    let remaining = deadline.saturating_duration_since(now);
    remaining - remaining / 8
}
