//! The error of a conversion.

use std::{
    io,
    path::{Path, PathBuf},
};

use strongroom_seal::hsm::HsmError;
use strongroom_server::OpenKeyringError;

/// The reason that a conversion failed. The command prints it and exits.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConvertError {
    #[error(
        "the configuration must have the seal \"pkcs11\" that the data was written with, and no \
         other seal"
    )]
    WrongSeal,
    #[error(
        "acknowledged writes may be missing, because these are not the directories of a majority \
         of the voters (not given: {}). Stop all nodes, copy their data directories to this \
         machine, and convert once, with a -from for each. If they are lost, use -allow-data-loss",
        missing_voters.join(", ")
    )]
    NoQuorum { missing_voters: Vec<String> },
    #[error("`{0}` cannot be created")]
    InvalidTarget(PathBuf),
    #[error("`{0}` already exists; -to must name a new path")]
    TargetExists(PathBuf),
    #[error("`{from}` would be changed by writing `{workspace}`; choose a -to outside of it")]
    TargetOverlapsSource { from: PathBuf, workspace: PathBuf },
    #[error("`{0}` is not a snapshot of format 0; restore it as it is")]
    NotFormat0(PathBuf),
    #[error("`{0}` does not match the checksums that the HSM sealed")]
    ChecksumMismatch(PathBuf),
    #[error("`{path}` holds no {name}: it was never initialized, or is damaged")]
    MissingCoreParameter { path: PathBuf, name: &'static str },
    #[error("decrypting the keyring failed")]
    Keyring(#[source] OpenKeyringError),
    #[error("decrypting the recovery key failed")]
    RecoveryKey(#[source] HsmError),
    #[error("`{path}`")]
    File { path: PathBuf, source: io::Error },
    /// An error of another component, whose own message is enough for the operator.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

impl ConvertError {
    pub(super) fn other(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Other(Box::new(error))
    }

    /// Returns a function for `map_err` that adds `path` to an I/O error.
    pub(super) fn with_path(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::File {
            path: path.to_owned(),
            source,
        }
    }
}
