//! Into a cluster and out of it: created anew or from a snapshot, joined, left.

pub(crate) mod candidate;
pub(crate) mod format0;
pub(crate) mod gate;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod staging;

use std::path::Path;

use strongroom_raft::{Identity, OpenError, Stores};

/// Opens log and state off the async threads: recovery waits for the disk.
pub(crate) async fn open_stores(dir: &Path, identity: &Identity) -> Result<Stores, OpenError> {
    let (dir, identity) = (dir.to_owned(), identity.clone());
    match tokio::task::spawn_blocking(move || Stores::open(&dir, &identity)).await {
        Ok(opened) => opened,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}
