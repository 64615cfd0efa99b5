//! Metrics of audit records.

use std::{sync::LazyLock, time::Instant};

use metrics::{Counter, counter, describe_counter};

use crate::ports::Timer;

/// The metrics of one kind of record.
pub(super) struct AuditRecordMetrics {
    duration: Timer,
    failures: Counter,
}

/// The audit metrics. All are registered up front, so that a counter starts at 0 and the first
/// failure shows as an increase.
pub(super) struct AuditMetrics {
    pub(super) request: AuditRecordMetrics,
    pub(super) response: AuditRecordMetrics,
    /// Records that a device has written.
    pub(super) sink_successes: Counter,
    /// Records that a device has failed to write.
    pub(super) sink_failures: Counter,
    pub(super) unaudited_requests: Counter,
}

pub(super) static METRICS: LazyLock<AuditMetrics> = LazyLock::new(|| {
    let register_counter = |name: &'static str, help: &'static str| {
        describe_counter!(name, help);
        counter!(name)
    };
    AuditMetrics {
        request: AuditRecordMetrics {
            duration: Timer::new(
                "vault.audit.log_request",
                "Time until an audit device has written a request record, in milliseconds",
            ),
            failures: register_counter(
                "vault.audit.log_request_failure",
                "Request records that no audit device wrote",
            ),
        },
        response: AuditRecordMetrics {
            duration: Timer::new(
                "vault.audit.log_response",
                "Time until an audit device has written a response record, in milliseconds",
            ),
            failures: register_counter(
                "vault.audit.log_response_failure",
                "Response records that no audit device wrote",
            ),
        },
        sink_successes: register_counter(
            "vault.audit.sink.success",
            "Successful writes of a record to an audit device",
        ),
        unaudited_requests: register_counter(
            "strongroom.unaudited_requests_total",
            "Requests that an audited cluster served without a record, because no node had a device",
        ),
        sink_failures: register_counter(
            "strongroom.audit_missed_total",
            "Failed writes of a record to an audit device",
        ),
    }
});

impl AuditRecordMetrics {
    /// Records the duration and the outcome of writing one audit record.
    pub(super) fn record(&self, started_at: Instant, is_written: bool) {
        self.duration.record(started_at.elapsed(), 1);
        if !is_written {
            self.failures.increment(1);
        }
    }
}
