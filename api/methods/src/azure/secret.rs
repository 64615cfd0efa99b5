//! The mount's stored client secret.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Secret, StoredRecord};

/// `client_secret`, and the state of its rotation.
#[derive(Serialize, Deserialize)]
pub(super) struct AzureClientSecret {
    pub(super) current: Secret,
    /// The secret that a rotation has added. It replaces `current` after a delay, once Entra ID
    /// accepts it.
    pub(super) next: Option<PendingClientSecret>,
    /// Key IDs of the secrets to remove from the application once there is no `next`.
    #[serde(rename = "obsolete")]
    pub(super) obsolete_key_ids: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PendingClientSecret {
    pub(super) secret: Secret,
    /// Unix time in seconds.
    pub(super) created: u64,
}

impl StoredRecord for AzureClientSecret {
    const FOLDER: &str = "client-secret";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

impl AzureClientSecret {
    pub(super) fn new(current: Secret) -> Self {
        Self {
            current,
            next: None,
            obsolete_key_ids: Vec::new(),
        }
    }
}
