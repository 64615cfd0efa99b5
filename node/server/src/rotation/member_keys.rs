//! What each member records in the log about the seal keys that it has found and stored.
//!
//! Version 0.1.0 writes and reads the same records. Unlike a [report](super::key_report), one outlasts its node's absence.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use strongroom_core::{
    request_id::RequestId,
    storage::{Batch, Layer, ReadSetGuard, Storage, StorageError},
};
use strongroom_raft::Raft;

use crate::{
    handles::{ActiveCore, HostHandle, KeyStore, NodeClusterHandle},
    keys::{
        bundle::RECOVERY_KEY,
        core_rows::{COMMIT_TIMEOUT, CoreRows, error_text},
    },
};

/// A key that this node's HSM does not have is looked for again so often: some modules show it in a new context only.
const KEY_SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// Where each member says which keys it has, by its Raft id.
const MEMBER_KEYS_FOLDER: &str = "sys/seal-keys";

/// What a member says of the seal keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberKeyRecord {
    /// Version of the prepared key that it has found; 0: none.
    pub(super) prepared: u32,
    /// Version of the key that wraps what it keeps to unseal itself.
    pub(super) active: u32,
    /// How often a restore had replaced all data by then: what a snapshot says is of another time, or of another cluster.
    restores: u64,
    /// See [`strongroom_seal::config::SealConfig::rekeys`]: which unseal keys it would ask for.
    #[serde(default)]
    pub(super) rekeys: u32,
    /// The enabled seals of its configuration.
    #[serde(default)]
    pub(super) seals: Vec<String>,
}

/// Tells the leader which keys this node has.
pub(super) async fn publish_key_record(
    host: &HostHandle,
    cluster: &NodeClusterHandle,
    key_store: &KeyStore,
    active_core: &ActiveCore,
    last_key_search: &mut Instant,
) -> Result<(), String> {
    let bundle = key_store.bundle.load_full();
    let config = bundle.config.clone();
    let storage = active_core.core.storage();
    let path = format!("{MEMBER_KEYS_FOLDER}/{}", cluster.raft_id);
    let previous = load_key_record(storage, &path).await;
    // What it has said under an earlier configuration must not stand.
    let has_record = previous
        .as_ref()
        .is_ok_and(|previous| *previous != MemberKeyRecord::default());
    if config.has_initial_keys() && !host.hsm.has_other_seals(&config) && !has_record {
        return Ok(());
    }
    let prepared = config.prepared().map(|key| key.version);
    // What operators' shares open is opened at once: no module has to be asked.
    let is_manual_unseal = host.config.seal.needs_unseal_keys();
    if let Some(version) = prepared
        && !host.hsm.has_key(version)
        && (is_manual_unseal || last_key_search.elapsed() > KEY_SEARCH_INTERVAL)
        && load_recovery_key_as_unseal_key(&cluster.raft, host).await?
    {
        *last_key_search = Instant::now();
        let _guard = key_store.update_lock.lock().await;
        // Newer ones may have been opened meanwhile.
        let newest = key_store.bundle.load_full();
        host.hsm.reopen(&newest.config).await.map_err(error_text)?;
    }
    let record = MemberKeyRecord {
        prepared: prepared
            .filter(|version| host.hsm.has_key(*version))
            .unwrap_or_default(),
        active: config.active().map_or(0, |key| key.version),
        restores: bundle.restores,
        rekeys: config.rekeys(),
        seals: host.hsm.seals(),
    };
    if previous.map_err(error_text)? == record {
        return Ok(());
    }
    let json = serde_json::to_vec(&record).map_err(error_text)?;
    let mut batch = Batch::default();
    batch.put(path, json, Layer::Barrier);
    // From any node.
    let guarded_storage = storage.guarded(Arc::new(ReadSetGuard::new(Vec::new())));
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    let committed = guarded_storage
        .commit(batch, &RequestId::random(), deadline)
        .await;
    committed.map_err(error_text)?;
    Ok(())
}

async fn load_key_record(storage: &Storage, path: &str) -> Result<MemberKeyRecord, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    let parsed = stored.map(|stored| serde_json::from_slice(&stored.value));
    // What an unknown version says is as good as nothing.
    Ok(parsed.and_then(Result::ok).unwrap_or_default())
}

/// Names of the members that have not said what `is_enough`.
pub(super) async fn members_not_matching(
    key_store: &KeyStore,
    active_core: &ActiveCore,
    is_satisfied: impl Fn(&MemberKeyRecord) -> bool,
) -> Result<Vec<String>, StorageError> {
    let restores = key_store.bundle.load().restores;
    let mut not_matching = Vec::new();
    for member in key_store.raft.status().members {
        let path = format!("{MEMBER_KEYS_FOLDER}/{}", member.raft_id);
        let record = load_key_record(active_core.core.storage(), &path).await?;
        if record.restores != restores || !is_satisfied(&record) {
            not_matching.push(member.info.name.clone());
        }
    }
    Ok(not_matching)
}

/// Where operators open the seal from now on, they do it by the key that they have in shares already: the recovery key, which an unsealed
/// node can read, unless it has come from a rekey of unseal keys. `false`: operators must give it to this node.
pub(super) async fn load_recovery_key_as_unseal_key(
    raft: &Raft,
    host: &HostHandle,
) -> Result<bool, String> {
    if host.config.seal.needs_unseal_keys() {
        let rows = CoreRows::read(raft)?;
        let key = rows.require(RECOVERY_KEY)?;
        let key = host.hsm.unwrap_core(RECOVERY_KEY, key).await;
        return Ok(host.hsm.restore_unseal_key(&key.map_err(error_text)?));
    }
    Ok(true)
}
