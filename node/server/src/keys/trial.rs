//! The *unseal trial*: a running node tests whether it could unseal itself now, by decrypting the
//! root key and the keyring with its seal.

use strongroom_base::errors::format_chain;
use strongroom_seal::hsm::{Hsm, HsmError};

use super::bundle::{OpenKeyringError, SealBundle};

/// The reason that a node could not unseal itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnsealTrialError {
    /// The seal responds, but does not decrypt the keys. The periodic trial then stops the node
    /// from seal-wrapping values.
    #[error("{0}")]
    FailedProof(String),
    /// The trial found no new failure of the seal key: the seal is unavailable, `break_glass` is
    /// set, or the connection to the HSM has already detected the wrong key and rejects all calls.
    #[error("{0}")]
    Inconclusive(String),
}

/// Returns the reason that this node could not unseal itself now, or `None` if it could.
pub(crate) async fn unseal_failure_reason(hsm: &Hsm, bundle: &SealBundle) -> Option<String> {
    let outcome = run_unseal_trial(hsm, bundle).await;
    outcome.err().map(|error| error.to_string())
}

/// Decrypts the wrapped keys with the seal, as at startup.
pub(crate) async fn run_unseal_trial(
    hsm: &Hsm,
    bundle: &SealBundle,
) -> Result<(), UnsealTrialError> {
    let config = &bundle.config;
    if hsm.has_break_glass_key(config) {
        return Err(UnsealTrialError::Inconclusive(
            "break_glass is set".to_owned(),
        ));
    }

    if let Err(error) = hsm.prove_any_seal(config).await {
        let has_hsm = config.active_parts().any(|part| !part.is_software_key());
        return Err(
            if matches!(error, HsmError::Misconfigured { .. }) && !has_hsm {
                UnsealTrialError::FailedProof(format_chain(&error))
            } else {
                UnsealTrialError::Inconclusive(format_chain(&error))
            },
        );
    }

    bundle
        .verify_decrypts(hsm)
        .await
        .map_err(|error| match &error {
            OpenKeyringError::Hsm(cause) if *cause != HsmError::Rejected => {
                UnsealTrialError::Inconclusive(format_chain(&error))
            }
            OpenKeyringError::Hsm(_)
            | OpenKeyringError::Keyring(_)
            | OpenKeyringError::Damaged(_) => UnsealTrialError::FailedProof(format!(
                "decrypting the root key and the keyring: {}",
                format_chain(&error)
            )),
        })
}
