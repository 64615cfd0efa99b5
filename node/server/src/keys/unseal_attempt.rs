//! The unseal keys that operators have given to this node so far.

use strongroom_seal::constant_time_eq;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

/// The shares that have been given so far.
#[derive(Default)]
pub(crate) struct SharedUnsealAttempt(pub(crate) Mutex<UnsealAttempt>);

#[derive(Default)]
pub(crate) struct UnsealAttempt {
    /// Names the attempt; empty: there is none. Not secret.
    nonce: String,
    /// Different ones, fewer than are needed.
    shares: Vec<Zeroizing<Vec<u8>>>,
}

impl SharedUnsealAttempt {
    /// For `seal-status`: how many shares there are, and the attempt's name.
    pub(crate) fn progress(&self) -> (u32, String) {
        // Held by who adds the last share: he has not said yet what has come of it.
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

    /// Takes a share; gives all when there are enough.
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
        let is_enough = self.shares.len() >= usize::from(threshold);
        is_enough.then(|| std::mem::take(self).shares)
    }
}
