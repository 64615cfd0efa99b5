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
    storage::{Batch, Guard, Layer, Storage, StorageError},
};
use strongroom_raft::Raft;

use crate::{
    handles::{Cluster, Host, KeyStore, Served},
    keys::{
        bundle::RECOVERY_KEY,
        rows::{Rows, STEP, failed},
    },
};

/// A key that this node's HSM does not have is looked for again so often: some modules show it in a new context only.
const LOOK_AGAIN: Duration = Duration::from_secs(30);
/// Where each member says which keys it has, by its Raft id.
const FOUND: &str = "sys/seal-keys";

/// What a member says of the seal keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Found {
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
pub(super) async fn say_what_is_there(
    host: &Host,
    cluster: &Cluster,
    key_store: &KeyStore,
    served: &Served,
    looked: &mut Instant,
) -> Result<(), String> {
    let bundle = key_store.bundle.load_full();
    let config = bundle.config.clone();
    let storage = served.core.storage();
    let path = format!("{FOUND}/{}", cluster.raft_id);
    let before = said(storage, &path).await;
    // What it has said under an earlier configuration must not stand.
    let has_spoken = before
        .as_ref()
        .is_ok_and(|before| *before != Found::default());
    if config.is_first() && !host.hsm.has_other_seals(&config) && !has_spoken {
        return Ok(());
    }
    let prepared = config.prepared().map(|key| key.version);
    // What operators' shares open is opened at once: no module has to be asked.
    let by_hand = host.config.seal.is_opened_by_hand();
    if let Some(version) = prepared
        && !host.hsm.has_key(version)
        && (by_hand || looked.elapsed() > LOOK_AGAIN)
        && take_operators_key(&cluster.raft, host).await?
    {
        *looked = Instant::now();
        let _turn = key_store.turn.lock().await;
        // Newer ones may have been opened meanwhile.
        let newest = key_store.bundle.load_full();
        host.hsm.look_again(&newest.config).await.map_err(failed)?;
    }
    let found = Found {
        prepared: prepared
            .filter(|version| host.hsm.has_key(*version))
            .unwrap_or_default(),
        active: config.active().map_or(0, |key| key.version),
        restores: bundle.restores,
        rekeys: config.rekeys(),
        seals: host.hsm.seals(),
    };
    if before.map_err(failed)? == found {
        return Ok(());
    }
    let json = serde_json::to_vec(&found).map_err(failed)?;
    let mut batch = Batch::default();
    batch.put(path, json, Layer::Barrier);
    // From any node.
    let anywhere = storage.guarded(Arc::new(Guard::new(Vec::new())));
    let deadline = Instant::now() + STEP;
    let committed = anywhere.commit(batch, &RequestId::random(), deadline).await;
    committed.map_err(failed)?;
    Ok(())
}

async fn said(storage: &Storage, path: &str) -> Result<Found, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    let said = stored.map(|stored| serde_json::from_slice(&stored.value));
    // What an unknown version says is as good as nothing.
    Ok(said.and_then(Result::ok).unwrap_or_default())
}

/// Names of the members that have not said what `is_enough`.
pub(super) async fn members_without(
    key_store: &KeyStore,
    served: &Served,
    is_enough: impl Fn(&Found) -> bool,
) -> Result<Vec<String>, StorageError> {
    let restores = key_store.bundle.load().restores;
    let mut lacking = Vec::new();
    for member in key_store.raft.status().members {
        let path = format!("{FOUND}/{}", member.raft_id);
        let said = said(served.core.storage(), &path).await?;
        if said.restores != restores || !is_enough(&said) {
            lacking.push(member.info.name.clone());
        }
    }
    Ok(lacking)
}

/// Where operators open the seal from now on, they do it by the key that they have in shares already: the recovery key, which an unsealed
/// node can read, unless it has come from a rekey of unseal keys. `false`: operators must give it to this node.
pub(super) async fn take_operators_key(raft: &Raft, host: &Host) -> Result<bool, String> {
    if host.config.seal.is_opened_by_hand() {
        let rows = Rows::read(raft)?;
        let key = rows.part(RECOVERY_KEY)?;
        let key = host.hsm.unwrap_core(RECOVERY_KEY, key).await;
        return Ok(host.hsm.recall_shared_key(&key.map_err(failed)?));
    }
    Ok(true)
}
