//! Process settings, and utilities for all parts of the server.

pub mod files;
pub(crate) mod harden;
pub mod hsm_helper;
pub(crate) mod low_priority;
pub(crate) mod memory;
pub(crate) mod options;
pub(crate) mod scheduling;
pub(crate) mod scratch;
pub(crate) mod systemd;

use std::{sync::OnceLock, time::Duration};

pub(crate) static BUILD_DATE: OnceLock<String> = OnceLock::new();

/// Sets the build date that the status reports. Only the binary's crate knows it, so that a new
/// commit recompiles no library.
pub fn set_build_time(unix_seconds: u64) {
    BUILD_DATE.get_or_init(|| strongroom_kit::time::rfc3339(unix_seconds.saturating_mul(1000)));
}

/// Returns `delay` ± 25%, so that nodes that started together do not act in lockstep.
pub(crate) fn jittered(delay: Duration) -> Duration {
    delay.mul_f64(rand::random_range(0.75..1.25))
}

/// This machine's host name. Bytes that are not valid UTF-8 become U+FFFD.
pub fn hostname() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// The span that names a background task in its log lines. Its level is `error`, so that no log
/// level hides the name.
pub(crate) fn task_span(name: &'static str) -> tracing::Span {
    tracing::error_span!(parent: None, "task", name)
}
