//! Metrics of encryption and decryption by a seal key.

use std::{sync::Once, time::Duration};

use metrics::{counter, describe_counter, describe_histogram, histogram};

use crate::blob::SealKeyUse;

struct SealMetricNames {
    attempts: &'static str,
    errors: &'static str,
    time: &'static str,
}

const ENCRYPT_METRICS: SealMetricNames = SealMetricNames {
    attempts: "vault.seal.encrypt",
    errors: "vault.seal.encrypt.error",
    time: "vault.seal.encrypt.time",
};
const DECRYPT_METRICS: SealMetricNames = SealMetricNames {
    attempts: "vault.seal.decrypt",
    errors: "vault.seal.decrypt.error",
    time: "vault.seal.decrypt.time",
};

/// Records one operation of the seal named `seal`. The time is recorded in seconds; the exporter
/// converts `vault.*` durations to milliseconds.
pub(super) fn record_operation(
    seal: &str,
    key_use: SealKeyUse,
    elapsed: Duration,
    has_failed: bool,
) {
    static DESCRIBED: Once = Once::new();
    DESCRIBED.call_once(|| {
        for (names, operation) in [
            (ENCRYPT_METRICS, "encryption"),
            (DECRYPT_METRICS, "decryption"),
        ] {
            let SealMetricNames {
                attempts,
                errors,
                time,
            } = names;
            describe_counter!(attempts, format!("Attempted {operation}s with a seal key"));
            describe_counter!(errors, format!("Failed {operation}s with a seal key"));
            describe_histogram!(
                time,
                format!("Time of one {operation} with a seal key, in milliseconds")
            );
        }
    });

    let SealMetricNames {
        attempts,
        errors,
        time,
    } = match key_use {
        SealKeyUse::Encrypt(_) | SealKeyUse::EncryptChunk(_) => ENCRYPT_METRICS,
        SealKeyUse::Decrypt(_) | SealKeyUse::DecryptChunk(_) => DECRYPT_METRICS,
    };
    let labels = [("seal_wrapper_name", seal.to_owned())];
    counter!(attempts, &labels).increment(1);
    counter!(errors, &labels).increment(has_failed.into());
    histogram!(time, &labels).record(elapsed.as_secs_f64());
}
