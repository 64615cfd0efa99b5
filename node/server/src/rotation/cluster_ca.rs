//! Rotates the cluster CA without interrupting the traffic between nodes.
//!
//! Each step commits a new keyring, once every member has confirmed that it uses the previous one:
//! 1. The new CA is trusted in addition to the old one.
//! 2. The new CA signs the nodes' certificates, and the old one is still trusted.
//! 3. The old CA is removed.
//!
//! Invariant: every member trusts the certificate of every other member at all times. An
//! unavailable member blocks the next step, but not the cluster.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_core::{
    request_id::RequestId,
    storage::{Batch, Layer, ReadSetGuard, StorageError},
};
use strongroom_raft::RaftId;

use super::{change_keyring, change_keyring_with_retry, fatal_error};
use crate::{
    failure_log::FailureLog,
    handles::{ActiveCore, KeyStore, NodeClusterHandle, ServingHandle},
    net::cluster_tls,
    process::jittered,
};

/// How often a rotation checks whether it can take its next step.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long one step may take to commit.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Where each member stores the digest of the CAs that it uses, under its Raft ID.
const CA_DIGEST_FOLDER: &str = "sys/cluster-ca";

/// Adds a new CA for every node to trust; [`run`] takes the remaining steps. See
/// [`strongroom_core::ports::NodeKeyManagement::rotate_cluster_ca`].
pub(crate) async fn begin_rotation(
    cluster: &NodeClusterHandle,
    key_store: &KeyStore,
    serving: &ServingHandle,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let ca = cluster_tls::generate_ca(&cluster.id);
    let ca = ca.map_err(|error| fatal_error(&error))?;
    let change = |keyring: &mut strongroom_seal::keyring::Keyring| {
        keyring.prepare_ca(&ca.certificate, &ca.key);
        Ok(())
    };
    change_keyring_with_retry(key_store, serving, request_id, deadline, change).await?;
    tracing::info!("rotating the cluster CA");
    Ok(())
}

/// Takes part in CA rotations, and drives them while this node leads. Runs while the node is
/// unsealed.
pub(crate) async fn run(
    cluster: Arc<NodeClusterHandle>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
) {
    let mut failure_log = FailureLog::default();
    loop {
        tokio::time::sleep(jittered(POLL_INTERVAL)).await;
        let ca_state = key_store.tls_identity.ca_state();
        if !ca_state.is_rotating {
            continue;
        }
        let Some(active_core) = serving.active_core() else {
            continue;
        };

        let reason = match run_next_step(&cluster, &key_store, &active_core, &ca_state.digest).await
        {
            Ok(blocked_reason) => blocked_reason,
            Err(error) => format_chain(&error),
        };
        if reason.is_empty() {
            failure_log.clear();
        } else if failure_log.should_report(&reason) {
            tracing::info!("rotating the cluster CA: {reason}");
        }
    }
}

/// Stores the digest of this node's CAs as its confirmation and, on the leader, takes the next step
/// once all members have confirmed. Returns what the step is waiting for, or an empty string.
async fn run_next_step(
    cluster: &NodeClusterHandle,
    key_store: &KeyStore,
    active_core: &ActiveCore,
    digest: &str,
) -> Result<String, StorageError> {
    let storage = active_core.core.storage();
    let deadline = Instant::now() + STEP_TIMEOUT;
    let has_confirmed = async |raft_id: RaftId| {
        let path = format!("{CA_DIGEST_FOLDER}/{raft_id}");
        let stored = storage.get(&path, Layer::Barrier).await?;
        Ok::<_, StorageError>(stored.is_some_and(|stored| *stored.value == digest.as_bytes()))
    };

    if !has_confirmed(cluster.raft_id).await? {
        let mut batch = Batch::default();
        let path = format!("{CA_DIGEST_FOLDER}/{}", cluster.raft_id);
        batch.put(path, digest.as_bytes().to_vec(), Layer::Barrier);
        // `guarded` storage sends its commands to the leader, so any node can commit this. Its
        // guard lists no reads, so the command has no precondition.
        let guarded_storage = storage.guarded(Arc::new(ReadSetGuard::new(Vec::new())));
        guarded_storage
            .commit(batch, &RequestId::random(), deadline)
            .await?;
    }

    if !cluster.raft.watch().borrow().is_ready_leader {
        return Ok(String::new());
    }
    let mut unconfirmed = Vec::new();
    // The next step would lock out a member that has left.
    for member in cluster.raft.all_members() {
        if !has_confirmed(RaftId(member.raft_id)).await? {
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
    change_keyring(key_store, &RequestId::random(), deadline, change).await?;
    Ok(String::new())
}
