//! Carries out `raft/peers.json` between unsealing and the start of Raft: the listed nodes need their certificates to compare logs.

use std::{path::Path, sync::Arc};

use strongroom_raft::{Options, Stores, Transport, applied_peers_file, peers_file};
use tokio_util::sync::CancellationToken;

use super::{
    set_failed,
    stage::{FatalError, StartError},
};
use crate::{
    handles::{Host, Serving},
    keys::bundle::SealBundle,
    port::unseal::audit_start,
    shared::Shared,
};

/// Gives `stores` back once Raft may start on them. Until then the node is sealed, and `seal-status` says why.
pub(super) async fn recover(
    shared: &Shared,
    bundle: &SealBundle,
    stores: Stores,
    (options, transport): (&Options, &Transport),
    stop: &CancellationToken,
) -> Result<Stores, StartError> {
    let waiting = |why: &str| {
        tracing::warn!("{why}");
        set_failed(shared, bundle, why);
    };
    let recovering = Box::pin(stores.recover(options, transport, waiting));
    let error = match stop.run_until_cancelled(recovering).await {
        Some(Ok(())) => return Ok(stores),
        Some(Err(error)) => StartError::Fatal(FatalError::DataDirectory {
            dir: shared.config.storage.path.clone(),
            why: format!("recovery with raft/peers.json: {error}"),
        }),
        None => StartError::Stopped,
    };
    stores.close().await;
    Err(error)
}

/// Writes a recovery to the audit log, also one from before a crash.
pub(super) async fn audit(host: Arc<Host>, serving: Arc<Serving>) {
    let applied = applied_peers_file(&host.config.storage.path);
    if !applied.exists() {
        return;
    }
    audit_start(serving, "sys/storage/raft/recover").await;
    if let Err(error) = tokio::fs::remove_file(applied).await {
        tracing::warn!(%error, "the recovery will be audited again at the next start");
    }
}

/// For a data directory without a cluster's data, where a join or an init would hide the mistake.
pub(super) fn refuse_without_data(dir: &Path) -> Result<(), String> {
    if !peers_file(dir).exists() {
        return Ok(());
    }
    Err("it has raft/peers.json but no data to recover. Check the storage path and that its volume is mounted; a node that joins with an \
        empty data directory does not need this file"
        .to_owned())
}
