//! How long a request waits for a leader.

use std::time::{Duration, Instant};

/// Longest time a request is held while nobody leads; more than any failover takes.
pub(super) const HOLD: Duration = Duration::from_secs(15);
/// Pause before asking again who leads.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Until when a request waits for a leader.
pub(super) fn hold(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable(now, deadline).min(HOLD)
}

/// Early enough before `deadline` to answer with what is known by then.
pub(super) fn before(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable(now, deadline)
}

/// The time until `deadline`, less what answering may take.
pub(super) fn usable(now: Instant, deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(now);
    left - left / 8
}
