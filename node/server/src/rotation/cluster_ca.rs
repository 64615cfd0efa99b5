//! Replacing the cluster's CA while nodes talk to one another.
//!
//! Steps, each a new keyring in the log, taken when every member works by the one before: (1) the new CA is trusted beside the old one; (2) it
//! signs the nodes' certificates, and the old one is still trusted; (3) the old one is forgotten. Members say by which CAs they work.
//!
//! Invariant: at every moment each member trusts whatever any other one shows. One that is away holds the next step up, not the cluster.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_core::{
    request_id::RequestId,
    storage::{Batch, Layer, ReadSetGuard, StorageError},
};

use super as rotation;
use crate::{
    handles::{ActiveCore, KeyStore, NodeClusterHandle, ServingHandle},
    net::cluster_tls,
    process::jittered,
};

/// How often a change of the cluster CA is polled for its next step.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// For one step through the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Where each member says by which CAs it works, by its Raft id.
const CA_DIGEST_FOLDER: &str = "sys/cluster-ca";

/// Has every node trust a new CA, which takes over by itself; see [`strongroom_core::ports::NodeKeyManagement::rotate_cluster_ca`].
pub(crate) async fn begin_rotation(
    cluster: &NodeClusterHandle,
    key_store: &KeyStore,
    serving: &ServingHandle,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let ca = cluster_tls::generate_ca(&cluster.id);
    let ca = ca.map_err(|error| rotation::fatal_error(&error))?;
    let change = |keyring: &mut strongroom_seal::keyring::Keyring| {
        keyring.prepare_ca(&ca.certificate, &ca.key);
        Ok(())
    };
    rotation::change_keyring_with_retry(key_store, serving, request_id, deadline, change).await?;
    tracing::info!("rotating the cluster CA");
    Ok(())
}

/// Takes part in a change of the CA, and leads it while this node leads. Runs as long as the node.
pub(crate) async fn run(
    cluster: Arc<NodeClusterHandle>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
) {
    let mut last_reason = String::new();
    loop {
        tokio::time::sleep(jittered(POLL_INTERVAL)).await;
        let (digest, is_rotating) = key_store.identity.ca_state();
        let Some(active_core) = serving.active_core().filter(|_| is_rotating) else {
            continue;
        };
        let reason = match advance(&cluster, &key_store, &active_core, &digest).await {
            Ok(waits_for) => waits_for,
            Err(error) => format_chain(&error),
        };
        // Once per cause, or it fills the log.
        if reason != last_reason && !reason.is_empty() {
            tracing::info!("rotating the cluster CA: {reason}");
        }
        last_reason = reason;
    }
}

/// Takes the next step, if it is time; what it waits for, or nothing.
async fn advance(
    cluster: &NodeClusterHandle,
    key_store: &KeyStore,
    active_core: &ActiveCore,
    digest: &str,
) -> Result<String, StorageError> {
    let storage = active_core.core.storage();
    let deadline = Instant::now() + STEP_TIMEOUT;
    let has_confirmed = async |raft_id: u64| {
        let path = format!("{CA_DIGEST_FOLDER}/{raft_id}");
        let stored = storage.get(&path, Layer::Barrier).await?;
        Ok::<_, StorageError>(stored.is_some_and(|stored| *stored.value == digest.as_bytes()))
    };
    if !has_confirmed(cluster.raft_id).await? {
        let mut batch = Batch::default();
        let path = format!("{CA_DIGEST_FOLDER}/{}", cluster.raft_id);
        batch.put(path, digest.as_bytes().to_vec(), Layer::Barrier);
        // From any node.
        let guarded_storage = storage.guarded(Arc::new(ReadSetGuard::new(Vec::new())));
        guarded_storage
            .commit(batch, &RequestId::random(), deadline)
            .await?;
    }
    if !cluster.raft.watch().borrow().is_ready_leader {
        return Ok(String::new());
    }
    let mut unconfirmed = Vec::new();
    for member in cluster.raft.status().members {
        if !has_confirmed(member.raft_id).await? {
            unconfirmed.push(member.info.name.clone());
        }
    }
    if !unconfirmed.is_empty() {
        return Ok(format!(
            "the next step is waiting for {}",
            unconfirmed.join(", ")
        ));
    }
    let change = |keyring: &mut strongroom_seal::keyring::Keyring| {
        keyring.advance_ca();
        Ok(())
    };
    rotation::change_keyring(key_store, &RequestId::random(), deadline, change).await?;
    Ok(String::new())
}
