//! The autopilot configuration. It is stored behind the barrier, so it is the same on every node.
//!
//! Invariants
//! - It is one entry, rewritten as a whole. Settings that were never set have Vault's defaults.
//! - Durations are stored as whole seconds. An entry with an unknown version is rejected.

use serde::{Deserialize, Serialize};

use crate::{
    ports::Precondition,
    storage::{Batch, Layer, Storage, StorageError},
};

const PATH: &str = "core/raft/autopilot";
const ENTRY_VERSION: u32 = 1;

/// The autopilot configuration. Durations are in seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutopilotConfig {
    version: u32,
    /// Whether dead servers are removed automatically.
    pub cleanup_dead_servers: bool,
    /// The time without contact after which a server is dead.
    pub dead_server_last_contact_threshold: u64,
    /// The time without contact after which a server is unhealthy.
    pub last_contact_threshold: u64,
    /// The number of log entries that a server may lag behind before it is unhealthy.
    pub max_trailing_logs: u64,
    /// The minimum number of voters that must remain when dead servers are removed.
    pub min_quorum: u64,
    /// How long a server must be healthy before it becomes a voter.
    pub server_stabilization_time: u64,
    /// Whether upgrade migrations are disabled, so that servers with a new version are treated like
    /// all others.
    pub disable_upgrade_migration: bool,
}

impl Default for AutopilotConfig {
    fn default() -> Self {
        Self {
            version: ENTRY_VERSION,
            cleanup_dead_servers: false,
            dead_server_last_contact_threshold: 24 * 3600,
            last_contact_threshold: 10,
            max_trailing_logs: 1000,
            min_quorum: 0,
            server_stabilization_time: 10,
            disable_upgrade_migration: false,
        }
    }
}

impl AutopilotConfig {
    /// Returns the stored configuration, and the precondition for replacing it.
    ///
    /// # Errors
    /// `Malformed` for an entry that does not parse or is of another version.
    pub async fn load(storage: &Storage) -> Result<(Self, Precondition), StorageError> {
        let Some(entry) = storage.get(PATH, Layer::Barrier).await? else {
            return Ok((Self::default(), Precondition::Absent));
        };
        let config = strongroom_kit::record::decode::<Self>(&entry.value)
            .ok()
            .filter(|config| config.version == ENTRY_VERSION)
            .ok_or(StorageError::Malformed("autopilot configuration"))?;
        Ok((config, Precondition::ModIndex(entry.mod_index)))
    }

    /// The batch that stores this configuration if `precondition` still holds.
    #[expect(
        clippy::expect_used,
        reason = "numbers and booleans always encode; an empty entry would be unreadable for ever"
    )]
    pub(crate) fn to_batch(&self, precondition: Precondition) -> Batch {
        let json = serde_json::to_vec(self).expect("the configuration encodes as JSON");
        let mut batch = Batch::default();
        batch
            .check(PATH, precondition)
            .put(PATH, json, Layer::Barrier);
        batch
    }
}
