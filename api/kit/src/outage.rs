//! The outage of a cut-over from another server, by which activating an import can extend tokens,
//! leases and an engine's own credentials.

use schemars::JsonSchema;
use serde::Deserialize;

/// A credential that lasts this long after the outage is not extended: its client has time to renew
/// it.
const RENEWAL_MARGIN_MS: u64 = 3_600_000;

/// The time in which no client could renew. Times are milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct CutOverOutage {
    /// The moment whose data was imported.
    pub start_ms: u64,
    /// The length, in milliseconds.
    pub length_ms: u64,
}

impl CutOverOutage {
    /// The latest expiry time that is extended.
    #[must_use]
    pub fn last_expiry_ms(self) -> u64 {
        let end_ms = self.start_ms.saturating_add(self.length_ms);
        end_ms.saturating_add(RENEWAL_MARGIN_MS)
    }

    /// The new expiry time of a credential that was last issued or renewed at `changed_ms`, or
    /// `None` if it stays. Store it together with [`CutOverOutage::change_time_ms`].
    #[must_use]
    pub fn extend(self, changed_ms: u64, expires_ms: u64) -> Option<u64> {
        let was_valid = (changed_ms..expires_ms).contains(&self.start_ms);
        (was_valid && expires_ms <= self.last_expiry_ms())
            .then(|| expires_ms.saturating_add(self.length_ms))
    }

    /// The time to record as an extended credential's last change. It prevents a second extension,
    /// even if the clock was set back.
    #[must_use]
    pub fn change_time_ms(self, now_ms: u64) -> u64 {
        now_ms.max(self.start_ms.saturating_add(1))
    }
}
