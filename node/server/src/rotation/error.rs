//! The error of a step in a seal key rotation.

use strongroom_core::storage::StorageError;
use strongroom_seal::{
    config::SealConfigError, hsm::HsmError, keyring::KeyringError, secret::RandomError,
};

use crate::{
    keys::{bundle::OpenKeyringError, core_parameters::CoreParameterError},
    net::cluster_tls::ClusterTlsError,
};

/// Why a step failed. The rotation task shows it in the rotation's status, and at its next poll
/// continues from what the log records.
#[derive(Debug, thiserror::Error)]
pub(super) enum RotationStepError {
    #[error("a restore has replaced the data")]
    Superseded,
    #[error(transparent)]
    CoreParameters(#[from] CoreParameterError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Hsm(#[from] HsmError),
    #[error(transparent)]
    Config(#[from] SealConfigError),
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
    #[error(transparent)]
    OpenKeyring(#[from] OpenKeyringError),
    #[error(transparent)]
    EncryptKeyring(#[from] KeyringError),
    #[error(transparent)]
    GenerateRootKey(#[from] RandomError),
    #[error(transparent)]
    GenerateCa(#[from] ClusterTlsError),
}
