//! Reads all of this node's data from the disk: state, kept snapshot and log.

use std::{io, sync::Arc, time::Duration};

use tokio::time::sleep_until;

use super::{Integrity, throttle::Throttle};
use crate::{
    disk::state::snapshot::blocking,
    health::vitals::Room,
    process::{
        lock, now_ms,
        runtime::{Instant, random},
    },
    types::damage::{Damage, DamageKind, damage_in},
};

/// The first periodic run begins between half of this and this after a start: a node may never live for a whole interval, and its
/// files may have changed while it was stopped.
const FIRST_RUN: Duration = Duration::from_secs(600);
/// A longer interval counts as this one, which a clock can still add.
const LONGEST_INTERVAL: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How often and how fast a node verifies its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubOptions {
    /// Longest time between two scrubs, and between two comparisons of digests. `None`: this node starts neither by itself.
    pub interval: Option<Duration>,
    /// Read rate of a throttled scrub or digest. 0: unlimited.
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

/// A scrub that ran to its end.
pub(super) struct Scrubbed {
    pub(super) bytes: u64,
    /// It may be repaired by now.
    pub(super) damage: Option<Damage>,
}

impl Integrity {
    pub(super) async fn scrub_periodically(self: Arc<Self>) {
        let mut last = None;
        loop {
            self.until_due(|| last).await;
            let scrubbed = self
                .run_throttled(VerifySpeed::Throttled, Self::scrub)
                .await;
            match scrubbed {
                Ok(Scrubbed { bytes, damage }) => {
                    tracing::info!(bytes, damaged = damage.is_some(), "scrub finished");
                }
                Err(error) => tracing::warn!(%error, "the scrub did not finish"),
            }
            last = Some(Instant::now());
        }
    }

    /// Returns when periodic work is due that was `last` done then. Randomized, so that the members do not all begin at once.
    pub(super) async fn until_due(&self, last: impl Fn() -> Option<Instant>) {
        let (began, mut options) = (Instant::now(), self.options.subscribe());
        let percent = u32::try_from(random() % 100).unwrap_or(0);
        loop {
            let interval = options.borrow_and_update().interval;
            let due = interval.map(|interval| match last() {
                None => began + interval.min(FIRST_RUN) / 200 * (100 + percent),
                Some(last) => last + interval.min(LONGEST_INTERVAL) / 1000 * (900 + percent),
            });
            if due.is_some_and(|due| due <= Instant::now()) {
                return;
            }
            tokio::select! {
                () = sleep_until(due.unwrap_or(began)), if due.is_some() => {}
                // Its sender is in `self`.
                _ = options.changed() => {}
            }
        }
    }

    /// Runs `work` on a blocking thread. A shutdown cancels it and waits for it.
    pub(super) async fn run_throttled<T: Send + 'static>(
        self: &Arc<Self>,
        speed: VerifySpeed,
        work: impl FnOnce(&Self, &mut Throttle<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (this, running) = (Arc::clone(self), self.tasks.tracker.token());
        blocking(move || {
            let _running = running;
            let is_cancelled = || this.stop.is_cancelled();
            work(&this, &mut Throttle::new(this.rate(speed), &is_cancelled))
        })
        .await
    }

    pub(super) fn rate(&self, speed: VerifySpeed) -> u64 {
        match speed {
            VerifySpeed::Throttled => self.options.borrow().bytes_per_second,
            VerifySpeed::Full => 0,
        }
    }

    /// Marks what it finds damaged. Blocks.
    ///
    /// # Errors
    /// When something could not be read for another reason than damage, and no damage was found elsewhere.
    pub(super) fn scrub(&self, throttle: &mut Throttle<'_>) -> io::Result<Scrubbed> {
        let (state, log) = (&self.state, &self.cluster.log);
        let kept_bytes = state.snapshots.newest().map_or(0, |kept| kept.bytes());
        let total = state.size().files + kept_bytes + log.size();
        let (mut bytes, mut counted) = (0, 0);
        let mut meter = |read: usize| {
            bytes += read as u64;
            if throttle.spend(read)? {
                let permille = u32::try_from(bytes * 1000 / total.max(bytes).max(1));
                let mut stats = lock(&self.stats);
                stats.scrub_progress = Some(f64::from(permille.unwrap_or(0)) / 1000.0);
                stats.scrubbed_bytes += bytes - std::mem::replace(&mut counted, bytes);
            }
            Ok(())
        };
        lock(&self.stats).scrub_progress = Some(0.0);
        let live = self.check_room().and_then(|()| state.scrub(&mut meter));
        let kept = state.snapshots.newest();
        let kept = kept.map_or(Ok(()), |kept| kept.scrub(&mut meter));
        let results = [
            (DamageKind::State, live),
            (DamageKind::Snapshot, kept),
            (DamageKind::Log, log.scrub(&mut meter)),
        ];
        let found = results.iter().find_map(|(kind, result)| {
            damage_in(result.as_ref().err()?).map(|reason| Damage::new(*kind, reason))
        });
        let damage = self.damage().or(found);
        let mut stats = lock(&self.stats);
        stats.scrub_progress = None;
        stats.scrubbed_bytes += bytes - counted;
        if damage.is_none() {
            results.into_iter().try_for_each(|(_, result)| result)?;
        }
        stats.scrubs += 1;
        stats.last_scrub_ms = now_ms();
        Ok(Scrubbed { bytes, damage })
    }

    /// A scrub of the state begins with a flush, and one that finds the disk full stops the state.
    pub(super) fn check_room(&self) -> io::Result<()> {
        if self.vitals.room() == Room::Plenty {
            return Ok(());
        }
        Err(io::Error::other("the disk is nearly full"))
    }
}
