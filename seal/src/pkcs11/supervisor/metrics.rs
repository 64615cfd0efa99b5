//! Metrics of calls into the PKCS#11 module.

use std::{sync::LazyLock, time::Duration};

use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};

use crate::error::HsmError;

struct Metrics {
    time: Histogram,
    answered: Counter,
    rejected: Counter,
    failed: Counter,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    describe_histogram!(
        "strongroom.hsm_call_seconds",
        "Time that the HSM takes for a call, all attempts included"
    );
    describe_counter!(
        "strongroom.hsm_calls_total",
        "Calls into the HSM, by outcome; `rejected` is about what it was given, `failed` about itself"
    );
    let outcome = |name: &'static str| counter!("strongroom.hsm_calls_total", "outcome" => name);
    Metrics {
        time: histogram!("strongroom.hsm_call_seconds"),
        answered: outcome("answered"),
        rejected: outcome("rejected"),
        failed: outcome("failed"),
    }
});

/// A call has ended.
pub(crate) fn called<T>(took: Duration, outcome: &Result<T, HsmError>) {
    METRICS.time.record(took.as_secs_f64());
    match outcome {
        Ok(_) => METRICS.answered.increment(1),
        Err(HsmError::Rejected) => METRICS.rejected.increment(1),
        Err(_) => METRICS.failed.increment(1),
    }
}

/// Helper processes that had to be replaced.
pub(crate) fn helper_restarts() -> Counter {
    describe_counter!(
        "strongroom.hsm_helper_restarts_total",
        "Helper processes of the HSM that were replaced because they ended, hung or grew"
    );
    counter!("strongroom.hsm_helper_restarts_total")
}
