//! Decides when a failure of a task that keeps retrying is logged: once for each cause, so that it
//! does not flood the log.

use std::time::{Duration, Instant};

/// Longer than an election takes.
const ELECTION_DELAY: Duration = Duration::from_secs(10);

/// The failures of one task since its last success. The default reports a failure at once.
#[derive(Default)]
pub(crate) struct FailureLog {
    /// How long attempts must keep failing before a failure is reported.
    delay: Duration,
    failing_since: Option<Instant>,
    last_reported: Option<String>,
}

impl FailureLog {
    /// For a task that writes through the leader. Every election fails one of its attempts, which
    /// needs no operator's attention.
    pub(crate) fn ignoring_elections() -> Self {
        Self::after(ELECTION_DELAY)
    }

    /// Reports only a failure that has lasted for `delay`.
    pub(crate) fn after(delay: Duration) -> Self {
        Self {
            delay,
            ..Self::default()
        }
    }

    /// Records a failure, and returns whether to log it.
    pub(crate) fn should_report(&mut self, reason: &str) -> bool {
        self.should_report_at(reason, Instant::now())
    }

    /// Records a success, and returns whether it ends a failure that was reported.
    pub(crate) fn clear(&mut self) -> bool {
        self.failing_since = None;
        self.last_reported.take().is_some()
    }

    /// Records an attempt, which has succeeded if `failure` is `None`. Returns what to log.
    pub(crate) fn failure_to_report(&mut self, failure: Option<String>) -> Option<String> {
        if failure.is_none() {
            self.clear();
        }
        failure.filter(|reason| self.should_report(reason))
    }

    fn should_report_at(&mut self, reason: &str, now: Instant) -> bool {
        let is_due = now.duration_since(*self.failing_since.get_or_insert(now)) >= self.delay;
        is_due && self.last_reported.replace(reason.to_owned()).as_deref() != Some(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_reported_once_until_a_success() {
        let mut log = FailureLog::default();
        assert!(!log.clear());
        for (failure, reported) in [
            (Some("no leader"), Some("no leader")),
            (Some("no leader"), None),
            (Some("no HSM"), Some("no HSM")),
            (None, None),
            (Some("no HSM"), Some("no HSM")),
        ] {
            let actual = log.failure_to_report(failure.map(str::to_owned));
            assert_eq!(actual.as_deref(), reported, "{failure:?}");
        }
        assert!(log.clear());
    }

    #[test]
    fn with_a_delay_only_a_persistent_failure_is_reported() {
        let mut log = FailureLog::ignoring_elections();
        let start = Instant::now();
        assert!(!log.should_report_at("no leader", start));
        assert!(!log.clear());
        for (second, reason, is_reported) in [
            (20, "no leader", false),
            (30, "no leader", true),
            (32, "no leader", false),
            (34, "no HSM", true),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(log.should_report_at(reason, now), is_reported, "{second}");
        }
    }
}
