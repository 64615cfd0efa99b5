//! The only place that reads the wall clock.
//!
//! A timestamp that all nodes must agree on is read here by the leader and replicated in the command.

use std::time::{SystemTime, UNIX_EPOCH};

/// Milliseconds since the Unix epoch; 0 for a clock set before it.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads wall time"
)]
pub fn now_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since_epoch| {
            u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
        })
}

/// Formats milliseconds since the Unix epoch as RFC 3339, in UTC.
pub fn rfc3339(ms: u64) -> String {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).map_or_else(|_| String::new(), |t| t.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_as_rfc3339() {
        for (ms, want) in [
            (0, "1970-01-01T00:00:00Z"),
            (1_795_455_635_159, "2026-11-23T17:40:35.159Z"),
        ] {
            assert_eq!(rfc3339(ms), want);
        }
    }
}
