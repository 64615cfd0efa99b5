//! Fail points: places at which a test aborts the process, as `kill -9` would.
//!
//! In: the environment variable `STRONGROOM_FAIL_POINT=NAME`, or `NAME:N` for the N-th time that
//! the point is reached. Only builds with debug assertions have fail points; in others they do
//! nothing.

/// Aborts the process if the environment selects this fail point.
#[cfg(debug_assertions)]
pub fn point(name: &str) {
    use std::sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering},
    };
    static CONFIGURED_POINT: LazyLock<Option<(String, u32)>> = LazyLock::new(|| {
        let configured = std::env::var("STRONGROOM_FAIL_POINT").ok()?;
        let (name, occurrence) = configured.split_once(':').unwrap_or((&configured, "1"));
        Some((name.to_owned(), occurrence.parse().ok()?))
    });
    static HIT_COUNT: AtomicU32 = AtomicU32::new(0);
    if let Some((configured, occurrence)) = &*CONFIGURED_POINT
        && configured == name
        && HIT_COUNT.fetch_add(1, Ordering::SeqCst) + 1 == *occurrence
    {
        eprintln!("fail-point {name}");
        std::process::abort();
    }
}

/// Does nothing in a build without debug assertions.
#[cfg(not(debug_assertions))]
pub fn point(_name: &str) {}

/// Whether `STRONGROOM_DISABLE_SAFEGUARD` names this safety check, so that a test can turn the
/// check off and show that the test detects the resulting data loss. Always `false` without debug
/// assertions.
#[must_use]
pub fn is_safeguard_disabled(name: &str) -> bool {
    cfg!(debug_assertions)
        && std::env::var("STRONGROOM_DISABLE_SAFEGUARD").is_ok_and(|configured| configured == name)
}
