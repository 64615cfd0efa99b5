//! Retry delays that double up to a maximum. Callers add their own jitter.

use std::time::Duration;

/// The delays of a retry loop.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    retries: u32,
}

impl Backoff {
    /// Starts at `first`, and doubles up to `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            retries: 0,
        }
    }

    /// Returns the delay before the next retry, and doubles the one after it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = backoff_delay(self.first, self.max, self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Starts again at the first delay.
    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

/// Returns `first`, doubled for each of the earlier `retries`, and at most `max`. Never overflows.
#[must_use]
pub fn backoff_delay(first: Duration, max: Duration, retries: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(retries)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let (first, max) = (Duration::from_secs(1), Duration::from_secs(5));
        let mut backoff = Backoff::new(first, max);
        for want in [1, 2, 4, 5, 5] {
            assert_eq!(backoff.next_delay(), Duration::from_secs(want));
        }
        backoff.reset();
        assert_eq!(backoff.next_delay(), first);
        assert_eq!(backoff_delay(first, max, u32::MAX), max);
    }
}
