//! Carries out `raft/peers.json` between unsealing and the start of Raft: the listed nodes need their certificates to compare logs.

use std::path::Path;

use strongroom_raft::{Options, Stores, Transport, peers_file};
use tokio_util::sync::CancellationToken;

use crate::server::{
    keys::bundle::SealBundle,
    lifecycle::{set_failed, stage::FatalError, startup::StartError},
    shared::Shared,
};

/// Gives `stores` back once Raft may start on them, and whether they were recovered. Until then the node is sealed, and `seal-status` says why.
pub(super) async fn recover(
    shared: &Shared,
    bundle: &SealBundle,
    stores: Stores,
    (options, transport): (&Options, &Transport),
    stop: &CancellationToken,
) -> Result<(Stores, bool), StartError> {
    let waiting = |why: &str| {
        tracing::warn!("{why}");
        set_failed(shared, bundle, why);
    };
    let recovering = Box::pin(stores.recover(options, transport, waiting));
    let error = match stop.run_until_cancelled(recovering).await {
        Some(Ok(is_recovered)) => return Ok((stores, is_recovered)),
        Some(Err(error)) => StartError::Fatal(FatalError::DataDirectory {
            dir: shared.config.storage.path.clone(),
            why: format!("recovery with raft/peers.json: {error}"),
        }),
        None => StartError::Stopped,
    };
    stores.close().await;
    Err(error)
}

/// For a data directory without a cluster's data, where a join or an init would hide the mistake.
pub(super) fn refuse_without_data(dir: &Path) -> Result<(), String> {
    if !peers_file(dir).exists() {
        return Ok(());
    }
    Err("it has raft/peers.json but no data to recover. Check the storage path and that its volume is mounted; a node that is to \
         join with an empty data directory needs no such file"
        .to_owned())
}
