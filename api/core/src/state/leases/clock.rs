//! The time and the deadlines of a revocation.

use std::time::{Duration, Instant};

/// For one debt: longer than its engine may take, and the commit.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(45);

/// What time it is, for work that takes longer than a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RevocationClock {
    started_ms: u64,
    started_at: Instant,
    /// Until when the whole may take; `None`: each part has its own time.
    overall_deadline: Option<Instant>,
}

impl RevocationClock {
    /// It is `now_ms` now.
    pub(crate) fn new(now_ms: u64, overall_deadline: Option<Instant>) -> Self {
        Self {
            started_ms: now_ms,
            started_at: Instant::now(),
            overall_deadline,
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        let elapsed_ms = self.started_at.elapsed().as_millis();
        self.started_ms + u64::try_from(elapsed_ms).unwrap_or_default()
    }

    /// For one part.
    pub(crate) fn deadline(&self) -> Instant {
        self.overall_deadline
            .unwrap_or_else(|| Instant::now() + REVOCATION_TIMEOUT)
    }
}
