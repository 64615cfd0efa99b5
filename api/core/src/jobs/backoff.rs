//! When a background job returns to the values that it has skipped.

use std::time::{Duration, Instant};

const MIN_DELAY: Duration = Duration::from_secs(2);
/// The manual states this limit.
const MAX_DELAY: Duration = Duration::from_secs(300);

/// A delay that doubles with each failed attempt. The first attempt is due at once.
#[derive(Clone, Copy, Default)]
pub(super) struct RetryBackoff {
    delay: Duration,
    due: Option<Instant>,
}

impl RetryBackoff {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.due.is_none_or(|due| now >= due)
    }

    pub(super) fn record_failure(&mut self, now: Instant) {
        self.delay = (self.delay * 2).clamp(MIN_DELAY, MAX_DELAY);
        self.due = Some(now + self.delay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_limit() {
        let (mut backoff, now) = (RetryBackoff::default(), Instant::now());
        assert!(backoff.is_due(now));
        for seconds in [2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            backoff.record_failure(now);
            assert!(!backoff.is_due(now + Duration::from_secs(seconds - 1)));
            assert!(backoff.is_due(now + Duration::from_secs(seconds)));
        }
    }
}
