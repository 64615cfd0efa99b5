//! Executes a quorum recovery: an operator's `raft/peers.json` replaces the membership of a cluster
//! that has lost its quorum. It runs between unsealing and the start of Raft, because the listed
//! nodes compare their logs over the cluster port, whose certificates come from the keyring.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_raft::{
    Raft, RaftOptions, RaftTransport, Stores, applied_peers_file, peers_file,
    remove_outdated_peers_file,
};
use tokio_util::sync::CancellationToken;

use super::{
    set_unseal_failed,
    stage::{DataDirectoryError, FatalError, NodeStartError},
};
use crate::{
    handles::{HostHandle, ServingHandle},
    keys::bundle::SealBundle,
    port::unseal::audit_startup_event,
    shared::SharedNodeState,
};

const PEERS_FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns `stores` once Raft may start on them. Until then the node is sealed, and `seal-status`
/// reports the reason.
#[expect(
    clippy::result_large_err,
    reason = "the error returns the stores, once per start"
)]
pub(super) async fn recover(
    shared: &SharedNodeState,
    bundle: &SealBundle,
    stores: Stores,
    options: &RaftOptions,
    transport: &RaftTransport,
    stop: &CancellationToken,
) -> Result<Stores, NodeStartError> {
    let report_waiting = |reason: &str| {
        tracing::warn!("{reason}");
        set_unseal_failed(shared, bundle, reason);
    };
    let recovering = Box::pin(stores.recover(options, transport, report_waiting));
    let error = match stop.run_until_cancelled(recovering).await {
        Some(Ok(())) => return Ok(stores),
        Some(Err(error)) => NodeStartError::Fatal(FatalError::data_directory(
            &shared.config.storage.path,
            DataDirectoryError::Recovery(error),
        )),
        None => NodeStartError::Stopped,
    };
    stores.close().await;
    Err(error)
}

/// Writes a recovery to the audit log, including one that was applied before a crash.
pub(super) async fn audit_recovery(host: Arc<HostHandle>, serving: Arc<ServingHandle>) {
    let applied = applied_peers_file(&host.config.storage.path);
    if !applied.exists() {
        return;
    }
    audit_startup_event(serving, "sys/storage/raft/recover").await;
    if let Err(error) = tokio::fs::remove_file(applied).await {
        tracing::warn!(%error, "the recovery will be audited again at the next start");
    }
}

/// Removes the peers file of an earlier recovery if it is put back while the cluster has a leader.
pub(super) async fn watch_peers_file(host: Arc<HostHandle>, raft: Raft) {
    let mut has_warned = false;
    loop {
        tokio::time::sleep(PEERS_FILE_POLL_INTERVAL).await;
        let exists = tokio::fs::try_exists(peers_file(&host.config.storage.path)).await;
        // A read index proves that the quorum was not lost before the file was written.
        let deadline = Instant::now() + PEERS_FILE_POLL_INTERVAL;
        if !matches!(exists, Ok(true)) || raft.read_index(deadline).await.is_err() {
            continue;
        }

        let members = raft.status().members.into_iter();
        let members: Vec<String> = members.map(|member| member.info.name).collect();
        let host = Arc::clone(&host);
        let removal = tokio::task::spawn_blocking(move || {
            let storage = &host.config.storage;
            remove_outdated_peers_file(&storage.path, &storage.node_id, &members)
        });
        if let Ok(Err(error)) = removal.await
            && !has_warned
        {
            tracing::warn!(%error, "failed to remove an outdated raft/peers.json");
            has_warned = true;
        }
    }
}

/// Fails if a data directory without a cluster's data has a peers file, because a join or an init
/// would hide that mistake.
pub(super) fn ensure_no_peers_file(dir: &Path) -> Result<(), DataDirectoryError> {
    if peers_file(dir).exists() {
        return Err(DataDirectoryError::NothingToRecover);
    }
    Ok(())
}
