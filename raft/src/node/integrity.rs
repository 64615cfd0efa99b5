//! The public interface of `integrity/`. A *scrub* reads all of a node's data to verify its
//! checksums.

use std::time::Instant;

use super::Raft;
use crate::{
    integrity::{ClusterVerification, IntegrityStats, ScrubOptions, VerifyScope, VerifySpeed},
    types::damage::Damage,
};

impl Raft {
    /// Damage to this node's state, snapshot or log that is not repaired yet. Cheap and never
    /// waits.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        self.0.integrity.damage()
    }

    /// Sets how often and how fast this node verifies its data; [`ScrubOptions::DEFAULT`] until
    /// then. A running scrub keeps its rate.
    pub fn set_scrub_options(&self, options: ScrubOptions) {
        self.0.integrity.set_options(options);
    }

    /// Scrubs, comparisons and repairs since this node started. Cheap and never waits.
    #[must_use]
    pub fn integrity_stats(&self) -> IntegrityStats {
        self.0.integrity.stats()
    }

    /// Waits until [`IntegrityStats::digest_mismatches`] differs from `known_mismatches`.
    pub async fn wait_for_digest_mismatch(&self, known_mismatches: u64) {
        let mismatch = self.0.integrity.digest_mismatch.notified();
        if self.integrity_stats().digest_mismatches == known_mismatches {
            mismatch.await;
        }
    }

    /// Makes every member scrub its data and compute a digest of its state at one log index, and
    /// compares the digests. Works on any node. A member that is found damaged begins to repair
    /// itself; this does not wait for that.
    ///
    /// Returns at most a few election timeouts after `deadline`; members that have not finished by
    /// then are reported as incomplete.
    pub async fn verify(&self, speed: VerifySpeed, deadline: Instant) -> ClusterVerification {
        let scope = VerifyScope::DigestAndScrub;
        Box::pin(self.0.integrity.verify(scope, speed, deadline.into())).await
    }
}
