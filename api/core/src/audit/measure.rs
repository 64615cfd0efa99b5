//! Metrics of audit records.

use std::{sync::LazyLock, time::Instant};

use metrics::{Counter, counter, describe_counter};

use crate::ports::Timer;

/// The metrics of one kind of record.
pub(super) struct Kind {
    time: Timer,
    failures: Counter,
}

/// Registered together, so that the first failure shows as an increase.
pub(super) struct Metrics {
    pub(super) request: Kind,
    pub(super) response: Kind,
    /// Records that a device has written.
    pub(super) written: Counter,
    /// Records that a device has not written.
    pub(super) missed: Counter,
}

pub(super) static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    let described = |name: &'static str, help: &'static str| {
        describe_counter!(name, help);
        counter!(name)
    };
    Metrics {
        request: Kind {
            time: Timer::new(
                "vault.audit.log_request",
                "Time until an audit device has written a request record, in milliseconds",
            ),
            failures: described(
                "vault.audit.log_request_failure",
                "Request records that no audit device wrote",
            ),
        },
        response: Kind {
            time: Timer::new(
                "vault.audit.log_response",
                "Time until an audit device has written a response record, in milliseconds",
            ),
            failures: described(
                "vault.audit.log_response_failure",
                "Response records that no audit device wrote",
            ),
        },
        written: described(
            "vault.audit.sink.success",
            "Successful writes of a record to an audit device",
        ),
        missed: described(
            "strongroom.audit_missed_total",
            "Failed writes of a record to an audit device",
        ),
    }
});

impl Kind {
    /// Counts a record that was begun at `began`.
    pub(super) fn count(&self, began: Instant, is_written: bool) {
        self.time.record(began.elapsed(), 1);
        if !is_written {
            self.failures.increment(1);
        }
    }
}
