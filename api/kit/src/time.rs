//! Unix times, and their conversion to and from RFC 3339. Never reads the clock.
//!
//! Output is in UTC, ends in `Z`, and has no trailing zeros in the fraction. The supported range
//! ends on 9999-12-30.

use std::{
    fmt,
    ops::{Add, Sub},
    time::Duration,
};

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A wall-clock time, in milliseconds since the Unix epoch. It is serialized and displayed as that
/// number. Arithmetic saturates, and ignores fractions of a millisecond.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn saturating_duration_since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for UnixMillis {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(saturating_millis(span)))
    }
}

impl Sub<Duration> for UnixMillis {
    type Output = Self;

    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(saturating_millis(span)))
    }
}

impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Returns the whole milliseconds in `span`, or `u64::MAX` if there are more.
#[must_use]
pub fn saturating_millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since the Unix epoch. Returns `None` for a time out of range.
#[must_use]
pub fn checked_rfc3339(ms: u64) -> Option<String> {
    let time = Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()?;
    Some(time.to_string())
}

/// Like [`checked_rfc3339`], but returns an empty string for a time out of range.
#[must_use]
pub fn rfc3339(ms: u64) -> String {
    checked_rfc3339(ms).unwrap_or_default()
}

/// Like [`checked_rfc3339`], but also returns `None` for 0, which records use for a time that is
/// not set.
#[must_use]
pub fn format_timestamp(ms: u64) -> Option<String> {
    if ms == 0 { None } else { checked_rfc3339(ms) }
}

/// Formats seconds since the Unix epoch. Returns `None` for a time out of range.
#[must_use]
pub fn checked_rfc3339_from_secs(seconds: i64) -> Option<String> {
    Some(Timestamp::from_second(seconds).ok()?.to_string())
}

/// Parses an RFC 3339 time into milliseconds since the Unix epoch.
#[must_use]
pub fn parse_ms(text: &str) -> Option<i64> {
    text.parse().ok().map(Timestamp::as_millisecond)
}

/// Parses an RFC 3339 time into seconds since the Unix epoch.
#[must_use]
pub fn parse_secs(text: &str) -> Option<i64> {
    text.parse().ok().map(Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unix_millis_saturates_and_is_written_as_a_number() {
        let time = UnixMillis(1500);
        let second = Duration::from_secs(1);
        assert_eq!(time + second, UnixMillis(2500));
        assert_eq!(time + Duration::MAX, UnixMillis(u64::MAX));
        assert_eq!(time - Duration::MAX, UnixMillis(0));
        assert_eq!(time.saturating_duration_since(time - second), second);
        assert!(time.saturating_duration_since(time + second).is_zero());
        assert_eq!(time.to_string(), "1500");
        assert_eq!(serde_json::to_string(&time).unwrap(), "1500");
    }

    #[test]
    fn formats_and_parses_rfc3339() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1500, "1970-01-01T00:00:01.5Z"),
            (1_795_455_635_159, "2026-11-23T17:40:35.159Z"),
        ] {
            assert_eq!(rfc3339(ms), text);
            assert_eq!(parse_ms(text), Some(ms.cast_signed()));
        }
        assert_eq!(
            checked_rfc3339_from_secs(-1).unwrap(),
            "1969-12-31T23:59:59Z"
        );
        assert_eq!(parse_secs("1970-01-01T01:00:01.5+01:00"), Some(1));
    }

    #[test]
    fn unset_and_invalid_times_have_no_value() {
        assert_eq!(format_timestamp(0), None);
        assert_eq!(rfc3339(u64::MAX), "");
        assert_eq!(checked_rfc3339_from_secs(i64::MAX), None);
        assert_eq!(parse_ms("1970-01-01T00:00:00"), None);
    }
}
