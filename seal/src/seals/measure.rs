//! Metrics of encryption and decryption by a seal key.

use std::{sync::Once, time::Duration};

use metrics::{counter, describe_counter, describe_histogram, histogram};

use crate::blob::Which;

/// The names of the count, the errors and the time.
type Names = [&'static str; 3];

const ENCRYPT: Names = [
    "vault.seal.encrypt",
    "vault.seal.encrypt.error",
    "vault.seal.encrypt.time",
];
const DECRYPT: Names = [
    "vault.seal.decrypt",
    "vault.seal.decrypt.error",
    "vault.seal.decrypt.time",
];

/// Counts one operation of the seal with this name.
pub(super) fn count(seal: &str, which: Which, took: Duration, has_failed: bool) {
    static DESCRIBED: Once = Once::new();
    DESCRIBED.call_once(|| {
        for ([all, errors, time], what) in [(ENCRYPT, "encryption"), (DECRYPT, "decryption")] {
            describe_counter!(all, format!("Attempted {what}s with a seal key"));
            describe_counter!(errors, format!("Failed {what}s with a seal key"));
            describe_histogram!(
                time,
                format!("Time of one {what} with a seal key, in milliseconds")
            );
        }
    });
    let [all, errors, time] = match which {
        Which::Next(_) | Which::Chunk(_) => ENCRYPT,
        Which::Version(_) => DECRYPT,
    };
    let labels = [("seal_wrapper_name", seal.to_owned())];
    counter!(all, &labels).increment(1);
    counter!(errors, &labels).increment(has_failed.into());
    histogram!(time, &labels).record(took.as_secs_f64());
}
