//! The unseal keys that operators have provided to this node so far.

use strongroom_seal::constant_time_eq;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

/// The node's unseal attempt, shared between requests.
#[derive(Default)]
pub(crate) struct SharedUnsealAttempt(pub(crate) Mutex<UnsealAttempt>);

/// The shares that have been provided so far.
#[derive(Default)]
pub(crate) struct UnsealAttempt {
    /// Identifies the attempt; empty if none is in progress. Not secret.
    nonce: String,
    /// Distinct shares, fewer than the threshold.
    shares: Vec<Zeroizing<Vec<u8>>>,
}

impl SharedUnsealAttempt {
    /// Returns the number of shares and the attempt's nonce, for `seal-status`.
    pub(crate) fn progress(&self) -> (u32, String) {
        // The request that adds the last share holds the lock until it has the result.
        self.0.try_lock().map_or_else(
            |_| (0, String::new()),
            |attempt| {
                let share_count = u32::try_from(attempt.shares.len()).unwrap_or(u32::MAX);
                (share_count, attempt.nonce.clone())
            },
        )
    }
}

impl UnsealAttempt {
    /// The number of shares so far.
    pub(crate) fn share_count(&self) -> usize {
        self.shares.len()
    }

    /// Adds a share, ignoring a duplicate. At the threshold, returns all shares and resets the
    /// attempt.
    pub(crate) fn add_share(
        &mut self,
        share: Zeroizing<Vec<u8>>,
        threshold: u8,
    ) -> Option<Vec<Zeroizing<Vec<u8>>>> {
        let is_duplicate = |existing: &Zeroizing<Vec<u8>>| constant_time_eq(existing, &share);
        if self.shares.iter().any(is_duplicate) {
            return None;
        }
        if self.nonce.is_empty() {
            self.nonce = uuid::Uuid::new_v4().to_string();
        }
        self.shares.push(share);
        if self.shares.len() < usize::from(threshold) {
            return None;
        }
        Some(std::mem::take(self).shares)
    }
}
