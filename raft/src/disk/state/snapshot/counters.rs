//! Metrics of snapshots.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// A node's snapshot metrics since it started. Counters only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStats {
    /// Log index that the newest snapshot on this disk covers; 0: there is none.
    pub last_index: u64,
    /// Index of the last entry that was purged from the log because a snapshot covers it; 0: none.
    pub purged: u64,
    /// When the last snapshot was built, in milliseconds since the Unix epoch; 0: none since the
    /// start.
    pub last_built_ms: u64,
    /// How long building the last snapshot took.
    pub last_build: Duration,
    /// Bytes of the last snapshot's files, including those that it shares with the live state.
    pub last_bytes: u64,
    /// Snapshots built.
    pub built: u64,
    /// Failed attempts to build a snapshot.
    pub build_failures: u64,
    /// Snapshots sent completely to other nodes.
    pub sent: u64,
    /// Failed attempts to send a snapshot.
    pub send_failures: u64,
    /// Bytes sent to other nodes; files that they already had are not counted.
    pub sent_bytes: u64,
    /// Snapshots received completely and installed.
    pub received: u64,
    /// Snapshots whose receipt or installation failed.
    pub receive_failures: u64,
    /// Bytes received from other nodes.
    pub received_bytes: u64,
    /// How long the last installation paused apply.
    pub last_install: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct SnapshotCounters {
    pub(crate) last_built_ms: AtomicU64,
    pub(crate) last_build_us: AtomicU64,
    pub(crate) last_bytes: AtomicU64,
    pub(crate) built: AtomicU64,
    pub(crate) build_failures: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) send_failures: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) receive_failures: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) last_install_us: AtomicU64,
    /// Times the state was rebuilt from the node's own snapshot and log.
    pub(crate) state_rebuilds: AtomicU64,
}

impl SnapshotCounters {
    pub(crate) fn state_rebuilds(&self) -> u64 {
        self.state_rebuilds.load(Relaxed)
    }

    /// The counted metrics. The log indexes are left at 0.
    pub(crate) fn stats(&self) -> SnapshotStats {
        let duration = |us: &AtomicU64| Duration::from_micros(us.load(Relaxed));
        SnapshotStats {
            last_built_ms: self.last_built_ms.load(Relaxed),
            last_build: duration(&self.last_build_us),
            last_bytes: self.last_bytes.load(Relaxed),
            built: self.built.load(Relaxed),
            build_failures: self.build_failures.load(Relaxed),
            sent: self.sent.load(Relaxed),
            send_failures: self.send_failures.load(Relaxed),
            sent_bytes: self.sent_bytes.load(Relaxed),
            received: self.received.load(Relaxed),
            receive_failures: self.receive_failures.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            last_install: duration(&self.last_install_us),
            ..SnapshotStats::default()
        }
    }
}

/// Adds to a counter.
pub(crate) fn increment(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Relaxed);
}

/// Sets a gauge.
pub(crate) fn set_gauge(gauge: &AtomicU64, value: u64) {
    gauge.store(value, Relaxed);
}

/// Sets a gauge to a duration in microseconds.
pub(crate) fn set_duration_us(gauge: &AtomicU64, time: Duration) {
    set_gauge(gauge, u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
}
