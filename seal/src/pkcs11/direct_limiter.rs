//! Limits the calls that direct seal wrap makes to a module.
//!
//! Invariant: at most two such calls per worker thread are queued or running. That keeps the
//! workers busy, and bounds how long any other call, such as one for a data key or a root token,
//! waits behind them.

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use super::config::HsmConfig;
use crate::error::HsmError;

pub(crate) struct DirectWrapLimiter {
    permits: Semaphore,
    max_in_flight: usize,
    timeout: Duration,
}

impl DirectWrapLimiter {
    pub(super) fn from_config(config: &HsmConfig) -> Self {
        let max_in_flight = 2 * config.worker_count();
        Self {
            permits: Semaphore::new(max_in_flight),
            max_in_flight,
            timeout: config.call_deadline,
        }
    }

    /// The number of calls that may be queued or running at once.
    pub(crate) fn max_in_flight(&self) -> usize {
        self.max_in_flight
    }

    /// Waits for a permit, in order of arrival. Fails with `Overloaded` after the call deadline.
    pub(crate) async fn acquire(&self) -> Result<SemaphorePermit<'_>, HsmError> {
        let permit = tokio::time::timeout(self.timeout, self.permits.acquire()).await;
        permit.ok().and_then(Result::ok).ok_or(HsmError::Overloaded)
    }
}
