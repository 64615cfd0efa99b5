//! One trial of whether this node could unseal itself now.

use strongroom_base::errors::chain;
use strongroom_seal::hsm::{Hsm, HsmError};

use super::bundle::{OpenKeyringError, SealBundle};

/// Why a node could not unseal itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    /// The seal responds, and does not decrypt the keys.
    #[error("{0}")]
    FailedProof(String),
    /// An outage, or an HSM that refuses all calls by itself.
    #[error("{0}")]
    Inconclusive(String),
}

/// Why this node could not unseal itself now; `None`: it could.
pub(crate) async fn obstacle(hsm: &Hsm, bundle: &SealBundle) -> Option<String> {
    let outcome = try_keys(hsm, bundle).await;
    outcome.err().map(|obstacle| obstacle.to_string())
}

/// Has the seal open the wrapped keys, as at a start.
pub(crate) async fn try_keys(hsm: &Hsm, bundle: &SealBundle) -> Result<(), Obstacle> {
    let config = &bundle.config;
    if hsm.has_break_glass_key(config) {
        return Err(Obstacle::Inconclusive("break_glass is set".to_owned()));
    }
    if let Err(error) = hsm.try_any_seal(config).await {
        let has_hsm = config.active_parts().any(|part| part.kept.is_none());
        return Err(
            if matches!(error, HsmError::Misconfigured { .. }) && !has_hsm {
                Obstacle::FailedProof(chain(&error))
            } else {
                Obstacle::Inconclusive(chain(&error))
            },
        );
    }
    bundle.try_open(hsm).await.map_err(|error| match &error {
        OpenKeyringError::Hsm(cause) if *cause != HsmError::Rejected => {
            Obstacle::Inconclusive(chain(&error))
        }
        OpenKeyringError::Hsm(_) | OpenKeyringError::Keyring(_) | OpenKeyringError::Damaged(_) => {
            Obstacle::FailedProof(format!(
                "decrypting the root key and the keyring: {}",
                chain(&error)
            ))
        }
    })
}
