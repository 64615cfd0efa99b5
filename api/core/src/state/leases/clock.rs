//! The time and the deadlines of a revocation.

use std::time::{Duration, Instant};

/// For one debt: longer than its engine may take, and the commit.
const PART: Duration = Duration::from_secs(45);

/// What time it is, for work that takes longer than a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    began_ms: u64,
    began: Instant,
    /// Until when the whole may take; `None`: each part has its own time.
    until: Option<Instant>,
}

impl Clock {
    /// It is `now_ms` now.
    pub(crate) fn new(now_ms: u64, until: Option<Instant>) -> Self {
        Self {
            began_ms: now_ms,
            began: Instant::now(),
            until,
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        let passed = self.began.elapsed().as_millis();
        self.began_ms + u64::try_from(passed).unwrap_or_default()
    }

    /// For one part.
    pub(crate) fn deadline(&self) -> Instant {
        self.until.unwrap_or_else(|| Instant::now() + PART)
    }
}
