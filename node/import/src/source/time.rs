//! Converts Go's times and durations.

use strongroom_kit::time::parse_ms;

use crate::error::ConversionError;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// `google.protobuf.Timestamp`, and `Duration`, which has the same fields.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Timestamp {
    #[prost(int64, tag = "1")]
    pub(crate) seconds: i64,
    #[prost(int32, tag = "2")]
    pub(crate) nanos: i32,
}

impl Timestamp {
    /// Converts to milliseconds. A time before 1970, such as Go's zero time, becomes 0.
    pub(crate) fn to_millis(self) -> u64 {
        let ms = self.seconds.saturating_mul(1000);
        u64::try_from(ms.saturating_add(i64::from(self.nanos / 1_000_000))).unwrap_or(0)
    }
}

/// Parses an RFC 3339 time into milliseconds since the Unix epoch. An empty string and Go's zero
/// time become 0.
pub(crate) fn parse_unix_ms(text: &str) -> Result<u64, ConversionError> {
    if text.is_empty() {
        return Ok(0);
    }
    let ms = parse_ms(text)
        .ok_or_else(|| ConversionError::skipped("a time is not in RFC 3339 format"))?;
    Ok(u64::try_from(ms).unwrap_or(0))
}

/// Converts a duration from nanoseconds to seconds, rounding down. A nonzero duration below one
/// second becomes 1, because 0 means no limit.
pub(crate) fn nanos_to_seconds(nanoseconds: u64) -> u64 {
    (nanoseconds / NANOS_PER_SECOND).max(nanoseconds.min(1))
}
