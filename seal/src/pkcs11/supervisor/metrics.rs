//! Metrics of calls into the PKCS#11 module.

use std::{sync::LazyLock, time::Duration};

use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};

use crate::error::HsmError;

struct HsmCallMetrics {
    duration: Histogram,
    succeeded: Counter,
    rejected: Counter,
    failed: Counter,
}

static METRICS: LazyLock<HsmCallMetrics> = LazyLock::new(|| {
    describe_histogram!(
        "strongroom.hsm_call_seconds",
        "Duration of an HSM call, including retries"
    );
    describe_counter!(
        "strongroom.hsm_calls_total",
        "HSM calls by outcome: `rejected` means invalid input, and `failed` means an HSM error"
    );
    let outcome = |name: &'static str| counter!("strongroom.hsm_calls_total", "outcome" => name);
    HsmCallMetrics {
        duration: histogram!("strongroom.hsm_call_seconds"),
        succeeded: outcome("answered"),
        rejected: outcome("rejected"),
        failed: outcome("failed"),
    }
});

/// Records the duration and outcome of a finished call.
pub(crate) fn record_call<T>(elapsed: Duration, outcome: &Result<T, HsmError>) {
    METRICS.duration.record(elapsed.as_secs_f64());
    match outcome {
        Ok(_) => METRICS.succeeded.increment(1),
        Err(HsmError::Rejected) => METRICS.rejected.increment(1),
        Err(_) => METRICS.failed.increment(1),
    }
}

/// Returns the counter of helper processes that had to be replaced.
pub(crate) fn helper_restarts() -> Counter {
    describe_counter!(
        "strongroom.hsm_helper_restarts_total",
        "HSM helper processes that were restarted because they exited, hung or exceeded their \
         memory limit"
    );
    counter!("strongroom.hsm_helper_restarts_total")
}
