//! The seal keys that a snapshot needs: those that its rows are wrapped by, not all that its seal
//! configuration lists.
//!
//! Invariant: nothing is decrypted, and memory does not grow with the snapshot.
//!
//! A *row* is one stored key with its value.

use strongroom_core::restore::SnapshotKey;
use strongroom_seal::{
    barrier::core_key,
    config::{SealConfig, SealConfigError},
    needs::{NeededKey, SealKeyRequirements},
};

use super::SEAL_CONFIG;

/// Takes the rows of a snapshot, one at a time.
pub struct KeyRequirementsCollector {
    config_key: Vec<u8>,
    config: Option<Vec<u8>>,
    needs: SealKeyRequirements,
}

/// What the rows of one snapshot need.
pub struct SnapshotKeyRequirements {
    /// The snapshot's own seal configuration.
    pub config: SealConfig,
    pub needs: SealKeyRequirements,
}

/// Why the keys that a snapshot needs are unknown. The message includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum KeyRequirementsError {
    /// The snapshot has no seal configuration.
    #[error("the snapshot contains no {}", SEAL_CONFIG)]
    MissingConfig,
    /// Its seal configuration is damaged, or from a newer version.
    #[error("the snapshot's seal configuration: {0}")]
    InvalidConfig(#[from] SealConfigError),
}

impl Default for KeyRequirementsCollector {
    fn default() -> Self {
        Self::new()
    }
}

impl KeyRequirementsCollector {
    pub fn new() -> Self {
        Self {
            config_key: core_key(SEAL_CONFIG),
            config: None,
            needs: SealKeyRequirements::default(),
        }
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if key == self.config_key {
            self.config = Some(value.to_vec());
        }
        self.needs.add(value);
    }

    /// Fails if the rows had no seal configuration that this version can read.
    pub fn finish(self) -> Result<SnapshotKeyRequirements, KeyRequirementsError> {
        let json = self.config.ok_or(KeyRequirementsError::MissingConfig)?;
        Ok(SnapshotKeyRequirements {
            config: SealConfig::from_json(&json)?,
            needs: self.needs,
        })
    }
}

impl SnapshotKeyRequirements {
    /// The seal keys that decrypt at least one row.
    pub fn keys(&self) -> Vec<NeededKey> {
        self.needs.keys(&self.config)
    }

    /// Like `keys`, in the form that is shown to operators.
    pub fn report(&self) -> Vec<SnapshotKey> {
        let describe = |needed: NeededKey| SnapshotKey {
            seal: needed.key.seal_name().to_owned(),
            seal_type: needed.seal_type(),
            label: needed.label().to_owned(),
            id: needed.key.cka_id,
            hmac_label: needed.key.hmac_label,
            version: needed.key.version,
            values: needed.values,
            exclusive_values: needed.exclusive_values,
        };
        self.keys().into_iter().map(describe).collect()
    }
}
