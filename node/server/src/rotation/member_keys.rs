//! Each member's replicated record of two seal key versions: the prepared one that it has found in
//! its HSM, and the one that wraps its seal bundle.
//!
//! Version 0.1.0 writes and reads the same records. Unlike a [report](super::key_report), a record
//! can be read while its node is down.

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

use super::error::RotationStepError;
use crate::{
    handles::{ActiveCore, HostHandle, KeyStore, NodeClusterHandle},
    keys::{
        bundle::{RECOVERY_KEY, decrypt_recovery_record},
        core_parameters::{COMMIT_TIMEOUT, CoreParameters},
    },
};

/// How often a key that is missing from this node's HSM is searched for again. Some PKCS#11 modules
/// show a new key only after they are initialized again.
const KEY_SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// Where each member stores its [`MemberKeyRecord`], under its Raft ID.
const MEMBER_KEYS_FOLDER: &str = "sys/seal-keys";

/// The seal key versions, unseal keys and seals that a member uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberKeyRecord {
    /// Version of the prepared (not yet active) seal key that the member has found in its HSM; 0 if
    /// none.
    pub(super) prepared: u32,
    /// Version of the seal key that wraps the root key in the member's seal bundle.
    pub(super) active: u32,
    /// The number of restores when the record was written. A record that came with a snapshot is
    /// from another time or another cluster.
    restores: u64,
    /// How often the unseal keys had been replaced, which identifies those that the member would
    /// require; see [`strongroom_seal::config::SealConfig::rekeys`].
    #[serde(default)]
    pub(super) rekeys: u32,
    /// The enabled seals in the member's configuration.
    #[serde(default)]
    pub(super) seals: Vec<String>,
}

/// Whether this node has the unseal key that a new seal key would need.
#[derive(PartialEq, Eq)]
pub(super) enum UnsealKeyState {
    /// It has the key, or its seal needs none.
    Ready,
    /// Operators must provide the key to this node.
    NeedsOperators,
}

/// Stores this node's [`MemberKeyRecord`] if it has changed, for the leader to read.
pub(super) async fn publish_key_record(
    host: &HostHandle,
    cluster: &NodeClusterHandle,
    key_store: &KeyStore,
    active_core: &ActiveCore,
    last_key_search: &mut Instant,
) -> Result<(), RotationStepError> {
    let bundle = key_store.bundle.load_full();
    let config = bundle.config.clone();
    let storage = active_core.core.storage();
    let path = format!("{MEMBER_KEYS_FOLDER}/{}", cluster.raft_id);
    let previous = load_key_record(storage, &path).await;
    // A record from an earlier configuration must be replaced.
    let has_record = previous
        .as_ref()
        .is_ok_and(|previous| *previous != MemberKeyRecord::default());
    if config.has_initial_keys() && !host.hsm.has_other_seals(&config) && !has_record {
        return Ok(());
    }

    let prepared = config.prepared().map(|key| key.version);
    // A key that is opened by operators' shares needs no PKCS#11 module, so it is not subject to
    // the search interval.
    let is_manual_unseal = host.config.seal.needs_unseal_keys();
    if let Some(version) = prepared
        && !host.hsm.has_key(version)
        && (is_manual_unseal || last_key_search.elapsed() > KEY_SEARCH_INTERVAL)
        && load_recovery_key_as_unseal_key(&cluster.raft, host).await? == UnsealKeyState::Ready
    {
        *last_key_search = Instant::now();
        let _guard = key_store.update_lock.lock().await;
        // Another task may have loaded a newer seal bundle during the wait for the lock.
        let newest = key_store.bundle.load_full();
        host.hsm.reopen(&newest.config).await?;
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
    if previous? == record {
        return Ok(());
    }

    let json = serde_json::to_vec(&record)?;
    let mut batch = Batch::default();
    batch.put(path, json, Layer::Barrier);
    // `guarded` storage sends its commands to the leader, so any node can commit this. Its guard
    // lists no reads, so the command has no precondition.
    let guarded_storage = storage.guarded(Arc::new(ReadSetGuard::new(Vec::new())));
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    guarded_storage
        .commit(batch, &RequestId::random(), deadline)
        .await?;
    Ok(())
}

async fn load_key_record(storage: &Storage, path: &str) -> Result<MemberKeyRecord, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    let parsed = stored.map(|stored| serde_json::from_slice(&stored.value));
    // A record in an unknown format counts as empty.
    Ok(parsed.and_then(Result::ok).unwrap_or_default())
}

/// Returns the names of the members whose record fails `is_satisfied` or is from another restore.
/// Members that have left are ignored.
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

/// If the configured seal needs unseal keys, loads the recovery key as the unseal key: operators
/// already hold its shares, and an unsealed node can decrypt it. After a rekey of unseal keys only
/// a digest is stored, so operators must provide the key to this node.
pub(super) async fn load_recovery_key_as_unseal_key(
    raft: &Raft,
    host: &HostHandle,
) -> Result<UnsealKeyState, RotationStepError> {
    if host.config.seal.needs_unseal_keys() {
        let parameters = CoreParameters::read(raft)?;
        let key = parameters.require(RECOVERY_KEY)?;
        let key = decrypt_recovery_record(&host.hsm, key).await?;
        if !host.hsm.restore_unseal_key(&key) {
            return Ok(UnsealKeyState::NeedsOperators);
        }
    }
    Ok(UnsealKeyState::Ready)
}
