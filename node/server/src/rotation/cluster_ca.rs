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

use strongroom_base::errors::chain;
use strongroom_core::{
    request_id::RequestId,
    storage::{Batch, Guard, Layer, StorageError},
};

use super as rotation;
use crate::{
    handles::{Cluster, KeyStore, Served, Serving},
    net::cluster_tls,
    process::jittered,
};

/// How often a change of the cluster CA is polled for its next step.
const POLL: Duration = Duration::from_secs(2);
/// For one step through the log.
const STEP: Duration = Duration::from_secs(30);
/// Where each member says by which CAs it works, by its Raft id.
const WORKS_BY: &str = "sys/cluster-ca";

/// Has every node trust a new CA, which takes over by itself; see [`strongroom_core::ports::NodeKeyManagement::rotate_cluster_ca`].
pub(crate) async fn replace(
    cluster: &Cluster,
    key_store: &KeyStore,
    serving: &Serving,
    request: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let ca = cluster_tls::generate_ca(&cluster.id);
    let ca = ca.map_err(|error| rotation::fatal(&error))?;
    let change = |keyring: &mut strongroom_seal::keyring::Keyring| {
        keyring.prepare_ca(&ca.certificate, &ca.key);
        Ok(())
    };
    rotation::change(key_store, serving, request, deadline, change).await?;
    tracing::info!("rotating the cluster CA");
    Ok(())
}

/// Takes part in a change of the CA, and leads it while this node leads. Runs as long as the node.
pub(crate) async fn run(cluster: Arc<Cluster>, key_store: Arc<KeyStore>, serving: Arc<Serving>) {
    let mut last_why = String::new();
    loop {
        tokio::time::sleep(jittered(POLL)).await;
        let (digest, is_changing) = key_store.identity.cas();
        let Some(served) = serving.served().filter(|_| is_changing) else {
            continue;
        };
        let why = match advance(&cluster, &key_store, &served, &digest).await {
            Ok(waits_for) => waits_for,
            Err(error) => chain(&error),
        };
        // Once per cause, or it fills the log.
        if why != last_why && !why.is_empty() {
            tracing::info!("rotating the cluster CA: {why}");
        }
        last_why = why;
    }
}

/// Takes the next step, if it is time; what it waits for, or nothing.
async fn advance(
    cluster: &Cluster,
    key_store: &KeyStore,
    served: &Served,
    digest: &str,
) -> Result<String, StorageError> {
    let storage = served.core.storage();
    let deadline = Instant::now() + STEP;
    let works_by = async |raft_id: u64| {
        let path = format!("{WORKS_BY}/{raft_id}");
        let said = storage.get(&path, Layer::Barrier).await?;
        Ok::<_, StorageError>(said.is_some_and(|said| *said.value == digest.as_bytes()))
    };
    if !works_by(cluster.raft_id).await? {
        let mut batch = Batch::default();
        let path = format!("{WORKS_BY}/{}", cluster.raft_id);
        batch.put(path, digest.as_bytes().to_vec(), Layer::Barrier);
        // From any node.
        let anywhere = storage.guarded(Arc::new(Guard::new(Vec::new())));
        anywhere
            .commit(batch, &RequestId::random(), deadline)
            .await?;
    }
    if !cluster.raft.watch().borrow().is_ready_leader {
        return Ok(String::new());
    }
    let mut lacking = Vec::new();
    for member in cluster.raft.status().members {
        if !works_by(member.raft_id).await? {
            lacking.push(member.info.name.clone());
        }
    }
    if !lacking.is_empty() {
        return Ok(format!(
            "the next step is waiting for {}",
            lacking.join(", ")
        ));
    }
    let change = |keyring: &mut strongroom_seal::keyring::Keyring| {
        keyring.advance_ca();
        Ok(())
    };
    rotation::change_keyring(key_store, &RequestId::random(), deadline, change).await?;
    Ok(String::new())
}
