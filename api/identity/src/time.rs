//! Formats the times in responses.

use jiff::Timestamp;

/// Formats milliseconds since the Unix epoch as RFC 3339. Returns an empty string for a time after the year 9999.
#[must_use]
pub fn rfc3339(ms: u64) -> String {
    let time = i64::try_from(ms).map(Timestamp::from_millisecond);
    let Ok(Ok(time)) = time else {
        return String::new();
    };
    time.to_string()
}
