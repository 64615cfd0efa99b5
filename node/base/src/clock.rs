//! The only place in the node's crates that reads the wall clock. `raft` has its own.
//!
//! A timestamp that all nodes must agree on is read here by the node that builds the command, and
//! is replicated in that command.

use std::time::{SystemTime, UNIX_EPOCH};

use strongroom_kit::time::UnixMillis;
pub use strongroom_kit::time::rfc3339;

/// The current time; the Unix epoch for a clock set before it.
pub fn now() -> UnixMillis {
    UnixMillis(now_ms())
}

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
