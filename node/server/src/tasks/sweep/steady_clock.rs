//! The time by which the leader removes what has expired.
//!
//! A clock that is ahead for one second would permanently revoke every lease and token, but a late
//! revocation only leaves a credential valid for longer. So the sweep follows a forward step of the
//! wall clock only once the step has lasted.

use std::time::{Duration, Instant};

use strongroom_kit::time::UnixMillis;

/// A smaller step is followed at once.
const TOLERANCE: Duration = Duration::from_secs(60);
/// How long a step must last. The manual states this time.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(600);

/// The wall clock without its recent forward steps.
pub(super) struct SteadyClock {
    /// The last wall time that was accepted, at `accepted_at`.
    accepted: UnixMillis,
    accepted_at: Instant,
    stepped_at: Option<Instant>,
}

impl SteadyClock {
    pub(super) fn new(wall: UnixMillis, now: Instant) -> Self {
        Self {
            accepted: wall,
            accepted_at: now,
            stepped_at: None,
        }
    }

    /// The current time, which is never later than `wall`.
    pub(super) fn read(&mut self, wall: UnixMillis, now: Instant) -> UnixMillis {
        let expected = self.accepted + now.saturating_duration_since(self.accepted_at);
        let step = Duration::from_millis(wall.0.abs_diff(expected.0));
        // A step back is tracked too, so that its correction does not count as a step forward.
        if step > TOLERANCE {
            if self.stepped_at.is_none() && wall > expected {
                tracing::warn!(
                    seconds = step.as_secs(),
                    "the clock has stepped forward; unless it is corrected within {} minutes, \
                     tokens and leases are revoked by the new time",
                    CONFIRMATION_DELAY.as_secs() / 60
                );
            }
            if now < *self.stepped_at.get_or_insert(now) + CONFIRMATION_DELAY {
                return wall.min(expected);
            }
        }
        *self = Self::new(wall, now);
        wall
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each reading is the elapsed time, the wall clock's offset and the result's, in seconds.
    #[track_caller]
    fn assert_offsets(readings: &[(u64, i64, i64)]) {
        let start = Instant::now();
        let time = |elapsed: u64, offset| {
            UnixMillis((1_000_000 + elapsed).saturating_add_signed(offset) * 1000)
        };
        let mut clock = SteadyClock::new(time(0, 0), start);
        for &(elapsed, offset, expected) in readings {
            let read = clock.read(time(elapsed, offset), start + Duration::from_secs(elapsed));
            assert_eq!(read, time(elapsed, expected), "after {elapsed} s");
        }
    }

    #[test]
    fn a_forward_step_that_is_corrected_has_no_effect() {
        assert_offsets(&[(1, 9000, 0), (600, 9000, 0), (601, 0, 0), (602, 9000, 0)]);
    }

    #[test]
    fn a_lasting_step_is_followed() {
        assert_offsets(&[(1, 9000, 0), (601, 9000, 9000), (602, 9000, 9000)]);
        assert_offsets(&[(1, 100, 0), (300, 200, 0), (601, 300, 300)]);
    }

    #[test]
    fn a_pause_does_not_confirm_a_step() {
        assert_offsets(&[(5000, 9000, 0)]);
    }

    #[test]
    fn small_steps_and_steps_back_are_followed_at_once() {
        assert_offsets(&[(1, 60, 60), (2, 120, 120)]);
        assert_offsets(&[(1, -9000, -9000), (2, 0, 0)]);
    }
}
