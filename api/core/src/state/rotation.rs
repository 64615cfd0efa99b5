//! Automatic rotation and retirement of barrier keys: the settings, and whether either is due.
//!
//! The decision depends on the stored settings, the status of the active key, and the time.
//!
//! Invariant: unless an operator disables it, a key is rotated well before it reaches its limit of
//! encryptions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Seconds, StoredRecord};

use crate::{
    ports::BarrierKeyStatus,
    storage::{Layer, Storage, StorageError},
};

/// The number of encryptions after which a key is rotated automatically. This is Vault's value: 90%
/// of what NIST SP 800-38D §8.3 allows.
const MAX_OPERATIONS: u64 = 3_865_470_566;
/// A lower limit would cause constant rotation.
const MIN_OPERATIONS: u64 = 1_000_000;
const MIN_INTERVAL_SECS: u64 = 24 * 3600;
/// The default maximum TTL of a token. Batch tokens are encrypted by the barrier and held by
/// clients, so they need their key for that long.
const DEFAULT_RETIRE_AFTER_SECS: u64 = 768 * 3600;

/// The automatic rotation settings of the barrier key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RotationConfig {
    /// Whether the barrier key is rotated automatically.
    pub enabled: bool,
    /// The key age that triggers a rotation, at least 24 hours. 0 disables rotation by age.
    pub interval: Seconds,
    /// The number of encryptions that triggers a rotation, from 1,000,000 to 3,865,470,566.
    pub max_operations: u64,
    /// How long a replaced key is kept. It is deleted after that time, once no stored value needs
    /// it, which invalidates the batch tokens that it encrypted.
    pub retire_after: Seconds,
}

impl Default for RotationConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            interval: Seconds(0),
            max_operations: MAX_OPERATIONS,
            retire_after: Seconds(DEFAULT_RETIRE_AFTER_SECS),
        }
    }
}

impl StoredRecord for RotationConfig {
    const FOLDER: &str = "rotation";
}

impl RotationConfig {
    /// Returns the stored configuration, or the default.
    ///
    /// # Errors
    /// `Malformed` for an entry that does not parse.
    pub async fn load(storage: &Storage) -> Result<Self, StorageError> {
        let path = format!("sys/{}", Self::FOLDER);
        let Some(stored) = storage.get(&path, Layer::Barrier).await? else {
            return Ok(Self::default());
        };
        stored.to_record(Self::FOLDER)
    }

    /// Validates the settings, with Vault's error messages.
    pub(crate) fn validate(&self) -> Result<(), Failure> {
        if !(MIN_OPERATIONS..=MAX_OPERATIONS).contains(&self.max_operations) {
            return Err(Failure::BadRequest(format!(
                "max_operations must be in the range [{MIN_OPERATIONS},{MAX_OPERATIONS}]"
            )));
        }
        if self.interval.0 != 0 && self.interval.0 < MIN_INTERVAL_SECS {
            return Err(Failure::bad_request(
                "interval must be greater or equal to 24h0m0s",
            ));
        }
        Ok(())
    }

    /// The terms whose keys were replaced long enough ago to be deleted. `terms` is in ascending
    /// order, each with its installation time.
    #[must_use]
    pub fn retired(&self, terms: &[(u32, u64)], now_ms: u64) -> Vec<u32> {
        let pairs = terms.iter().zip(terms.iter().skip(1));
        let retirable = pairs.filter(|(_, (_, replaced_ms))| {
            now_ms >= replaced_ms.saturating_add(self.retire_after.0.saturating_mul(1000))
        });
        retirable.map(|((term, _), _)| *term).collect()
    }

    /// Why the active key must be rotated now, for the log. `None` if no rotation is due.
    #[must_use]
    pub fn rotation_reason(&self, key: &BarrierKeyStatus, now_ms: u64) -> Option<&'static str> {
        if !self.enabled {
            return None;
        }
        let age_secs = now_ms.saturating_sub(key.install_time_ms) / 1000;
        if key.encryptions >= self.max_operations {
            Some("its number of encryptions")
        } else if self.interval.0 > 0 && age_secs >= self.interval.0 {
            Some("its age")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_key_is_retired_after_retire_after_and_the_active_key_never() {
        let config = RotationConfig {
            retire_after: Seconds(10),
            ..RotationConfig::default()
        };
        let terms = [(1, 0), (3, 1000), (4, 5000)];
        for (now_ms, retired) in [
            (10_999, &[][..]),
            (11_000, &[1]),
            (15_000, &[1, 3]),
            (u64::MAX, &[1, 3]),
        ] {
            assert_eq!(config.retired(&terms, now_ms), retired, "{now_ms}");
        }
        assert!(config.retired(&[], u64::MAX).is_empty());
    }

    #[test]
    fn rotation_is_due_by_encryption_count_or_age_unless_disabled() {
        let key = |encryptions, install_time_ms| BarrierKeyStatus {
            term: 1,
            install_time_ms,
            encryptions,
            puts: encryptions,
            warning: None,
        };
        let daily = RotationConfig {
            interval: Seconds(MIN_INTERVAL_SECS),
            ..RotationConfig::default()
        };
        let off = RotationConfig {
            enabled: false,
            ..daily.clone()
        };
        let day = MIN_INTERVAL_SECS * 1000;
        for (config, key, now_ms, due) in [
            (RotationConfig::default(), key(0, 5), 1000 * day, false),
            (
                RotationConfig::default(),
                key(MAX_OPERATIONS - 1, 5),
                5,
                false,
            ),
            (RotationConfig::default(), key(MAX_OPERATIONS, 5), 5, true),
            (daily.clone(), key(0, 5), day + 4, false),
            (daily.clone(), key(0, 5), day + 5, true),
            // A clock that was set back.
            (daily, key(0, day), 5, false),
            (off, key(MAX_OPERATIONS, 5), 1000 * day, false),
        ] {
            assert_eq!(
                config.rotation_reason(&key, now_ms).is_some(),
                due,
                "{config:?} {key:?}"
            );
        }
    }
}
