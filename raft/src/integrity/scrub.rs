//! The *scrub*: verifies the checksums of all this node's data by reading it from the disk: state,
//! local snapshot and log.
//!
//! Reads are throttled in *slices* of a fixed number of bytes. A *digest* is a hash of the state,
//! which members compare.

use std::{io, sync::Arc, time::Duration};

use tokio::time::sleep_until;

use super::{
    IntegrityMonitor,
    throttle::{ScrubThrottle, ThrottleSlice},
};
use crate::{
    disk::state::snapshot::run_blocking_io,
    health::vitals::FreeSpace,
    process::{
        now_ms,
        runtime::{Instant, random},
    },
    types::{
        damage::{Damage, DamageKind, damage_reason},
        error::error_chain,
    },
};

/// The first periodic run begins after 50 to 100 % of this delay: a node may always be restarted
/// before a whole interval has passed, and its files may have changed while it was stopped.
const FIRST_RUN_DELAY: Duration = Duration::from_secs(600);
/// Longer intervals are capped to this, so that adding them to an `Instant` cannot overflow.
const MAX_INTERVAL: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How often and how fast a node verifies its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubOptions {
    /// Longest time from the end of one scrub to the start of the next, and likewise for
    /// comparisons of the members' states. `None`: this node starts neither by itself.
    pub interval: Option<Duration>,
    /// Read rate of a throttled scrub or digest; a busy node reads more slowly. 0: unlimited.
    pub bytes_per_second: u64,
}

impl ScrubOptions {
    /// Daily, at 8 MiB/s.
    pub const DEFAULT: Self = Self {
        interval: Some(Duration::from_secs(24 * 3600)),
        bytes_per_second: 8 << 20,
    };
}

impl Default for ScrubOptions {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// How fast the members read in [`Raft::verify`](crate::Raft::verify).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifySpeed {
    /// Each at its own [`ScrubOptions::bytes_per_second`].
    Throttled,
    /// As fast as one thread and the disk allow.
    Full,
}

/// The result of a completed scrub.
pub(super) struct ScrubReport {
    pub(super) bytes: u64,
    /// The damage that was found. It may have been repaired since.
    pub(super) damage: Option<Damage>,
}

impl IntegrityMonitor {
    pub(super) async fn scrub_periodically(self: Arc<Self>) {
        let mut last_run = None;
        loop {
            self.wait_until_due(|| last_run).await;
            let scrubbed = self
                .run_throttled(VerifySpeed::Throttled, Self::scrub)
                .await;
            match scrubbed {
                Ok(ScrubReport { bytes, damage }) => {
                    tracing::info!(bytes, damaged = damage.is_some(), "scrub finished");
                }
                Err(error) => {
                    tracing::warn!(error = %error_chain(&error), "the scrub did not finish")
                }
            }
            last_run = Some(Instant::now());
        }
    }

    /// Waits until periodic work is due, given the time of its `last_run`. Randomized, so that the
    /// members do not all begin at once.
    pub(super) async fn wait_until_due(&self, last_run: impl Fn() -> Option<Instant>) {
        let started_at = Instant::now();
        let mut options = self.options.subscribe();
        let percent = u32::try_from(random() % 100).unwrap_or(0);
        loop {
            let interval = options.borrow_and_update().interval;
            let due = interval.map(|interval| match last_run() {
                None => started_at + interval.min(FIRST_RUN_DELAY) / 200 * (100 + percent),
                Some(last_run) => last_run + interval.min(MAX_INTERVAL) / 1000 * (900 + percent),
            });
            if due.is_some_and(|due| due <= Instant::now()) {
                return;
            }
            tokio::select! {
                () = sleep_until(due.unwrap_or(started_at)), if due.is_some() => {}
                // This cannot fail: the sender is a field of `self`.
                _ = options.changed() => {}
            }
        }
    }

    /// Runs `work` on a blocking thread. A shutdown cancels it and waits for it.
    pub(super) async fn run_throttled<T: Send + 'static>(
        self: &Arc<Self>,
        speed: VerifySpeed,
        work: impl FnOnce(&Self, &mut ScrubThrottle<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = Arc::clone(self);
        let task_token = self.tasks.tracker.token();
        run_blocking_io(move || {
            let _running = task_token;
            let is_cancelled = || this.stop.is_cancelled();
            let mut throttle = this.throttle(speed, &is_cancelled);
            work(&this, &mut throttle)
        })
        .await
    }

    pub(super) fn throttle<'a>(
        &'a self,
        speed: VerifySpeed,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> ScrubThrottle<'a> {
        let bytes_per_second = match speed {
            VerifySpeed::Throttled => self.options.borrow().bytes_per_second,
            VerifySpeed::Full => 0,
        };
        let operation_count = move || self.state.applied() + self.cluster.read_count();
        ScrubThrottle::new(bytes_per_second, operation_count, is_cancelled)
    }

    /// Scrubs state, snapshot and log, and marks those that are damaged. Blocks.
    ///
    /// # Errors
    /// When a read fails for a reason other than damage, and no damage was found elsewhere.
    pub(super) fn scrub(&self, throttle: &mut ScrubThrottle<'_>) -> io::Result<ScrubReport> {
        let state = &self.state;
        let log = &self.cluster.log;
        let snapshot_bytes = state
            .snapshots
            .newest()
            .map_or(0, |snapshot| snapshot.size_bytes());
        let total = state.database_size().files + snapshot_bytes + log.size_bytes();

        let mut bytes = 0;
        let mut reported_bytes = 0;
        let mut on_read = |read: usize| {
            bytes += read as u64;
            if throttle.consume(read)? == ThrottleSlice::Ended {
                let permille = u32::try_from(bytes * 1000 / total.max(bytes).max(1));
                let mut stats = self.stats.lock();
                stats.scrub_progress = Some(f64::from(permille.unwrap_or(0)) / 1000.0);
                stats.scrubbed_bytes += bytes - std::mem::replace(&mut reported_bytes, bytes);
            }
            Ok(())
        };

        self.stats.lock().scrub_progress = Some(0.0);
        let state_result = self
            .check_free_space()
            .and_then(|()| state.scrub(&mut on_read));
        let snapshot = state.snapshots.newest();
        let snapshot = snapshot.map_or(Ok(()), |snapshot| snapshot.scrub(&mut on_read));
        let results = [
            (DamageKind::State, state_result),
            (DamageKind::Snapshot, snapshot),
            (DamageKind::Log, log.scrub(&mut on_read)),
        ];

        let new_damage = results.iter().find_map(|(kind, result)| {
            damage_reason(result.as_ref().err()?).map(|reason| Damage::new(*kind, reason))
        });
        let damage = self.damage().or(new_damage);

        let mut stats = self.stats.lock();
        stats.scrub_progress = None;
        stats.scrubbed_bytes += bytes - reported_bytes;
        if damage.is_none() {
            results.into_iter().try_for_each(|(_, result)| result)?;
        }
        stats.scrubs += 1;
        stats.last_scrub_ms = now_ms();
        Ok(ScrubReport { bytes, damage })
    }

    /// Fails if the disk is nearly full: a scrub of the state begins with a flush, and after a
    /// flush that finds the disk full, RocksDB refuses writes.
    pub(super) fn check_free_space(&self) -> io::Result<()> {
        if self.vitals.free_space() == FreeSpace::Sufficient {
            return Ok(());
        }
        Err(io::Error::other("the disk is nearly full"))
    }
}
