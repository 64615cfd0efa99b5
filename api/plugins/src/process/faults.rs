//! The pause between a plugin's fault and its next start.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use strongroom_kit::backoff::backoff_delay;

use crate::error::PluginError;

const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// A fault that comes this long after the last pause counts as the first.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The recent faults of a plugin, or of one of its mounts.
#[derive(Default)]
pub(crate) struct Faults(Mutex<Option<LastFault>>);

struct LastFault {
    cause: PluginError,
    earlier_faults: u32,
    paused_until: Instant,
}

impl Faults {
    /// Logs a fault of the plugin with this label, starts a pause, and returns the cause.
    pub(crate) fn report(&self, label: &str, cause: PluginError) -> PluginError {
        tracing::warn!(plugin = label, why = cause.to_log_text(), "a plugin failed");
        self.record(cause.clone(), Instant::now());
        cause
    }

    fn record(&self, cause: PluginError, now: Instant) {
        let mut last = self.0.lock();
        let recent = last.as_ref();
        let recent = recent.filter(|last| now < last.paused_until + STABLE_AFTER);
        let earlier_faults = recent.map_or(0, |last| last.earlier_faults.saturating_add(1));
        *last = Some(LastFault {
            cause,
            earlier_faults,
            paused_until: now + backoff_delay(MIN_PAUSE, MAX_PAUSE, earlier_faults),
        });
    }

    /// Fails during a pause.
    pub(crate) fn check(&self, now: Instant) -> Result<(), PluginError> {
        match &*self.0.lock() {
            Some(last) if now < last.paused_until => Err(PluginError::Paused {
                cause: Box::new(last.cause.clone()),
                seconds: (last.paused_until - now).as_secs() + 1,
            }),
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_and_starts_again_after_a_stable_minute() {
        let (faults, mut now) = (Faults::default(), Instant::now());
        for (gap, pause) in [(0, 1), (0, 2), (5, 4), (0, 8), (0, 16), (0, 30), (61, 1)] {
            now += Duration::from_secs(gap);
            faults.record(PluginError::Hung, now);
            now += Duration::from_secs(pause);
            assert!(faults.check(now - Duration::from_millis(1)).is_err());
            assert!(faults.check(now).is_ok());
        }
    }
}
