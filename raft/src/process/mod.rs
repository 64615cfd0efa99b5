//! How the crate runs in its process: runtime, tasks, metrics, fail points, the wall clock.

pub(crate) mod fail;
pub(crate) mod gather;
pub(crate) mod metrics;
#[cfg(not(feature = "simulation"))]
pub(crate) mod runtime;
#[cfg(feature = "simulation")]
pub mod simulated;
pub(crate) mod tasks;
pub(crate) mod tick;

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, DefaultHasher},
    time::{SystemTime, UNIX_EPOCH},
};

#[cfg(feature = "simulation")]
pub(crate) use self::simulated as runtime;

/// Whether this is a build for the deterministic simulation, where nothing may run concurrently
/// with its single thread.
pub(crate) const IS_SIMULATED: bool = cfg!(feature = "simulation");

/// A map for numeric keys that an attacker cannot choose. Its hasher is fixed, so it drops its
/// values, and so wakes tasks, in the same order in every run.
pub(crate) type IdMap<V> = HashMap<u64, V, BuildHasherDefault<DefaultHasher>>;

/// The runtime's clock, for comparing with callers' deadlines.
pub(crate) fn now() -> std::time::Instant {
    runtime::Instant::now().into_std()
}

/// Wall time in milliseconds since the Unix epoch. Apply must not use it.
#[expect(
    clippy::disallowed_methods,
    reason = "the one wall clock of this crate"
)]
pub(crate) fn now_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
}
