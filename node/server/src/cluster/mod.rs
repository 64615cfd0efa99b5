//! Creating a cluster, empty or from a snapshot; joining one; and leaving it.

pub(crate) mod backup_chain;
pub(crate) mod candidate;
pub(crate) mod format0;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod join_gate;
pub(crate) mod leave;
pub(crate) mod snapshot_error;
pub(crate) mod staging;

use std::path::Path;

use strongroom_raft::{OpenError, RaftIdentity, Stores};

use crate::keys::bundle::SealBundle;

/// Opens the log and the state on a blocking thread, because recovery waits for the disk. A missing
/// log is created only for an unfinished init: on a cluster's first node, before it has a
/// `seal.json`.
pub(crate) async fn open_stores(dir: &Path, identity: &RaftIdentity) -> Result<Stores, OpenError> {
    let dir = dir.to_owned();
    let identity = identity.clone();
    let open = move || {
        if identity.raft_id == init::FIRST_RAFT_ID && !SealBundle::file_exists(&dir) {
            Stores::open(&dir, &identity)
        } else {
            Stores::reopen_or_repair(&dir, &identity)
        }
    };
    match tokio::task::spawn_blocking(open).await {
        Ok(opened) => opened,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}
