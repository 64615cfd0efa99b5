//! The unseal keys that operators have given to this node so far.

use strongroom_seal::constant_time_eq;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

/// The shares that have been given so far.
#[derive(Default)]
pub(crate) struct Unsealing(pub(crate) Mutex<Attempt>);

#[derive(Default)]
pub(crate) struct Attempt {
    /// Names the attempt; empty: there is none. Not secret.
    nonce: String,
    /// Different ones, fewer than are needed.
    shares: Vec<Zeroizing<Vec<u8>>>,
}

impl Unsealing {
    /// For `seal-status`: how many shares there are, and the attempt's name.
    pub(crate) fn progress(&self) -> (u32, String) {
        // Held by who adds the last share: he has not said yet what has come of it.
        self.0.try_lock().map_or_else(
            |_| (0, String::new()),
            |attempt| {
                let given = u32::try_from(attempt.shares.len()).unwrap_or(u32::MAX);
                (given, attempt.nonce.clone())
            },
        )
    }
}

impl Attempt {
    /// The number of shares so far.
    pub(crate) fn given(&self) -> usize {
        self.shares.len()
    }

    /// Takes a share; gives all when there are enough.
    pub(crate) fn add(
        &mut self,
        share: Zeroizing<Vec<u8>>,
        threshold: u8,
    ) -> Option<Vec<Zeroizing<Vec<u8>>>> {
        let is_known = |known: &Zeroizing<Vec<u8>>| constant_time_eq(known, &share);
        if self.shares.iter().any(is_known) {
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
