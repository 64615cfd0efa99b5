//! Admission of direct seal wrap's calls to a module.
//!
//! Invariant: at most two such calls for each session are queued or running. That keeps the sessions busy, and any other call, such as one
//! for a data key or a root token, waits behind no more than these.

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use super::config::HsmConfig;
use crate::error::HsmError;

pub(crate) struct Lanes {
    free: Semaphore,
    width: usize,
    timeout: Duration,
}

impl Lanes {
    pub(super) fn of(config: &HsmConfig) -> Self {
        let width = 2 * config.threads();
        Self {
            free: Semaphore::new(width),
            width,
            timeout: config.call_deadline,
        }
    }

    /// Calls that are admitted at a time.
    pub(crate) fn width(&self) -> usize {
        self.width
    }

    /// Waits for a lane, in order of arrival.
    pub(crate) async fn enter(&self) -> Result<SemaphorePermit<'_>, HsmError> {
        let lane = tokio::time::timeout(self.timeout, self.free.acquire()).await;
        lane.ok().and_then(Result::ok).ok_or(HsmError::Overloaded)
    }
}
