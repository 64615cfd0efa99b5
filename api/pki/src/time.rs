//! Conversions between Unix times and the time formats of the API.

use jiff::{Timestamp, fmt::rfc2822::DateTimePrinter};
use strongroom_kit::{Failure, time};

/// The `notAfter` of a certificate that never expires (RFC 5280 §4.1.2.5). It is later than the
/// last time that `jiff` supports.
const NO_EXPIRY_RFC3339: &str = "9999-12-31T23:59:59Z";
const NO_EXPIRY_SECS: i64 = 253_402_300_799;

/// Parses an RFC 3339 time to seconds since the Unix epoch. The error follows Go's wording as far
/// as possible.
pub(crate) fn parse_rfc3339(text: &str) -> Result<i64, Failure> {
    if text == NO_EXPIRY_RFC3339 {
        return Ok(NO_EXPIRY_SECS);
    }
    time::parse_secs(text).ok_or_else(|| {
        Failure::BadRequest(format!(
            "parsing time {text:?} as \"2006-01-02T15:04:05Z07:00\": expected a time in RFC 3339 \
             format"
        ))
    })
}

/// Formats seconds since the Unix epoch in RFC 3339. A time out of range becomes
/// [`NO_EXPIRY_RFC3339`].
pub(crate) fn secs_to_rfc3339(seconds: i64) -> String {
    time::checked_rfc3339_from_secs(seconds).unwrap_or_else(|| NO_EXPIRY_RFC3339.to_owned())
}

/// Formats seconds since the Unix epoch as an HTTP date (RFC 9110 §5.6.7).
pub(crate) fn secs_to_http_date(seconds: i64) -> Option<String> {
    let time = Timestamp::from_second(seconds).ok()?;
    DateTimePrinter::new()
        .timestamp_to_rfc9110_string(&time)
        .ok()
}

/// Formats milliseconds since the Unix epoch in RFC 3339. 0 means no time, and gives an empty
/// string.
pub(crate) fn ms_to_rfc3339(ms: u64) -> String {
    time::format_timestamp(ms).unwrap_or_default()
}

/// Converts milliseconds since the Unix epoch to signed seconds.
pub(crate) fn ms_to_secs(ms: u64) -> i64 {
    i64::try_from(ms / 1000).unwrap_or(i64::MAX)
}
