//! Retries of the writer's tasks, with a growing pause.

use std::{
    error::Error,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;

const MAX_BACKOFF_SECS: u64 = 30;

/// When one kind of work is due, and how it has failed.
#[derive(Default)]
pub(super) struct Attempts {
    /// The start and length of the pause.
    pub(super) pause: Option<(Instant, Duration)>,
    pub(super) errors: u32,
    pub(super) error: String,
}

impl Attempts {
    pub(super) fn is_due(&self) -> bool {
        self.pause
            .is_none_or(|(since, length)| since.elapsed() >= length)
    }

    pub(super) fn record<T>(&mut self, result: Result<T, impl Error + 'static>) -> Option<T> {
        match result {
            Ok(value) => {
                *self = Self::default();
                Some(value)
            }
            Err(error) => {
                let error = format_chain(&error);
                if error != self.error {
                    tracing::error!(%error, "continuous backup failed");
                }
                let secs = 2_u64.saturating_pow(self.errors).min(MAX_BACKOFF_SECS);
                *self = Self {
                    pause: Some((Instant::now(), Duration::from_secs(secs))),
                    errors: self.errors.saturating_add(1),
                    error,
                };
                None
            }
        }
    }
}
