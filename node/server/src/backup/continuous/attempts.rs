//! Retries of the writer's tasks, with a growing pause.
//!
//! The *writer* is the leader's task that uploads the continuous backup.

use std::{
    error::Error,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_kit::backoff::backoff_delay;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// When one of the writer's tasks may next run, its consecutive failures, and its last error.
pub(super) struct RetryState {
    /// The destination's URL, with which each error message begins.
    location: String,
    /// The start and length of the delay before the next attempt.
    pub(super) pause: Option<(Instant, Duration)>,
    pub(super) errors: u32,
    pub(super) error: String,
}

impl RetryState {
    pub(super) fn new(location: &str) -> Self {
        Self {
            location: location.to_owned(),
            pause: None,
            errors: 0,
            error: String::new(),
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.pause
            .is_none_or(|(since, length)| since.elapsed() >= length)
    }

    pub(super) fn record<T>(&mut self, result: Result<T, impl Error + 'static>) -> Option<T> {
        match result {
            Ok(value) => {
                *self = Self::new(&self.location);
                Some(value)
            }
            Err(error) => {
                let error = format!("{}: {}", self.location, format_chain(&error));
                if error != self.error {
                    tracing::error!(%error, "continuous backup failed");
                }
                let pause = backoff_delay(FIRST_PAUSE, MAX_PAUSE, self.errors);
                self.pause = Some((Instant::now(), pause));
                self.errors = self.errors.saturating_add(1);
                self.error = error;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_location_also_after_a_success() {
        let mut attempts = RetryState::new("file:///backups/");
        attempts.record(std::io::Result::Ok(()));
        attempts.record(std::io::Result::<()>::Err(std::io::Error::other(
            "no space",
        )));
        assert_eq!(attempts.error, "file:///backups/: no space");
    }
}
