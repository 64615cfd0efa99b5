//! Decides when a failure of a background task is logged.
//!
//! These tasks write through the leader, so every election fails one of their attempts. Such a
//! failure needs no operator's attention.

use std::time::{Duration, Instant};

/// How long attempts must keep failing before a failure is logged. Longer than an election takes.
const REPORT_DELAY: Duration = Duration::from_secs(10);

/// The failures of one task since its last success.
#[derive(Default)]
pub(crate) struct FailureLog {
    failing_since: Option<Instant>,
    last_reported: String,
}

impl FailureLog {
    /// Records the outcome of an attempt. Returns its failure once per cause, and only after
    /// attempts have failed for [`REPORT_DELAY`].
    pub(crate) fn failure_to_report(
        &mut self,
        failure: Option<String>,
        now: Instant,
    ) -> Option<&str> {
        let Some(reason) = failure else {
            *self = Self::default();
            return None;
        };
        if now.duration_since(*self.failing_since.get_or_insert(now)) < REPORT_DELAY
            || reason == self.last_reported
        {
            return None;
        }
        self.last_reported = reason;
        Some(&self.last_reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_persistent_failure_is_reported_and_each_cause_once() {
        let mut failure_log = FailureLog::default();
        let start = Instant::now();
        for (second, failure, reported) in [
            (0, Some("no leader"), None),
            (2, None, None),
            (20, Some("no leader"), None),
            (30, Some("no leader"), Some("no leader")),
            (32, Some("no leader"), None),
            (34, Some("no HSM"), Some("no HSM")),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(
                failure_log.failure_to_report(failure.map(str::to_owned), now),
                reported,
                "{second}"
            );
        }
    }
}
