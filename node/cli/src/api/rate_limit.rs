//! The token bucket of `VAULT_RATE_LIMIT`.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Lets a burst of requests through at once, and later ones at a steady rate.
pub(super) struct RequestRateLimiter {
    /// The time in which the bucket gains one token.
    interval: Duration,
    /// The time in which an empty bucket fills.
    refill_time: Duration,
    created_at: Instant,
    /// When the bucket will be full again, measured from `created_at`.
    full_at: Mutex<Duration>,
}

impl RequestRateLimiter {
    /// Parses `RATE[:BURST]`, in requests per second. The burst defaults to the rate, rounded down,
    /// and is at least 1.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (rate, burst) = match text.split_once(':') {
            Some((rate, burst)) => (rate, Some(burst.trim().parse::<u32>().ok()?)),
            None => (text, None),
        };
        let rate: f64 = rate.parse().ok()?;
        let interval = Duration::try_from_secs_f64(rate.recip()).ok()?;
        let burst = burst.unwrap_or(rate as u32);
        Some(Self {
            interval,
            refill_time: interval.saturating_mul(burst.max(1)),
            created_at: Instant::now(),
            full_at: Mutex::default(),
        })
    }

    /// Blocks until one more request may be sent.
    pub(super) fn wait(&self) {
        std::thread::sleep(self.reserve(self.created_at.elapsed()));
    }

    /// Takes a token, and returns how long after `now` it becomes available.
    fn reserve(&self, now: Duration) -> Duration {
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        *full_at = now.max(*full_at).saturating_add(self.interval);
        full_at.saturating_sub(now).saturating_sub(self.refill_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays_ms<const N: usize>(limit: &str, times_ms: [u64; N]) -> [u128; N] {
        let limiter = RequestRateLimiter::parse(limit).unwrap();
        times_ms.map(|now| limiter.reserve(Duration::from_millis(now)).as_millis())
    }

    #[test]
    fn only_requests_beyond_the_burst_wait() {
        for (limit, expected) in [
            ("1:3", [0, 0, 0, 1000]),
            ("10:1", [0, 100, 200, 300]),
            ("10:0", [0, 100, 200, 300]),
            ("2.5", [0, 0, 400, 800]),
            ("0.5", [0, 2000, 4000, 6000]),
            ("inf", [0; 4]),
        ] {
            assert_eq!(delays_ms(limit, [0; 4]), expected, "{limit}");
        }
    }

    #[test]
    fn a_pause_refills_the_bucket_up_to_the_burst() {
        let delays = delays_ms("1:2", [0, 0, 400, 60_000, 60_000, 60_000]);
        assert_eq!(delays, [0, 0, 600, 0, 0, 1000]);
    }

    #[test]
    fn a_malformed_limit_is_rejected() {
        for limit in ["", "0", "-1", "NaN", "1e-30", "1:", "1:x", "1:-1", ":1"] {
            assert!(RequestRateLimiter::parse(limit).is_none(), "{limit}");
        }
    }
}
