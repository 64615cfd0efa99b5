//! Keeps a new node out of the data directory of Vault or OpenBao, which a reused configuration
//! names. Their Raft log is in `raft/` too, which initializing or joining empties.

use std::path::{Path, PathBuf};

use strongroom_raft::RaftIdentity;

/// The data directory belongs to another product.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} holds the Raft storage of Vault or OpenBao, which a new node would damage: set the \
     storage's path to an empty directory, and move the data with `strongroom operator import`",
    .0.display()
)]
pub(crate) struct ForeignStorageError(PathBuf);

/// A member of a cluster passes, whatever else its directory holds.
pub(crate) fn reject_foreign_storage(dir: &Path) -> Result<(), ForeignStorageError> {
    if dir.join("raft/raft.db").exists() && matches!(RaftIdentity::load(dir), Ok(None)) {
        return Err(ForeignStorageError(dir.to_owned()));
    }
    Ok(())
}
