//! Determines the outage of a cut-over, by which activation extends TTLs. Its start comes from the
//! source's clock and its end from the leader's, so implausible times are refused.

use strongroom_kit::{Failure, time::rfc3339};

use crate::state::import_state::ImportState;

const MAX_OUTAGE_MS: u64 = 24 * 3_600_000;
/// How far another machine's clock may be ahead of the leader's.
const MAX_CLOCK_SKEW_MS: u64 = 5000;

/// Checks the start of the outage when an import begins.
pub(crate) fn check_start(start_ms: u64, now_ms: u64) -> Result<(), Failure> {
    let latest_ms = now_ms.saturating_add(MAX_CLOCK_SKEW_MS);
    if (now_ms.saturating_sub(MAX_OUTAGE_MS)..=latest_ms).contains(&start_ms) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "cannot extend TTLs: the source's data is as of {}, which is not within the 24 hours \
         before the leader's time, {}; check both clocks, or import newer data",
        rfc3339(start_ms),
        rfc3339(now_ms)
    )))
}

/// The length of the outage of an import that is activated now, in milliseconds. `None` if it does
/// not extend TTLs.
pub(crate) fn length_ms(
    import: &ImportState,
    requested_secs: Option<u64>,
    now_ms: u64,
) -> Result<Option<u64>, Failure> {
    let length_ms = match (import.outage_start_ms, requested_secs) {
        (None, None) => return Ok(None),
        (None, Some(_)) => {
            return Err(Failure::bad_request(
                "outage needs an import that was loaded with -extend-ttls",
            ));
        }
        (Some(_), Some(seconds)) => seconds.saturating_mul(1000),
        (Some(_), None)
            if now_ms.saturating_add(MAX_CLOCK_SKEW_MS) < import.loaded_ms.max(import.began_ms) =>
        {
            return Err(Failure::bad_request(
                "the leader's clock is behind the time of the import; correct it, or give the \
                 length of the outage with -outage",
            ));
        }
        (Some(start_ms), None) => now_ms.saturating_sub(start_ms),
    };
    if length_ms > MAX_OUTAGE_MS {
        return Err(Failure::bad_request(
            "cannot extend TTLs by more than 24 hours; check the leader's clock, or give a shorter \
             length with -outage, where 0 extends nothing",
        ));
    }
    Ok(Some(length_ms))
}
