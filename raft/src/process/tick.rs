//! A common schedule for the tasks that poll, so that an idle node wakes once for all of them.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Sleep, sleep};

use super::{IS_SIMULATED, now};

/// Sleeps until the next multiple of `period` since the first call in this process, so for at most
/// `period`. Use it between polls, but not as a delay before a retry.
pub fn next_tick(period: Duration) -> Sleep {
    static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(now);
    // A simulated run must not depend on the runs before it.
    if IS_SIMULATED {
        return sleep(period);
    }
    sleep(until_next_multiple(now().duration_since(*ORIGIN), period))
}

fn until_next_multiple(elapsed: Duration, period: Duration) -> Duration {
    let past_last = elapsed.as_nanos().checked_rem(period.as_nanos());
    period - Duration::from_nanos_u128(past_last.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_is_in_the_future_and_at_most_one_period_away() {
        for (elapsed, period, expected) in
            [(0, 250, 250), (1010, 250, 240), (499, 100, 1), (7, 0, 0)]
        {
            let [elapsed, period, expected] =
                [elapsed, period, expected].map(Duration::from_millis);
            assert_eq!(until_next_multiple(elapsed, period), expected);
        }
    }
}
