//! The clock and the deadlines of a revocation.

use std::time::{Duration, Instant};

/// The timeout for one pending revocation: longer than the engine's own timeout plus the commit.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(45);

/// Tracks the wall clock time during work that can take longer than a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RevocationClock {
    started_ms: u64,
    started_at: Instant,
    /// The deadline for all steps together. With `None`, each step has its own timeout.
    overall_deadline: Option<Instant>,
}

impl RevocationClock {
    /// Starts a clock at the wall clock time `now_ms`.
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

    /// The deadline for the next step.
    pub(crate) fn deadline(&self) -> Instant {
        self.overall_deadline
            .unwrap_or_else(|| Instant::now() + REVOCATION_TIMEOUT)
    }
}
