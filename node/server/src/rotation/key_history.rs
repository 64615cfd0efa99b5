//! The keys outside an HSM, such as static and transit keys, that have protected the cluster's seal
//! key. The seal configuration names only the original key and the current one.

use std::time::Instant;

use strongroom_core::{
    request_id::RequestId,
    storage::{Batch, Layer, Storage, StorageError},
};
use strongroom_seal::{config::SealConfig, physical::PhysicalKeyName};

use crate::keys::core_parameters::COMMIT_TIMEOUT;

const HISTORY_PATH: &str = "sys/seal-key-history";
/// Beyond this number, the oldest keys are dropped from the history.
const MAX_KEYS: usize = 64;

/// Loads the history, oldest key first.
pub(super) async fn load(storage: &Storage) -> Result<Vec<PhysicalKeyName>, StorageError> {
    let Some(stored) = storage.get(HISTORY_PATH, Layer::Barrier).await? else {
        return Ok(Vec::new());
    };
    serde_json::from_slice(&stored.value).map_err(|_| StorageError::Malformed(HISTORY_PATH))
}

/// Adds the active keys that `config` would no longer name after the next change. Works only on the
/// leader.
pub(super) async fn record(storage: &Storage, config: &SealConfig) -> Result<(), StorageError> {
    let mut new_keys = config.active_keys();
    new_keys.retain(|key| !key.is_in_hsm() && config.parts().all(|part| part.label != key.label));
    if new_keys.is_empty() {
        return Ok(());
    }
    let mut keys = load(storage).await?;
    new_keys.retain(|key| !keys.contains(key));
    if new_keys.is_empty() {
        return Ok(());
    }
    keys.append(&mut new_keys);
    keys.drain(..keys.len().saturating_sub(MAX_KEYS));
    let json = serde_json::to_vec(&keys).map_err(|_| StorageError::Malformed(HISTORY_PATH))?;
    let mut batch = Batch::default();
    batch.put(HISTORY_PATH, json, Layer::Barrier);
    storage
        .commit(batch, &RequestId::random(), Instant::now() + COMMIT_TIMEOUT)
        .await?;
    Ok(())
}
